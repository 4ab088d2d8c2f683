//! An open table: its index, filter and range deletes in memory, its blocks on demand.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::block::unseal;
use nokv_formats::bytes::Reader;
use nokv_formats::filter::Filter;
use nokv_formats::table::{FOOTER_BYTES, Footer, FooterError, Index, decode_range_deletes};
use nokv_formats::{CfId, EntryRef, KeyRef, Malformed, RangeDelete, TableMeta, TableProps, crc};

use super::TableShared;
use super::block::BlockOrigin;
use super::compress::Compression;
use super::filters::{Residency, Slot};
use super::lazy::Lazy;
use super::lookups::Lookups;
use super::slots::BlockSlots;
use crate::error::{Error, IoContext, Result};
use crate::read::budget::{ReadTier, read_from_memory};
use crate::read::range_set::RangeSet;
use crate::sync::{AtomicU32, AtomicU64, Ordering};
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
    key: u64,
    level: AtomicU32,
    /// See [`Table::skipped`].
    skipped: AtomicU64,
    /// Scans that had to seek in this table besides an older one.
    extra_seeks: AtomicU64,
    pub(super) loaded: Lazy<Loaded>,
}

/// What is read on first use and kept.
pub(super) struct Loaded {
    pub(super) index: Index,
    /// Its blocks that are in the cache.
    pub(super) cached: Arc<BlockSlots>,
    pub(super) filter: Residency,
    pub(super) filter_at: Range<u64>,
    pub(super) ranges: Arc<[RangeDelete]>,
    range_set: Arc<RangeSet>,
    /// Memory usage, excluding the filter.
    memory_bytes: usize,
}

/// Parts of the file's end, verified.
struct Tail {
    footer: Footer,
    bytes: Vec<u8>,
}

impl Tail {
    /// The body of the section at `range` of the file.
    fn section(&self, path: &str, range: Range<u64>) -> Result<&[u8]> {
        let origin = BlockOrigin { file: path, uid: self.footer.uid, offset: range.start };
        let base = self.footer.blocks_end;
        // The footer's parts ascend from `blocks_end`, and `bytes` reaches to its end.
        let (start, end) = ((range.start - base) as usize, (range.end - base) as usize);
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

fn read_tail(file: &dyn VfsFile, path: &str) -> Result<Tail> {
    let footer = read_footer(file, path)?;
    // At most as long as the file is.
    let len = usize::try_from(footer.index_end - footer.blocks_end)
        .map_err(|_| Error::corrupt(path, footer.index_end, "the table index does not fit in memory"))?;
    let mut bytes = alloc::vec![0; len];
    read(file, path, footer.blocks_end, &mut bytes)?;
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
            key,
            level: AtomicU32::new(0),
            skipped: AtomicU64::new(0),
            extra_seeks: AtomicU64::new(0),
            loaded: Lazy::new(),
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

    pub(crate) fn add_extra_seek(&self) {
        self.extra_seeks.fetch_add(1, Ordering::Relaxed);
    }

    /// Derives a table's metadata, length and checksum from its file, for ingest and repair. Reads the whole file,
    /// but only [`Table::verify`] validates its blocks. `id` is 0.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Unsupported`] for a later format, [`Error::Io`].
    pub fn read_meta(fs: &V, path: &str) -> Result<TableMeta> {
        let file = fs.open(path, OpenMode::Read).at("open", path)?;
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

    /// False if no entry of a key with this hash is in the table. A filter that cannot be read excludes
    /// nothing and is an error.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded.
    #[inline]
    pub fn may_contain(&self, key_hash: u64) -> Result<bool> {
        let loaded = self.loaded()?;
        let mut counts = Lookups::default();
        let may = self.filter_allows(loaded, key_hash, &mut counts, ReadTier::Disk);
        self.shared.lookups.add(&counts);
        may
    }

    /// Like [`Table::may_contain`], for compaction: does not count as a lookup, and returns true on error.
    pub(crate) fn may_hold(&self, key_hash: u64) -> bool {
        let answer = self
            .loaded()
            .and_then(|loaded| self.filter_allows(loaded, key_hash, &mut Lookups::default(), ReadTier::Disk));
        answer.unwrap_or(true)
    }

    /// As [`Table::may_contain`]; adds to `counts`.
    #[inline]
    pub(super) fn filter_allows(
        &self,
        loaded: &Loaded,
        key_hash: u64,
        counts: &mut Lookups,
        tier: ReadTier,
    ) -> Result<bool> {
        let answer = match &loaded.filter {
            Residency::None => {
                // Too large to be kept, or there is none.
                let missed = u64::from(!loaded.filter_at.is_empty());
                counts.filters += missed;
                counts.filter_misses += missed;
                return Ok(true);
            }
            Residency::Stays(filter) => Some(filter.may_contain(key_hash)),
            Residency::Clock(slot) => slot.probe(key_hash),
        };
        counts.filters += 1;
        let may = match answer {
            Some(may) => may,
            None => {
                counts.filter_misses += 1;
                self.reload_and_probe(loaded, key_hash, tier)?
            }
        };
        counts.filter_excluded += u64::from(!may);
        Ok(may)
    }

    /// Reloads and probes an evicted filter if a reload is due. Otherwise returns true.
    #[cold]
    fn reload_and_probe(&self, loaded: &Loaded, key_hash: u64, tier: ReadTier) -> Result<bool> {
        let Residency::Clock(slot) = &loaded.filter else { return Ok(true) };
        if !slot.is_due() {
            return Ok(true);
        }
        let filter = self.read_filter(slot, loaded.filter_at.clone(), tier);
        if matches!(filter, Err(Error::WouldBlock)) {
            // The filter stays due, so the blocking retry loads it.
            slot.postpone();
            return Err(Error::WouldBlock);
        }
        let may = filter.map(|filter| {
            let may = filter.may_contain(key_hash);
            self.shared.filters.put_back(slot, filter);
            may
        });
        slot.loaded();
        may
    }

    fn read_filter(&self, slot: &Slot, at: Range<u64>, tier: ReadTier) -> Result<Filter> {
        let origin = self.origin(at.start);
        // The footer was checked against the length of the file.
        let len = usize::try_from(at.end - at.start)
            .map_err(|_| origin.malformed(Malformed::new(0, "length of the filter")))?;
        tier.check_len(len)?;
        let mut stored = alloc::vec![0; len];
        self.read_at(at.start, &mut stored, tier)?;
        let body = section_body(&stored, origin)?;
        let filter = Filter::decode(body).map_err(|m| self.origin(at.start).malformed(m))?;
        if filter.memory_bytes() != slot.bytes {
            return Err(Error::corrupt(&self.path, at.start, "the filter changed since it was last read"));
        }
        Ok(filter)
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

    /// The fraction of the table's blocks in `lower..upper`; 1 if unknown.
    pub fn share_of(&self, lower: KeyRef<'_>, upper: Option<&[u8]>) -> f64 {
        match (self.blocks_in(lower, upper), self.loaded.get()) {
            (Ok(within), _) if within.is_empty() => 0.0,
            (Ok(within), Some(loaded)) => within.len() as f64 / loaded.index.blocks() as f64,
            _ => 1.0,
        }
    }

    /// Numbers of the blocks that may hold keys of `lower..upper`.
    ///
    /// # Errors
    /// Fails if the table cannot be loaded. A table outside the range is not loaded.
    pub(crate) fn blocks_in(&self, lower: KeyRef<'_>, upper: Option<&[u8]>) -> Result<Range<usize>> {
        let props = &self.meta.props;
        let end = upper.map(|upper| KeyRef::new(lower.cf, upper));
        let is_behind = end.map_or(props.smallest.cf > lower.cf, |end| props.smallest.as_ref() >= end);
        if is_behind || props.largest.as_ref() < lower {
            return Ok(0..0);
        }
        let index = &self.loaded()?.index;
        let to = match end {
            Some(end) => index.find(end) + 1,
            None => {
                lower.cf.0.checked_add(1).map_or(usize::MAX, |cf| index.find(KeyRef::new(CfId(cf), b"")) + 1)
            }
        };
        let to = to.min(index.blocks());
        Ok(index.find(lower).min(to)..to)
    }

    /// Visits the blocks of `lower..upper` in groups of `stride`, with each group's upper separator key and size.
    ///
    /// # Errors
    /// As [`Table::blocks_in`].
    pub(crate) fn pieces(
        &self,
        lower: KeyRef<'_>,
        upper: Option<&[u8]>,
        stride: usize,
        visit: &mut dyn FnMut(Vec<u8>, u64),
    ) -> Result<()> {
        let blocks = self.blocks_in(lower, upper)?;
        if blocks.is_empty() {
            return Ok(());
        }
        let index = &self.loaded()?.index;
        for first in blocks.clone().step_by(stride) {
            let last = (first + stride).min(blocks.end) - 1;
            let (Some((start, _)), Some((at, len))) = (index.block(first), index.block(last)) else {
                continue;
            };
            if let Some(key) = index.key_behind(last).filter(|key| key.cf == lower.cf) {
                visit(key.user_key, at + len - start);
            }
        }
        Ok(())
    }

    /// Closes its file handle: the file is about to be unlinked.
    pub(crate) fn forget(&self) {
        self.shared.files.remove(self.key);
    }

    /// Bytes of memory that index, range deletes and filter hold, the filter only while it is in memory; 0 before the
    /// first use.
    pub fn memory_bytes(&self) -> usize {
        let Some(loaded) = self.loaded.get() else { return 0 };
        let filter = match &loaded.filter {
            Residency::Stays(filter) => filter.memory_bytes(),
            Residency::Clock(slot) if slot.is_resident() => slot.bytes,
            Residency::Clock(_) | Residency::None => 0,
        };
        loaded.memory_bytes + filter
    }

    #[inline]
    pub(super) fn loaded(&self) -> Result<&Loaded> {
        self.loaded.get_or_try(|| {
            let (mut loaded, filter) = self.load()?;
            loaded.filter = self.shared.filters.admit(filter);
            self.shared.pin(loaded.memory_bytes);
            self.shared.lookups.add(&Lookups { index_misses: 1, ..Lookups::default() });
            Ok(loaded)
        })
    }

    /// As [`Table::loaded`]. Only a read that may wait does the first load, which opens the file.
    #[inline]
    pub(super) fn loaded_from(&self, tier: ReadTier) -> Result<&Loaded> {
        match self.loaded.get() {
            Some(loaded) => Ok(loaded),
            None => tier.check_may_wait().and_then(|()| self.loaded()),
        }
    }

    /// Reads and verifies everything but the data blocks. The caller adds the filter to the cache.
    pub(super) fn load(&self) -> Result<(Loaded, Option<Filter>)> {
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
        let mut props = tail.props(path)?;
        if let Some(seq) = self.meta.global_seq {
            (props.seq_min, props.seq_max) = (seq, seq);
        }
        if props != self.meta.props {
            let what = "the table properties do not match the manifest";
            return Err(Error::corrupt(path, footer.ranges_end, what));
        }
        let at = |range: Range<u64>| move |m| Error::malformed(path, range.start, m);
        let body = tail.section(path, footer.index())?;
        let index = Index::decode(body, footer.blocks_end).map_err(at(footer.index()))?;
        let mut filter = None;
        if !footer.filter().is_empty() {
            let body = tail.section(path, footer.filter())?;
            filter = Some(Filter::decode(body).map_err(at(footer.filter()))?);
        }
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
            ranges.iter_mut().for_each(|range| range.seq = seq);
        }
        let ranges_bytes =
            ranges.iter().map(|r| size_of::<RangeDelete>() + r.start.len() + r.end.len()).sum::<usize>();
        let cached = self.shared.cache.slots(self.key, index.blocks());
        let memory_bytes = index.memory_bytes() + cached.memory_bytes() + ranges_bytes;
        let range_set = Arc::new(RangeSet::of(&ranges));
        let filter_at = footer.filter();
        let loaded = Loaded {
            index,
            cached,
            filter: Residency::None,
            filter_at,
            ranges: ranges.into(),
            range_set,
            memory_bytes,
        };
        Ok((loaded, filter))
    }

    pub(super) fn file(&self) -> Result<Arc<dyn VfsFile>> {
        let open = || self.fs.open(&self.path, OpenMode::Read);
        self.shared.files.get(self.key, open).at("open", &self.path)
    }

    /// Fills `buf` from the table's file.
    pub(super) fn read_at(&self, offset: u64, buf: &mut [u8], tier: ReadTier) -> Result<()> {
        match tier {
            ReadTier::Disk => read(&*self.file()?, &self.path, offset, buf),
            ReadTier::Memory => {
                let file = self.shared.files.get_open(self.key).ok_or(Error::WouldBlock)?;
                read_from_memory(&*file, buf, offset)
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
            self.shared.unpin(loaded.memory_bytes);
            self.shared.filters.remove(&loaded.filter);
        }
    }
}

/// CRC-32C of the whole file.
pub(super) fn checksum(file: &dyn VfsFile, path: &str, file_bytes: u64) -> Result<u32> {
    let mut buf = alloc::vec![0; SCAN_BYTES.min(usize::try_from(file_bytes).unwrap_or(SCAN_BYTES))];
    let (mut sum, mut at) = (0, 0);
    while at < file_bytes {
        let len = usize::try_from(file_bytes - at).map_or(buf.len(), |left| left.min(buf.len()));
        let part = &mut buf[..len];
        read(file, path, at, part)?;
        sum = crc::extend(sum, part);
        at += len as u64;
    }
    Ok(sum)
}
