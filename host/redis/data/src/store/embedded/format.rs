//! The mark of the stored format, which makes release 0.1.0 refuse a database that it would misread.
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
