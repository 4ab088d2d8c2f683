//! Range size estimates from table indexes. Memtables are not counted.
//!
//! Called by the host.

use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef};

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

/// Maximum number of split candidates. Beyond it, blocks are grouped.
const BLOCKS_LOOKED_AT: usize = 4096;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Roughly how many file bytes the keys of `cf` in `lower..upper` take, value log included, memtables not.
    pub fn approximate_size(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> u64 {
        let lower = KeyRef::new(cf, lower);
        let bytes_of = |table: &Arc<Table<V>>| {
            let values: u64 = table.meta().props.live.iter().map(|live| live.bytes).sum();
            ((table.meta().file_bytes + values) as f64 * table.share_of(lower, upper)) as u64
        };
        self.view().tables.tables().map(bytes_of).sum()
    }

    /// A key strictly between `lower` and `upper` that halves [`Engine::approximate_size`]. It need not be a stored
    /// key. `None` if the range spans at most one block.
    ///
    /// # Errors
    /// Fails if a table index cannot be read.
    pub fn middle_key(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
        let view = self.view();
        let from = KeyRef::new(cf, lower);
        let mut blocks = 0;
        for table in view.tables.tables() {
            blocks += table.blocks_in(from, upper)?.len();
        }
        let stride = blocks / BLOCKS_LOOKED_AT + 1;
        let mut pieces: Vec<(Vec<u8>, u64)> = Vec::new();
        for table in view.tables.tables() {
            let values: u64 = table.meta().props.live.iter().map(|live| live.bytes).sum();
            table.pieces(from, upper, stride, &mut |key, bytes| {
                // Assume that separated values are spread evenly over the blocks.
                let share = bytes as f64 / table.meta().file_bytes.max(1) as f64;
                pieces.push((key, bytes + (values as f64 * share) as u64));
            })?;
        }
        pieces.sort_unstable();
        let whole: u64 = pieces.iter().map(|(_, bytes)| bytes).sum();
        let mut below = 0;
        let middle = pieces.into_iter().find(|(key, bytes)| {
            below += bytes;
            let is_inside = &key[..] > lower && upper.is_none_or(|upper| &key[..] < upper);
            is_inside && below * 2 >= whole
        });
        Ok(middle.map(|(key, _)| key))
    }
}
