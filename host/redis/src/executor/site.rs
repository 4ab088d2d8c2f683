//! Where a unit runs: on the connection thread, with the server's state, or detached from it, on a worker or
//! at a leader.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use nokv_redis_data::commands::Host;
use nokv_redis_data::cursors::Cursors;
use nokv_redis_data::unit::Caller;
use parking_lot::Mutex;

use super::WOULD_BLOCK;
use crate::acl::User;
use crate::commands::{Entry, Table};
use crate::fail::{Answer, Fail};
use crate::glob::Matcher;
use crate::scripts::Scripts;
use crate::server::client::ClientRef;
use crate::server::state::State;
use crate::store::effects::Listeners;

/// Maximum total size of a published message's copies on a worker or region leader. A larger fan-out is left to the
/// connection thread, which checks it against the server's limits.
const FAN_OUT_BYTES_MAX: usize = 16 << 20;

/// Where a unit runs.
pub enum Site<'s> {
    Server(&'s mut State, &'s ClientRef),
    Detached(Detached<'s>),
}

/// The substitute for the server's state on a worker or region leader.
pub struct Detached<'d> {
    pub(crate) table: &'static Table,
    pub(crate) caller: &'d Caller,
    pub(crate) scripts: &'d mut Scripts,
    /// The caller's rights; `None` if they are unrestricted.
    pub(crate) user: Option<&'d User>,
    /// The server's `SCAN` cursors; `None` on a region leader.
    pub(crate) cursors: Option<&'d Cursors>,
    /// Lets the connection thread watch and kill scripts. `None` on a region leader, where a step budget limits them.
    pub(crate) control: Option<&'d ScriptControl>,
    pub(crate) is_no_touch: bool,
    pub(crate) tracks_reads: bool,
    /// Set if the attempt was abandoned because only the connection thread can run the unit.
    pub(crate) needs_server: &'d Cell<bool>,
}

/// Lets the connection thread watch and kill the scripts of a worker.
#[derive(Debug, Default)]
pub struct ScriptControl {
    /// `busy-reply-threshold`; `None` if it is off.
    pub(crate) busy_after: Option<Duration>,
    /// The script that has run for longer than that: its name, whether it is a function, and its start.
    pub(crate) slow: Mutex<Option<(String, bool, Instant)>>,
    /// The command of that script, for `FUNCTION STATS`.
    pub(crate) command: Mutex<Vec<Vec<u8>>>,
    /// The number of slow scripts of the whole server, so that admission needs no lock.
    pub(crate) slow_scripts: std::sync::Arc<std::sync::atomic::AtomicUsize>,
    pub(crate) has_written: AtomicBool,
    /// `SCRIPT KILL`: the running script ends with an error.
    pub(crate) is_killed: AtomicBool,
    /// The server is stopping: the unit ends without effect.
    pub(crate) is_aborted: AtomicBool,
}

impl ScriptControl {
    /// Sets or clears the slow script.
    pub(crate) fn set_slow(&self, script: Option<(String, bool, Instant)>) {
        use std::sync::atomic::Ordering::Relaxed;
        let mut slow = self.slow.lock();
        match (slow.is_some(), script.is_some()) {
            (false, true) => drop(self.slow_scripts.fetch_add(1, Relaxed)),
            (true, false) => drop(self.slow_scripts.fetch_sub(1, Relaxed)),
            _ => {}
        }
        *slow = script;
    }
}

impl Site<'_> {
    pub(crate) const fn table(&self) -> &'static Table {
        match self {
            Self::Server(state, _) => state.table,
            Self::Detached(detached) => detached.table,
        }
    }

    pub(crate) const fn scripts(&mut self) -> &mut Scripts {
        match self {
            Self::Server(state, _) => &mut state.scripts,
            Self::Detached(detached) => detached.scripts,
        }
    }

    pub(crate) const fn control(&self) -> Option<&ScriptControl> {
        match self {
            Self::Server(..) => None,
            Self::Detached(detached) => detached.control,
        }
    }

    /// Abandons the attempt, so that the unit runs on the connection thread.
    pub(crate) fn need_server(&self) -> Fail {
        match self {
            Self::Server(..) => WOULD_BLOCK,
            Self::Detached(detached) => detached.need_server(),
        }
    }

    /// `CLIENT NO-TOUCH`.
    pub(super) fn is_no_touch(&self) -> bool {
        match self {
            Self::Server(_, client) => client.borrow().no_touch,
            Self::Detached(detached) => detached.is_no_touch,
        }
    }

    /// Returns whether the client caches the keys that it reads now (`CLIENT TRACKING`).
    pub(crate) fn tracks_reads(&self) -> bool {
        match self {
            Self::Server(state, client) => state.tracking.is_on() && client.borrow().tracks_reads(),
            Self::Detached(detached) => detached.tracks_reads,
        }
    }

    /// Returns whether the caller's user may run a command.
    pub(crate) fn allows(&self, entry: &Entry, args: &[&[u8]]) -> bool {
        let allows = |user: Option<&User>| user.is_none_or(|user| user.check(entry, args).is_ok());
        match self {
            Self::Server(_, client) => allows(client.borrow().user.as_deref()),
            Self::Detached(detached) => allows(detached.user),
        }
    }

    /// Checks a command of a transaction again, because the user may have changed since it was queued. A transaction
    /// leaves the connection thread only after all its commands have passed this check.
    pub(super) fn check_queued(&mut self, entry: &Entry, args: &[&[u8]]) -> Answer<()> {
        match self {
            Self::Server(state, client) => state.check_access(client, entry, args, true),
            Self::Detached(_) => Ok(()),
        }
    }
}

impl Detached<'_> {
    fn need_server(&self) -> Fail {
        self.needs_server.set(true);
        WOULD_BLOCK
    }

    fn count_subscribers(&self, to: Listeners, channel: &[u8]) -> Option<usize> {
        let audience = &self.caller.audience;
        let known = audience.channels.iter().find(|(kind, name, _)| *kind == to && name == channel);
        if known.is_some() || !audience.is_complete {
            return known.map(|(.., count)| *count);
        }
        let mut matcher = Matcher::for_name(channel);
        let patterns = audience.patterns.iter().filter(|_| to == Listeners::Channels);
        patterns
            .map(|(pattern, count)| {
                Some(usize::from(matcher.matches_again(pattern, channel, false).ok()?) * count)
            })
            .sum()
    }
}

impl Host for Detached<'_> {
    fn cursors(&self) -> Answer<&Cursors> {
        // A region leader has no cursor cache. The error makes the gateway run the unit on a worker.
        self.cursors.ok_or(WOULD_BLOCK)
    }

    fn subscribers(&self, to: Listeners, channel: &[u8], message_bytes: usize) -> Answer<usize> {
        let fits = |count: &usize| count.saturating_mul(channel.len() + message_bytes) <= FAN_OUT_BYTES_MAX;
        self.count_subscribers(to, channel).filter(fits).ok_or_else(|| self.need_server())
    }

    fn may_read_any_key(&self, args: &[&[u8]]) -> bool {
        self.user
            .is_none_or(|user| self.table.resolve(args).is_ok_and(|entry| user.may_read_all(entry, args)))
    }
}
