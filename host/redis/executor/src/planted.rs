//! Planted bugs: deliberate defects that show whether the simulator's Redis tests can detect them.
//!
//! With the feature `planted`, a test switches on one [`Bug`] for its own thread, which runs the whole
//! simulated cluster. Without the feature, [`is`] is `false` at compile time. In product code a bug is one
//! guarded line.

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A defect that can be switched on in tests.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        /// All planted bugs.
        pub const ALL: &[Bug] = &[$(Bug::$name,)*];
    };
}

bugs! {
    /// `EXEC` runs although a watched key has changed.
    WatchIsIgnored,
    /// A leader commits what a unit wrote before it was declined, and the gateway runs the unit again.
    DeclinedWritesAreKept,
    /// A declined unit runs after the later units of its pipeline.
    DeclinedUnitsRunLast,
    /// A batch is sent again after an unknown outcome.
    UnknownOutcomesAreRetried,
    /// A write that overtakes the result of a blocking command does not wake it.
    OvertakingWritesAreIgnored,
    /// The reports of a shared request go to the wrong clients.
    ReportsAreMisdelivered,
    /// A request for a leader does not carry its version of the shared state.
    LeadersIgnoreSharedVersion,
    /// A transaction begins under an outdated version of the shared state.
    SnapshotsIgnoreSharedVersion,
    /// A shared snapshot is read at an earlier timestamp.
    SnapshotsAreStale,
    /// A commit does not check the keys that were only read.
    ReadsAreNotValidated,
    /// A commit does not check the ranges that were scanned.
    ScansAreNotValidated,
    /// A commit does not have to precede the expiry of the keys that were read, scanned or counted.
    CommitsIgnoreExpiries,
    /// A reader is told of an expiry while a unit that has seen the key alive holds the commit lock.
    ExpiriesOvertakeCommits,
    /// `EXEC` ignores that an earlier unit of its group has written a watched key.
    GroupsIgnoreWatches,
    /// The members of a group get their replies although its commit has met a conflict.
    GroupsIgnoreConflicts,
    /// `WATCH` replies before the invalidations that are pending for its keys.
    WatchesOvertakeInvalidations,
    /// A flush deletes the keys of its snapshot, and overlooks those that were renamed since.
    FlushesMissNewKeys,
    /// A request that is held up runs although its client has left.
    RequestsOutliveClients,
    /// A gateway takes the requests that it finds after a pause for new ones.
    PausesGoUnnoticed,
    /// An attempt builds its reply, and commits, without asking the memory pool.
    RepliesNeedNoRoom,
}

#[cfg(feature = "planted")]
thread_local!(static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) });

/// Switches on `bug` for this thread, and switches off the previous one.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether `bug` is switched on.
#[cfg(feature = "planted")]
pub fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Whether the bug is switched on: always false without the feature `planted`.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}
