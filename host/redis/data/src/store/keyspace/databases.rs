//! Operations on whole databases: flushes, and the mapping from databases to spaces.

use nokv_core::formats::redis::packed::encode_spaces;
use nokv_core::formats::redis::{self, SPACES};

use super::Keyspace;
use crate::fail::Answer;
use crate::store::backend::Table;

impl Keyspace {
    /// Removes all keys of a database.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn flush(&mut self, db: u8) -> Answer<()> {
        let space = self.space(db);
        self.txn.delete_range(Table::Keys(space), &[], None);
        for table in [Table::Elements, Table::Scores, Table::Expiries] {
            self.txn.delete_range(table, &[space], Some(&[space + 1]));
        }
        self.count_flush(space);
        self.effects.is_flushed = true;
        self.effects.swapped.push((db, db));
        Ok(())
    }

    /// Removes all keys of all databases.
    pub fn flush_all(&mut self) {
        self.effects.is_flushed = true;
        for space in 0..SPACES as u8 {
            self.txn.delete_range(Table::Keys(space), &[], None);
            self.count_flush(space);
            self.effects.swapped.push((space, space));
        }
        for table in [Table::Elements, Table::Scores, Table::Expiries] {
            self.txn.delete_range(table, &[], Some(&[SPACES as u8]));
        }
    }

    /// Swaps two databases.
    pub fn swap(&mut self, a: u8, b: u8) {
        self.spaces_now.swap(usize::from(a), usize::from(b));
        self.txn.set(Table::System, redis::SYSTEM_SPACES, encode_spaces(&self.spaces_now));
        self.effects.stream.changes += 1;
        self.effects.swapped.push((a, b));
    }

    /// Reloads the database-to-space mapping, which another server on the same backend may have changed.
    ///
    /// # Errors
    /// A storage operation failed, or the metadata is corrupt.
    pub fn refresh(&mut self) -> Answer<()> {
        self.txn.begin();
        if let Some(stored) = self.txn.get(Table::System, redis::SYSTEM_SPACES)? {
            self.spaces = redis::decode_spaces(&stored.value)?;
            self.spaces_now = self.spaces;
        }
        Ok(())
    }
}
