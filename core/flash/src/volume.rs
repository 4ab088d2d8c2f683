//! A mounted chip, and the accounting of its space.
//!
//! Files never get the last blocks. Those are kept for the journal, for two more journals (the next
//! checkpoint, and the one after a power cut in it), and for one block that is being copied. So syncing,
//! overwriting and unlinking never run out of space. A chip that never had a file has no journal, and its
//! stores get all blocks.
//!
//! Files also leave what stores (`reserve.rs`) and databases on files need in order to delete keys.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_core::formats::current;
use nokv_core::store::internal::{TABLE_DIR, WAL_DIR};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::chip::{CHUNK_BYTES, Chip};
use crate::entry::Entry;
use crate::format::{FRAME_BYTES, FULL_RECORD_OPS_BYTES_MIN, JOURNAL_BLOCKS_MAX};
use crate::journal::{Journal, first_record_at};
use crate::names::{below, split};
use crate::pool::{Pool, Prefer, STORE};
use crate::store::STAGING_NAME;

/// The maximum number of files and directories. It bounds the memory that a journal can ask for.
pub(crate) const ENTRIES_MAX: usize = 1024;

/// The paths in its directory that may use the reserve of a database.
const DATABASE_PREFIXES: [&str; 5] = [WAL_DIR, TABLE_DIR, current::NAME, "MANIFEST", "LOCK"];

pub(crate) struct Volume {
    pub chip: Box<Chip>,
    pub pool: Pool,
    pub journal: Journal,
    /// The journal and open files refer to entries by their index, the slot.
    pub entries: Vec<Entry>,
    /// Blocks that wear levelling may move: one for each block that was taken for another reason.
    pub moves_allowed: usize,
    /// A driver error that interrupted a change. Nothing is changed any more.
    pub failure: Option<IoError>,
    /// The ids of the open stores.
    pub stores: Vec<u32>,
}

impl Volume {
    pub fn new(chip: Box<Chip>) -> Self {
        let pool = Pool::new(chip.geometry.blocks);
        // A device that restarts often must level wear too.
        Self {
            chip,
            pool,
            journal: Journal::default(),
            entries: Vec::new(),
            moves_allowed: 2,
            failure: None,
            stores: Vec::new(),
        }
    }

    /// Blocks that certainly hold a checkpoint with `extra_bytes` more. A usual one fills under half of them.
    pub fn journal_blocks(&self, extra_bytes: usize) -> usize {
        let geometry = self.chip.geometry;
        let named = self.entries.iter().filter(|entry| entry.has_name());
        let entries: usize = named.map(|entry| Entry::checkpoint_bytes_max(entry.path.len(), geometry)).sum();
        // A block has its erase count, and a place in a file's list or a HOLD op.
        let ops_bytes = 6 * geometry.blocks + entries + extra_bytes + FULL_RECORD_OPS_BYTES_MIN;
        // With its padding, no record is longer than a chunk.
        let record_bytes = (FULL_RECORD_OPS_BYTES_MIN + FRAME_BYTES + geometry.unit_bytes).min(CHUNK_BYTES);
        let records = (geometry.block_bytes - first_record_at(geometry) - CHUNK_BYTES) / record_bytes;
        ops_bytes.div_ceil(records * FULL_RECORD_OPS_BYTES_MIN)
    }

    /// Blocks that nothing claims beside journals of this size. One of them is kept for a copy.
    fn unclaimed_beside(&self, journal_blocks: usize) -> usize {
        let claimed: usize = self.entries.iter().map(Entry::claimed).sum::<usize>() + self.pool.count(STORE);
        let kept = self.journal.header.count.max(journal_blocks) + 2 * journal_blocks;
        self.chip.geometry.blocks.saturating_sub(claimed + kept)
    }

    pub fn unclaimed(&self) -> usize {
        self.unclaimed_beside(self.journal_blocks(0))
    }

    /// Blocks that databases on files need to flush and merge deletes, except for those in a directory that
    /// `is_own`.
    pub fn merge_reserve(&self, is_own: &dyn Fn(&str) -> bool) -> usize {
        let named = || self.entries.iter().filter(|entry| entry.has_name());
        let needs = |dir| {
            let sizes = |name| {
                named()
                    .filter(move |entry| below(split(&entry.path).0, dir) == Some(name))
                    .map(Entry::claimed)
            };
            let log: usize = sizes(WAL_DIR).sum();
            let tables: usize = sizes(TABLE_DIR).sum();
            // A run replaces the log, and the runs are copied into the base. Neither exceeds an eighth of the
            // storage.
            let eighth = self.chip.geometry.blocks / 8;
            let copies = log.min(eighth) + (tables / 2).min(eighth) + sizes(TABLE_DIR).max().unwrap_or(0);
            // A new log, a new manifest, and the last blocks of two tables.
            if log + tables == 0 { 0 } else { copies + 4 }
        };
        let databases = named()
            .map(|entry| split(&entry.path))
            .filter(|(dir, name)| *name == current::NAME && !is_own(dir) && !dir.ends_with(STAGING_NAME));
        databases.map(|(dir, _)| needs(dir)).max().unwrap_or(0)
    }

    pub fn has_files(&self) -> bool {
        self.journal.header.count > 0 || !self.entries.is_empty()
    }

    /// Returns the reserved blocks that a file at `path` must leave free for stores and other databases.
    fn reserved_from(&self, path: &str) -> usize {
        let is_database_file =
            |rest: &str| rest.is_empty() || DATABASE_PREFIXES.iter().any(|prefix| rest.starts_with(prefix));
        self.pool.reserves.blocks(None)
            + self.merge_reserve(&|dir| below(path, dir).is_some_and(is_database_file))
    }

    /// Blocks that files at or below `path` can still claim.
    pub fn available(&self, path: &str) -> usize {
        let reserved = self.reserved_from(path);
        self.unclaimed().saturating_sub(1 + reserved)
    }

    /// Fails unless the file can have `blocks` blocks.
    pub fn check_space(&self, slot: usize, blocks: usize) -> IoResult<()> {
        let more = blocks.saturating_sub(self.entries[slot].claimed());
        if more == 0 || more <= self.available(&self.entries[slot].path) {
            Ok(())
        } else {
            Err(IoError::new(IoErrorKind::NoSpace))
        }
    }

    /// Fails unless checkpoints can grow by `bytes` for `path`. May commit.
    pub fn grow_checkpoint(&mut self, path: &str, bytes: usize) -> IoResult<()> {
        let journal_blocks = self.journal_blocks(bytes);
        let takes_blocks = !self.has_files() || journal_blocks > self.journal_blocks(0);
        let reserved = if takes_blocks { self.reserved_from(path) } else { 0 };
        if journal_blocks > JOURNAL_BLOCKS_MAX || self.unclaimed_beside(journal_blocks) <= reserved {
            return Err(IoError::new(IoErrorKind::NoSpace));
        }
        if self.pool.free() < 2 * journal_blocks { self.commit() } else { Ok(()) }
    }

    /// Takes an erased block for a file. May commit, so all entries must be valid.
    pub fn take_block(&mut self, prefer: Prefer) -> IoResult<u16> {
        // ORDER: a checkpoint settles what this mount found before any block is reused.
        if !self.journal.is_writable() || self.pool.free() <= 2 * self.journal_blocks(0) {
            self.commit()?;
        }
        self.moves_allowed += usize::from(prefer == Prefer::LeastWorn);
        self.pool.take(&mut self.chip, prefer)
    }
}
