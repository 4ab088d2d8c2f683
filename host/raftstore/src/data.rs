//! The rows of a store, as the groups read them.
//!
//! Who may call it: evaluation at the leader, and reads on any thread. A key's lock, versions and outcomes stand in the
//! families `lock`, `default` and `write`; the forms are in `nokv_formats::cluster` and in `state.proto`.

use std::sync::Arc;

use nokv_db::core::formats::{KeyRef, cluster};
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_percolator::{FinalStatus, Lock, MutationKind};
use nokv_proto::v1::{OldLock, StoredLock};
use nokv_proto::{Message, attached};

use crate::group::coprocessor::Applied;
use crate::planted::{self, Bug};

/// What evaluation looks up.
pub trait Data {
    /// The same rows, for a program to own.
    fn applied(&self) -> Arc<dyn Applied>;

    /// The lock of a key.
    ///
    /// # Errors
    /// What the database met; damage of the row.
    fn lock(&self, key: &[u8]) -> Result<Option<Lock>>;

    /// The newest commit timestamp of a key; 0 if it has none.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn newest(&self, key: &[u8]) -> Result<u64>;

    /// What became of the transaction with this first key and start.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>>;

    /// Of the first keys in `start..end`: the newest version that a newer one, or being deleted, hides from everyone who reads
    /// at `from` or above. All versions below it are hidden, too. Lowers `expires_at` to the first expiry that is still to come.
    /// Keys without a version from `since` on are passed over.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn hidden(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        since_and_from: (u64, u64),
        expires_at: &mut u64,
    ) -> Result<Page<(Vec<u8>, u64)>>;

    /// Of the first keys in `start..end` that have outcomes: the highest start below `from`.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn outcomes_below(&self, start: &[u8], end: Option<&[u8]>, from: u64) -> Result<Page<(Vec<u8>, u64)>>;

    /// The first locks in `start..end`.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn locks(&self, start: &[u8], end: Option<&[u8]>) -> Result<Page<OldLock>>;

    /// A plain row of the control region.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn plain(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// The plain rows whose keys start with `prefix`.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn plain_rows(&self, prefix: &[u8]) -> Result<Vec<Row>>;

    /// The plain rows in `start..end`.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn plain_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<Row>>;

    /// The last plain row in `start..end`.
    ///
    /// # Errors
    /// As [`Data::lock`].
    fn last_plain(&self, start: &[u8], end: &[u8]) -> Result<Option<Row>>;
}

/// What a bounded look at a range found.
#[derive(Debug)]
pub struct Page<T> {
    /// In the order of keys.
    pub found: Vec<T>,
    /// What it cost, in rows. A large one counts as several.
    pub work: usize,
    /// Where to go on; `None`: that was all.
    pub next: Option<Vec<u8>>,
}

/// Key and value.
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
            // Readers at `from` find this one. They find no more if it says "deleted", or is over.
            let found = cluster::Version::decode(&entry.value)
                .map_err(|m| Error::malformed("family default", 0, m))?;
            let is_over = match found {
                cluster::Version::Deleted => true,
                cluster::Version::Value { expires_at: 0, .. } => {
                    // Only a Redis server removes an attached expiry: elements go with it, and there is an event.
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

/// The work of one page, in rows; what starting one costs; and the bytes that cost as much as a row.
const PAGE_ROWS: usize = 500;
const SEEK_ROWS: usize = 5;
const ROW_BYTES: usize = 4 << 10;

/// Shows `look` the newest version at or below `at` of the first keys of a range, unless the key has none from `since` on.
fn page<V: Vfs, I: MemIndex, T>(
    db: &Db<V, I>,
    cf: CfId,
    (start, end): (&[u8], Option<&[u8]>),
    (since, at): (u64, u64),
    mut look: impl FnMut(Vec<u8>, Entry) -> Result<Option<T>>,
) -> Result<Page<T>> {
    // An iterator at that version would pass any number of newer keys in one step.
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

/// The stored form of a lock.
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

/// Reads a stored lock.
///
/// # Errors
/// [`Error::Corrupt`].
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
