//! Planted bugs: deliberate defects that show whether the cluster's tests can detect them.
//!
//! With the feature `planted`, a test switches on one [`Bug`] at a time, for the whole process. Without the feature, [`is`] is
//! `false` at compile time and the bugs are compiled out.
//!
//! In product code a bug is one guarded line: a call of [`is`], or `instead!`, which switches to a wrong implementation in
//! `planted/group.rs`.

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
    /// A read at a timestamp does not wait for earlier proposals, so it misses a write that a repeated read finds.
    ReadsPassProposals,
    /// A delete also removes the key's older versions, so an older snapshot loses its value.
    DeletesRemoveHistory,
    /// Timestamps are issued without ReadIndex, so a deposed leader issues stale ones and readers miss acknowledged writes.
    TimeWithoutRound,
    /// A write commits at or below `max_read_ts`, which changes a snapshot that was already read.
    CommitsBelowReads,
    /// Clients are not told to wait until the oracle has passed a commit timestamp, so the next reader misses the write.
    NobodyPasses,
    /// A read at a timestamp that the oracle never issued is served, so no later write can commit above it.
    AnyTimestampIsServed,
    /// A command that writes nothing is answered at once, based on proposals that may never commit.
    AnswersAtOnce,
    /// Reads are served without ReadIndex, so a deposed leader returns stale data.
    ReadsWithoutRound,
    /// After a snapshot and a crash, log entries from before the snapshot are replayed on top of it.
    OldLogJoinsSnapshot,
    /// Votes are not persisted, so a member votes twice in a term and two leaders are elected.
    VotesAreNotStored,
    /// Commit records are ignored, so a retried write is executed again and overwrites later writes.
    OutcomesAreForgotten,
    /// Rollback records are ignored, so a prewrite that arrives after its rollback still sets a lock.
    RollbacksAreForgotten,
    /// Point reads ignore locks and see half of a transaction.
    LocksAreIgnored,
    /// A reader's push of a lock's minimum commit timestamp is lost, so the transaction commits below the read.
    PushesAreForgotten,
    /// Timestamps follow every jump of the leader's wall clock.
    TimeFollowsTheClock,
    /// Members acknowledge entries before syncing them to disk.
    AcknowledgedBeforeSync,
    /// A new leader accepts writes without a fresh timestamp, so they commit below reads that earlier leaders served.
    NewLeadersTrustThemselves,
    /// A store with a wiped disk rejoins under its old id and votes, without the entries that it had acknowledged.
    EmptyDisksMayVote,
    /// After a crash, a replica forgets that a split or membership change was committed.
    StepsAreForgotten,
    /// A snapshot taken before a split overwrites the new region's data.
    SnapshotsOverlap,
    /// A region frozen for a merge still accepts writes, which replicas that merge first miss.
    FrozenRegionsAnswer,
    /// After a merge, a write commits below the right region's `max_read_ts`.
    MergesForgetReaders,
    /// After a crash, a merge is applied before the right region has reapplied all its entries.
    MergesDoNotWait,
    /// GC removes a transaction's status record while one of its locks remains, so half of the transaction is lost.
    OutcomesGoBeforeLocks,
    /// A write whose status record was collected is reported as rolled back, so the client writes it again.
    ForgottenMeansRolledBack,
    /// A follower serves a read before it has applied the log up to the read index.
    FollowersReadAtOnce,
    /// A follower does not send its read timestamp to the leader, so a later write changes that snapshot.
    FollowersKeepTheirTimestamps,
    /// A store restarts from an older copy of its disk and votes, without the entries that it had acknowledged.
    OlderDisksMayVote,
    /// After a restart, a store forgets the other stores' sync counters, so it cannot detect their outdated disks.
    MarksAreForgotten,
    /// A store whose manifest is truncated votes as if its replicas were new.
    LostTablesGoUnseen,
    /// A one-phase transaction skips its write conflict check, so an update is lost.
    ConflictsAreIgnored,
    /// The leader checks for write conflicts only in applied data, not in proposed writes.
    ProposedVersionsAreUnseen,
    /// The leader checks for locks only in applied data, so two transactions lock the same key.
    ProposedLocksAreUnseen,
    /// Scans ignore locks, although point reads respect them.
    ScansPassLocks,
    /// A region accepts commands for keys that a split has moved to another region.
    RangesAreNotChecked,
    /// A Raft snapshot omits the lock column family.
    SnapshotsLackLocks,
    /// The data of a replaced or removed replica is not deleted.
    OldRowsStay,
    /// A Raft snapshot is acknowledged before its data is durable.
    InstallsAreNotFlushed,
    /// A received snapshot file that is never installed stays on disk.
    SnapshotFilesStay,
    /// A new leader evaluates commands before it has applied the entries that its predecessor committed.
    NewLeadersServeAtOnce,
    /// A new timestamp oracle ignores the stored window limit, so timestamps go backwards.
    TimeLimitIsForgotten,
    /// GC also deletes the newest version at the safe point, which readers still need.
    SweepsTakeTheNewest,
    /// A read below the safe point is served from the versions that GC has left.
    OldReadsAreServed,
    /// Stores roll back a crashed client's locks although its transaction has committed.
    OldLocksAreRolledBack,
    /// Change feed reads do not raise `max_read_ts`, so a write commits below the feed's position and is never delivered.
    FeedsAreNoReaders,
    /// The Raft log is truncated up to the applied index before the memtable is flushed.
    LogGoesBeforeFlush,
    /// A region is left out of store heartbeats while an admin entry is pending. If that hits every heartbeat, leader balancing never ends.
    StepsHideRegions,
    /// A leader whose transfer is in progress still counts for its old store, so too many leaders are moved.
    MovingLeadersAreMiscounted,
    /// A learner that starts while its group is idle sends no wake-up and is never promoted.
    LearnersDoNotCall,
    /// Timestamps are issued before cluster time reaches them, so locks expire early when the control region changes its leader.
    TimestampsRunAhead,
    /// A new leader of the control region takes cluster time from wall clocks, so keys expire early if those were set forward.
    NewLeadersFollowWallClocks,
    /// The clock offset never changes, so absolute times stay wrong after wall clocks are corrected.
    ClockCorrectionsAreIgnored,
    /// A transaction commits after a value that it read has expired, so a key that was reported missing comes back.
    ExpiredKeysAreRenewed,
    /// A commit does not count as a read of the keys that it checked, so a delayed write commits below it.
    CommitsAreNoReads,
}

#[cfg(feature = "planted")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Switches on `bug` and switches off the previous one. `None` switches all bugs off.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(u8::MAX, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
}

/// Whether `bug` is switched on.
#[cfg(feature = "planted")]
pub fn is(bug: Bug) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// Whether the bug is switched on: always false without the feature `planted`.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

/// `instead!(A | B, wrong)` returns `wrong` from the calling function if one of these bugs is planted. An `if` after the names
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
