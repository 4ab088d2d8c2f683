//! Planted bugs: what measures the tests of a cluster. With the feature `planted` one of [`Bug`] at a time can be switched on, and
//! the tests must find it. Without the feature [`is`] is `false` at compile time and nothing of this is in the code.
//!
//! Who may call it: the code at the place of each bug, and the tests. A plant is for the whole process.

macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A way in which clusters lose or falsify data.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $name,)*
        }

        /// All of them.
        pub const ALL: &[Bug] = &[$(Bug::$name,)*];
    };
}

bugs! {
    /// A read at a timestamp does not wait for what was proposed before it: it misses a write, and finds it later.
    ReadsPassProposals,
    /// A delete removes the versions below it: an older snapshot loses its value.
    DeletesRemoveHistory,
    /// Timestamps are handed out without asking whether another leader came: readers miss what was acknowledged.
    TimeWithoutRound,
    /// A write commits at or below a timestamp that was served to a reader: its snapshot changes.
    CommitsBelowReads,
    /// Nobody makes sure that later timestamps are above that of an acknowledged write: the next reader misses it.
    NobodyPasses,
    /// A read at a timestamp that nobody handed out is served: no write can follow it.
    AnyTimestampIsServed,
    /// Commands that found nothing to write are answered at once: from writes that may never commit.
    AnswersAtOnce,
    /// Reads are served without asking whether another leader came.
    ReadsWithoutRound,
    /// After a snapshot and a crash, entries from before the snapshot hang behind it.
    OldLogJoinsSnapshot,
    /// Votes are not stored: a member votes twice in a term, and there are two leaders.
    VotesAreNotStored,
    /// A write that is sent again is carried out again, over what came after it.
    OutcomesAreForgotten,
    /// A prewrite that arrives after its rollback sets a lock all the same.
    RollbacksAreForgotten,
    /// Readers do not look at locks: they see half of a transaction.
    LocksAreIgnored,
    /// A reader that passed a lock is not remembered: the transaction commits below its timestamp.
    PushesAreForgotten,
    /// Timestamps follow the wall clock of the leader wherever it jumps.
    TimeFollowsTheClock,
    /// Members say that they have entries that are not on their disks yet.
    AcknowledgedBeforeSync,
    /// A new leader does not ask what its predecessors served to readers.
    NewLeadersTrustThemselves,
    /// A store whose disk was emptied comes back under its number and votes, without what it had acknowledged.
    EmptyDisksMayVote,
    /// After a crash a replica does not know that its region was split, or who its members are.
    StepsAreForgotten,
    /// A snapshot from before a split replaces what the new region has.
    SnapshotsOverlap,
    /// A region that waits to be merged still takes writes: replicas that merge first miss them.
    FrozenRegionsAnswer,
    /// After a merge, a write commits below what the right region served to readers.
    MergesForgetReaders,
    /// A merge is applied before the right region has all its entries again after a crash.
    MergesDoNotWait,
    /// Outcomes are removed while a lock still leads to them: half of a transaction is lost.
    OutcomesGoBeforeLocks,
    /// A write whose outcome was removed is called rolled back: its client writes it a second time.
    ForgottenMeansRolledBack,
    /// A follower reads before it has applied what the leader named.
    FollowersReadAtOnce,
    /// A follower does not tell the leader at which timestamp it reads: that snapshot changes.
    FollowersKeepTheirTimestamps,
    /// A store comes back with an older copy of its disk and votes, without what it had acknowledged.
    OlderDisksMayVote,
    /// After a restart a store no longer knows how far the disks of the others had come.
    MarksAreForgotten,
    /// A store whose manifest lost its end votes as if its replicas were new.
    LostTablesGoUnseen,
    /// A transaction in one region commits over what was written since it began: an update is lost.
    ConflictsAreIgnored,
    /// A leader looks for conflicts only in what is applied.
    ProposedVersionsAreUnseen,
    /// A leader looks for locks only in what is applied: two transactions hold one key.
    ProposedLocksAreUnseen,
    /// Scans do not look at locks, though reads of single keys do.
    ScansPassLocks,
    /// A region takes commands for keys that a split has given away.
    RangesAreNotChecked,
    /// A snapshot leaves out the locks.
    SnapshotsLackLocks,
    /// The rows of a replica that is replaced or removed are not deleted.
    OldRowsStay,
    /// A snapshot is acknowledged before its data is durable.
    InstallsAreNotFlushed,
    /// A received snapshot that is never installed stays on the disk.
    SnapshotFilesStay,
    /// A new leader evaluates before it has applied what its predecessor committed.
    NewLeadersServeAtOnce,
    /// A new leader of the control region goes by its clock alone: timestamps fall back.
    TimeLimitIsForgotten,
    /// The removal of old versions also takes the one that readers still see.
    SweepsTakeTheNewest,
    /// A read below the safe point is served from what is left.
    OldReadsAreServed,
    /// Stores roll back the locks of a dead client although its transaction has committed.
    OldLocksAreRolledBack,
    /// A write commits behind the position of a change feed, which never shows it.
    FeedsAreNoReaders,
    /// The log is cut behind what is applied, although no table holds it yet.
    LogGoesBeforeFlush,
    /// A region is not reported while it takes a step. If that falls on each beat, leaders move for ever.
    StepsHideRegions,
    /// Leaders that are on their way count for their old store, so too many are moved.
    MovingLeadersAreMiscounted,
    /// A learner that starts while its group is idle stays silent, and never gets its vote.
    LearnersDoNotCall,
    /// Timestamps are handed out before cluster time has reached them: locks end early when the control region gets a new leader.
    TimestampsRunAhead,
    /// A new leader of the control region takes the time from wall clocks: keys vanish after those were set forward.
    NewLeadersFollowWallClocks,
    /// The clock offset never changes: absolute times stay wrong after wall clocks were corrected.
    ClockCorrectionsAreIgnored,
    /// A transaction commits after a value that it saw has expired: a key that was reported as gone comes back.
    ExpiredKeysAreRenewed,
    /// A commit does not count as a read of the keys that it checked: a delayed write slips in below it.
    CommitsAreNoReads,
}

#[cfg(feature = "planted")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Plants a bug in place of the one before, or none.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(u8::MAX, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
}

/// Is this one planted?
#[cfg(feature = "planted")]
pub fn is(bug: Bug) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// Is this one planted? Never, in this build.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

/// `instead!(A | B, wrong)` returns `wrong` from the calling function if one of these bugs is planted. An `if` behind the names
/// adds a condition. Without the feature `planted` it expands to nothing.
macro_rules! instead {
    ($($bug:ident)|+ $(if $condition:expr)?, $wrong:expr) => {
        #[cfg(feature = "planted")]
        if [$($crate::planted::Bug::$bug),+].into_iter().any($crate::planted::is) $(&& $condition)? {
            return $wrong;
        }
    };
}
pub(crate) use instead;
