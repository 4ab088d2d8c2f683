//! Range size estimates from table indexes, and from samples of their value pointers. Memtables are not
//! counted.

use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef};

use crate::error::Result;
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

/// Maximum number of split candidates. Beyond it, blocks are grouped.
const SPLIT_CANDIDATES_MAX: usize = 4096;
/// Blocks whose values are more than this fraction of the range are divided at their keys.
const PIECE_SHARE: u64 = 16;

fn is_within(key: KeyRef<'_>, lower: KeyRef<'_>, upper: Option<&[u8]>) -> bool {
    key.cf == lower.cf && lower <= key && upper.is_none_or(|upper| key.user_key < upper)
}

/// Estimates the bytes of a table's separated values in `lower..upper`. One block can point to very many
/// bytes, so the blocks at the bounds are read.
fn value_bytes_in<V: Vfs>(table: &Arc<Table<V>>, lower: KeyRef<'_>, upper: Option<&[u8]>) -> Result<u64> {
    let mut blocks = table.blocks_in(lower, upper)?;
    let mut sum = 0;
    for block in [blocks.next(), blocks.next_back()].into_iter().flatten() {
        table.visit_values(block, true, &mut |key, bytes| {
            sum += if is_within(key, lower, upper) { bytes } else { 0 }
        })?;
    }
    Ok(sum + table.value_bytes_of(blocks)?)
}

/// Estimates the table and value-log bytes of `lower..upper`.
pub(in crate::engine) fn approximate_size<V: Vfs>(
    tables: &Tables<V>,
    cf: CfId,
    lower: &[u8],
    upper: Option<&[u8]>,
) -> u64 {
    let lower = KeyRef::new(cf, lower);
    let bytes_of = |table: &Arc<Table<V>>| {
        let share = table.share_of(lower, upper);
        let evenly = |bytes: u64| (bytes as f64 * share) as u64;
        let is_cut = share > 0.0 && table.has_many_values() && !table.lies_in(lower, upper);
        // A table that cannot be read still has a size. The read has recorded its error.
        let values = is_cut.then(|| value_bytes_in(table, lower, upper).ok()).flatten();
        evenly(table.meta().file_bytes) + values.unwrap_or_else(|| evenly(table.value_bytes()))
    };
    tables.tables().map(bytes_of).sum()
}

/// A key strictly inside the range that halves [`approximate_size`].
pub(in crate::engine) fn middle_key<V: Vfs>(
    tables: &Tables<V>,
    cf: CfId,
    lower: &[u8],
    upper: Option<&[u8]>,
) -> Result<Option<Vec<u8>>> {
    let from = KeyRef::new(cf, lower);
    let mut blocks = 0;
    for table in tables.tables() {
        blocks += table.blocks_in(from, upper)?.len();
    }
    let stride = blocks / SPLIT_CANDIDATES_MAX + 1;
    let piece_bytes_max = approximate_size(tables, cf, lower, upper) / PIECE_SHARE;

    let mut pieces: Vec<(Vec<u8>, u64)> = Vec::new();
    for table in tables.tables() {
        table.pieces(from, upper, stride, &mut |piece| {
            let values = table.value_bytes_of(piece.blocks.clone())?;
            let mut undivided = values;
            if values > piece_bytes_max {
                for block in piece.blocks {
                    let visited = table.visit_values(block, true, &mut |key, bytes| {
                        undivided = undivided.saturating_sub(bytes);
                        if is_within(key, from, upper) {
                            pieces.push((key.user_key.to_vec(), bytes));
                        }
                    });
                    // A damaged block stays undivided.
                    visited.or_else(|error| if error.is_corrupt() { Ok(()) } else { Err(error) })?;
                }
            }
            pieces.extend(piece.behind.map(|key| (key, piece.bytes + undivided)));
            Ok(())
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
