//! Every size of a store on files, derived from its RAM and its storage.
//!
//! | RAM | between merges | during a merge |
//! |---|---|---|
//! | 1/2 | memtable | a block and the index of each input |
//! | 1/3 | cached indexes and filters, or the cursors of a scan | block, index and filter of the output |
//! | 1/6 | the list of tables, and the block or log record in use | the list of tables |

/// The number of runs that triggers a merge. It bounds the cursors of a scan or merge, and the tables that a
/// read searches.
pub(super) const RUNS_MAX: usize = 6;
/// The usual unit of allocation, for which tables and manifests are sized: a page of a file system, or an
/// erase block.
pub(super) const UNIT_BYTES: u64 = 4096;

/// The smallest block size. Smaller blocks would spend more than a tenth on their header, trailer and index
/// entry.
const BLOCK_BYTES_MIN: u64 = 512;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    ram_bytes: usize,
    pub storage_bytes: u64,
    /// Tables of the base are cut at this size.
    pub table_bytes: u64,
}

impl Limits {
    pub fn new(limits: crate::store::Limits) -> Self {
        let crate::store::Limits { ram_bytes, storage_bytes, .. } = limits;
        // The reserve holds one table and a unit for each table. Their sum is smallest for tables of about
        // sqrt(storage * unit) bytes, so the number of tables, and their RAM, grows with the root of the
        // storage.
        Self { ram_bytes, storage_bytes, table_bytes: storage_bytes.isqrt() * UNIT_BYTES.isqrt() * 5 / 4 }
    }

    pub const fn memtable_bytes(&self) -> usize {
        self.ram_bytes / 2
    }

    pub const fn cache_bytes(&self) -> usize {
        self.ram_bytes / 3
    }

    /// The longest value: a block holds at least one, and a scan holds [`RUNS_MAX`] blocks.
    pub const fn value_bytes(&self) -> usize {
        self.ram_bytes / 16
    }

    /// The log is replaced at this size, which bounds what an open reads.
    pub fn log_bytes(&self) -> u64 {
        (self.ram_bytes as u64 * 2).min(self.storage_bytes / 8)
    }

    /// The runs are merged into the base at this size. Larger ones would need larger blocks than the RAM
    /// holds.
    pub fn runs_bytes(&self) -> u64 {
        (self.ram_bytes as u64 * 8).min(self.storage_bytes / 8)
    }

    /// The block size at which the index of a table of `table_bytes` is built within a sixth of the RAM.
    pub fn block_bytes(&self, table_bytes: u64, key_bytes: usize) -> usize {
        // The builder's vectors double, so aim just below a power of two.
        let blocks = 1u64 << (self.ram_bytes / 6 / (key_bytes + 20)).max(16).ilog2();
        (table_bytes / 8 * 9 / blocks).max(BLOCK_BYTES_MIN).min(self.ram_bytes as u64) as usize
    }

    /// Filter bits for each key of a run, so that its filter takes at most a twelfth of the RAM.
    pub fn filter_bits(&self, keys: u64) -> u32 {
        (self.ram_bytes as u64 / 12 * 8 / keys.max(1)).min(10) as u32
    }
}
