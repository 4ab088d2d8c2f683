//! Planted bugs: what measures the tests of a cluster. With the feature `planted` one of [`Bug`] at a time can be switched on, and
//! the tests must find it. Without the feature [`is`] is `false` at compile time and nothing of this is in the code.
//!
//! Who may call it: the code at the place of each bug, and the tests. A plant is for the whole process.

/// A way in which clusters lose or falsify data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// A read at a timestamp does not wait for what was proposed before it: it misses a write, and finds it later.
    ReadsPassProposals = 1,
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
}

/// All of them.
pub const ALL: &[Bug] = &[
    Bug::ReadsPassProposals,
    Bug::DeletesRemoveHistory,
    Bug::TimeWithoutRound,
    Bug::CommitsBelowReads,
    Bug::NobodyPasses,
    Bug::AnyTimestampIsServed,
    Bug::AnswersAtOnce,
    Bug::ReadsWithoutRound,
    Bug::OldLogJoinsSnapshot,
    Bug::VotesAreNotStored,
    Bug::OutcomesAreForgotten,
    Bug::RollbacksAreForgotten,
    Bug::LocksAreIgnored,
    Bug::PushesAreForgotten,
    Bug::TimeFollowsTheClock,
    Bug::AcknowledgedBeforeSync,
    Bug::NewLeadersTrustThemselves,
    Bug::EmptyDisksMayVote,
    Bug::StepsAreForgotten,
    Bug::SnapshotsOverlap,
    Bug::FrozenRegionsAnswer,
    Bug::MergesForgetReaders,
    Bug::MergesDoNotWait,
    Bug::OutcomesGoBeforeLocks,
    Bug::ForgottenMeansRolledBack,
    Bug::FollowersReadAtOnce,
    Bug::FollowersKeepTheirTimestamps,
];

#[cfg(feature = "planted")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Plants a bug in place of the one before, or none.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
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
