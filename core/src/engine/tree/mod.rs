//! The single path for changing the table set: validate, write the manifest, replace the view.
//!
//! Used by flush, compaction, GC and ingest; open only validates. The manifest edits and the new tree are
//! built from the same lists, so they cannot diverge.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. new tables durable, by the caller | orphan tables, deleted at open |
//! | b. the rules of `level::RULES` hold | the same |
//! | c. manifest edit | the new tree |
//! | d. a view with the new tree, by the caller, under the same install lock | the new tree |

use alloc::vec::Vec;

use nokv_formats::TableId;
use nokv_formats::manifest::Edit;

use crate::engine::{Engine, Install};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::level::{self, Install as Installing};
use crate::manifest::ManifestState;
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

pub(super) mod deletion;
pub(super) mod outputs;

/// A table and its position in the tree.
pub(crate) struct AddedTable<V: Vfs> {
    pub level: u8,
    /// Whether it joins the level's ingest set.
    pub ingest: bool,
    pub table: Arc<Table<V>>,
}

/// Tables to remove and to add. A moved table is in both.
pub(crate) struct TreeChange<'a, V: Vfs> {
    pub removed: &'a [TableId],
    pub added: Vec<AddedTable<V>>,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Writes `change` and the non-table `edits` to the manifest. Returns the new tree, which the caller must
    /// publish in a view before releasing `install`.
    ///
    /// # Errors
    /// A change that violates an invariant is not recorded and makes the database read-only. Otherwise as
    /// [`Engine::record`].
    pub(crate) fn record_tree(
        &self,
        install: &mut Install<V>,
        change: TreeChange<'_, V>,
        edits: Vec<Edit>,
        must_sync: bool,
    ) -> Result<Arc<Tables<V>>> {
        let before = self.view().tables.clone();

        let mut all = Vec::with_capacity(change.removed.len() + change.added.len() + edits.len() + 1);
        for id in change.removed {
            let source = before.find(*id);
            let source =
                source.ok_or_else(|| Error::InvalidArgument(alloc::format!("table {id} is not live")))?;
            all.push(Edit::RemoveTable { id: *id, level: source.level, ingest: source.ingest });
        }
        for AddedTable { level, ingest, table } in &change.added {
            all.push(Edit::AddTable { level: *level, ingest: *ingest, meta: Arc::new(table.meta().clone()) });
        }
        all.push(Edit::NextFileId { id: self.directory.next_table_id().0 });
        all.extend(edits);

        let added = change.added.iter().map(|added| (added.level, added.ingest, added.table.clone()));
        let next = before.apply(change.removed, added);
        self.check_change(&before, &next, &installing(install.manifest.state(), &all))?;

        // ORDER: new tables are durable before the edit; old ones go only after it is durable.
        self.record(install, &all, must_sync)?;
        for AddedTable { level, table, .. } in &change.added {
            table.set_level(u32::from(*level));
        }
        Ok(Arc::new(next))
    }

    /// Validates the tree after open. A violation makes the database read-only.
    pub(crate) fn check_tree(&self) {
        let view = self.view();
        let _ = self.check_change(&view.tables, &view.tables, &Installing::default());
    }

    fn check_change(&self, before: &Tables<V>, next: &Tables<V>, installing: &Installing) -> Result<()> {
        level::check(before, next, installing).map_err(|what| {
            let error = Error::InvalidArgument(what);
            self.health.poison(&error);
            error
        })
    }
}

/// The WAL floor and flushed seq before and after `edits`.
fn installing(state: &ManifestState, edits: &[Edit]) -> Installing {
    let mut installing = Installing {
        wal_floor_old: state.wal_floor,
        wal_floor_new: state.wal_floor,
        flushed_seq_old: state.flushed_seq,
        flushed_seq_new: state.flushed_seq,
        ..Installing::default()
    };
    for edit in edits {
        match edit {
            Edit::WalFloor { segment } => installing.wal_floor_new = *segment,
            Edit::FlushedSeq { seq } => installing.flushed_seq_new = *seq,
            _ => {}
        }
    }
    installing
}
