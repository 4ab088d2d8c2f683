//! The mark of Redis format 2. A reader of format 1 refuses a database with it, which it would misread.
//!
//! The first commit to a database without the mark carries it, so an open writes nothing, also on a full
//! disk. Values take their present form when they are next written.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::formats::redis::packed::{encode_spaces, is_allowed_by};
use nokv_core::formats::redis::{self, SYSTEM_SPACES};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};
use parking_lot::{Mutex, MutexGuard};

use super::Embedded;
use crate::store::backend::{Backend, Table};
use crate::store::changes::Changes;

/// All backends over one [`Embedded`] share it.
#[derive(Default)]
pub(super) struct FormatMark {
    is_stored: AtomicBool,
    /// The mark shares its row with the numbering of the databases, so no `SWAPDB` may pass its commit.
    writer: Mutex<()>,
}

/// The commit that carries the mark. It keeps the others waiting.
pub(super) struct Marking<'a> {
    is_stored: &'a AtomicBool,
    _writer: MutexGuard<'a, ()>,
}

impl Marking<'_> {
    pub(super) fn committed(self) {
        self.is_stored.store(true, Ordering::Release);
    }
}

impl<V: Vfs, I: MemIndex> Embedded<V, I> {
    /// For tests that depend on the exact rows of a table.
    #[cfg(test)]
    pub(crate) fn without_mark(self) -> Self {
        self.format.is_stored.store(true, Ordering::Release);
        self
    }

    /// Adds the mark to `batch`, which holds `changes`, unless the database has it.
    pub(super) fn mark_format(
        &self,
        changes: &Changes,
        batch: &mut WriteBatch,
    ) -> Result<Option<Marking<'_>>> {
        let FormatMark { is_stored, writer } = &*self.format;
        if is_stored.load(Ordering::Acquire) || batch.is_empty() {
            return Ok(None);
        }
        let marking = Marking { is_stored, _writer: writer.lock() };
        if is_stored.load(Ordering::Acquire) {
            return Ok(None);
        }

        if changes.has_put(Table::System, SYSTEM_SPACES) {
            return Ok(Some(marking));
        }
        let spaces = match self.get(Table::System, SYSTEM_SPACES)? {
            Some(row) if is_allowed_by(&row.value) => {
                marking.committed();
                return Ok(None);
            }
            Some(row) => {
                redis::decode_spaces(&row.value).map_err(|why| Error::malformed("the row spaces", 0, why))?
            }
            None => std::array::from_fn(|space| space as u8),
        };
        batch.put_bookkeeping(self.location_of(Table::System).cf, SYSTEM_SPACES, &encode_spaces(&spaces))?;
        Ok(Some(marking))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_vfs_mem::MemFs;

    use super::*;
    use crate::store::backend::Conditions;
    use crate::store::changes::Put;
    use crate::store::keyspace::Keyspace;
    use crate::testing::database;

    /// A database of format 1, whose databases 0 and 1 are swapped.
    fn old_database() -> (Arc<dyn Backend>, [u8; redis::SPACES]) {
        let db = database(&MemFs::new());
        let backend = Embedded::new(db.clone()).unwrap();
        let mut spaces = std::array::from_fn(|space| space as u8);
        spaces.swap(0, 1);
        db.set_cf(backend.location_of(Table::System).cf, SYSTEM_SPACES, spaces).unwrap();
        (Arc::new(backend), spaces)
    }

    fn stored(backend: &dyn Backend) -> Vec<u8> {
        backend.get(Table::System, SYSTEM_SPACES).unwrap().unwrap().value.to_vec()
    }

    #[test]
    fn the_first_commit_that_succeeds_carries_the_mark_and_keeps_the_numbering() {
        let (backend, spaces) = old_database();
        let mut changes = Changes::default();
        changes.put(Table::Keys(0), b"key", Put { value: b"value".to_vec(), kind: 0, expires_at: 0 });
        let mut conflicting = Conditions::default();
        conflicting.push(Table::System, SYSTEM_SPACES, 0);
        assert!(backend.commit(&changes, &conflicting).is_err());
        assert_eq!(stored(&*backend), spaces);

        let before = backend.seq();
        assert_eq!(backend.commit(&changes, &Conditions::NONE).unwrap(), before + 2);
        assert_eq!(stored(&*backend), encode_spaces(&spaces));
        assert_eq!(backend.commit(&changes, &Conditions::NONE).unwrap(), before + 3);
    }

    #[test]
    fn the_mark_does_not_undo_a_swap_in_the_first_commit() {
        let (backend, mut spaces) = old_database();
        let mut keys = Keyspace::open(backend.clone(), 1_000).unwrap();
        keys.begin(1_000);
        keys.swap(2, 3);
        keys.commit().unwrap();
        spaces.swap(2, 3);
        assert_eq!(stored(&*backend), encode_spaces(&spaces));
    }
}
