//! Cursors over the keys of a database.

use std::sync::Arc;

use nokv_core::Result;

use super::Keyspace;
use crate::store::backend::{Cursor, Stored, Table};
use crate::store::sightings::Sightings;

impl Keyspace {
    /// Advances a key cursor to the next live key. Records the expired keys that it skips.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn next_live(&mut self, db: u8, cursor: &mut dyn Cursor) -> Result<bool> {
        while cursor.advance()? {
            if !self.txn.see(cursor.expires_at()?) {
                return Ok(true);
            }
            self.meet(db, cursor.key());
        }
        Ok(false)
    }

    /// A cursor over the keys of a database from `from` on.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn keys(&self, db: u8, from: &[u8]) -> Result<Box<dyn Cursor>> {
        let all = self.txn.scan(Table::Keys(self.space(db)), from, None, false)?;
        Ok(self.only_live(all))
    }

    /// A cursor over the keys with `prefix` from `from` on, including expired ones. Use it with
    /// [`Keyspace::next_live`]. On a cluster it neither reads the regions after them, nor conflicts with writes
    /// there. Unless `needs_values`, the backend may omit the values.
    pub(crate) fn all_keys_with(
        &self,
        db: u8,
        prefix: &[u8],
        from: &[u8],
        needs_values: bool,
    ) -> Result<Box<dyn Cursor>> {
        let end = nokv_core::keys::prefix_end(prefix);
        let from = prefix.max(end.as_deref().map_or(from, |end| from.min(end)));
        let table = Table::Keys(self.space(db));
        if needs_values {
            self.txn.scan(table, from, end.as_deref(), false)
        } else {
            self.txn.scan_keys(table, from, end.as_deref())
        }
    }

    /// Opens a cursor like [`Keyspace::all_keys_with`], without values and expired keys.
    pub(crate) fn keys_with(&self, db: u8, prefix: &[u8]) -> Result<Box<dyn Cursor>> {
        Ok(self.only_live(self.all_keys_with(db, prefix, prefix, false)?))
    }

    fn only_live(&self, all: Box<dyn Cursor>) -> Box<dyn Cursor> {
        Box::new(Live { all, now: self.now(), sightings: self.txn.sightings().clone() })
    }
}

/// A cursor that skips expired keys.
struct Live {
    all: Box<dyn Cursor>,
    now: u64,
    sightings: Arc<Sightings>,
}

impl Cursor for Live {
    fn advance(&mut self) -> Result<bool> {
        while self.all.advance()? {
            if !self.sightings.note(self.all.expires_at()?, self.now) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        self.all.key()
    }

    fn entry(&self) -> Result<Stored> {
        self.all.entry()
    }

    fn expires_at(&self) -> Result<u64> {
        self.all.expires_at()
    }
}
