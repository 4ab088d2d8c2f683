//! An open table: its metadata, and the sections that its first use loads.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::block::unseal;
use nokv_formats::bytes::Reader;
use nokv_formats::table::{FOOTER_BYTES, Footer, FooterError, decode_range_deletes};
use nokv_formats::{EntryRef, Malformed, RangeDelete, TableMeta, TableProps, crc};

use super::TableShared;
use super::block::BlockOrigin;
use super::compress::Compression;
use super::files::{ClosedTable, open_table};
use super::filters::TableFilter;
use super::index::{Open, TableIndex};
use super::lookups::Lookups;
use super::ring::Slots;
use super::survey::Survey;
use crate::access::budget::{ReadTier, read_closed, read_from_memory};
use crate::access::faults::{DataFile, ReadFaults};
use crate::access::open_files::Shortcut;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::range_set::RangeSet;
use crate::sync::Lazy;
use crate::sync::{ArcSlot, AtomicBool, AtomicU32, AtomicU64, Ordering};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};

/// Bytes of one read when a whole file is read.
pub(super) const SCAN_BYTES: usize = 256 << 10;

/// A table. Any number of threads read it at once.
pub struct Table<V: Vfs> {
    fs: V,
    path: String,
    meta: TableMeta,
    /// Cached sum of the referenced value-log bytes, whose per-segment list may be long.
    value_bytes: u64,
    pub(super) shared: Arc<TableShared>,
    /// Where failed reads are reported; `None` outside a database. Not in `shared`, which may serve several.
    faults: Option<Arc<ReadFaults>>,
    key: u64,
    shortcut: Shortcut,
    level: AtomicU32,
    /// See [`Table::skipped`].
    skipped: AtomicU64,
    /// Scans that had to seek in this table besides an older one.
    extra_seeks: AtomicU64,
    /// The latest estimate of its garbage.
    pub(crate) survey: ArcSlot<Survey>,
    /// Whether each value is known to have an expiry time. The file does not record that, so only its writer
    /// knows.
    pub(crate) all_values_expire: AtomicBool,
    pub(super) loaded: Lazy<Loaded>,
    pub(super) filter: Lazy<TableFilter>,
    pub(super) value_profile: Lazy<super::value_sizes::ValueProfile>,
}

/// What is read on first use and kept.
pub(super) struct Loaded {
    pub(super) index: TableIndex,
    pub(super) filter_at: Range<u64>,
    pub(super) ranges: Arc<[RangeDelete]>,
    range_set: Arc<RangeSet>,
    /// Whether the file system maps the table.
    pub(super) is_mapped: bool,
    /// The memory that cannot be evicted.
    pinned_bytes: usize,
}

/// The sections after the filter.
pub(super) struct Tail {
    footer: Footer,
    bytes: Vec<u8>,
}

impl Tail {
    /// The body of the section at `range` of the file.
    pub(super) fn section(&self, path: &str, range: Range<u64>) -> Result<&[u8]> {
        let origin = BlockOrigin { file: path, uid: self.footer.uid, offset: range.start };
        let base = self.footer.filter_end;
        // The footer's parts ascend from `filter_end`, and `bytes` reaches to its end.
        let start = (range.start - base) as usize;
        let end = (range.end - base) as usize;
        section_body(self.bytes.get(start..end).unwrap_or(&[]), origin)
    }

    fn props(&self, path: &str) -> Result<TableProps> {
        let range = self.footer.props();
        let bad = |m| Error::malformed(path, range.start, m);
        let body = self.section(path, range.clone())?;
        let mut r = Reader::new(body);
        let props = TableProps::decode(&mut r).map_err(bad)?;
        r.finish("end of the properties").map_err(bad)?;
        if props.uid != self.footer.uid {
            return Err(bad(Malformed::new(0, "uid of the table")));
        }
        Ok(props)
    }
}

/// The verified body of a section's stored bytes.
pub(crate) fn section_body<'a>(stored: &'a [u8], origin: BlockOrigin<'_>) -> Result<&'a [u8]> {
    let (codec, body) = unseal(stored, origin.uid, origin.offset).map_err(|m| origin.malformed(m))?;
    match origin.codec(codec)? {
        Compression::None => Ok(body),
        _ => Err(origin.malformed(Malformed::new(body.len(), "uncompressed section"))),
    }
}

/// Reads `len` bytes at `offset`; a file that ends earlier is damaged.
pub(crate) fn read(file: &dyn VfsFile, path: &str, offset: u64, buf: &mut [u8]) -> Result<()> {
    match file.read_exact_at(buf, offset) {
        Err(e) if e.kind == IoErrorKind::UnexpectedEof => {
            Err(Error::corrupt(path, offset, "the table file is truncated"))
        }
        other => other.at("read", path),
    }
}

pub(crate) fn read_footer(file: &dyn VfsFile, path: &str) -> Result<Footer> {
    let file_bytes = file.size().at("size", path)?;
    let Some(footer_at) = file_bytes.checked_sub(FOOTER_BYTES as u64) else {
        return Err(Error::corrupt(path, file_bytes, "the table file is truncated"));
    };
    let mut footer = [0; FOOTER_BYTES];
    read(file, path, footer_at, &mut footer)?;
    Footer::decode(&footer, file_bytes).map_err(|e| match e {
        FooterError::Malformed(m) => Error::malformed(path, footer_at, m),
        FooterError::Version(version) => {
            let what = alloc::format!("table format {version}");
            Error::Unsupported { what, file: path.to_string() }
        }
    })
}

pub(super) fn read_tail(file: &dyn VfsFile, path: &str) -> Result<Tail> {
    let footer = read_footer(file, path)?;
    // At most as long as the file is.
    let len = usize::try_from(footer.index_end - footer.filter_end)
        .map_err(|_| Error::corrupt(path, footer.index_end, "the table index does not fit in memory"))?;
    let mut bytes = alloc::vec![0; len];
    read(file, path, footer.filter_end, &mut bytes)?;
    Ok(Tail { footer, bytes })
}

impl<V: Vfs> Table<V> {
    /// Creates a handle from a path and manifest metadata. Does no I/O.
    pub fn new(fs: V, path: &str, meta: TableMeta, shared: Arc<TableShared>) -> Self {
        let key = shared.new_key();
        let path = path.to_string();
        let value_bytes = meta.props.live.iter().fold(0, |sum: u64, l| sum.saturating_add(l.bytes));
        Self {
            fs,
            path,
            meta,
            value_bytes,
            shared,
            faults: None,
            key,
            shortcut: Shortcut::new(),
            level: AtomicU32::new(0),
            skipped: AtomicU64::new(0),
            extra_seeks: AtomicU64::new(0),
            survey: ArcSlot::default(),
            all_values_expire: AtomicBool::new(false),
            loaded: Lazy::new(),
            filter: Lazy::new(),
            value_profile: Lazy::new(),
        }
    }

    /// Makes failed reads count for a database's health.
    pub(crate) fn reporting_to(mut self, faults: &Arc<ReadFaults>) -> Self {
        self.faults = Some(faults.clone());
        self
    }

    #[cold]
    pub(crate) fn note_error(&self, error: &Error) {
        if let Some(faults) = &self.faults {
            faults.note(DataFile::Table(self.meta.id), error);
        }
    }

    /// Value-log bytes that the table references.
    #[inline]
    pub const fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// Number of invisible keys that scans skipped in this table since it was opened.
    #[inline]
    pub fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }

    pub(crate) fn add_skipped(&self, steps: u64) {
        self.skipped.fetch_add(steps, Ordering::Relaxed);
    }

    pub(crate) fn extra_seeks(&self) -> u64 {
        self.extra_seeks.load(Ordering::Relaxed)
    }

    pub(crate) fn add_extra_seeks(&self, seeks: u64) {
        self.extra_seeks.fetch_add(seeks, Ordering::Relaxed);
    }

    /// Derives a table's metadata, length and checksum from its file, for ingest and repair. Reads the whole
    /// file, but only [`Table::verify`] validates its blocks. `id` is 0.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Unsupported`] for a later format, [`Error::Io`].
    pub fn read_meta(fs: &V, path: &str) -> Result<TableMeta> {
        let file = fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?;
        let props = read_tail(&file, path)?.props(path)?;
        let file_bytes = file.size().at("size", path)?;
        let checksum = checksum(&file, path, file_bytes)?;
        Ok(TableMeta { file_bytes, checksum, props, ..TableMeta::default() })
    }

    /// The table's manifest metadata.
    pub fn meta(&self) -> &TableMeta {
        &self.meta
    }

    /// Its file.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Its file system.
    pub fn fs(&self) -> &V {
        &self.fs
    }

    /// Sets the level used for cache statistics. Initially 0.
    pub fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
    }

    /// The level last set.
    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// The range deletes, ascending by family, start, end, seq.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded. A table without range tombstones is not loaded.
    pub fn range_deletes(&self) -> Result<Arc<[RangeDelete]>> {
        if self.meta.props.range_deletes == 0 {
            return Ok(Arc::from([]));
        }
        Ok(self.loaded()?.ranges.clone())
    }

    /// The range deletes, cut into fragments.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded.
    pub fn range_set(&self) -> Result<Arc<RangeSet>> {
        self.range_set_from(ReadTier::Disk).cloned()
    }

    pub(crate) fn range_set_from(&self, tier: ReadTier) -> Result<&Arc<RangeSet>> {
        Ok(&self.loaded_from(tier)?.range_set)
    }

    /// Closes its file handle: the file is about to be unlinked.
    pub(crate) fn forget(&self) {
        self.shared.files.remove(self.key);
    }

    /// Bytes of memory that index, range deletes and filter now hold; 0 before the first use.
    pub fn memory_bytes(&self) -> usize {
        let Some(loaded) = self.loaded.get() else { return 0 };
        loaded.pinned_bytes
            + loaded.index.slots().map_or(0, Slots::resident_bytes)
            + self.filter.get().map_or(0, TableFilter::memory_bytes)
    }

    #[inline]
    pub(super) fn open(&self, tier: ReadTier) -> Result<Open<'_, V>> {
        Ok(Open { table: self, index: &self.loaded_from(tier)?.index })
    }

    #[inline]
    pub(super) fn loaded(&self) -> Result<&Loaded> {
        self.loaded.get_or_try(|| {
            let loaded = self.load().inspect_err(|error| self.note_error(error))?;
            self.shared.pin(loaded.pinned_bytes);
            self.shared.lookups.add(&Lookups { index_misses: 1, ..Lookups::default() });
            Ok(loaded)
        })
    }

    /// Returns the loaded sections, like [`Table::loaded`]. Only a read that may wait does the first load,
    /// which opens the file.
    #[inline]
    pub(super) fn loaded_from(&self, tier: ReadTier) -> Result<&Loaded> {
        match self.loaded.get() {
            Some(loaded) => Ok(loaded),
            None => {
                tier.check_may_wait()?;
                self.loaded()
            }
        }
    }

    /// Reads and verifies everything but the data blocks and the filter.
    pub(super) fn load(&self) -> Result<Loaded> {
        let path = &self.path;
        let file = self.file()?;
        let file_bytes = file.size().at("size", path)?;
        if file_bytes != self.meta.file_bytes {
            let what = "the length of the table file does not match the manifest";
            return Err(Error::corrupt(path, file_bytes.min(self.meta.file_bytes), what));
        }

        let tail = read_tail(&*file, path)?;
        let footer = tail.footer;
        if footer.uid != self.meta.props.uid {
            return Err(Error::corrupt(path, footer.index_end, "the table id does not match the manifest"));
        }

        // For an ingested table, the seq in the manifest overrides those in the file.
        let mut props = tail.props(path)?;
        if let Some(seq) = self.meta.global_seq {
            props.seq_min = seq;
            props.seq_max = seq;
        }
        if props != self.meta.props {
            let what = "the table properties do not match the manifest";
            return Err(Error::corrupt(path, footer.ranges_end, what));
        }

        let at = |range: Range<u64>| move |m| Error::malformed(path, range.start, m);
        let body = tail.section(path, footer.index())?;
        let index = TableIndex::new(body, &footer, &self.shared).map_err(at(footer.index()))?;
        let mut ranges = Vec::new();
        if !footer.ranges().is_empty() {
            let body = tail.section(path, footer.ranges())?;
            ranges = decode_range_deletes(body).map_err(at(footer.ranges()))?;
        }
        if ranges.len() as u64 != props.range_deletes || (index.blocks() == 0) != (props.entries() == 0) {
            return Err(Error::corrupt(
                path,
                footer.filter_end,
                "the counts in the table properties are invalid",
            ));
        }

        if let Some(seq) = self.meta.global_seq {
            for range in &mut ranges {
                range.seq = seq;
            }
        }

        let ranges_bytes =
            ranges.iter().map(|r| size_of::<RangeDelete>() + r.start.len() + r.end.len()).sum::<usize>();
        let range_set = Arc::new(RangeSet::of(&ranges));
        let pinned_bytes = index.pinned_bytes() + ranges_bytes + range_set.memory_bytes();
        let is_mapped = file.map_for_reading().is_some();
        Ok(Loaded {
            index,
            filter_at: footer.filter(),
            ranges: ranges.into(),
            range_set,
            is_mapped,
            pinned_bytes,
        })
    }

    /// The verified body of the section at `range`, which the footer gave.
    pub(super) fn read_section(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let origin = self.origin(range.start);
        let len = usize::try_from(range.end - range.start)
            .map_err(|_| origin.malformed(Malformed::new(0, "section that fits in memory")))?;
        let mut stored = self.read_stored(range.start, len, ReadTier::Disk)?;
        stored.truncate(section_body(&stored, origin)?.len());
        Ok(stored)
    }

    pub(super) fn file(&self) -> Result<Arc<dyn VfsFile>> {
        let open = || open_table(&self.fs, &self.path);
        let files = &self.shared.files;
        files
            .get_open(self.key, &self.shortcut)
            .map_or_else(|| files.get(self.key, open).at(IoOp::Open.name(), &self.path), Ok)
    }

    /// Fills `buf` from the table's file.
    pub(super) fn read_at(&self, offset: u64, buf: &mut [u8], tier: ReadTier) -> Result<()> {
        match tier {
            ReadTier::Disk => read(&*self.file()?, &self.path, offset, buf),
            ReadTier::Memory => {
                let id = (Arc::as_ptr(&self.shared).addr(), self.key);
                match self.shared.files.get_open(self.key, &self.shortcut) {
                    Some(file) => read_from_memory(id, &file, buf, offset),
                    None => read_closed(id, buf, offset, || {
                        ClosedTable::of(&self.fs, &self.path, &self.shared, self.key)
                    }),
                }
            }
        }
    }

    pub(super) fn origin(&self, offset: u64) -> BlockOrigin<'_> {
        BlockOrigin { file: &self.path, uid: self.meta.props.uid, offset }
    }

    /// Applies an ingested table's global seq to `entry`.
    #[inline]
    pub(super) fn stamped<'a>(&self, mut entry: EntryRef<'a>) -> EntryRef<'a> {
        if let Some(seq) = self.meta.global_seq {
            entry.seq = seq;
        }
        entry
    }
}

impl<V: Vfs> Drop for Table<V> {
    fn drop(&mut self) {
        self.shared.files.remove(self.key);
        if let Some(loaded) = self.loaded.get() {
            self.shared.unpin(loaded.pinned_bytes, loaded.index.slots());
        }
        self.release_filter();
    }
}

/// CRC-32C of the whole file.
pub(super) fn checksum(file: &dyn VfsFile, path: &str, file_bytes: u64) -> Result<u32> {
    let mut buf = alloc::vec![0; SCAN_BYTES.min(usize::try_from(file_bytes).unwrap_or(SCAN_BYTES))];
    let mut sum = 0;
    let mut at = 0;
    while at < file_bytes {
        let len = usize::try_from(file_bytes - at).map_or(buf.len(), |left| left.min(buf.len()));
        let part = &mut buf[..len];
        read(file, path, at, part)?;
        sum = crc::extend(sum, part);
        at += len as u64;
    }
    Ok(sum)
}
