//! What the rules read and write.

/// What a mutation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MutationKind {
    /// Sets a key.
    Put,
    /// Removes it.
    Delete,
    /// Writes nothing, but nobody may have written the key after the start.
    Check,
}

/// One key of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutation<'a> {
    /// What is done to it.
    pub kind: MutationKind,
    /// The key.
    pub key: &'a [u8],
    /// Its new value; empty unless put.
    pub value: &'a [u8],
    /// The caller's byte.
    pub meta: u8,
    /// Milliseconds of cluster time; 0 = never.
    pub expires_at: u64,
}

/// A key that a transaction is about to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The key that decides the transaction.
    pub primary: Vec<u8>,
    /// The transaction.
    pub start: u64,
    /// How long it may live, counted from its start.
    pub ttl_ms: u64,
    /// It commits at this timestamp or later.
    pub commit_min: u64,
    /// What the commit will write.
    pub kind: MutationKind,
    /// The value.
    pub value: Vec<u8>,
    /// The caller's byte.
    pub meta: u8,
    /// Milliseconds of cluster time; 0 = never.
    pub expires_at: u64,
}

/// What became of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FinalStatus {
    /// It committed at this timestamp.
    Committed(u64),
    /// It never will.
    RolledBack,
}

/// One write of the rules.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// A version of a key; `value` is `None` for a key that was deleted.
    Version {
        /// The key.
        key: &'a [u8],
        /// The commit timestamp.
        commit: u64,
        /// Its value.
        value: Option<&'a [u8]>,
        /// The caller's byte.
        meta: u8,
        /// Milliseconds of cluster time; 0 = never.
        expires_at: u64,
    },
    /// A lock is set, in place of one that the same transaction may have there.
    Lock(&'a [u8], &'a Lock),
    /// A lock goes.
    Unlock(&'a [u8]),
    /// What became of the transaction with this first key and start.
    Outcome(&'a [u8], u64, FinalStatus),
}

/// The rows of a region as its leader sees them: those that were applied, under those that were proposed.
pub trait Rows {
    /// Why a row cannot be read.
    type Error;

    /// The lock of a key.
    ///
    /// # Errors
    /// What the store met.
    fn lock(&self, key: &[u8]) -> Result<Option<Lock>, Self::Error>;

    /// The newest commit timestamp of a key, a deleted one included; 0 if it was never written.
    ///
    /// # Errors
    /// What the store met.
    fn newest(&self, key: &[u8]) -> Result<u64, Self::Error>;

    /// What became of a transaction.
    ///
    /// # Errors
    /// What the store met.
    fn outcome(&self, primary: &[u8], start: u64) -> Result<Option<FinalStatus>, Self::Error>;

    /// Writes. Later reads see it.
    fn change(&mut self, change: Change<'_>);
}

/// Why a command has no effect. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal<E> {
    /// Another transaction has a lock there.
    Locked {
        /// The key.
        key: Vec<u8>,
        /// Its lock.
        lock: Box<Lock>,
    },
    /// Somebody wrote the key after the start.
    Conflict {
        /// The key.
        key: Vec<u8>,
        /// The commit timestamp of that write.
        version: u64,
    },
    /// The transaction was rolled back.
    RolledBack,
    /// The transaction committed before, at this timestamp.
    Committed(u64),
    /// The commit timestamp must be at least this one.
    CommitTooLow(u64),
    /// The command makes no sense.
    Invalid(&'static str),
    /// The store cannot read.
    Store(E),
}

impl<E> From<E> for Refusal<E> {
    fn from(error: E) -> Self {
        Self::Store(error)
    }
}

/// The milliseconds of a timestamp, in cluster time: 46 bits of them stand above an 18-bit counter. Cluster time starts as Unix
/// time, and does not follow later steps of wall clocks.
pub const fn unix_ms(timestamp: u64) -> u64 {
    timestamp >> 18
}

/// Has a value that expires at `expires_at` (0: never) expired at `timestamp`?
pub(crate) const fn is_expired(expires_at: u64, timestamp: u64) -> bool {
    expires_at != 0 && expires_at <= unix_ms(timestamp)
}

/// When a lock is over, in milliseconds of cluster time.
pub const fn expiry_of_lock(lock: &Lock) -> u64 {
    unix_ms(lock.start).saturating_add(lock.ttl_ms)
}

impl Mutation<'_> {
    /// The version that it becomes.
    pub(crate) const fn version(&self, commit: u64) -> Option<Change<'_>> {
        version_of(self.kind, self.key, commit, self.value, (self.meta, self.expires_at))
    }
}

/// The version that a mutation or lock becomes; `None` for a mere check.
pub(crate) const fn version_of<'a>(
    kind: MutationKind,
    key: &'a [u8],
    commit: u64,
    value: &'a [u8],
    (meta, expires_at): (u8, u64),
) -> Option<Change<'a>> {
    match kind {
        MutationKind::Put => Some(Change::Version { key, commit, value: Some(value), meta, expires_at }),
        MutationKind::Delete => Some(Change::Version { key, commit, value: None, meta: 0, expires_at: 0 }),
        MutationKind::Check => None,
    }
}
