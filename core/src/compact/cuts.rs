//! Where a compaction ends its outputs early, so that no later compaction spans the database. Pure.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::{KeyBuf, KeyRef};

use super::PickOptions;
use crate::level::{TableInfo, Version};

/// An output ends before `key` if it has at least `bytes_min`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cut {
    pub(crate) key: KeyBuf,
    pub(crate) bytes_min: u64,
}

/// The keys that divide `range` of `level` into pieces which each overlap about `base_bytes` of the next
/// level, and at least two tables. They are table boundaries there, so compacting the pieces costs no more
/// than the whole would.
pub(crate) fn overlap_cuts<'a, T: TableInfo>(
    version: &'a Version<T>,
    level: u8,
    range: RangeInclusive<KeyRef<'a>>,
    options: &PickOptions,
) -> impl Iterator<Item = &'a KeyBuf> + use<'a, T> {
    let limit = options.base_bytes;
    let mut bytes = 0u64;
    let mut tables = 0;
    let next = if level > 0 { version.levels().get(usize::from(level) + 1) } else { None };
    next.into_iter().flat_map(move |next| next.overlapping(level + 1, &range)).filter_map(move |table| {
        let is_full = bytes >= limit && tables >= 2;
        if is_full {
            bytes = 0;
            tables = 0;
        }
        bytes = bytes.saturating_add(table.meta().file_bytes);
        tables += 1;
        is_full.then_some(&table.meta().props.smallest)
    })
}

/// Whether a table of `level` with this range must be split before it moves down. A piece of a split may
/// still have one cut, because a range delete that ends at a boundary touches the next table.
pub(super) fn is_too_wide<'a, T: TableInfo>(
    version: &'a Version<T>,
    level: u8,
    range: RangeInclusive<KeyRef<'a>>,
    options: &PickOptions,
) -> bool {
    overlap_cuts(version, level, range, options).nth(1).is_some()
}

/// The limits on outputs besides their size.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    /// The cut points, in ascending order.
    pub(crate) keys: Vec<Cut>,
    /// Ascending key ranges that each get outputs of their own. The output around them continues. No range
    /// delete may touch them, and there may be no other limits.
    pub(crate) separate: Vec<RangeInclusive<KeyBuf>>,
    /// The size at which an output in such a range ends.
    pub(crate) separate_bytes: u64,
    /// An output also ends when building its index and filter takes this much memory.
    pub(crate) metadata_bytes_max: Option<usize>,
}
