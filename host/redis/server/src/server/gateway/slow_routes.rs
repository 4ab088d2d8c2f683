//! Why a unit runs as a transaction of the gateway, instead of at a leader. `INFO stats` counts each reason.

use std::cell::Cell;

#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// Its keys, or those of its pipeline, are not known to lie in one region.
    Regions,
    /// It needs the server, or scans keys.
    Command,
    /// A leader has declined it, or keeps declining its script.
    Declined,
    /// Transactions of this gateway are busy with its keys.
    Contention,
    /// It registers a key for `CLIENT TRACKING`, or invalidates one.
    Tracking,
    /// `MONITOR` or the slow log wants each of its commands.
    Monitor,
    /// It is a script, and `rename-command` or a replica setting applies.
    Settings,
    /// It exceeds a batch.
    Size,
}

/// The names of the reasons in `INFO`, in the order of [`Reason`].
const NAMES: [&str; Reason::Size as usize + 1] =
    ["regions", "command", "declined", "contention", "tracking", "monitor", "settings", "size"];

#[derive(Default)]
pub(super) struct Counts([Cell<u64>; NAMES.len()]);

impl Counts {
    pub(super) fn add(&self, reason: Reason, units: usize) {
        self.0[reason as usize].set(self.0[reason as usize].get() + units as u64);
    }

    pub(super) fn by_name(&self) -> [(&'static str, u64); NAMES.len()] {
        std::array::from_fn(|at| (NAMES[at], self.0[at].get()))
    }
}
