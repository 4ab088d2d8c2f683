//! Operations shared by all collection types: element scans, name length limits, and selection by rank.

use std::collections::BTreeMap;

use nokv_core::formats::redis::{Head, Kind, NAME_BYTES_MAX};
use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// Maximum fields of a compact hash (Redis's default).
const COMPACT_HASH_MAX: u64 = 512;
/// Maximum members of a compact set of integers (intset).
pub(crate) const COMPACT_INTEGERS_MAX: u64 = 512;
/// Maximum members of any other compact set or sorted set.
const COMPACT_MEMBERS_MAX: u64 = 128;
/// Maximum element length in a compact collection, other than an intset.
const COMPACT_BYTES_MAX: u32 = 64;

/// An element within this distance is reached by scanning instead of seeking.
const WALK_MAX: u64 = 256;

/// Refuses a member or field that is too long.
///
/// # Errors
/// [`Error::KeyTooLarge`].
pub fn check_name(name: &[u8]) -> Result<()> {
    if name.len() > NAME_BYTES_MAX { Err(Error::KeyTooLarge(name.len())) } else { Ok(()) }
}

/// Returns whether Redis would use a compact encoding. If so, a scan command returns the whole collection at
/// once.
pub const fn is_compact(kind: Kind, head: &Head) -> bool {
    let count_max = match kind {
        Kind::Set if !head.has(Head::NOT_INTEGERS) => return head.count <= COMPACT_INTEGERS_MAX,
        Kind::Set | Kind::SortedSet => COMPACT_MEMBERS_MAX,
        Kind::Hash => COMPACT_HASH_MAX,
        Kind::String | Kind::List | Kind::Stream | Kind::Bloom | Kind::Json => return false,
    };
    head.count <= count_max && head.longest <= COMPACT_BYTES_MAX
}

/// Opens a cursor over the elements whose key suffix is at least `from`.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn walk(keys: &mut Keyspace, of: &Collection<'_>, from: &[u8]) -> Result<Box<dyn Cursor>> {
    keys.scan_elements(of, Table::Elements, (&of.element(from), &of.end()), false)
}

/// The elements of these ranks, in the order of their names. `ranks` ascend and may repeat.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn pick(keys: &mut Keyspace, of: &Collection<'_>, ranks: &[u64]) -> Answer<Vec<(Vec<u8>, Value)>> {
    pick_with(keys, of, ranks, true)
}

/// Picks elements like [`pick`], with empty values unless `with_values` is set. The result is charged to the
/// reply budget.
fn pick_with(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    ranks: &[u64],
    with_values: bool,
) -> Answer<Vec<(Vec<u8>, Value)>> {
    let mut picked: Vec<(Vec<u8>, Value)> = Vec::with_capacity(ranks.len());
    // The rank of the element that the cursor comes to next.
    let (mut cursor, mut next) = match ranks.first() {
        Some(first) if *first > WALK_MAX => (keys.seek_rank(of, Table::Elements, *first, false)?, *first),
        _ => (walk(keys, of, &[])?, 0),
    };

    for rank in ranks {
        if *rank + 1 == next
            && let Some(same) = picked.last().cloned()
        {
            keys.budget().reply_item(same.0.len() + same.1.len())?;
            picked.push(same);
            continue;
        }

        if *rank - next > WALK_MAX {
            cursor = keys.seek_rank(of, Table::Elements, *rank, false)?;
            next = *rank;
        }
        while next <= *rank {
            if !cursor.advance()? {
                return Err(Fail::of("ERR storage: a collection has fewer elements than its head says"));
            }
            next += 1;
        }

        let name = part_of(cursor.key());
        let value = if with_values { cursor.entry()?.value } else { Value::owned(Vec::new()) };
        keys.budget().reply_item(name.len() + value.len())?;
        picked.push((name.to_vec(), value));
    }
    Ok(picked)
}

/// Samples `count` random elements with replacement, in the order drawn.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn pick_any(keys: &mut Keyspace, of: &Collection<'_>, count: u64) -> Answer<Vec<(Vec<u8>, Value)>> {
    pick_any_with(keys, of, count, true)
}

/// Draws `count` ranks, which may repeat.
pub(crate) fn any_ranks(keys: &mut Keyspace, of: &Collection<'_>, count: u64) -> Answer<Vec<u64>> {
    const DRAW_EFFORT: usize = 128;
    keys.budget().spend(usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(DRAW_EFFORT))?;
    Ok((0..count).map(|_| super::random::below(of.head.count)).collect())
}

/// Samples elements like [`pick_any`]; the values are empty unless `with_values` is set.
pub(crate) fn pick_any_with(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    count: u64,
    with_values: bool,
) -> Answer<Vec<(Vec<u8>, Value)>> {
    let drawn = any_ranks(keys, of, count)?;
    let mut ranks = drawn.clone();
    ranks.sort_unstable();
    ranks.dedup();
    let before = keys.budget().usage();
    let found: BTreeMap<u64, (Vec<u8>, Value)> =
        ranks.iter().copied().zip(pick_with(keys, of, &ranks, with_values)?).collect();
    keys.budget().release(before);
    let picked = || drawn.iter().filter_map(|rank| found.get(rank));
    for (name, value) in picked() {
        keys.budget().reply_item(name.len() + value.len())?;
    }
    Ok(picked().cloned().collect())
}

/// Samples `count` distinct random elements, or all of them if there are fewer.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn pick_distinct(keys: &mut Keyspace, of: &Collection<'_>, count: u64) -> Answer<Vec<(Vec<u8>, Value)>> {
    pick_distinct_with(keys, of, count, true)
}

/// Samples elements like [`pick_distinct`]; the values are empty unless `with_values` is set.
pub(crate) fn pick_distinct_with(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    count: u64,
    with_values: bool,
) -> Answer<Vec<(Vec<u8>, Value)>> {
    let ranks = distinct_ranks(keys, of, count)?;
    pick_with(keys, of, &ranks, with_values)
}

/// Draws `count` different ranks in ascending order, or all ranks if the collection has no more.
pub(crate) fn distinct_ranks(keys: &mut Keyspace, of: &Collection<'_>, count: u64) -> Answer<Vec<u64>> {
    let ranks = usize::try_from(count.min(of.head.count)).unwrap_or(usize::MAX);
    keys.budget().work(ranks.saturating_mul(size_of::<u64>()))?;
    Ok(super::random::distinct(count, of.head.count))
}
