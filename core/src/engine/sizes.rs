//! Range size estimates from table indexes. Memtables are not counted.

use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef};

use crate::error::Result;
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::table::Table;
use crate::vfs::Vfs;

/// Maximum number of split candidates. Beyond it, blocks are grouped.
const SPLIT_CANDIDATES_MAX: usize = 4096;

/// Estimates the table and value-log bytes of `lower..upper`.
pub(super) fn approximate_size<V: Vfs>(
    tables: &Tables<V>,
    cf: CfId,
    lower: &[u8],
    upper: Option<&[u8]>,
) -> u64 {
    let lower = KeyRef::new(cf, lower);
    let bytes_of = |table: &Arc<Table<V>>| {
        let values: u64 = table.meta().props.live.iter().map(|live| live.bytes).sum();
        ((table.meta().file_bytes + values) as f64 * table.share_of(lower, upper)) as u64
    };
    tables.tables().map(bytes_of).sum()
}

/// A key strictly inside the range that halves [`approximate_size`].
pub(super) fn middle_key<V: Vfs>(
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
    let mut pieces: Vec<(Vec<u8>, u64)> = Vec::new();
    for table in tables.tables() {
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
