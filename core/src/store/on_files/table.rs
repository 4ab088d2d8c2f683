//! Reads tables with one block and the stored form of the index in memory. Every checksum is verified.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::block::{Entry, HEADER_BYTES};
use nokv_formats::filter::Filter;
use nokv_formats::key::key_hash;
use nokv_formats::table::{Footer, IndexWalk};
use nokv_formats::{CfId, KeyRef, Kind, Malformed, Reader, TableId, TableProps};

use super::files::{Files, needs_engine};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::table::{Block, BlockOrigin, read, read_footer, section_body};
use crate::vfs::{OpenMode, Vfs, VfsFile};

const fn key_of(key: &[u8]) -> KeyRef<'_> {
    KeyRef::new(CfId::DEFAULT, key)
}

/// An open table.
pub(super) struct TableFile<F> {
    file: F,
    path: String,
    footer: Footer,
}

impl<F: VfsFile> TableFile<F> {
    pub fn open<V: Vfs<File = F>>(files: &Files<V>, id: TableId) -> Result<Self> {
        Self::open_with(files, id, None)
    }

    fn open_with<V: Vfs<File = F>>(files: &Files<V>, id: TableId, footer: Option<Footer>) -> Result<Self> {
        let path = files.table_path(id);
        let file = files.fs.open(&path, OpenMode::Read).at(IoOp::Open.name(), &path)?;
        let footer = footer.map_or_else(|| read_footer(&file, &path), Ok)?;
        if footer.uid as u64 != id.0 {
            return Err(Error::corrupt(path, footer.index_end, "the table id does not match the manifest"));
        }
        Ok(Self { file, path, footer })
    }

    fn malformed(&self, base: u64, malformed: Malformed) -> Error {
        Error::malformed(&self.path, base, malformed)
    }

    fn stored(&self, at: &Range<u64>) -> Result<(Vec<u8>, BlockOrigin<'_>)> {
        let len = usize::try_from(at.end - at.start).unwrap_or(usize::MAX);
        let mut bytes = Vec::new();
        if bytes.try_reserve_exact(len).is_err() {
            return Err(Error::InvalidArgument(alloc::format!("no memory for {len} bytes of {}", self.path)));
        }
        crate::buffer::resize_zeroed(&mut bytes, len);
        read(&self.file, &self.path, at.start, &mut bytes)?;
        Ok((bytes, BlockOrigin { file: &self.path, uid: self.footer.uid, offset: at.start }))
    }

    fn section(&self, at: Range<u64>) -> Result<Vec<u8>> {
        let (mut bytes, origin) = self.stored(&at)?;
        bytes.truncate(section_body(&bytes, origin)?.len());
        Ok(bytes)
    }

    pub fn props(&self) -> Result<TableProps> {
        let bytes = self.section(self.footer.props())?;
        TableProps::decode(&mut Reader::new(&bytes)).map_err(|m| self.malformed(self.footer.ranges_end, m))
    }

    fn filter(&self) -> Result<Option<Filter>> {
        if self.footer.filter().is_empty() {
            return Ok(None);
        }
        let bytes = self.section(self.footer.filter())?;
        Filter::decode(&bytes).map(Some).map_err(|m| self.malformed(self.footer.blocks_end, m))
    }

    fn walk(&self, index: &[u8]) -> Result<IndexWalk> {
        IndexWalk::new(index, self.footer.blocks_end).map_err(|m| self.malformed(self.footer.props_end, m))
    }

    /// The next block that may hold `key` or a later one, and its offset.
    fn next_block(&self, index: &[u8], walk: &mut IndexWalk, key: &[u8]) -> Result<Option<(Block, u64)>> {
        let at = walk.next_block(index, key_of(key)).map_err(|m| self.malformed(self.footer.props_end, m))?;
        let Some(at) = at else { return Ok(None) };
        let (bytes, origin) = self.stored(&at)?;
        Ok(Some((Block::load(bytes, origin)?, at.start)))
    }

    fn get(&self, index: &[u8], key: &[u8], hash: u64) -> Result<Found> {
        let Some((block, offset)) = self.next_block(index, &mut self.walk(index)?, key)? else {
            return Ok(None);
        };
        let entry = block.view().find(key_of(key), hash).map_err(|m| self.malformed(offset, m))?;
        Ok(entry.map(|entry| value_of(&block, &entry).map(<[u8]>::to_vec)))
    }
}

/// `None` if a table has no entry of the key, `Some(None)` if it has a delete.
type Found = Option<Option<Vec<u8>>>;

fn value_of<'b>(block: &'b Block, entry: &Entry) -> Option<&'b [u8]> {
    let entry = block.view().view(entry);
    (entry.kind == Kind::Put).then_some(entry.value)
}

/// Indexes and filters for point reads. It evicts nothing, because every flush clears it. Reads search the
/// runs first, so their filters are admitted first.
pub(super) struct Cache {
    tables: Vec<Cached>,
    bytes: u64,
    bytes_max: u64,
}

struct Cached {
    footer: Footer,
    index: Vec<u8>,
    filter: Option<Filter>,
}

impl Cache {
    pub const fn new(bytes_max: usize) -> Self {
        Self { tables: Vec::new(), bytes: 0, bytes_max: bytes_max as u64 }
    }

    pub fn clear(&mut self) {
        self.tables = Vec::new();
        self.bytes = 0;
    }

    /// Looks `key` up in the table `id`.
    pub fn get<V: Vfs>(&mut self, files: &Files<V>, id: TableId, key: &[u8]) -> Result<Found> {
        let hash = key_hash(key_of(key));
        if let Some(cached) = self.tables.iter().find(|cached| cached.footer.uid as u64 == id.0) {
            if cached.filter.as_ref().is_some_and(|filter| !filter.may_contain(hash)) {
                return Ok(None);
            }
            return TableFile::open_with(files, id, Some(cached.footer))?.get(&cached.index, key, hash);
        }
        let table = TableFile::open(files, id)?;
        let footer = table.footer;
        let index = table.section(footer.index())?;
        let found = table.get(&index, key, hash)?;
        let filter_bytes = footer.filter_end - footer.blocks_end;
        let bytes = self.bytes + (index.len() + size_of::<Cached>()) as u64 + filter_bytes;
        // Decoding copies the filter.
        if bytes + filter_bytes <= self.bytes_max {
            let filter = table.filter()?;
            self.tables.reserve_exact(1);
            self.tables.push(Cached { footer, index, filter });
            self.bytes = bytes;
        }
        Ok(found)
    }
}

/// The newest entry of each key of a table, in key order.
pub(super) struct Cursor<F> {
    table: TableFile<F>,
    index: Vec<u8>,
    walk: IndexWalk,
    /// The block and its offset; `None` at the end.
    block: Option<(Block, u64)>,
    /// `None` before the block's first entry.
    entry: Option<Entry>,
    key: Vec<u8>,
}

impl<F: VfsFile> Cursor<F> {
    /// A cursor on the first key at or after `start`.
    pub fn new(table: TableFile<F>, start: &[u8]) -> Result<Self> {
        let index = table.section(table.footer.index())?;
        let mut walk = table.walk(&index)?;
        let block = table.next_block(&index, &mut walk, start)?;
        let mut cursor = Self { table, index, walk, block, entry: None, key: Vec::new() };
        cursor.advance()?;
        while cursor.current().is_some_and(|(key, _)| key < start) {
            cursor.advance()?;
        }
        Ok(cursor)
    }

    /// The key, and its value unless it is deleted.
    pub fn current(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let (block, _) = self.block.as_ref()?;
        Some((&self.key, value_of(block, self.entry.as_ref()?)))
    }

    pub fn advance(&mut self) -> Result<()> {
        while let Some((block, offset)) = &self.block {
            let at = self.entry.take().map_or(HEADER_BYTES, |entry| entry.next());
            if at == block.layout().entries_end() {
                // Frees the block before the next one is read.
                self.block = None;
                self.block = self.table.next_block(&self.index, &mut self.walk, &[])?;
                continue;
            }

            let entry = block.view().entry(at).map_err(|m| self.table.malformed(*offset, m))?;
            self.entry = Some(entry);
            if block.view().view(&entry).meta != 0 {
                return Err(needs_engine(&self.table.path));
            }

            if !entry.is_older() {
                let shared = if entry.is_restart() { 0 } else { entry.shared() };
                if shared > self.key.len() {
                    return Err(self
                        .table
                        .malformed(*offset, Malformed::new(at, "a prefix of the key before")));
                }
                self.key.truncate(shared);
                self.key.extend_from_slice(block.view().key_bytes(&entry));
            }

            if !entry.is_same_key() {
                break;
            }
        }
        Ok(())
    }
}
