//! Appends records, one at a time for writers and in large writes for flushes and merges.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::key::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use nokv_formats::vlog::{Record, RecordLocation, record_len};
use nokv_formats::{KeyRef, ValuePtr, Version};

use super::bucket::Segment;
use super::log::ValueLog;
use super::value::StoredValue;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::{Arc, Ordering};
use crate::vfs::{Vfs, VfsFile};

/// The size limit for a pooled buffer, and for a value that is copied into one.
const SPARE_BUFFER_BYTES: usize = 1 << 20;

/// Adjacent records whose space in a segment is reserved, and that are not written yet. Holding the segment
/// keeps its length from being recorded as final.
struct Extent<V: Vfs> {
    segment: Arc<Segment<V>>,
    offset: u64,
    bytes: Vec<u8>,
}

/// Buffers appends. Its pointers may be used only after [`BulkAppender::write_out`].
pub(crate) struct BulkAppender<'l, V: Vfs> {
    log: &'l ValueLog<V>,
    /// By bucket.
    extents: BTreeMap<u16, Extent<V>>,
    extent_bytes_max: usize,
}

impl<'l, V: Vfs> BulkAppender<'l, V> {
    /// Buffers about `buffer_bytes` for all buckets together.
    pub(crate) fn new(log: &'l ValueLog<V>, buffer_bytes: usize) -> Self {
        Self { log, extents: BTreeMap::new(), extent_bytes_max: buffer_bytes / log.buckets.len() }
    }

    pub(crate) fn append(
        &mut self,
        key: KeyRef<'_>,
        version: Version,
        value: StoredValue<'_>,
        hot: bool,
    ) -> Result<ValuePtr> {
        if value.bytes.len() >= self.extent_bytes_max {
            self.write_out()?;
            return self.log.append_stored(key, version, value, hot);
        }

        let (segment, ptr) = self.log.place(key, value, hot)?;
        let offset = ptr.position();
        let new = || Extent { segment: segment.clone(), offset, bytes: Vec::new() };
        let extent = self.extents.entry(ptr.bucket).or_insert_with(new);
        let is_adjacent =
            extent.segment.number == ptr.segment && extent.offset + extent.bytes.len() as u64 == offset;
        if !is_adjacent || extent.bytes.len() + value.bytes.len() > self.extent_bytes_max {
            self.log.write(ptr.bucket, &extent.segment, extent.offset, &extent.bytes)?;
            extent.bytes.clear();
            extent.segment = segment;
            extent.offset = offset;
        }

        encode_head(&ptr, Record { key, version, value: value.bytes }, &mut extent.bytes);
        extent.bytes.extend_from_slice(value.bytes);
        Ok(ptr)
    }

    pub(crate) fn write_out(&mut self) -> Result<()> {
        while let Some((bucket, extent)) = self.extents.pop_first() {
            self.log.write(bucket, &extent.segment, extent.offset, &extent.bytes)?;
        }
        Ok(())
    }
}

impl<V: Vfs> Drop for BulkAppender<'_, V> {
    /// Seals the head of each bucket with unwritten records. They leave a hole, at which a scan of the
    /// segment ends, so nothing more may be appended after it.
    fn drop(&mut self) {
        if crate::sync::is_unwinding() {
            return;
        }
        for bucket in self.extents.keys() {
            self.log.buckets[usize::from(*bucket)].lock().seal();
        }
    }
}

fn encode_head(ptr: &ValuePtr, record: Record<'_>, out: &mut Vec<u8>) {
    let location = RecordLocation { bucket: ptr.bucket, segment: ptr.segment, offset: ptr.position() };
    record.encode_stored_head(ptr.is_compressed(), location, out);
}

impl<V: Vfs> ValueLog<V> {
    /// Appends a value like [`ValueLog::append`], but one that may be compressed.
    pub(super) fn append_stored(
        &self,
        key: KeyRef<'_>,
        version: Version,
        value: StoredValue<'_>,
        hot: bool,
    ) -> Result<ValuePtr> {
        let (segment, ptr) = self.place(key, value, hot)?;
        let mut buffer = self.buffers.lock().pop().unwrap_or_default();
        buffer.clear();
        encode_head(&ptr, Record { key, version, value: value.bytes }, &mut buffer);

        let write =
            |at: usize, bytes: &[u8]| self.write(ptr.bucket, &segment, ptr.position() + at as u64, bytes);
        if value.bytes.len() <= SPARE_BUFFER_BYTES {
            buffer.extend_from_slice(value.bytes);
            write(0, &buffer)?;
        } else {
            // A crash between the two writes leaves only unreferenced bytes.
            write(0, &buffer)?;
            write(buffer.len(), value.bytes)?;
        }

        if buffer.capacity() <= SPARE_BUFFER_BYTES {
            // The buffer is dropped if the pool is full.
            let _ = self.buffers.lock().try_push(buffer);
        }
        Ok(ptr)
    }

    /// Reserves the place of a record.
    fn place(
        &self,
        key: KeyRef<'_>,
        value: StoredValue<'_>,
        hot: bool,
    ) -> Result<(Arc<Segment<V>>, ValuePtr)> {
        if key.user_key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.user_key.len()));
        }
        if value.value_len > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLarge(value.value_len));
        }
        self.check_alive()?;
        let stored_len = value.bytes.len() as u32;
        let value_len = value.value_len as u32;
        let bucket = self.bucket_of(key, hot);
        let (segment, offset) = self.reserve(bucket, record_len(key.user_key.len(), stored_len))?;
        let ptr = ValuePtr { bucket, segment: segment.number, offset, value_len };
        Ok((segment, if stored_len < value_len { ptr.compressed_to(stored_len) } else { ptr }))
    }

    fn write(&self, bucket: u16, segment: &Segment<V>, offset: u64, bytes: &[u8]) -> Result<()> {
        let written = segment.file.write_at(bytes, offset).at(IoOp::Write.name(), &segment.path);
        segment.written.fetch_add(1, Ordering::Release);
        segment.write_back.count(bytes.len());
        if segment.write_back.is_due() {
            self.write_back_due.store(true, Ordering::Release);
        }
        written.inspect_err(|error| {
            if !error.can_be_undone() {
                self.dead.store(true, Ordering::Release);
            }
            self.seal_head(bucket, segment.number);
        })
    }
}
