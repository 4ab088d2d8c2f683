//! Checks whether value pointers resolve.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::vlog::{SEGMENT_HEADER_BYTES, SegmentHeader, record_len};
use nokv_formats::{EntryRef, KeyRef, Kind, ValuePtr, Version};

use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use crate::vlog::{decode_value, segment_path};

/// A segment's file and size; `None` if it is missing.
type Opened<F> = Option<(F, u64)>;

/// Reads values without trusting segment headers: a record's checksum covers its location.
pub(super) struct Values<'a, V: Vfs> {
    fs: &'a V,
    dir: &'a str,
    open: BTreeMap<(u16, u32), Opened<V::File>>,
    /// Values that cannot be read, by segment.
    pub lost: BTreeMap<(u16, u32), u64>,
    /// Segments of which a value was read.
    pub used: BTreeMap<(u16, u32), u64>,
    /// Whether a pointer to a compressed value was seen.
    pub has_compressed: bool,
    buf: Vec<u8>,
}

impl<'a, V: Vfs> Values<'a, V> {
    pub fn new(fs: &'a V, dir: &'a str) -> Self {
        Self {
            fs,
            dir,
            open: BTreeMap::new(),
            lost: BTreeMap::new(),
            used: BTreeMap::new(),
            has_compressed: false,
            buf: Vec::new(),
        }
    }

    /// Is this a pointer whose value cannot be read?
    pub fn is_lost(&mut self, key: KeyRef<'_>, entry: &EntryRef<'_>) -> Result<bool> {
        if entry.kind != Kind::Pointer {
            return Ok(false);
        }
        let Ok(ptr) = ValuePtr::decode(entry.value) else { return Ok(true) };
        self.has_compressed |= ptr.is_compressed();
        let found = self.read(&ptr, key, entry.version)?;
        let counts = if found { &mut self.used } else { &mut self.lost };
        *counts.entry((ptr.bucket, ptr.segment)).or_default() += 1;
        Ok(!found)
    }

    fn read(&mut self, ptr: &ValuePtr, key: KeyRef<'_>, version: Version) -> Result<bool> {
        let location = (ptr.bucket, ptr.segment);
        if !self.open.contains_key(&location) {
            let opened = self.open_segment(location)?;
            self.open.insert(location, opened);
        }
        let Some(Some((file, size))) = self.open.get(&location) else { return Ok(false) };

        let len = record_len(key.user_key.len(), ptr.stored_len());
        let end = ptr.position().checked_add(len);
        if ptr.position() < SEGMENT_HEADER_BYTES || end.is_none_or(|end| end > *size) {
            return Ok(false);
        }
        let Ok(len) = usize::try_from(len) else { return Ok(false) };

        self.buf.clear();
        crate::buffer::resize_zeroed(&mut self.buf, len);
        match file.read_exact_at(&mut self.buf, ptr.position()) {
            Ok(()) => {}
            // A sector that cannot be read.
            Err(e) if matches!(e.kind, IoErrorKind::Other | IoErrorKind::UnexpectedEof) => return Ok(false),
            Err(e) => return Err(Error::io("read", self.path(location), e)),
        }

        match decode_value(&self.path(location), ptr, key, version, &mut self.buf) {
            Ok(_) => Ok(true),
            Err(Error::Corrupt { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn open_segment(&self, location: (u16, u32)) -> Result<Opened<V::File>> {
        let path = self.path(location);
        match self.fs.open(&path, OpenMode::Read) {
            Ok(file) => {
                let size = file.size().at("get size of", &path)?;
                Ok(Some((file, size)))
            }
            Err(e) if e.kind == IoErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::io(IoOp::Open.name(), path, e)),
        }
    }

    pub fn path(&self, (bucket, segment): (u16, u32)) -> String {
        segment_path(self.dir, bucket, segment)
    }

    /// Whether the segment's header is valid. True for a missing segment.
    pub fn header_is_whole(&self, location: (u16, u32), db_id: u64) -> Result<bool> {
        let Some((file, _)) = self.open_segment(location)? else { return Ok(true) };
        let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
        let read = match file.read_at(&mut bytes, 0) {
            Ok(read) => read,
            Err(e) if e.kind == IoErrorKind::Other => 0,
            Err(e) => return Err(Error::io("read", self.path(location), e)),
        };
        let expected = SegmentHeader { db_id, bucket: location.0, segment: location.1 };
        Ok(SegmentHeader::decode(bytes.get(..read).unwrap_or(&[])) == Ok(expected))
    }
}
