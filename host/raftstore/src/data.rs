//! Read access to a store's rows, for command evaluation on a leader and for reads on any thread.
//!
//! A key's lock, MVCC versions and transaction status records are in the column families `lock`, `default` and `write`.
//! Their formats are defined in `nokv_formats::cluster` and in `state.proto`.

use std::sync::Arc;

use nokv_db::core::formats::{KeyRef, cluster};
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_percolator::{FinalStatus, Lock, MutationKind};
use nokv_proto::v1::{OldLock, StoredLock};
use nokv_proto::{Message, attached};

use crate::group::coprocessor::Applied;
use crate::planted::{self, Bug};

mod cached;

pub(crate) use self::cached::{CachedRows, NonBlocking};

/// The applied state that a replica reads when it evaluates commands and collects garbage.
pub trait Data {
    /// Returns an owned handle to the replica's applied state, for a coprocessor request to read.
    fn applied(&self) -> Arc<dyn Applied>;

    /// Returns the lock on `key`, if any.
    ///
    /// # Errors
    /// Returns the engine's error if the read fails or a row is corrupt.
    fn lock(&self, key: &[u8]) -> Result<Option<Lock>>;

    /// Returns the commit timestamp of the latest version of `key`; 0 if there is none.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn newest(&self, key: &[u8]) -> Result<u64>;

    /// Returns the status record of the transaction with this primary key and start timestamp, if any.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>>;

    /// Scans one page of `start..end` for garbage. Returns, for each key, the newest version that no reader at or above
    /// the safe point `from` can see; all older versions are garbage too.
    ///
    /// Skips keys that have no version at or above the timestamp `since`. Lowers `expires_at` to the earliest future
    /// expiry time found.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn hidden(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        since_and_from: (u64, u64),
        expires_at: &mut u64,
    ) -> Result<Page<(Vec<u8>, u64)>>;

    /// Scans one page of `start..end` for transaction status records. Returns, for each primary key, the highest start
    /// timestamp that is less than `from`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn outcomes_below(&self, start: &[u8], end: Option<&[u8]>, from: u64) -> Result<Page<(Vec<u8>, u64)>>;

    /// Returns one page of the locks in `start..end`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn locks(&self, start: &[u8], end: Option<&[u8]>) -> Result<Page<OldLock>>;

    /// Reads an unversioned metadata row of the control region.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn plain(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns the unversioned rows whose keys start with `prefix`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn plain_rows(&self, prefix: &[u8]) -> Result<Vec<Row>>;

    /// Returns the unversioned rows in `start..end`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn plain_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<Row>>;

    /// Returns the last unversioned row in `start..end`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn last_plain(&self, start: &[u8], end: &[u8]) -> Result<Option<Row>>;
}

/// One page of results from a range scan that does a bounded amount of work.
#[derive(Debug)]
pub struct Page<T> {
    /// The results, in key order.
    pub found: Vec<T>,
    /// The cost of the scan, as a number of rows read. A large row counts as several rows.
    pub work: usize,
    /// The key at which the scan's next page starts; `None` at the end of the range.
    pub next: Option<Vec<u8>>,
}

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

impl<V: Vfs, I: MemIndex> Data for Db<V, I> {
    fn applied(&self) -> Arc<dyn Applied> {
        Arc::new(self.clone())
    }

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        self.get_entry(CfId::LOCK, key)?.map(|entry| decode_lock(&entry.value)).transpose()
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        Ok(self
            .engine()
            .get_unread(KeyRef::new(CfId::DEFAULT, key), Version::MAX)?
            .map_or(0, |hit| hit.version.0))
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        Ok(self.outcome_with_reply(first_key, start)?.map(|(outcome, _)| outcome))
    }

    fn hidden(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        (since, from): (u64, u64),
        expires_at: &mut u64,
    ) -> Result<Page<(Vec<u8>, u64)>> {
        page(self, CfId::DEFAULT, (start, end), (since, from), |key, entry| {
            // `entry` is the key's version visible at the safe point. If it is a tombstone or has expired, it is
            // garbage itself.
            let found = cluster::Version::decode(&entry.value)
                .map_err(|m| Error::malformed("family default", 0, m))?;
            let is_over = match found {
                cluster::Version::Deleted => true,
                cluster::Version::Value { expires_at: 0, .. } => {
                    // MVCC GC does not delete the row that holds a Redis collection's expiry time. The Redis server
                    // does, because it must also delete the collection's elements and emit an event.
                    if let Some(at) = attached::expiry(&key) {
                        let is_overdue =
                            at <= nokv_percolator::unix_ms(from) && self.newest(&key)? == entry.version.0;
                        *expires_at = if is_overdue {
                            attached::OVERDUE
                        } else {
                            at.clamp(attached::OVERDUE, *expires_at)
                        };
                    }
                    false
                }
                cluster::Version::Value { expires_at: at, .. } if at <= nokv_percolator::unix_ms(from) => {
                    true
                }
                cluster::Version::Value { expires_at: at, .. } => {
                    *expires_at = at.min(*expires_at);
                    false
                }
            };
            let below = Version(entry.version.0.saturating_sub(1));
            if is_over || planted::is(Bug::SweepsTakeTheNewest) {
                return Ok(Some((key, entry.version.0)));
            }
            let hidden = self.engine().get_unread(KeyRef::new(CfId::DEFAULT, &key), below)?;
            Ok(hidden.map(|hidden| (key, hidden.version.0)))
        })
    }

    fn outcomes_below(&self, start: &[u8], end: Option<&[u8]>, from: u64) -> Result<Page<(Vec<u8>, u64)>> {
        page(self, CfId::WRITE, (start, end), (0, from.saturating_sub(1)), |key, entry| {
            Ok(Some((key, entry.version.0)))
        })
    }

    fn locks(&self, start: &[u8], end: Option<&[u8]>) -> Result<Page<OldLock>> {
        page(self, CfId::LOCK, (start, end), (0, u64::MAX), |key, entry| {
            let lock = decode_lock(&entry.value)?;
            Ok(Some(OldLock { key: key.into(), primary: lock.primary.into(), start: lock.start }))
        })
    }

    fn plain(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.get_entry(CfId::DEFAULT, key)?.map(|entry| entry.value.into_vec()))
    }

    fn plain_rows(&self, prefix: &[u8]) -> Result<Vec<Row>> {
        let options = IterOptions { prefix: Some(prefix.to_vec()), ..Default::default() };
        self.iter(options)?.map(|pair| pair.map(|(key, value)| (key, value.into_vec()))).collect()
    }

    fn plain_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<Row>> {
        let (lower, upper) = (Some(start.to_vec()), Some(end.to_vec()));
        let options = IterOptions { lower, upper, ..Default::default() };
        self.iter(options)?.map(|pair| pair.map(|(key, value)| (key, value.into_vec()))).collect()
    }

    fn last_plain(&self, start: &[u8], end: &[u8]) -> Result<Option<Row>> {
        let (lower, upper) = (Some(start.to_vec()), Some(end.to_vec()));
        let options = IterOptions { lower, upper, reverse: true, ..Default::default() };
        self.iter(options)?.next().transpose().map(|pair| pair.map(|(key, value)| (key, value.into_vec())))
    }
}

/// A GC scan ends its page once it has read `PAGE_ROWS` rows. The initial seek counts as `SEEK_ROWS` rows, and every
/// `ROW_BYTES` bytes of a key or value count as one extra row.
const PAGE_ROWS: usize = 500;
const SEEK_ROWS: usize = 5;
const ROW_BYTES: usize = 4 << 10;

/// Scans one page of a key range. For each key that has a version at or above the timestamp `since`, passes the key's
/// newest version at or below the timestamp `at` to the callback `look`.
fn page<V: Vfs, I: MemIndex, T>(
    db: &Db<V, I>,
    cf: CfId,
    (start, end): (&[u8], Option<&[u8]>),
    (since, at): (u64, u64),
    mut look: impl FnMut(Vec<u8>, Entry) -> Result<Option<T>>,
) -> Result<Page<T>> {
    // Iterate over the latest versions to bound the work per page: an iterator at the older timestamp `at` could skip
    // any number of newer keys in one step.
    let (lower, upper) = (Some(start.to_vec()), end.map(<[u8]>::to_vec));
    let mut iter = db.iter(IterOptions { cf, lower, upper, key_only: true, ..Default::default() })?;
    let (mut found, mut work) = (Vec::new(), SEEK_ROWS);
    iter.rewind()?;
    while work < PAGE_ROWS
        && let (Some(key), Some(newest)) = (iter.key().map(<[u8]>::to_vec), iter.entry()?)
    {
        work += 1 + key.len() / ROW_BYTES;
        if newest.version.0 >= since
            && let Some(entry) = db.get_versioned_entry(cf, &key, Version(at))?
        {
            work += entry.value.len() / ROW_BYTES;
            found.extend(look(key, entry)?);
        }
        iter.next_entry()?;
    }
    Ok(Page { found, work, next: iter.key().map(<[u8]>::to_vec) })
}

/// Encodes a lock for the `lock` column family.
pub fn encode_lock(lock: &Lock) -> Vec<u8> {
    let kind = match lock.kind {
        MutationKind::Put => 0,
        MutationKind::Delete => 1,
        MutationKind::Check => 2,
    };
    StoredLock {
        primary: lock.primary.clone().into(),
        start: lock.start,
        ttl_ms: lock.ttl_ms,
        commit_min: lock.commit_min,
        kind,
        value: lock.value.clone().into(),
        meta: lock.meta.into(),
        expires_at: lock.expires_at,
    }
    .encode_to_vec()
}

/// Decodes a row of the `lock` column family.
///
/// # Errors
/// [`Error::Corrupt`] if the bytes are not a valid lock.
pub fn decode_lock(bytes: &[u8]) -> Result<Lock> {
    let damaged = || Error::corrupt("family lock", 0, "a lock");
    let stored = StoredLock::decode(bytes).map_err(|_| damaged())?;
    let kind = match stored.kind {
        0 => MutationKind::Put,
        1 => MutationKind::Delete,
        2 => MutationKind::Check,
        _ => return Err(damaged()),
    };
    Ok(Lock {
        primary: stored.primary.into(),
        start: stored.start,
        ttl_ms: stored.ttl_ms,
        commit_min: stored.commit_min,
        kind,
        value: stored.value.into(),
        meta: u8::try_from(stored.meta).map_err(|_| damaged())?,
        expires_at: stored.expires_at,
    })
}
