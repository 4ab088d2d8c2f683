//! Moves the large values of a write to the value log.

use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::value_ptr::VALUE_PTR_BYTES;
use nokv_formats::vlog::record_len;
use nokv_formats::{KeyRef, Kind, ValuePtr, Version, varint};

use crate::engine::space::FULLER_THAN_IT_SEEMED;
use crate::engine::{Engine, Separated};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::Arc;
use crate::table::family::ByFamily;
use crate::vfs::Vfs;
use crate::vlog::{BulkAppender, SegmentInfo, StoredValue};
use crate::write::WriteBatch;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Adds `ops`, which are encoded in `bytes`, to `batch`. Their large values go straight to the value log.
    /// Keep the guard until the batch is published or given up. After [`Error::Busy`], wait for space and
    /// start with a fresh batch.
    pub fn push_separated<'a>(
        &self,
        batch: &mut WriteBatch,
        mut ops: impl Iterator<Item = Op<'a>>,
        bytes: usize,
    ) -> Result<Separated<'_, V, I>> {
        self.health.check_writable()?;
        self.check_free_space(bytes as u64).inspect_err(|error| self.note_write_error(error, bytes))?;
        let guard = self.register_in_flight();
        let mut separator = Separator::new(self);
        let stamp = self.reserve_stamp();
        let pushed = ops.try_for_each(|op| separator.pass(&op, |op| batch.push(op))?);
        separator.finish();
        if pushed.as_ref().is_err_and(Error::is_no_space) && self.learn_from_no_space(stamp) {
            return Err(FULLER_THAN_IT_SEEMED);
        }
        pushed.inspect_err(|error| self.note_write_error(error, bytes))?;
        self.counters.shared.separated_bytes.add(bytes.saturating_sub(batch.bytes()) as u64);
        Ok(guard)
    }

    /// Syncs the value log, and returns the segments that are now durable.
    pub(in crate::engine) fn sync_values(&self) -> Result<Vec<SegmentInfo>> {
        self.value_segments().sync().inspect_err(|error| self.note_value_log_error(error))
    }

    /// Starts the due write-backs of the value log. It can wait for the disk.
    ///
    /// # Errors
    /// A value could not be written. The database is then read-only.
    pub fn write_back_values(&self) -> Result<()> {
        self.vlog.write_back().inspect_err(|error| self.note_value_log_error(error))
    }

    /// Makes the database read-only if `error` is fatal or the value log has failed. A failed value log stays
    /// failed, even if the cause was transient or another thread has yet to report it.
    pub(in crate::engine) fn note_value_log_error(&self, error: &Error) {
        if self.vlog.has_failed() { self.health.poison(error) } else { self.health.poison_if_fatal(error) }
    }
}

/// Separates the values of one write. The caller holds [`Engine::register_in_flight`] until the pointers are
/// published.
pub(in crate::engine) struct Separator<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    families: Arc<ByFamily>,
    default_threshold: usize,
    appended_bytes: u64,
    appender: BulkAppender<'e, V>,
}

impl<'e, V: Vfs, I: MemIndex> Separator<'e, V, I> {
    /// Creates a separator that writes each value at once.
    pub(in crate::engine) fn new(engine: &'e Engine<V, I>) -> Self {
        Self::buffered(engine, 0)
    }

    /// Creates a separator that buffers its values. Call [`Separator::write_out`] before its pointers are
    /// used.
    pub(in crate::engine) fn buffered(engine: &'e Engine<V, I>, buffer_bytes: usize) -> Self {
        let appender = BulkAppender::new(&engine.vlog, buffer_bytes);
        let families = engine.family_options.all();
        let default_threshold = engine.options.separate_from();
        Self { engine, families, default_threshold, appended_bytes: 0, appender }
    }

    fn is_large(&self, op: &Op<'_>) -> bool {
        op.kind == Kind::Put
            && op.value.len()
                >= self.families.of(op.key.cf).value_threshold_bytes.unwrap_or(self.default_threshold)
    }

    /// The encoded size of `ops` with pointers in place of large values. `bytes` is their size now.
    pub(in crate::engine) fn bytes_after<'a>(
        &self,
        ops: impl Iterator<Item = Op<'a>>,
        bytes: usize,
    ) -> usize {
        let lengths = ops.filter(|op| self.is_large(op)).map(|op| op.value.len());
        lengths.fold(bytes, |bytes, len| bytes - varint::len(len as u64) - len + VALUE_PTR_BYTES)
    }

    /// Calls `store` with `op`, or with the pointer that replaces it.
    pub(in crate::engine) fn pass<T>(&mut self, op: &Op<'_>, store: impl FnOnce(&Op<'_>) -> T) -> Result<T> {
        if !self.is_large(op) {
            return Ok(store(op));
        }
        let was_due = self.engine.vlog.is_write_back_due();
        let ptr = self.append(op.key, op.version, op.value)?;
        self.engine.vlog.note_logged();
        if !was_due && self.engine.vlog.is_write_back_due() {
            self.engine.signals.write_back_due();
        }
        Ok(store(&Op { kind: Kind::Pointer, value: &ptr.to_bytes(), ..*op }))
    }

    pub(in crate::engine) fn append(
        &mut self,
        key: KeyRef<'_>,
        version: Version,
        value: &[u8],
    ) -> Result<ValuePtr> {
        let engine = self.engine;
        let codec = self.families.of(key.cf).compression.unwrap_or(engine.options.table.compression);
        let compressed = engine.compress_value(codec, value)?;
        let value = StoredValue { bytes: compressed.as_deref().unwrap_or(value), value_len: value.len() };
        let appended = self.appender.append(key, version, value, engine.heat.is_hot(key));
        let ptr = appended.inspect_err(|error| engine.note_value_log_error(error))?;
        self.appended_bytes += record_len(key.user_key.len(), ptr.stored_len());
        Ok(ptr)
    }

    pub(in crate::engine) fn write_out(&mut self) -> Result<()> {
        self.appender.write_out().inspect_err(|error| self.engine.note_value_log_error(error))
    }

    /// Accounts for the appended values.
    pub(in crate::engine) fn finish(self) {
        self.engine.notify_rotations();
        self.engine.counters.shared.value_log_bytes.add(self.appended_bytes);
        if self.engine.gc.growth.add(self.appended_bytes) {
            self.engine.signals.work_ready();
        }
    }
}
