//! The wrong implementations behind planted bugs. Each is named after its [`Bug`](super::Bug), and the engine
//! calls it from one line guarded by [`is`](super::is).

use alloc::vec::Vec;

use nokv_formats::key::key_hash;
use nokv_formats::{CfId, KeyRef, Seq, envelope};

use crate::engine::Engine;
use crate::memtable::Memtable;
use crate::sync::Arc;
use crate::wal::{Appended, BatchLog, Section};
use crate::write::WriteBatch;
use crate::{MemIndex, Result, Vfs};

/// Logs each operation of `batch` as a record of its own. Returns the last record.
pub(crate) fn batch_in_pieces<V: Vfs>(
    log: &BatchLog<V>,
    batch: &WriteBatch,
    first: Seq,
) -> Result<Option<Appended>> {
    let mut last = None;
    for (op, seq) in batch.iter().zip(first.0..) {
        let mut piece = Vec::new();
        op.encode(&mut piece);
        let section = Section { kind: envelope::SECTION_BATCH, group: 0, parts: &[&piece] };
        last = Some(log.append(Seq(seq), &[section])?);
    }
    Ok(last)
}

/// Drops a memtable whose flush failed, and reports success.
pub(crate) fn failed_flush_forgotten<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    memtable: &Arc<Memtable<I>>,
) -> Result<()> {
    engine.retire_memtable(memtable, engine.view().tables.clone());
    Ok(())
}

/// Removes the WAL segments below `floor`, although the manifest does not record that floor yet.
pub(crate) fn log_removed_before_edit<V: Vfs>(log: Option<&BatchLog<V>>, floor: u32) -> Result<()> {
    log.map_or(Ok(()), |log| log.release_below(floor).map(drop))
}

/// Hashes `key` for the filter as if it were in the default column family.
pub(crate) fn filter_without_family(key: KeyRef<'_>) -> u64 {
    key_hash(KeyRef { cf: CfId::DEFAULT, ..key })
}
