//! Read access to a store's rows, for command evaluation on a leader and for reads on any thread.
//!
//! A key's lock, MVCC versions and transaction status records are in the column families `lock`, `default`
//! and `write`. Their formats are defined in `nokv_formats::cluster` and in `state.proto`.

use std::sync::Arc;

use nokv_db::core::formats::KeyRef;
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_percolator::{FinalStatus, Lock, MutationKind};
use nokv_proto::v1::{OldLock, StoredLock};
use nokv_proto::{Bytes, Message};

use crate::group::coprocessor::{Applied, outcome_of};
use crate::rows;

mod cached;
mod fetched;
mod head;

pub(crate) use self::cached::{CachedRows, NonBlocking};
pub(crate) use self::fetched::FetchedRows;
pub(crate) use self::head::value_head;

/// The applied state that a replica reads when it evaluates commands and collects garbage.
pub trait Data {
    /// The store's hot-key tracker.
    fn hot_keys(&self) -> Option<nokv_db::internal::ClientKeys> {
        None
    }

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

    /// Returns the row of the column family `write` that `key` has at or below `version`.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn status_row(&self, key: &[u8], version: Version) -> Result<Option<Entry>>;

    /// Returns the status record of the latest committed transaction with this primary key, if any.
    ///
    /// # Errors
    /// See [`Data::lock`].
    fn committed_outcome(&self, primary: &[u8]) -> Result<Option<StatusRecord>> {
        let mut newest = Some(Version::MAX);
        while let Some(version) = newest
            && let Some(row) = self.status_row(primary, version)?
        {
            let start = row.version.0;
            if let Some((status @ FinalStatus::Committed(_), reply)) = outcome_of(Some(row), start)? {
                return Ok(Some(StatusRecord { start, status, reply }));
            }
            newest = start.checked_sub(1).map(Version);
        }
        Ok(None)
    }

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

    /// Returns the encoded `RegionCounters` of a region.
    fn counters(&self, _region: u64) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }
}

/// What the primary key records about a finished transaction.
#[derive(Debug)]
pub struct StatusRecord {
    /// The transaction's start timestamp.
    pub start: u64,
    /// How it has ended.
    pub status: FinalStatus,
    /// The reply to its coprocessor request, or the value of its receipt.
    pub reply: Bytes,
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
    fn hot_keys(&self) -> Option<nokv_db::internal::ClientKeys> {
        Some(self.client_keys())
    }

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

    fn status_row(&self, key: &[u8], version: Version) -> Result<Option<Entry>> {
        self.get_versioned_entry(CfId::WRITE, key, version)
    }

    fn locks(&self, start: &[u8], end: Option<&[u8]>) -> Result<Page<OldLock>> {
        let lower = Some(start.to_vec());
        let upper = end.map(<[u8]>::to_vec);
        let mut found = Vec::new();
        let mut work = SEEK_ROWS;
        for row in self.iter(IterOptions { cf: CfId::LOCK, lower, upper, ..Default::default() })? {
            let (key, row) = row?;
            if work >= PAGE_ROWS {
                return Ok(Page { found, work, next: Some(key) });
            }
            work += 1 + key.len() / ROW_BYTES + row.len() / ROW_BYTES;
            let lock = decode_lock(&row)?;
            found.push(OldLock { key: key.into(), primary: lock.primary.into(), start: lock.start });
        }
        Ok(Page { found, work, next: None })
    }

    fn counters(&self, region: u64) -> Result<Option<Vec<u8>>> {
        let row = self.engine().get(KeyRef::new(rows::FAMILY, &rows::counters_key(region)), Version::MAX)?;
        Ok(row.map(|row| row.value.into_vec()))
    }

    fn plain(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.get_entry(CfId::DEFAULT, key)?.map(|entry| entry.value.into_vec()))
    }

    fn plain_rows(&self, prefix: &[u8]) -> Result<Vec<Row>> {
        let options = IterOptions { prefix: Some(prefix.to_vec()), ..Default::default() };
        self.iter(options)?.map(|pair| pair.map(|(key, value)| (key, value.into_vec()))).collect()
    }

    fn plain_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<Row>> {
        let lower = Some(start.to_vec());
        let upper = Some(end.to_vec());
        let options = IterOptions { lower, upper, ..Default::default() };
        self.iter(options)?.map(|pair| pair.map(|(key, value)| (key, value.into_vec()))).collect()
    }

    fn last_plain(&self, start: &[u8], end: &[u8]) -> Result<Option<Row>> {
        let lower = Some(start.to_vec());
        let upper = Some(end.to_vec());
        let options = IterOptions { lower, upper, reverse: true, ..Default::default() };
        self.iter(options)?.next().transpose().map(|pair| pair.map(|(key, value)| (key, value.into_vec())))
    }
}

/// A scan ends its page once it has read `PAGE_ROWS` rows. The initial seek counts as `SEEK_ROWS` rows, and
/// every `ROW_BYTES` bytes of a key or value count as one extra row.
const PAGE_ROWS: usize = 500;
const SEEK_ROWS: usize = 5;
const ROW_BYTES: usize = 4 << 10;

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
