//! Reads values by their pointers.

use alloc::vec::Vec;

use nokv_formats::compressed_value::HEAD_BYTES;
use nokv_formats::vlog::{RECORD_HEADER_BYTES, Record, SEGMENT_HEADER_BYTES, record_len};
use nokv_formats::{KeyRef, ValuePtr, Version};

use super::files::segment_path;
use super::log::{Source, ValueLog};
use super::sealed::ClosedSegment;
use super::value::{StoredValue, decode_value, verify};
use crate::access::budget::{ReadTier, read_closed, read_from_memory};
use crate::error::{Error, IoContext, Result};
use crate::table::values::TAG_BYTES;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};

impl<V: Vfs> ValueLog<V> {
    /// Reads the value at `ptr` and checks that it belongs to `key` at `version`.
    ///
    /// # Errors
    /// `Corrupt` if the record is missing, corrupt or belongs to another entry; `Io`.
    pub fn read(&self, ptr: &ValuePtr, key: KeyRef<'_>, version: Version) -> Result<Vec<u8>> {
        let mut buf = Vec::new();
        let value_at = self.read_into(ptr, key, version, &mut buf)?;
        buf.drain(..value_at);
        Ok(buf)
    }

    /// [`ValueLog::read`] without a copy: fills `buf`, and gives where the value starts in it. The
    /// value reaches to the end of `buf`.
    ///
    /// # Errors
    /// As [`ValueLog::read`].
    pub fn read_into(
        &self,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        version: Version,
        buf: &mut Vec<u8>,
    ) -> Result<usize> {
        self.read_from(ptr, key, version, buf, ReadTier::Disk)
    }

    /// As [`ValueLog::read_into`], reading only from `tier`.
    pub(crate) fn read_from(
        &self,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        version: Version,
        buf: &mut Vec<u8>,
        tier: ReadTier,
    ) -> Result<usize> {
        let id = (ptr.bucket, ptr.segment);
        let source = match self.open_reader(ptr.bucket, ptr.segment) {
            Some(source) => source,
            None if tier == ReadTier::Disk => Source::Sealed(self.sealed.open(id)?),
            None => {
                let len =
                    usize::try_from(record_len(key.user_key.len(), ptr.stored_len())).unwrap_or(usize::MAX);
                tier.check_len(len)?;
                buf.resize(len, 0);
                read_closed(self.sealed.file_id(id), buf, ptr.position(), || {
                    ClosedSegment::of(&self.sealed, id)
                })?;
                return decode_value(
                    &segment_path(&self.dir, ptr.bucket, ptr.segment),
                    ptr,
                    key,
                    version,
                    buf,
                );
            }
        };

        self.read_record(&source, ptr, key, buf, tier)?;
        decode_value(source.parts().1, ptr, key, version, buf)
    }

    /// As [`ValueLog::read_into`], but leaves a compressed value compressed.
    pub(crate) fn read_stored<'b>(
        &self,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        version: Version,
        buf: &'b mut Vec<u8>,
    ) -> Result<StoredValue<'b>> {
        let source = self.reader(ptr.bucket, ptr.segment, ReadTier::Disk)?;
        self.read_record(&source, ptr, key, buf, ReadTier::Disk)?;
        verify(source.parts().1, ptr, key, version, buf)
    }

    /// Whether a read's `error` means that a part of the segment is lost: a wrong checksum, or a bad sector.
    /// Unlike an outage of the disk, a bad sector fails again while another part of the file can be read.
    pub(crate) fn is_damage(
        &self,
        id: (u16, u32),
        error: &Error,
        fails_again: impl FnOnce() -> bool,
    ) -> bool {
        match error {
            Error::Corrupt { .. } => true,
            Error::Io { source, .. } if source.kind == IoErrorKind::Other => {
                self.has_readable_end(id) && fails_again()
            }
            _ => false,
        }
    }

    fn has_readable_end(&self, (bucket, segment): (u16, u32)) -> bool {
        let Ok(file) = self.fs.open(&segment_path(&self.dir, bucket, segment), OpenMode::Read) else {
            return false;
        };
        let is_readable = |offset| file.read_exact_at(&mut [0], offset).is_ok();
        is_readable(0) || file.size().is_ok_and(|size| is_readable(size.saturating_sub(1)))
    }

    /// Whether the segment has at least `end` bytes.
    fn reaches(&self, reader: &Source<V>, end: u64) -> Result<bool> {
        let (file, path, known_size) = reader.parts();
        if end <= known_size {
            return Ok(true);
        }
        // Beside a writer, a segment can have grown since it was opened.
        Ok(self.read_only && end <= file.size().at("get size of", path)?)
    }

    /// Fills `buf` with the unverified record.
    fn read_record(
        &self,
        reader: &Source<V>,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        buf: &mut Vec<u8>,
        tier: ReadTier,
    ) -> Result<()> {
        let (file, path, _) = reader.parts();
        let len = record_len(key.user_key.len(), ptr.stored_len());
        let corrupt = |what: &'static str| Error::corrupt(path, ptr.position(), what);

        // Checked before anything of that length is allocated.
        let end = ptr
            .position()
            .checked_add(len)
            .ok_or_else(|| corrupt("the value pointer is outside its segment"))?;
        if ptr.position() < SEGMENT_HEADER_BYTES || !self.reaches(reader, end)? {
            return Err(corrupt("the value pointer is outside its segment"));
        }

        buf.clear();
        let len = usize::try_from(len).map_err(|_| corrupt("the record does not fit in memory"))?;
        // The spare capacity lets the value cache add its tag without a copy.
        buf.reserve(len.saturating_add(TAG_BYTES));
        buf.resize(len, 0);
        match tier {
            ReadTier::Disk => file.read_exact_at(buf, ptr.position()).at("read", path)?,
            ReadTier::Memory => {
                read_from_memory(self.sealed.file_id((ptr.bucket, ptr.segment)), reader, buf, ptr.position())?
            }
        }
        Ok(())
    }

    /// Starts to load the record at `ptr`, or its beginning. The read that follows reports any failure.
    pub(crate) fn start_read(&self, ptr: &ValuePtr, key: KeyRef<'_>) {
        const BYTES_MAX: u64 = 64 << 10;
        if let Ok(reader) = self.reader(ptr.bucket, ptr.segment, ReadTier::Disk) {
            let len = record_len(key.user_key.len(), ptr.stored_len());
            reader.parts().0.start_read(ptr.position(), len.min(BYTES_MAX));
        }
    }

    /// Reads up to `len` bytes from the start of the value at `ptr`. Checks the record's length and key, but
    /// not its checksum, which covers the whole value. Returns `None` on any failure, or if the bytes are
    /// compressed.
    pub(crate) fn read_head(
        &self,
        ptr: &ValuePtr,
        key: KeyRef<'_>,
        len: usize,
        tier: ReadTier,
    ) -> Option<Vec<u8>> {
        if ptr.is_compressed() && len > HEAD_BYTES {
            return None;
        }

        let reader = self.reader(ptr.bucket, ptr.segment, tier).ok()?;
        let (file, ..) = reader.parts();
        let whole = record_len(key.user_key.len(), ptr.stored_len());
        if !self.reaches(&reader, ptr.position().checked_add(whole)?).ok()? {
            return None;
        }

        let mut buf =
            alloc::vec![0_u8; RECORD_HEADER_BYTES + key.user_key.len() + len.min(ptr.value_len as usize)];
        if matches!(tier, ReadTier::Disk) {
            file.read_exact_at(&mut buf, ptr.position()).ok()?;
        } else {
            read_from_memory(
                self.sealed.file_id((ptr.bucket, ptr.segment)),
                &reader,
                &mut buf,
                ptr.position(),
            )
            .ok()?;
        }

        let (header, rest) = buf.split_first_chunk::<RECORD_HEADER_BYTES>()?;
        let head = rest.strip_prefix(key.user_key)?;
        (Record::claimed_len(header).ok()? == whole).then(|| head.to_vec())
    }
}
