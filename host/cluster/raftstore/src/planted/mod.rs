//! Planted bugs: deliberate defects that show whether the cluster's tests can detect them.
//!
//! With the feature `planted`, a test switches on one [`Bug`] at a time, for the whole process. Without the
//! feature, [`is`] is `false` at compile time and the bugs are compiled out.
//!
//! In product code a bug is one guarded line: a call of [`is`], or `instead!`, which switches to a wrong
//! implementation in `planted/group.rs`.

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
    /// Injected bug: only one-phase writes look for an earlier commit with their receipt, so a repeated commit
    /// across regions takes effect twice.
    PrewritesIgnoreReceipts,
    /// Injected bug: the status record of a receipt counts only once it is applied, so two attempts in one Raft
    /// entry both commit.
    ProposedReceiptsAreUnseen,
    /// Injected bug: a receipt goes with the GC lifetime, however short that is.
    ReceiptsGoEarly,
    /// Injected bug: a feed trusts the index of recent writes for a time before that index began.
    FeedsTrustANewIndex,
    /// Injected bug: a leader serves any get without a timestamp, so a write that it has missed commits below
    /// an earlier snapshot.
    GetsAreUnordered,
    /// Injected bug: a one-phase write is not checked against the fence, so a delayed one commits during a
    /// restore or a sync.
    LateWritesPassTheFence,
    /// Injected bug: only prewrites are checked against the fence, so a transaction that locked its keys
    /// earlier commits during a restore or a sync.
    LateCommitsPassTheFence,
    /// Injected bug: reads are not checked against the fence, and find a part of the loader's data.
    PartialDataIsRead,
    /// Injected bug: a store serves a loader before it has heard of the loader's fence, and so serves others too.
    StoresServeBehindTheFence,
    /// Injected bug: a read at a timestamp does not wait for earlier proposals, so it misses a write that a
    /// repeated read finds.
    ReadsPassProposals,
    /// Injected bug: a leader's summary of recent writes omits those of earlier leaders, so it overlooks
    /// their versions and status records.
    EarlierWritesAreForgotten,
    /// Injected bug: a point read ignores a lock whose removal is proposed but not applied, and misses a
    /// committed write.
    ReadsPassProposedUnlocks,
    /// Injected bug: a delete also removes the key's older versions, so an older snapshot loses its value.
    DeletesRemoveHistory,
    /// Injected bug: timestamps are issued without ReadIndex, so a deposed leader issues stale ones and
    /// readers miss acknowledged writes.
    TimeWithoutRound,
    /// Injected bug: a write commits at or below the region's highest read timestamp, which changes a
    /// snapshot that was already read.
    CommitsBelowReads,
    /// Injected bug: clients are not told to wait until the oracle has passed a commit timestamp, so the next
    /// reader misses the write.
    NobodyPasses,
    /// Injected bug: a store serves a read at a future timestamp that the oracle never issued. Later writes
    /// must commit above that timestamp, and cannot.
    AnyTimestampIsServed,
    /// Injected bug: the leader answers a command that writes nothing without waiting for earlier Raft
    /// proposals, although the answer depends on them and they may never commit.
    AnswersAtOnce,
    /// Injected bug: reads are served without ReadIndex, so a deposed leader returns stale data.
    ReadsWithoutRound,
    /// Injected bug: after a snapshot and a crash, log entries from before the snapshot are replayed on top
    /// of it.
    OldLogJoinsSnapshot,
    /// Injected bug: votes are not persisted, so a member votes twice in a term and two leaders are elected.
    VotesAreNotStored,
    /// Injected bug: commit records are ignored, so a retried write is executed again and overwrites later
    /// writes.
    OutcomesAreForgotten,
    /// Injected bug: rollback records are ignored, so a prewrite that arrives after its rollback still sets a
    /// lock.
    RollbacksAreForgotten,
    /// Injected bug: point reads ignore locks and see half of a transaction.
    LocksAreIgnored,
    /// Injected bug: a reader's push of a lock's minimum commit timestamp is lost, so the transaction commits
    /// below the read.
    PushesAreForgotten,
    /// Injected bug: timestamps follow every jump of the leader's wall clock.
    TimeFollowsTheClock,
    /// Injected bug: members acknowledge entries before syncing them to disk.
    AcknowledgedBeforeSync,
    /// Injected bug: a new leader accepts writes without a fresh timestamp, so they commit below reads that
    /// earlier leaders served.
    NewLeadersTrustThemselves,
    /// Injected bug: a store with a wiped disk rejoins under its old id and votes, without the entries that
    /// it had acknowledged.
    EmptyDisksMayVote,
    /// Injected bug: after a crash, a replica forgets that a split or membership change was committed.
    StepsAreForgotten,
    /// Injected bug: a snapshot taken before a split overwrites the new region's data.
    SnapshotsOverlap,
    /// Injected bug: a region frozen for a merge still accepts writes, which replicas that merge first miss.
    FrozenRegionsAnswer,
    /// Injected bug: after a merge, a write commits below the right region's `max_read_ts`.
    MergesForgetReaders,
    /// Injected bug: after a crash, a merge is applied before the right region has reapplied all its entries.
    MergesDoNotWait,
    /// Injected bug: GC removes a transaction's status record while one of its locks remains, so half of the
    /// transaction is lost.
    OutcomesGoBeforeLocks,
    /// Injected bug: a write whose status record was collected is reported as rolled back, so the client
    /// writes it again.
    ForgottenMeansRolledBack,
    /// Injected bug: a follower serves a read before it has applied the log up to the read index.
    FollowersReadAtOnce,
    /// Injected bug: a follower does not send its read timestamp to the leader, so a later write changes that
    /// snapshot.
    FollowersKeepTheirTimestamps,
    /// Injected bug: a store restarts from an older copy of its disk and votes, without the entries that it
    /// had acknowledged.
    OlderDisksMayVote,
    /// Injected bug: after a restart, a store forgets how many log syncs the other stores had reported, so it
    /// cannot detect a disk that lost synced writes.
    MarksAreForgotten,
    /// Injected bug: a store whose manifest is truncated votes as if its replicas were new.
    LostTablesGoUnseen,
    /// Injected bug: a one-phase transaction skips its write conflict check, so an update is lost.
    ConflictsAreIgnored,
    /// Injected bug: the leader checks for write conflicts only in applied data, not in proposed writes.
    ProposedVersionsAreUnseen,
    /// Injected bug: the leader checks for locks only in applied data, so two transactions lock the same key.
    ProposedLocksAreUnseen,
    /// Injected bug: scans ignore locks, although point reads respect them.
    ScansPassLocks,
    /// Injected bug: a region accepts commands for keys that a split has moved to another region.
    RangesAreNotChecked,
    /// Injected bug: a Raft snapshot omits the lock column family.
    SnapshotsLackLocks,
    /// Injected bug: the data of a replaced or removed replica is not deleted.
    OldRowsStay,
    /// Injected bug: a Raft snapshot is acknowledged before its data is durable.
    InstallsAreNotFlushed,
    /// Injected bug: a received snapshot file that is never installed stays on disk.
    SnapshotFilesStay,
    /// Injected bug: a new leader evaluates commands before it has applied the entries that its predecessor
    /// committed.
    NewLeadersServeAtOnce,
    /// Injected bug: a new timestamp oracle ignores the stored upper bound of issued timestamps, so
    /// timestamps go backwards.
    TimeLimitIsForgotten,
    /// Injected bug: GC also deletes the newest version at the safe point, which readers still need.
    SweepsTakeTheNewest,
    /// Injected bug: a read below the safe point is served from the versions that GC has left.
    OldReadsAreServed,
    /// Injected bug: stores roll back a crashed client's locks although its transaction has committed.
    OldLocksAreRolledBack,
    /// Injected bug: change feed reads do not raise `max_read_ts`, so a write commits below the feed's
    /// position and is never delivered.
    FeedsAreNoReaders,
    /// Injected bug: the Raft log is truncated up to the applied index before the memtable is flushed.
    LogGoesBeforeFlush,
    /// Injected bug: a region is left out of store heartbeats while an admin entry is pending in its Raft
    /// log. If one is pending at every heartbeat, the scheduler never finishes balancing leaders.
    StepsHideRegions,
    /// Injected bug: the scheduler counts a leader that is being transferred toward its old store, so it
    /// moves too many leaders.
    MovingLeadersAreMiscounted,
    /// Injected bug: a learner that starts while its group is idle sends no wake-up and is never promoted.
    LearnersDoNotCall,
    /// Injected bug: the oracle issues timestamps whose physical part is ahead of the cluster's clock, so
    /// locks expire early when the control region changes its leader.
    TimestampsRunAhead,
    /// Injected bug: a new leader of the control region takes cluster time from wall clocks, so keys expire
    /// early if those were set forward.
    NewLeadersFollowWallClocks,
    /// Injected bug: the offset between cluster time and wall time never changes, so absolute times stay
    /// wrong after wall clocks are corrected.
    ClockCorrectionsAreIgnored,
    /// Injected bug: a transaction commits after a value that it read has expired, so a key that was reported
    /// missing comes back.
    ExpiredKeysAreRenewed,
    /// Injected bug: committing a transaction does not raise `max_read_ts`, so a delayed write to a key that
    /// the transaction only checked for conflicts can commit below the transaction's commit timestamp.
    CommitsAreNoReads,
    /// Injected bug: a region accepts a write that depends on a lower shared-state version than a reader has
    /// brought.
    StaleStateIsAccepted,
    /// Injected bug: a new leader accepts writes before a fresh timestamp has brought it the shared-state
    /// version.
    NewLeadersForgetSharedVersion,
    /// Injected bug: the retry of a committed write is refused for its shared-state version, so the client
    /// repeats it.
    StaleRetriesLoseTheirOutcome,
    /// Injected bug: a commit at an exact timestamp moves above the readers that pushed it, so it lands after
    /// changes that its range validation did not see.
    ValidatedCommitsMove,
    /// Injected bug: scans do not raise `max_read_ts`, so a key can appear in a range below a commit that
    /// validated it.
    ScansAreNoReaders,
    /// Injected bug: a follower acknowledges entries while the log writer is still syncing them.
    ResponsesPassTheLog,
    /// Injected bug: a replica applies committed entries before they are durable in its own log.
    AppliedBeforeSync,
    /// Injected bug: a peer confirms a leader without comparing their terms, so a deposed leader returns
    /// stale data.
    ConfirmationsIgnoreTheTerm,
    /// Injected bug: a leader sends the first entry that its disk has for an index, although a later one
    /// replaced it.
    OverwrittenEntriesAreServed,
    /// Injected bug: a store answers a read at its own timestamp without confirming that it still leads the
    /// TSO.
    ReadsUseUnconfirmedTimestamps,
    /// Injected bug: a store proposes a write at its own timestamp while it is still confirming that it leads
    /// the TSO.
    WritesUseUnconfirmedTimestamps,
    /// Injected bug: leaders stay on a store that some gateways cannot reach.
    LeadersIgnoreFailedLinks,
    /// Injected bug: all messages to a store share one connection.
    HeartbeatsQueueBehindEntries,
    /// Injected bug: a store whose reads hang counts as healthy.
    HangingReadsGoUnseen,
    /// Injected bug: a leader counts the sender of a request whatever its term is.
    SendersConfirmAnyTerm,
    /// Injected bug: a store shows its clients only the first term of a replica.
    LaterTermsAreNotPublished,
    /// Injected bug: the terms of a store outlive it.
    StoppedStoresConfirm,
    /// Injected bug: a leader and the sender of a request count as a quorum of five voters.
    AnySenderMakesAQuorum,
    /// Injected bug: a leader believes the terms of any process that has a member's ids.
    CopiesConfirm,
    /// Injected bug: the sender's term confirms a snapshot whose timestamp is taken later.
    SendersConfirmSnapshots,
    /// Injected bug: the sender's term confirms that a value has expired at a later time.
    SendersConfirmExpiries,
    /// Injected bug: a get takes the timestamp that an earlier run of its store has asked for.
    EarlierTimeAnswersCount,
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

/// `instead!(A | B, wrong)` returns `wrong` from the calling function if one of these bugs is planted. An
/// `if` after the names adds a condition. Without the feature `planted` it expands to nothing.
macro_rules! instead {
    ($($bug:ident)|+ $(if $condition:expr)?, $wrong:expr) => {
        #[cfg(feature = "planted")]
        if [$($crate::planted::Bug::$bug),+].into_iter().any($crate::planted::is) $(&& $condition)? {
            return $wrong;
        }
    };
}
pub(crate) use instead;
