//! Mutations, locks, status records and the storage interface of the transaction protocol.

/// The operation that a mutation performs on its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MutationKind {
    /// Sets a key.
    Put,
    /// Deletes a key.
    Delete,
    /// Writes nothing, but conflicts with any write to the key after the start timestamp.
    Check,
}

/// A transaction's operation on one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutation<'a> {
    /// The operation that the mutation performs on its key.
    pub kind: MutationKind,
    /// The key that the mutation applies to.
    pub key: &'a [u8],
    /// The new value; empty unless `kind` is `Put`.
    pub value: &'a [u8],
    /// User metadata byte, stored with the value.
    pub meta: u8,
    /// Expiry time in milliseconds of cluster time; 0 = never.
    pub expires_at: u64,
}

/// A prewrite lock on a key. It holds the value that the commit will write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The transaction's primary key.
    pub primary: Vec<u8>,
    /// The transaction's start timestamp, which is also its id.
    pub start: u64,
    /// Time to live in milliseconds, counted from the start timestamp.
    pub ttl_ms: u64,
    /// Minimum commit timestamp (`min_commit_ts` in TiKV). Readers raise it instead of waiting.
    pub commit_min: u64,
    /// The operation that the commit applies to the key.
    pub kind: MutationKind,
    /// The value that the commit writes.
    pub value: Vec<u8>,
    /// User metadata byte, stored with the value.
    pub meta: u8,
    /// Expiry time of the value in milliseconds of cluster time; 0 = never.
    pub expires_at: u64,
}

/// The status of a finished transaction, as stored in its status record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FinalStatus {
    /// The transaction committed at this timestamp.
    Committed(u64),
    /// The transaction was rolled back and can never commit.
    RolledBack,
}

/// A row update that the protocol asks the store to make.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Writes an MVCC version of a key.
    Version {
        /// The key whose MVCC version is written.
        key: &'a [u8],
        /// The commit timestamp.
        commit: u64,
        /// The value; `None` for a tombstone.
        value: Option<&'a [u8]>,
        /// User metadata byte, stored with the value.
        meta: u8,
        /// Expiry time in milliseconds of cluster time; 0 = never.
        expires_at: u64,
    },
    /// Locks a key, replacing any lock of the same transaction.
    Lock(&'a [u8], &'a Lock),
    /// Removes the lock on a key.
    Unlock(&'a [u8]),
    /// Writes the status record of the transaction with this primary key and start timestamp.
    Outcome(&'a [u8], u64, FinalStatus),
}

/// A region's rows as its leader sees them: the applied state, overlaid with proposed but unapplied writes.
pub trait Rows {
    /// The error of a failed storage read.
    type Error;

    /// Returns the lock on `key`, if any.
    ///
    /// # Errors
    /// Returns the storage error if the read fails.
    fn lock(&self, key: &[u8]) -> Result<Option<Lock>, Self::Error>;

    /// Returns the commit timestamp of the latest version of `key`, tombstones included; 0 if there is none.
    ///
    /// # Errors
    /// Returns the storage error if the read fails.
    fn newest(&self, key: &[u8]) -> Result<u64, Self::Error>;

    /// Returns the status record of the transaction with this primary key and start timestamp, if any.
    ///
    /// # Errors
    /// Returns the storage error if the read fails.
    fn outcome(&self, primary: &[u8], start: u64) -> Result<Option<FinalStatus>, Self::Error>;

    /// Applies an update to a region's transactional rows. Later reads through `self` see the update.
    fn change(&mut self, change: Change<'_>);
}

/// The reason a transaction command was rejected. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal<E> {
    /// Another transaction holds a lock on a key.
    Locked {
        /// The locked key.
        key: Vec<u8>,
        /// The lock that another transaction holds on the key.
        lock: Box<Lock>,
    },
    /// Write conflict: a key has a version newer than the start timestamp.
    Conflict {
        /// The conflicting key.
        key: Vec<u8>,
        /// The commit timestamp of the conflicting write.
        version: u64,
    },
    /// The transaction was rolled back.
    RolledBack,
    /// The transaction has already committed, at this timestamp.
    Committed(u64),
    /// The requested commit timestamp is too low. Holds the transaction's minimum commit timestamp.
    CommitTooLow(u64),
    /// The transaction command is malformed. The string gives the reason.
    Invalid(&'static str),
    /// A storage read failed.
    Store(E),
}

impl<E> From<E> for Refusal<E> {
    fn from(error: E) -> Self {
        Self::Store(error)
    }
}

/// Returns the physical part of a timestamp, in milliseconds of cluster time. A timestamp has 46 physical
/// bits above an 18-bit logical counter. Cluster time starts as Unix time, but does not follow later
/// wall-clock adjustments.
pub const fn unix_ms(timestamp: u64) -> u64 {
    timestamp >> 18
}

/// The lowest timestamp of a millisecond of cluster time.
pub const fn first_timestamp_of(unix_ms: u64) -> u64 {
    unix_ms << 18
}

/// Returns whether a value with expiry time `expires_at` (0: never) has expired at `timestamp`.
pub(crate) const fn is_expired(expires_at: u64, timestamp: u64) -> bool {
    expires_at != 0 && expires_at <= unix_ms(timestamp)
}

/// Returns the time at which a lock expires, in milliseconds of cluster time.
pub const fn expiry_of_lock(lock: &Lock) -> u64 {
    unix_ms(lock.start).saturating_add(lock.ttl_ms)
}

impl Mutation<'_> {
    /// Returns the MVCC version that committing this mutation writes.
    pub(crate) const fn version(&self, commit: u64) -> Option<Change<'_>> {
        version_of(self.kind, self.key, commit, self.value, self.meta, self.expires_at)
    }
}

/// Returns the MVCC version that committing a mutation or lock writes; `None` for [`MutationKind::Check`].
pub(crate) const fn version_of<'a>(
    kind: MutationKind,
    key: &'a [u8],
    commit: u64,
    value: &'a [u8],
    meta: u8,
    expires_at: u64,
) -> Option<Change<'a>> {
    match kind {
        MutationKind::Put => Some(Change::Version { key, commit, value: Some(value), meta, expires_at }),
        MutationKind::Delete => Some(Change::Version { key, commit, value: None, meta: 0, expires_at: 0 }),
        MutationKind::Check => None,
    }
}
