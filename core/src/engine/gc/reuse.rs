//! Changes the expiry of a separated value by writing its pointer again, so several entries can share one
//! record.
//!
//! 1. GC must not remove a segment between the lookup of a pointer and its publication. A job that starts
//!    later waits for the writer, which is in flight. A value in a victim of an earlier job is copied
//!    instead.
//! 2. A table or memtable counts a shared record once. The sum over all of them can exceed a segment's size
//!    until compaction drops the older entries, which only delays the segment's collection.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::ControlFlow;

use nokv_formats::batch::Op;
use nokv_formats::key::key_hash;
use nokv_formats::{KeyRef, Kind, Seq, ValuePtr, Version};

use crate::engine::{Engine, ReadMode, SegmentId, Separated};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::read::view::Tables;
use crate::sync::{Arc, Mutex};
use crate::vfs::Vfs;
use crate::write::WriteBatch;

/// No further value is copied into a batch of this size.
const COPIED_BYTES_MAX: u64 = 256 << 20;

/// The maximum number of reused records that are tracked. A backup copies the values of any others.
const REUSED_MAX: usize = 64 << 10;

/// The records that were reused in the writes that a backup has yet to read. The log does not tell them from
/// new ones.
#[derive(Default)]
pub(crate) struct Reused(Mutex<BTreeMap<(SegmentId, u64), Uses>>);

/// The published seqs at the first and the last lookup.
struct Uses {
    first: Seq,
    last: Seq,
}

fn record_of(pointer: &[u8]) -> Option<(SegmentId, u64)> {
    ValuePtr::decode(pointer).ok().map(|ptr| ((ptr.bucket, ptr.segment), ptr.offset))
}

impl Reused {
    fn note(&self, pointer: &[u8], published: Seq) {
        let mut records = self.0.lock();
        if records.len() < REUSED_MAX
            && let Some(record) = record_of(pointer)
        {
            records.entry(record).or_insert(Uses { first: published, last: published }).last = published;
        }
    }

    pub(crate) fn forget_before(&self, seq: Seq) {
        self.0.lock().retain(|_, uses| uses.last >= seq);
    }
}

/// The right to reuse pointers in a batch. Keep it until that batch is published or given up.
pub struct ValueReuse<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    victims: Arc<BTreeSet<SegmentId>>,
    _in_flight: Separated<'e, V, I>,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether the logged write of `pointer` at `seq` is known to leave its key's value as it was. For a
    /// backup.
    pub fn keeps_value(&self, seq: Seq, pointer: &[u8]) -> bool {
        // The write that added the record was published before its first lookup.
        record_of(pointer)
            .is_some_and(|record| self.gc.reused.0.lock().get(&record).is_some_and(|uses| seq > uses.first))
    }

    /// Prepares changes of expiry that write no value.
    pub fn reuse_values(&self) -> ValueReuse<'_, V, I> {
        // ORDER: register first. A job records its victims before it takes its barrier.
        let in_flight = self.register_in_flight();
        ValueReuse { engine: self, victims: self.gc.picked(), _in_flight: in_flight }
    }
}

impl<V: Vfs, I: MemIndex> ValueReuse<'_, V, I> {
    /// Adds a write of the key's latest value with another expiry. The batch needs a precondition that the
    /// key is unchanged. `mode` only says whether the call may wait.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the key does not exist; [`Error::BatchTooLarge`]; read errors.
    pub fn set_expiry(
        &self,
        batch: &mut WriteBatch,
        mode: ReadMode<'_, V, I>,
        key: KeyRef<'_>,
        expires_at: u64,
    ) -> Result<()> {
        // A snapshot may hold a pointer that GC has since moved.
        let mode = if matches!(mode, ReadMode::At(_)) { ReadMode::Latest } else { mode };
        let mut hit = self.engine.get_unread_in(mode, key, Version::MAX)?.ok_or(Error::Conflict)?;

        // The record names its version, so only that of a plain write fits the new entry.
        let is_reusable = hit.kind == Kind::Pointer
            && hit.version == Version::MAX
            && ValuePtr::decode(&hit.value)
                .is_ok_and(|ptr| !self.victims.contains(&(ptr.bucket, ptr.segment)));
        if !is_reusable {
            let bytes = batch.bytes() as u64;
            let count = batch.len() as u64;
            if bytes > COPIED_BYTES_MAX {
                return Err(Error::BatchTooLarge { bytes, count, limit: COPIED_BYTES_MAX });
            }
            hit = self.engine.get_with_expired_in(mode, key, Version::MAX)?.ok_or(Error::Conflict)?;
        }

        if is_reusable && self.engine.retired.followed() != Seq::MAX {
            self.engine.gc.reused.note(&hit.value, self.engine.published());
        }

        let kind = if is_reusable { Kind::Pointer } else { Kind::Put };
        batch.push(&Op { kind, key, version: Version::MAX, meta: hit.meta, expires_at, value: &hit.value })
    }
}

/// Whether a table holds the pointer of `op` too, which proves that its value was synced.
pub(crate) fn is_in_tables<V: Vfs>(tables: &Tables<V>, op: &Op<'_>) -> Result<bool> {
    let mut found = false;
    for table in tables.tables() {
        let props = &table.meta().props;
        if props.pointers > 0 && (props.smallest.as_ref()..=props.largest.as_ref()).contains(&op.key) {
            table.find(op.key, key_hash(op.key), &mut |entry, _| {
                found |= entry.kind == Kind::Pointer && entry.value == op.value;
                ControlFlow::Continue(())
            })?;
        }
    }
    Ok(found)
}
