//! A position in a table, and its moves from key to key. `seek` has the seeks.
//!
//! 1. Every move is given the same table, until [`Walk::reset`].
//! 2. After an error the walk is invalid.
//! 3. Keys are prefix-compressed, so the key at an offset can be built only from the previous key, or at a
//!    restart.

use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_formats::block::{Entry, HEADER_BYTES};
use nokv_formats::key::KEY_BYTES_MAX;
use nokv_formats::{CfId, EntryRef, KeyBuf, KeyRef, Malformed, Seq};

use super::CursorOptions;
use super::prefetcher::Prefetcher;
use super::readahead::Readahead;
use crate::access::budget::ReadTier;
use crate::error::{Error, Result};
use crate::table::block::Block;
use crate::table::index::{IndexReader, Open, Partition};
use crate::table::open::Table;
use crate::vfs::Vfs;

/// Key bytes up to this length are copied as a whole array, which needs no call.
const PADDED_KEY_BYTES: usize = 32;

/// An offset past every entry of a block. With it, [`Walk::last_of`] finds the block's last key.
pub(super) const BLOCK_END: usize = usize::MAX;

/// A position in a table.
pub(crate) struct Walk {
    pub(super) is_valid: bool,
    pub(super) key: KeyBuf,
    /// The current entry; `None` after the key's last.
    entry: Option<Entry>,

    /// The current block.
    pub(super) block: Option<Arc<Block>>,
    /// The index of `block` in the table. It is meaningful only while there is a block.
    block_number: usize,
    /// The block offset after the current entry.
    pub(super) next: usize,
    /// The block number and the offset of the key's first entry, which is its newest.
    head_block: usize,
    head_offset: usize,
    /// The seq of all entries, if the table was ingested.
    global_seq: Option<Seq>,
    /// Between the steps of a seek, the block of its key; `None` if the key is past the table's end.
    pub(super) sought_block: Option<usize>,

    // How blocks are found and read. These fields do not affect the position.
    fills_cache: bool,
    has_missed_cache: bool,
    pub(super) index: IndexReader,
    pub(super) prefetcher: Prefetcher,
    pub(super) readahead: Readahead,
}

impl Walk {
    /// Creates an invalid position that reads only from `tier`.
    pub(crate) const fn new(options: CursorOptions, tier: ReadTier) -> Self {
        Self {
            is_valid: false,
            key: KeyBuf { cf: CfId::DEFAULT, user_key: Vec::new() },
            entry: None,
            block: None,
            block_number: 0,
            next: 0,
            head_block: 0,
            head_offset: 0,
            global_seq: None,
            sought_block: None,
            fills_cache: options.fill_cache,
            has_missed_cache: false,
            index: IndexReader::new(tier, options.fill_cache),
            prefetcher: Prefetcher::IDLE,
            readahead: Readahead::new(options.read_ahead),
        }
    }

    /// Releases the table, and keeps the buffers. The walk is invalid, and may be used with another table.
    #[inline]
    pub(crate) fn reset(&mut self) {
        self.is_valid = false;
        self.block = None;
        self.index.reset();
        self.readahead.reset();
    }

    /// Applies the arguments of [`Walk::new`] to a walk that was reset.
    #[inline]
    pub(crate) fn configure(&mut self, options: CursorOptions, tier: ReadTier) {
        debug_assert!(self.block.is_none());
        self.fills_cache = options.fill_cache;
        self.has_missed_cache = false;
        self.index = IndexReader::new(tier, options.fill_cache);
        self.readahead.set_bytes_max(options.read_ahead);
    }

    /// Bytes of its buffers.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.key.user_key.capacity() + self.readahead.memory_bytes()
    }

    #[inline(always)]
    pub(crate) const fn is_valid(&self) -> bool {
        self.is_valid
    }

    /// Whether any of its lookups has missed the block cache.
    pub(crate) const fn has_missed_cache(&self) -> bool {
        self.has_missed_cache
    }

    /// The current key. The walk must be valid.
    #[inline(always)]
    pub(crate) fn key(&self) -> KeyRef<'_> {
        self.key.as_ref()
    }

    #[inline(always)]
    pub(crate) fn entry(&self) -> Option<EntryRef<'_>> {
        let mut entry = self.block.as_ref()?.view().view(self.entry.as_ref()?);
        entry.seq = self.global_seq.unwrap_or(entry.seq);
        Some(entry)
    }

    /// The block of the current entry.
    #[inline(always)]
    pub(crate) const fn block(&self) -> Option<&Arc<Block>> {
        self.block.as_ref()
    }

    /// The block number and the offset of the key's first entry.
    pub(super) const fn head(&self) -> (usize, usize) {
        (self.head_block, self.head_offset)
    }

    /// The common case of [`Walk::next_key`], which needs no table. It does not move if it returns false.
    #[inline(always)]
    pub(crate) fn next_in_block(&mut self) -> bool {
        debug_assert!(self.is_valid);
        self.enter_short(self.next)
    }

    /// Moves to the next key. The walk must be valid.
    #[inline(never)]
    pub(crate) fn next_key<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        self.run_move(table, Self::step)
    }

    /// The common case of [`Walk::prev_key`], which needs no table. If it returns false, the only valid next
    /// call is `prev_key`.
    pub(crate) fn prev_in_block(&mut self) -> bool {
        debug_assert!(self.is_valid);
        let (number, before) = self.head();
        // A block's first key may have started in the previous one, which only the index knows.
        let may_continue = self.block.as_ref().is_none_or(|block| block.layout().continues());
        if number != self.block_number || before == HEADER_BYTES || may_continue {
            return false;
        }
        if self.enter_last_before(before).is_ok() {
            return true;
        }
        // The general move meets the same damage, and reports it.
        self.head_offset = before;
        false
    }

    /// Moves to the previous key. The walk must be valid.
    pub(crate) fn prev_key<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        self.run_move(table, |this, open| this.last_of(open, this.head_block, this.head_offset))
    }

    /// Moves to the key's next older entry. The walk must be on an entry.
    pub(crate) fn next_entry<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        debug_assert!(self.is_valid && self.entry.is_some());
        self.entry = None;
        let Some(block) = &self.block else { return Ok(()) };
        let is_block_end = self.next == block.layout().entries_end();
        if !is_block_end && !block.view().is_older(self.next) {
            return Ok(());
        }

        self.run_move(table, |this, open| {
            if is_block_end {
                if !this.index.continues(open, this.block_number + 1)? {
                    this.is_valid = true;
                    return Ok(());
                }
                this.load(open, this.block_number + 1)?;
                this.next = HEADER_BYTES;
            }
            let entry = this.entry_at(this.next).map_err(|m| this.damaged(open, m))?;
            this.next = entry.next();
            this.entry = Some(entry);
            this.is_valid = true;
            Ok(())
        })
    }

    /// Visits the entries of block `i`, and leaves the walk invalid.
    pub(super) fn visit_block<V: Vfs>(
        &mut self,
        table: &Table<V>,
        i: usize,
        visit: &mut dyn FnMut(KeyRef<'_>, EntryRef<'_>),
    ) -> Result<()> {
        self.run_move(table, |this, open| {
            this.load(open, i)?;
            let Some(block) = this.block.clone() else { return Ok(()) };
            let view = block.view();
            let mut at = HEADER_BYTES;
            while at < block.layout().entries_end() {
                if at == HEADER_BYTES || !view.is_older(at) {
                    this.enter_or(open, at)?;
                }
                let entry = view.entry(at).map_err(|m| this.damaged(open, m))?;
                visit(this.key.as_ref(), table.stamped(view.view(&entry)));
                at = entry.next();
            }
            this.is_valid = false;
            Ok(())
        })
    }

    /// Runs a move, which must make the walk valid if it arrives at a key.
    #[inline]
    pub(super) fn run_move<V: Vfs>(
        &mut self,
        table: &Table<V>,
        step: impl FnOnce(&mut Self, &Open<'_, V>) -> Result<()>,
    ) -> Result<()> {
        self.is_valid = false;
        match table.open(self.index.tier).and_then(|open| step(self, &open)) {
            Ok(()) => Ok(()),
            Err(error) => Err(self.failed(table, error)),
        }
    }

    #[cold]
    fn failed<V: Vfs>(&mut self, table: &Table<V>, error: Error) -> Error {
        table.note_error(&error);
        self.is_valid = false;
        self.block = None;
        error
    }

    /// Makes block `i` the current one.
    pub(super) fn load<V: Vfs>(&mut self, open: &Open<'_, V>, i: usize) -> Result<()> {
        if self.block.is_some() && self.block_number == i {
            return Ok(());
        }
        let old = self.block.take();
        self.block_number = i;
        self.global_seq = open.table.meta().global_seq;

        let partition = self.index.of_block(open, i)?;
        if self.fills_cache
            && let Some(block) = open.table.cached(&partition, i)
        {
            self.block = Some(Arc::clone(&block));
            self.prefetcher = Prefetcher::new(partition.hint(i.wrapping_sub(1)), partition.hint(i + 1));
            return Ok(());
        }
        self.prefetcher = Prefetcher::IDLE;
        self.block = Some(self.read_block(open.table, &partition, old)?);
        Ok(())
    }

    /// Reads block `self.block_number` from the file. `old` is the previous block.
    #[inline(never)]
    fn read_block<V: Vfs>(
        &mut self,
        table: &Table<V>,
        partition: &Partition,
        old: Option<Arc<Block>>,
    ) -> Result<Arc<Block>> {
        let i = self.block_number;
        let tier = self.index.tier;
        if self.fills_cache {
            self.has_missed_cache = true;
            if let Some(block) = table.read_with_neighbours(partition, i, tier)? {
                return Ok(block);
            }
        }

        // Reuse the previous block's buffer unless it is pinned or cached.
        let bytes = old.and_then(Arc::into_inner).map_or_else(Vec::new, Block::into_bytes);
        let extent @ (offset, _) = table.block_extent(partition, i)?;
        // Compactions and checks leave the map alone, so that a failing disk gives them an error.
        let may_map = self.fills_cache;
        let decode = |stored: &[u8]| Block::copy(stored, bytes, table.origin(offset));
        let block = Arc::new(self.readahead.read(table, extent, tier, may_map, decode)?);
        table.check_continuation(partition, i, offset, block.layout())?;
        Ok(if self.fills_cache { table.cache(partition, i, block) } else { block })
    }

    #[cold]
    pub(super) fn damaged<V: Vfs>(&mut self, open: &Open<'_, V>, malformed: Malformed) -> Error {
        match self.index.of_block(open, self.block_number) {
            Ok(partition) => open.table.damaged(&partition, self.block_number, malformed),
            Err(error) => error,
        }
    }

    fn entry_at(&self, at: usize) -> core::result::Result<Entry, Malformed> {
        self.block.as_ref().ok_or(Malformed::new(at, "block"))?.view().entry(at)
    }

    /// Moves to the key at offset `at` of the current block. See invariant 3.
    #[inline(always)]
    fn enter(&mut self, at: usize) -> core::result::Result<(), Malformed> {
        if self.enter_short(at) { Ok(()) } else { self.enter_any(at) }
    }

    /// Moves to the key at offset `at`, and reports malformed bytes as corruption of the table.
    pub(super) fn enter_or<V: Vfs>(&mut self, open: &Open<'_, V>, at: usize) -> Result<()> {
        self.enter(at).map_err(|m| self.damaged(open, m))
    }

    /// The common case of [`Walk::enter`]. It does not move if it returns false.
    #[inline(always)]
    pub(super) fn enter_short(&mut self, at: usize) -> bool {
        let Some(block) = &self.block else { return false };
        self.prefetcher.ahead_of(block, at);
        let view = block.view();
        let Some(entry) = view.short_entry(at) else { return false };

        let (cf, shared) = if entry.is_restart() { (entry.cf(), 0) } else { (self.key.cf, entry.shared()) };
        let key = &mut self.key.user_key;
        if shared > key.len() {
            return false;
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

        self.arrive(at, entry);
        true
    }

    /// The general case of [`Walk::enter`].
    #[inline(never)]
    fn enter_any(&mut self, at: usize) -> core::result::Result<(), Malformed> {
        let view = self.block.as_ref().ok_or(Malformed::new(at, "block"))?.view();
        let entry = view.entry(at)?;

        let key = &mut self.key.user_key;
        if entry.is_restart() {
            self.key.cf = entry.cf();
            key.clear();
        } else if entry.shared() <= key.len() && !entry.is_same_key() {
            key.truncate(entry.shared());
        } else {
            return Err(Malformed::new(at, "shared key prefix within the previous key"));
        }
        let bytes = view.key_bytes(&entry);
        if key.len() + bytes.len() > KEY_BYTES_MAX {
            return Err(Malformed::new(at, "key of at most 65535 bytes"));
        }
        key.extend_from_slice(bytes);

        self.arrive(at, entry);
        Ok(())
    }

    /// Positions the walk on `entry`, at offset `at`. It is the first entry of the key that was just built.
    #[inline(always)]
    const fn arrive(&mut self, at: usize, entry: Entry) {
        self.next = entry.next();
        self.entry = Some(entry);
        self.head_block = self.block_number;
        self.head_offset = at;
        self.is_valid = true;
    }

    /// The offset of the next key, if that starts in this block.
    #[inline]
    fn next_key_offset(&self) -> core::result::Result<Option<usize>, Malformed> {
        let block = self.block.as_ref().ok_or(Malformed::new(0, "block"))?;
        let at = block.view().skip_older(self.next)?;
        Ok((at < block.layout().entries_end()).then_some(at))
    }

    /// Moves to the next key.
    pub(super) fn step<V: Vfs>(&mut self, open: &Open<'_, V>) -> Result<()> {
        self.is_valid = false;
        loop {
            if let Some(at) = self.next_key_offset().map_err(|m| self.damaged(open, m))? {
                return self.enter_or(open, at);
            }

            let mut i = self.block_number + 1;
            if i >= open.index.blocks() {
                return Ok(());
            }
            if !self.index.continues(open, i)? {
                self.load(open, i)?;
                return self.enter_or(open, HEADER_BYTES);
            }

            // The next block begins with older versions of the current key.
            if self.index.continues(open, i + 1)? {
                i = self.last_block_of_key(open)?.max(i);
            }
            self.load(open, i)?;
            if !self.index.continues(open, i)? {
                return self.enter_or(open, HEADER_BYTES);
            }
            self.next = self.entry_at(HEADER_BYTES).map_err(|m| self.damaged(open, m))?.next();
        }
    }

    /// The last block that holds no key above the current one. The blocks up to it, which a frequently
    /// written key can fill by the thousand, need not be read.
    #[cold]
    fn last_block_of_key<V: Vfs>(&mut self, open: &Open<'_, V>) -> Result<usize> {
        let successor = [&self.key.user_key[..], &[0]].concat();
        Ok(self.index.find(open, KeyRef::new(self.key.cf, &successor))?.saturating_sub(1))
    }

    /// Moves to the last key that starts before offset `before` of the current block, by way of its restart.
    fn enter_last_before(&mut self, before: usize) -> core::result::Result<(), Malformed> {
        let block = self.block.as_ref().ok_or(Malformed::new(0, "block"))?;
        let restart = block.view().restart_before(before)?;
        let mut at = block.view().restart(restart)?;
        self.prefetcher.behind(block, at..before.min(block.len()), restart == 0);
        loop {
            self.enter(at)?;
            match self.next_key_offset()? {
                Some(next) if next < before => at = next,
                _ => return Ok(()),
            }
        }
    }

    /// Moves to the last key that starts before offset `before` of block `i`, or in an earlier block.
    pub(super) fn last_of<V: Vfs>(
        &mut self,
        open: &Open<'_, V>,
        mut i: usize,
        mut before: usize,
    ) -> Result<()> {
        loop {
            if before > HEADER_BYTES {
                self.load(open, i)?;
                self.enter_last_before(before).map_err(|m| self.damaged(open, m))?;
                if self.head_offset > HEADER_BYTES || !self.index.continues(open, i)? {
                    return Ok(());
                }
                if i > 1 && self.index.continues(open, i - 1)? {
                    // The key starts in the block that the index finds, or in the next. Skip those behind
                    // them.
                    i = i.min(self.index.find(open, self.key.as_ref())? + 2);
                }
            }

            // The wanted key starts in an earlier block.
            self.is_valid = false;
            let Some(previous) = i.checked_sub(1) else { return Ok(()) };
            i = previous;
            before = BLOCK_END;
        }
    }
}
