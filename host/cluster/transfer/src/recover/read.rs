//! Reads the newest value of each key from the survivors. A lock counts if its primary key has a commit
//! record.

use std::cmp::Ordering;

use nokv_client::{Bytes, Value};
use nokv_db::{BuiltinIndex, CfId, Db, Iter, IterOptions, Result};
use nokv_percolator::{FinalStatus, Lock, MutationKind};
use nokv_raftstore::data::{Data, decode_lock};
use nokv_raftstore::internal::{Tombstones, value_of};

use super::overlay::Overlay;
use super::survivors::Replica;
use super::{KeyRange, Survivors};

type Cursor = Iter<Overlay, BuiltinIndex>;

/// The keys of a range with their values, including expired values and the rows of Redis collections.
pub struct Pairs<'a> {
    survivors: &'a Survivors,
    /// The ranges that remain to be read, the next one last.
    rest: Vec<(&'a Replica, KeyRange)>,
    reverse: bool,
    /// The versions and the locks of the current range.
    cursors: Option<[Cursor; 2]>,
    tombstones: Tombstones<'a>,
}

#[doc(hidden)]
impl Survivors {
    /// Reads the keys in `range` of which there is a copy.
    pub fn pairs(&self, range: &KeyRange, reverse: bool) -> Pairs<'_> {
        let parts = self.parts.iter();
        let mut rest: Vec<_> =
            parts.filter_map(|part| Some((part.replica.as_ref()?, part.range.within(range)?))).collect();
        if !reverse {
            rest.reverse();
        }
        Pairs { survivors: self, rest, reverse, cursors: None, tombstones: Tombstones(&[]) }
    }

    /// Returns the newest value of `key`, even if it has expired.
    pub fn get(&self, key: &[u8]) -> Result<Option<Value>> {
        let range = KeyRange { start: Bytes::copy_from_slice(key), end: [key, &[0]].concat().into() };
        Ok(self.pairs(&range, false).next()?.map(|(_, value)| value))
    }

    /// Returns the surviving status of the transaction with this primary key and start timestamp.
    pub(super) fn status(&self, primary: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        self.replica_of(primary).map_or(Ok(None), |replica| replica.db.outcome(primary, start))
    }

    /// Returns the version that `lock` stands for, if its transaction committed.
    fn committed(&self, lock: Lock) -> Result<Option<Value>> {
        let Some(FinalStatus::Committed(version)) = self.status(&lock.primary, lock.start)? else {
            return Ok(None);
        };
        Ok((lock.kind != MutationKind::Check).then(|| Value {
            deleted: lock.kind == MutationKind::Delete,
            value: lock.value.into(),
            version,
            meta: lock.meta.into(),
            expires_at: lock.expires_at,
        }))
    }
}

/// Opens an iterator over the newest rows of a column family in `range`.
pub(super) fn cursor(db: &Db<Overlay>, cf: CfId, range: &KeyRange, reverse: bool) -> Result<Cursor> {
    let lower = Some(range.start.to_vec());
    let upper = range.upper().map(<[u8]>::to_vec);
    db.iter(IterOptions { cf, lower, upper, reverse, no_cache: true, ..IterOptions::default() })
}

impl Pairs<'_> {
    pub fn next(&mut self) -> Result<Option<(Bytes, Value)>> {
        let reverse = self.reverse;
        let step = |cursor: &mut Cursor| if reverse { cursor.prev_entry() } else { cursor.next_entry() };
        loop {
            let Some([versions, locks]) = self.cursors.as_mut().filter(|both| both.iter().any(Iter::valid))
            else {
                let Some((Replica { db, tombstones, .. }, range)) = self.rest.pop() else { return Ok(None) };
                self.tombstones = Tombstones(tombstones);
                let both =
                    [cursor(db, CfId::DEFAULT, &range, reverse)?, cursor(db, CfId::LOCK, &range, reverse)?];
                for cursor in self.cursors.insert(both).iter_mut() {
                    cursor.rewind()?;
                }
                continue;
            };

            // Take the next key of either cursor. `order` is `Less` if it has only a version, `Greater` if it
            // has only a lock, and `Equal` if it has both.
            let (key, order) = match (versions.key(), locks.key()) {
                (Some(key), Some(locked)) => match if reverse { locked.cmp(key) } else { key.cmp(locked) } {
                    Ordering::Greater => (locked, Ordering::Greater),
                    order => (key, order),
                },
                (Some(key), None) => (key, Ordering::Less),
                (None, locked) => (locked.unwrap_or_default(), Ordering::Greater),
            };
            let key = Bytes::copy_from_slice(key);

            let mut value = None;
            if order.is_ge() {
                if let Some(row) = locks.value()? {
                    value = self.survivors.committed(decode_lock(&row)?)?;
                }
                step(locks)?;
            }

            // A committed lock is newer than the key's stored versions, so it takes precedence.
            if order.is_le() {
                if value.is_none()
                    && let Some(entry) = versions.entry()?
                {
                    value = Some(self.tombstones.apply(
                        &key,
                        value_of(&entry.value, entry.version.0, entry.meta)?,
                        0,
                    ));
                }
                step(versions)?;
            }

            if let Some(value) = value.filter(|value| !value.deleted) {
                return Ok(Some((key, value)));
            }
        }
    }
}
