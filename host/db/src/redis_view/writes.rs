//! Turns a plain batch into one that keeps the Redis server's rows in step, atomically with the keys.
//!
//! 1. A key that is overwritten or deleted loses its elements and its rows in the expiry index. Nothing could
//!    find them later.
//! 2. A key that gets an expiry gets a row in the index, by which the server counts it and announces its end.
//!
//! The server counts all keys again at its start, if another program has written.

use std::collections::BTreeMap;

use nokv_core::engine::ReadMode;
use nokv_core::formats::redis::value::{StoredValue, has_head};
use nokv_core::formats::redis::{self, FAMILY_ELEMENTS, FAMILY_EXPIRIES, FAMILY_SCORES};
use nokv_core::formats::{CfId, KeyRef, Kind, NEVER, Version};
use nokv_core::write::WriteBatch;
use nokv_core::{MemIndex, Result, Vfs};

use super::RedisView;
use crate::{Db, Iter, IterOptions};

/// Each range tombstone slows down later writes, so a small collection is deleted row by row. The second limit
/// keeps a batch that replaces many of them within a memtable.
const POINT_DELETES_OF_KEY_MAX: usize = 128;
const POINT_DELETE_BYTES_MAX: usize = 512 << 10;

/// The rows that a batch adds to those of its caller.
struct Upkeep<'a, V: Vfs, I: MemIndex> {
    db: &'a Db<V, I>,
    view: RedisView,
    rows: WriteBatch,
    /// The stored keys that the batch has written so far, with their new expiry.
    written: BTreeMap<Vec<u8>, u64>,
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns `plain` with its keys as they are stored, and with the server's rows. No other plain batch may
    /// commit between this call and the commit of its result.
    #[cold]
    pub(crate) fn stored_batch(&self, plain: WriteBatch) -> Result<WriteBatch> {
        let view = self.database_zero(ReadMode::Latest)?;
        let mut batch = match view.space {
            0 => plain,
            space => plain.moved(CfId::DEFAULT, view.family, space)?,
        };

        let mut upkeep = Upkeep { db: self, view, rows: WriteBatch::new(), written: BTreeMap::new() };
        // A version below the highest replaces no value of the server.
        let is_of_view = |key: KeyRef<'_>| {
            key.cf == view.family && (view.space == 0 || key.user_key.first() == Some(&view.space))
        };
        for op in batch.iter().filter(|op| is_of_view(op.key) && op.version == Version::MAX) {
            match op.kind {
                Kind::RangeDelete => upkeep.delete_range(op.key.user_key, op.value)?,
                _ => upkeep.replace(op.key.user_key, op.expires_at)?,
            }
        }

        let Upkeep { mut rows, written, .. } = upkeep;
        for (key, time) in written.iter().filter(|(_, time)| **time != NEVER) {
            if let Some((index, row)) = self.index_row(view, key, *time) {
                rows.put(index, &row, redis::expiry_value(redis::Kind::String, 0))?;
            }
        }
        rows.iter().try_for_each(|op| batch.push(&op))?;
        Ok(batch)
    }

    /// The row of a stored key in the expiry index. The server does not see a name that is too long for one.
    fn index_row(&self, view: RedisView, key: &[u8], time: u64) -> Option<(CfId, Vec<u8>)> {
        let name = key.get(view.prefix_bytes()..).filter(|name| name.len() <= redis::NAME_BYTES_MAX)?;
        Some((self.cf(FAMILY_EXPIRIES)?, redis::expiry_key(view.space, time, name)))
    }
}

impl<V: Vfs, I: MemIndex> Upkeep<'_, V, I> {
    fn replace(&mut self, key: &[u8], expires_at: u64) -> Result<()> {
        // The value of a string is not read, so that a corrupt one can be replaced.
        if self.written.insert(key.to_vec(), expires_at).is_none()
            && let Some(old) = self.db.engine().get_unread_in(
                ReadMode::Latest,
                KeyRef::new(self.view.family, key),
                Version::MAX,
            )?
        {
            self.forget(key, old.meta, old.expires_at)?;
        }
        Ok(())
    }

    fn delete_range(&mut self, lower: &[u8], upper: &[u8]) -> Result<()> {
        let is_deleted = |key: &[u8]| (lower..upper).contains(&key);
        self.written.iter_mut().filter(|(key, _)| is_deleted(key)).for_each(|(_, time)| *time = NEVER);
        let mut old = self.keys(self.view.family, lower, upper)?;
        while let (Some(key), Some(meta)) = (old.key(), old.meta()) {
            self.forget(key, meta, old.expires_at())?;
            old.next_entry()?;
        }
        Ok(())
    }

    /// Deletes the rows that belong to the present value of a stored key.
    fn forget(&mut self, key: &[u8], meta: u8, expires_at: u64) -> Result<()> {
        let entry = if has_head(meta) { self.db.get_stored(self.view.family, key)? } else { None };
        let head = entry.as_ref().and_then(|entry| StoredValue::collection(meta, &entry.value));

        let first_field = head.and_then(|head| head.field_expiries()).map(|fields| fields.first_ms);
        for time in first_field.into_iter().chain((expires_at != NEVER).then_some(expires_at)) {
            if let Some((index, row)) = self.db.index_row(self.view, key, time) {
                self.rows.delete(index, &row)?;
            }
        }

        if let Some(rows) = head.and_then(|head| head.rows()) {
            let (lower, upper) = rows.bounds(self.view.space);
            for cf in [FAMILY_ELEMENTS, FAMILY_SCORES].map(|name| self.db.cf(name)).into_iter().flatten() {
                self.delete_rows(cf, &lower, &upper)?;
            }
        }
        Ok(())
    }

    /// Deletes the first rows of `lower..upper` one by one, and any others as a range.
    fn delete_rows(&mut self, cf: CfId, lower: &[u8], upper: &[u8]) -> Result<()> {
        let mut rows = self.keys(cf, lower, upper)?;
        for _ in 0..POINT_DELETES_OF_KEY_MAX {
            let Some(key) = rows.key().filter(|_| self.rows.bytes() < POINT_DELETE_BYTES_MAX) else { break };
            self.rows.delete(cf, key)?;
            rows.next_entry()?;
        }
        rows.key().map_or(Ok(()), |rest| self.rows.delete_range(cf, rest, upper))
    }

    /// Returns an iterator over the stored keys of `lower..upper`, positioned at the first.
    fn keys(&self, cf: CfId, lower: &[u8], upper: &[u8]) -> Result<Iter<V, I>> {
        let (lower, upper) = (Some(lower.to_vec()), Some(upper.to_vec()));
        let mut iter = self.db.iter_stored(IterOptions {
            cf,
            lower,
            upper,
            key_only: true,
            ..IterOptions::default()
        })?;
        iter.rewind()?;
        Ok(iter)
    }
}
