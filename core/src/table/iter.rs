//! Cursor over a table.

use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_formats::block::{Entry, HEADER_BYTES};
use nokv_formats::key::KEY_BYTES_MAX;
use nokv_formats::{EntryRef, KeyBuf, KeyRef, Malformed};

use super::block::Block;
use super::index::{IndexReader, Open};
use super::open::Table;
use super::slots::Part;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::prefetch;
use crate::read::budget::ReadTier;
use crate::vfs::Vfs;

/// How a cursor reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CursorOptions {
    /// Look for blocks in the cache and offer it what was read. Without it the cache is not touched.
    pub fill_cache: bool,
    /// Maximum readahead in bytes for sequential reads. It starts at 8 KiB and doubles; 0 disables it.
    pub read_ahead: usize,
}

impl CursorOptions {
    /// For users' scans.
    pub const SCAN: Self = Self { fill_cache: true, read_ahead: 32 << 10 };
    /// For compaction and check: reads everything once and leaves the cache alone.
    pub const COMPACTION: Self = Self { fill_cache: false, read_ahead: 256 << 10 };
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self::SCAN
    }
}

/// Bytes of the first read ahead: a short scan needs no more.
const FIRST_AHEAD_BYTES: usize = 8 << 10;
/// After this many bytes in sequence, a cursor keeps as many more in flight in the background, up to the maximum.
const BACKGROUND_BYTES_MIN: u64 = 128 << 10;
const BACKGROUND_BYTES_MAX: u64 = 1 << 20;

/// Maximum bytes of a cached block to prefetch ahead of the cursor.
const FETCHED_BYTES: usize = 1536;

/// Key bytes up to this length are copied as a whole array, which needs no call.
const PADDED_KEY_BYTES: usize = 32;

/// A key, its first entry, and their block.
pub(crate) type Row<'a> = (KeyRef<'a>, EntryRef<'a>, &'a Arc<Block>);

/// A cursor that owns its table. See [`Cursor`].
pub struct TableCursor<V: Vfs> {
    table: Arc<Table<V>>,
    walk: Walk,
}

/// The cursor's position. Separate from the table so that a move need not clone its contended `Arc`.
struct Walk {
    options: CursorOptions,
    index: IndexReader,
    /// The block with the number `number`; only meaningful while there is one.
    block: Option<Arc<Block>>,
    number: usize,
    /// The current entry; `None` after the key's last.
    entry: Option<Entry>,
    /// The block offset after the current entry.
    next: usize,
    /// Where the first entry of the key lies.
    head_number: usize,
    head_at: usize,
    /// Bytes before this block offset need no further prefetching.
    fetched: usize,
    key: KeyBuf,
    valid: bool,
    /// The first `ahead_len` are file bytes from `ahead_at` on. Only grows, so that it is zeroed once.
    ahead: Vec<u8>,
    ahead_len: usize,
    ahead_at: u64,
    /// Bytes of the next read ahead, at least.
    next_ahead: usize,
    /// From where the current sequence of reads began to where its background reads end.
    started: core::ops::Range<u64>,
    /// End of the block that was read last.
    read_end: u64,
}

impl<V: Vfs> Table<V> {
    /// A cursor that is not yet on a key.
    pub fn cursor(self: &Arc<Self>, options: CursorOptions) -> TableCursor<V> {
        self.cursor_from(options, ReadTier::Disk)
    }

    /// As [`Table::cursor`], reading only from `tier`.
    pub(crate) fn cursor_from(self: &Arc<Self>, options: CursorOptions, tier: ReadTier) -> TableCursor<V> {
        let walk = Walk {
            options,
            index: IndexReader::new(tier, options.fill_cache),
            block: None,
            number: 0,
            entry: None,
            next: 0,
            head_number: 0,
            head_at: 0,
            fetched: 0,
            key: KeyBuf::default(),
            valid: false,
            ahead: Vec::new(),
            ahead_len: 0,
            ahead_at: 0,
            next_ahead: FIRST_AHEAD_BYTES,
            started: 0..0,
            read_end: u64::MAX,
        };
        TableCursor { table: self.clone(), walk }
    }
}

impl<V: Vfs> TableCursor<V> {
    /// The table it reads.
    pub fn table(&self) -> &Arc<Table<V>> {
        &self.table
    }

    /// The block that the entry lies in, to pin a value. Must be valid and on an entry.
    pub fn block(&self) -> Option<&Arc<Block>> {
        self.walk.block.as_ref()
    }

    /// Moves to the next key and returns its first entry, if that is a short one in this block. The cursor must be valid.
    #[inline(always)]
    pub(crate) fn next_in_block(&mut self) -> Option<Row<'_>> {
        self.walk.enter_short(&self.table, self.walk.next)
    }

    /// Number of the block and offset in it of the key's first entry.
    pub(super) fn head(&self) -> (usize, usize) {
        (self.walk.head_number, self.walk.head_at)
    }

    /// Visits the entries of block `i`, and leaves the cursor invalid.
    pub(crate) fn visit_block(
        &mut self,
        i: usize,
        visit: &mut dyn FnMut(KeyRef<'_>, EntryRef<'_>),
    ) -> Result<()> {
        self.moved(|this, open| {
            this.load(open, i)?;
            let Some(block) = this.block.clone() else { return Ok(()) };
            let view = block.view();
            let mut at = HEADER_BYTES;
            while at < block.layout().entries_end() {
                if at == HEADER_BYTES || !view.is_older(at) {
                    this.enter_or(open, at)?;
                }
                let entry = view.entry(at).map_err(|m| this.damaged(open, m))?;
                visit(this.key.as_ref(), open.table.stamped(view.view(&entry)));
                at = entry.next();
            }
            this.valid = false;
            Ok(())
        })
    }

    /// Runs a move; after an error the cursor is invalid.
    #[inline]
    fn moved(&mut self, step: impl FnOnce(&mut Walk, &Open<'_, V>) -> Result<()>) -> Result<()> {
        let table = &*self.table;
        let walk = &mut self.walk;
        walk.valid = false;
        let done = table.open(walk.index.tier).and_then(|open| step(walk, &open));
        if let Err(error) = &done {
            table.note_error(error);
            walk.valid = false;
            walk.block = None;
        }
        done
    }
}

/// Prefetches `bytes` of block `number`, and at its end the start of the next block. Returns the new [`Walk::fetched`].
#[inline(never)]
fn prefetch_from<V: Vfs>(
    table: &Table<V>,
    block: &Block,
    number: usize,
    bytes: core::ops::Range<usize>,
) -> usize {
    prefetch::bytes(block.get(bytes.start..bytes.end.min(block.len())).unwrap_or_default());
    if bytes.end < block.len() {
        return bytes.end;
    }
    if let Some(whole) = table.whole_index() {
        whole.prefetch(number + 1, Part::Start);
    }
    usize::MAX
}

impl Walk {
    /// Makes block `i` the current one.
    fn load<V: Vfs>(&mut self, open: &Open<'_, V>, i: usize) -> Result<()> {
        if self.block.is_some() && self.number == i {
            return Ok(());
        }
        let old = self.block.take();
        self.number = i;
        let partition = self.index.of_block(open, i)?;
        if self.options.fill_cache
            && let Some(block) = open.table.cached(&partition, i)
        {
            self.block = Some(Arc::clone(&block));
            self.fetched = 0;
            return Ok(());
        }
        self.fetched = usize::MAX;
        if self.options.fill_cache
            && let Some(block) = open.table.read_with_neighbours(&partition, i, self.index.tier)?
        {
            self.block = Some(block);
            return Ok(());
        }
        let (offset, len) = open.table.block_extent(&partition, i)?;
        // Reuse the previous block's buffer unless it is pinned or cached.
        let bytes = old.and_then(Arc::into_inner).map_or_else(Vec::new, Block::into_bytes);
        let sequential = offset == self.read_end;
        self.read(open.table, offset, len, sequential)?;
        self.read_end = offset + len as u64;
        let start = (offset - self.ahead_at) as usize;
        let stored = self.ahead.get(start..start + len).unwrap_or(&[]);
        let block = Block::copy(stored, bytes, open.table.origin(offset))?;
        open.table.check_continuation(&partition, i, offset, block.layout())?;
        let block = Arc::new(block);
        self.block =
            Some(if self.options.fill_cache { open.table.cache(&partition, i, block) } else { block });
        Ok(())
    }

    /// Brings `len` bytes at `offset` into `ahead`.
    fn read<V: Vfs>(&mut self, table: &Table<V>, offset: u64, len: usize, sequential: bool) -> Result<()> {
        let end = offset + len as u64;
        if offset >= self.ahead_at && end <= self.ahead_at + self.ahead_len as u64 {
            return Ok(());
        }
        self.index.tier.check_len(len)?;
        let mut want = len;
        let mut kept = 0;
        if sequential {
            // The last read may have ended inside this block.
            if self.index.tier == ReadTier::Disk
                && (self.ahead_at..self.ahead_at + self.ahead_len as u64).contains(&offset)
            {
                let head = (offset - self.ahead_at) as usize..self.ahead_len;
                kept = head.len();
                self.ahead.copy_within(head, 0);
            }
            // Clamp to the file length, which was verified when the index was loaded.
            let left = table.meta().file_bytes.saturating_sub(offset);
            let ahead = self.next_ahead.min(self.options.read_ahead);
            want = want.max(ahead.saturating_add(kept).min(usize::try_from(left).unwrap_or(usize::MAX)));
            self.next_ahead = 2 * ahead.max(FIRST_AHEAD_BYTES);
        } else {
            self.next_ahead = FIRST_AHEAD_BYTES;
            self.started = offset..offset;
        }
        if self.ahead.len() < want {
            crate::buffer::resize_zeroed(&mut self.ahead, want);
        }
        self.ahead_at = offset;
        self.ahead_len = 0;
        let bytes = self.ahead.get_mut(kept..want).unwrap_or_default();
        table.read_at(offset + kept as u64, bytes, self.index.tier)?;
        self.ahead_len = want;
        let end = offset + want as u64;
        let window = end.saturating_sub(self.started.start).min(BACKGROUND_BYTES_MAX);
        if self.index.tier == ReadTier::Disk && sequential && window >= BACKGROUND_BYTES_MIN {
            // Linux cuts a long request down to the device's limit, so each later read gets its own.
            let step = (self.options.read_ahead as u64).clamp(BACKGROUND_BYTES_MIN, BACKGROUND_BYTES_MAX);
            self.started.end = self.started.end.max(end);
            while self.started.end < (end + window).min(table.meta().file_bytes) {
                table.file()?.start_read(self.started.end, step);
                self.started.end += step;
            }
        }
        Ok(())
    }

    #[cold]
    fn damaged<V: Vfs>(&mut self, open: &Open<'_, V>, m: Malformed) -> crate::error::Error {
        match self.index.of_block(open, self.number) {
            Ok(partition) => open.table.damaged(&partition, self.number, m),
            Err(e) => e,
        }
    }

    /// Moves to the key at offset `at` of the current block. The key buffer must hold the previous key, unless `at`
    /// is a restart point.
    fn enter<V: Vfs>(&mut self, table: &Table<V>, at: usize) -> core::result::Result<(), Malformed> {
        if self.enter_short(table, at).is_some() {
            return Ok(());
        }
        let block = self.block.as_ref().ok_or(Malformed::new(at, "block"))?;
        let view = block.view();
        let entry = view.entry(at)?;
        let bytes = view.key_bytes(&entry);
        let key = &mut self.key.user_key;
        if entry.is_restart() {
            self.key.cf = entry.cf();
            key.clear();
        } else if entry.shared() <= key.len() && !entry.is_same_key() {
            key.truncate(entry.shared());
        } else {
            return Err(Malformed::new(at, "shared key prefix within the previous key"));
        }
        if key.len() + bytes.len() > KEY_BYTES_MAX {
            return Err(Malformed::new(at, "key of at most 65535 bytes"));
        }
        key.extend_from_slice(bytes);
        self.next = entry.next();
        self.entry = Some(entry);
        self.head_number = self.number;
        self.head_at = at;
        self.valid = true;
        Ok(())
    }

    /// The common case of [`Walk::enter`]. It does not move if it returns `None`.
    #[inline(always)]
    fn enter_short<V: Vfs>(&mut self, table: &Table<V>, at: usize) -> Option<Row<'_>> {
        let block = self.block.as_ref()?;
        if self.fetched < at + FETCHED_BYTES / 2 {
            self.fetched = prefetch_from(table, block, self.number, self.fetched.max(at)..at + FETCHED_BYTES);
        }
        let view = block.view();
        let entry = view.short_entry(at)?;
        let (cf, shared) = if entry.is_restart() { (entry.cf(), 0) } else { (self.key.cf, entry.shared()) };
        let key = &mut self.key.user_key;
        if shared > key.len() {
            return None;
        }
        key.truncate(shared);
        if let Some((bytes, len)) = view.padded_key_bytes::<PADDED_KEY_BYTES>(&entry) {
            key.reserve(if shared == 0 { 2 * PADDED_KEY_BYTES } else { PADDED_KEY_BYTES });
            key.extend_from_slice(bytes);
            key.truncate(shared + len);
        } else {
            key.extend_from_slice(view.key_bytes(&entry));
        }
        self.key.cf = cf;
        self.next = entry.next();
        self.entry = Some(entry);
        self.valid = true;
        self.head_number = self.number;
        self.head_at = at;
        Some((self.key.as_ref(), table.stamped(view.view(&entry)), block))
    }

    fn enter_or<V: Vfs>(&mut self, open: &Open<'_, V>, at: usize) -> Result<()> {
        self.enter(open.table, at).map_err(|m| self.damaged(open, m))
    }

    /// Returns the offset of the next key in this block and the end of its entries; equal if there is no next key.
    #[inline]
    fn next_key_offset(&self) -> core::result::Result<(usize, usize), Malformed> {
        let block = self.block.as_ref().ok_or(Malformed::new(0, "block"))?;
        Ok((block.view().skip_older(self.next)?, block.layout().entries_end()))
    }

    fn step<V: Vfs>(&mut self, open: &Open<'_, V>) -> Result<()> {
        self.valid = false;
        loop {
            let (mut at, end) = self.next_key_offset().map_err(|m| self.damaged(open, m))?;
            if at < end {
                return self.enter_or(open, at);
            }
            let mut i = self.number + 1;
            if i >= open.index.blocks() {
                return Ok(());
            }
            if self.index.continues(open, i)? && self.index.continues(open, i + 1)? {
                i = self.last_block_of_key(open)?.max(i);
            }
            self.load(open, i)?;
            at = HEADER_BYTES;
            if !self.index.continues(open, i)? {
                return self.enter_or(open, at);
            }
            // The block begins with older versions of the current key.
            let first = self.block.as_ref().map(|block| block.view().entry(at));
            match first {
                Some(Ok(first)) => self.next = first.next(),
                Some(Err(m)) => return Err(self.damaged(open, m)),
                None => return Ok(()),
            }
        }
    }

    /// The last block that holds no key above the current one. The blocks up to it, which a frequently written key can
    /// fill by the thousand, need not be read.
    #[cold]
    fn last_block_of_key<V: Vfs>(&mut self, open: &Open<'_, V>) -> Result<usize> {
        let successor = [&self.key.user_key[..], &[0]].concat();
        Ok(self.index.find(open, KeyRef::new(self.key.cf, &successor))?.saturating_sub(1))
    }

    /// Moves to the last key that starts before offset `before` of the current block.
    fn last_before<V: Vfs>(&mut self, open: &Open<'_, V>, before: usize) -> Result<()> {
        let Some(block) = &self.block else { return Ok(()) };
        let view = block.view();
        let start = view.restart_before(before).and_then(|restart| view.restart(restart));
        let mut at = start.map_err(|m| self.damaged(open, m))?;
        loop {
            if self.enter_short(open.table, at).is_none() {
                self.enter_or(open, at)?;
            }
            let (next, end) = self.next_key_offset().map_err(|m| self.damaged(open, m))?;
            if next >= before.min(end) {
                return Ok(());
            }
            at = next;
        }
    }

    /// Prefetches the previous block once, when the cursor is about to leave this one at its start.
    fn prefetch_backwards<V: Vfs>(&mut self, table: &Table<V>, before: usize) {
        const BACKWARDS: usize = usize::MAX - 1;
        if self.fetched != BACKWARDS {
            self.fetched = usize::MAX;
            if before < FETCHED_BYTES
                && self.number > 0
                && let Some(whole) = table.whole_index()
            {
                whole.prefetch(self.number - 1, Part::All);
                self.fetched = BACKWARDS;
            }
        }
    }

    /// Moves to the last key that starts in or before block `i`.
    fn last_of<V: Vfs>(&mut self, open: &Open<'_, V>, mut i: usize, mut before: usize) -> Result<()> {
        loop {
            self.valid = false;
            if before > HEADER_BYTES {
                self.load(open, i)?;
                self.prefetch_backwards(open.table, before);
                self.last_before(open, before)?;
                if self.head_at > HEADER_BYTES || !self.index.continues(open, i)? {
                    return Ok(());
                }
                if i > 1 && self.index.continues(open, i - 1)? {
                    // The key starts in the block that the index finds, or in the next. Skip those behind them.
                    i = i.min(self.index.find(open, self.key.as_ref())? + 2);
                }
            }
            // The block's first key started in the block before.
            let Some(previous) = i.checked_sub(1) else {
                self.valid = false;
                return Ok(());
            };
            i = previous;
            before = usize::MAX;
        }
    }
}

impl<V: Vfs> Cursor for TableCursor<V> {
    #[inline]
    fn valid(&self) -> bool {
        self.walk.valid
    }

    fn seek_first(&mut self) -> Result<()> {
        self.moved(|this, open| {
            if open.index.blocks() == 0 {
                return Ok(());
            }
            this.load(open, 0)?;
            this.enter_or(open, HEADER_BYTES)
        })
    }

    fn seek_last(&mut self) -> Result<()> {
        self.moved(|this, open| match open.index.blocks().checked_sub(1) {
            Some(last) => this.last_of(open, last, usize::MAX),
            None => Ok(()),
        })
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.moved(|this, open| {
            let i = this.index.find(open, key)?;
            if i >= open.index.blocks() {
                return Ok(());
            }
            this.load(open, i)?;
            let Some(block) = &this.block else { return Ok(()) };
            let start = block.seek_restart(key).and_then(|restart| block.view().restart(restart));
            let at = start.map_err(|m| this.damaged(open, m))?;
            this.enter_or(open, at)?;
            while this.valid && this.key.as_ref() < key {
                if this.enter_short(open.table, this.next).is_none() {
                    this.step(open)?;
                }
            }
            Ok(())
        })
    }

    fn prepare_seek(&mut self, key: KeyRef<'_>) {
        if let Some(whole) = self.table.whole_index() {
            whole.prefetch(whole.find(key), Part::All);
        }
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.seek(key)?;
        if !self.walk.valid {
            return self.seek_last();
        }
        if self.walk.key.as_ref() == key { Ok(()) } else { self.prev_key() }
    }

    #[inline]
    fn next_key(&mut self) -> Result<()> {
        debug_assert!(self.walk.valid);
        if self.next_in_block().is_some() {
            return Ok(());
        }
        self.moved(|this, open| this.step(open))
    }

    fn prev_key(&mut self) -> Result<()> {
        debug_assert!(self.walk.valid);
        self.moved(|this, open| this.last_of(open, this.head_number, this.head_at))
    }

    #[inline(always)]
    fn key(&self) -> KeyRef<'_> {
        self.walk.key.as_ref()
    }

    #[inline(always)]
    fn entry(&self) -> Option<EntryRef<'_>> {
        let block = self.walk.block.as_ref()?;
        let entry = self.walk.entry.as_ref()?;
        Some(self.table.stamped(block.view().view(entry)))
    }

    fn next_entry(&mut self) -> Result<()> {
        debug_assert!(self.walk.valid && self.walk.entry.is_some());
        // Fast path: the next entry is in this block.
        if let Some(block) = &self.walk.block
            && self.walk.next < block.layout().entries_end()
        {
            if !block.view().is_older(self.walk.next) {
                self.walk.entry = None;
                return Ok(());
            }
            if let Ok(entry) = block.view().entry(self.walk.next) {
                self.walk.next = entry.next();
                self.walk.entry = Some(entry);
                return Ok(());
            }
        }
        self.moved(|this, open| {
            this.entry = None;
            let Some(block) = &this.block else { return Ok(()) };
            let mut at = this.next;
            if at == block.layout().entries_end() {
                if !this.index.continues(open, this.number + 1)? {
                    this.valid = true;
                    return Ok(());
                }
                this.load(open, this.number + 1)?;
                at = HEADER_BYTES;
            } else if !block.view().is_older(at) {
                this.valid = true;
                return Ok(());
            }
            let Some(block) = &this.block else { return Ok(()) };
            let entry = block.view().entry(at).map_err(|m| this.damaged(open, m))?;
            this.next = entry.next();
            this.entry = Some(entry);
            this.valid = true;
            Ok(())
        })
    }
}
