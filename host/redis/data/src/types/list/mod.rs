//! Lists, whose elements are keyed by a `u64` position.
//!
//! 1. Positions increase from left to right, and `Head::ends` holds the first and last. A new list begins at
//!    [`START`], and each push extends it by one [`STRIDE`].
//! 2. Unless `Head::HAS_GAPS` is set, neighbours are one stride apart, so a position can be computed from an
//!    index. Otherwise it takes a rank lookup; see [`crate::store::ranks`].
//! 3. An insertion takes a position between its neighbours. If none is free, [`super::spread`] renumbers
//!    them.
//! 4. Rows outside the ends may be stale; see `store/keyspace/stale.rs`. They are deleted before the list
//!    gets gaps or becomes empty.

use nokv_core::formats::redis::Head;
use nokv_core::read::point::Value;

use super::spread;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// The position of the first element of a new list.
pub const START: u64 = 1 << 63;
/// The distance of a pushed element from its neighbour.
pub const STRIDE: u64 = 1 << 20;
/// Up to this many rows are removed by point deletes, and more by a range delete.
const SINGLE_DELETES_MAX: u64 = 32;

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// Where the first element is.
    Left,
    /// Where the last element is.
    Right,
}

impl Side {
    /// The position one stride from `at`, away from this end.
    const fn inwards(self, at: u64) -> Option<u64> {
        match self {
            Self::Left => at.checked_add(STRIDE),
            Self::Right => at.checked_sub(STRIDE),
        }
    }

    /// The position one stride from `at`, towards this end.
    const fn outwards(self, at: u64) -> Option<u64> {
        match self {
            Self::Left => at.checked_sub(STRIDE),
            Self::Right => at.checked_add(STRIDE),
        }
    }
}

const fn is_evenly_spaced(of: &Collection<'_>) -> bool {
    !of.head.has(Head::HAS_GAPS)
}

const MISSING: Fail = Fail::of("ERR storage: a list has fewer elements than its head says");

/// The position in an element's key.
///
/// # Errors
/// The key is corrupt.
pub(super) fn position(key: &[u8]) -> Answer<u64> {
    let part =
        part_of(key).try_into().map_err(|_| Fail::of("ERR storage: an element of a list has no position"))?;
    Ok(u64::from_be_bytes(part))
}

fn key(of: &Collection<'_>, position: u64) -> Vec<u8> {
    of.element(&position.to_be_bytes())
}

/// A cursor over the positions from `first` to `last`, beginning at `side`.
pub(super) fn walk_between(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    (first, last): (u64, u64),
    side: Side,
) -> Answer<Box<dyn Cursor>> {
    let upper = last.checked_add(1).map_or_else(|| of.end(), |behind| key(of, behind));
    Ok(keys.scan_elements(of, Table::Elements, (&key(of, first), &upper), side == Side::Right)?)
}

/// A cursor over all elements, beginning at `side`.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn walk_from(keys: &mut Keyspace, of: &Collection<'_>, side: Side) -> Answer<Box<dyn Cursor>> {
    walk_between(keys, of, of.head.ends.unwrap_or((0, u64::MAX)), side)
}

/// The position of the element at `index`, which must exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn position_of(keys: &mut Keyspace, of: &Collection<'_>, index: u64) -> Answer<u64> {
    let Some((first, last)) = of.head.ends else { return Err(MISSING) };
    let from_end = of.head.count.checked_sub(index + 1).ok_or(MISSING)?;
    if index == 0 {
        return Ok(first);
    }
    if from_end == 0 {
        return Ok(last);
    }
    if is_evenly_spaced(of) {
        return index.checked_mul(STRIDE).and_then(|offset| first.checked_add(offset)).ok_or(MISSING);
    }
    let mut cursor = keys.seek_rank(of, Table::Elements, index, false)?;
    if !cursor.advance()? {
        return Err(MISSING);
    }
    position(cursor.key())
}

/// The element at `index`, which must exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn get(keys: &mut Keyspace, of: &Collection<'_>, index: u64) -> Answer<Value> {
    let at = position_of(keys, of, index)?;
    Ok(keys.get_element(of, &at.to_be_bytes())?.ok_or(MISSING)?.value)
}

/// Replaces the element at `index`, which must exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn set(keys: &mut Keyspace, of: &mut Collection<'_>, index: u64, element: &[u8]) -> Answer<()> {
    let at = position_of(keys, of, index)?;
    put(keys, of, at, element, true);
    Ok(())
}

/// A cursor before the element at an index, which must exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn cursor_at(keys: &mut Keyspace, of: &Collection<'_>, index: u64) -> Answer<Box<dyn Cursor>> {
    let from = position_of(keys, of, index)?;
    walk_between(keys, of, (from, of.head.ends.ok_or(MISSING)?.1), Side::Left)
}

/// Calls `each` for the elements at indexes `start..=stop`, which must exist.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn range(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    (start, stop): (u64, u64),
    mut each: impl FnMut(&[u8]),
) -> Answer<()> {
    let mut cursor = cursor_at(keys, of, start)?;
    for _ in start..=stop {
        if !cursor.advance()? {
            return Err(MISSING);
        }
        let mut charged = Ok(());
        cursor.with_value(&mut |element| {
            charged = keys.budget().reply_packed(element.len());
            if charged.is_ok() {
                each(element);
            }
        })?;
        charged?;
    }
    Ok(())
}

fn put(keys: &mut Keyspace, of: &mut Collection<'_>, position: u64, element: &[u8], exists: bool) {
    of.note_length(element.len());
    keys.put_element(of, &position.to_be_bytes(), element, exists);
}

/// Adds an element at an end.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn push(keys: &mut Keyspace, of: &mut Collection<'_>, side: Side, element: &[u8]) -> Answer<()> {
    let at = match of.head.ends {
        None => START,
        Some(_) => match outside(of, side) {
            Some(at) => at,
            None => {
                // Pushing at one end and popping at the other has moved the list to the edge of the position
                // space.
                spread::recenter(keys, of)?;
                outside(of, side).ok_or(Fail::of("ERR the list has no room left"))?
            }
        },
    };
    of.head.ends = Some(match (of.head.ends, side) {
        (None, _) => (at, at),
        (Some((_, last)), Side::Left) => (at, last),
        (Some((first, _)), Side::Right) => (first, at),
    });
    of.head.count += 1;
    put(keys, of, at, element, false);
    Ok(())
}

/// The position for a push at `side`, or `None` if it would overflow.
fn outside(of: &Collection<'_>, side: Side) -> Option<u64> {
    let (first, last) = of.head.ends?;
    side.outwards(if side == Side::Left { first } else { last })
}

/// Pops up to `n` elements from an end, the outermost first.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn take(keys: &mut Keyspace, of: &mut Collection<'_>, side: Side, n: u64) -> Answer<Vec<Value>> {
    let n = n.min(of.head.count);
    let Some((first, last)) = of.head.ends else { return Ok(Vec::new()) };
    let mut taken = Vec::new();
    if n == 1 && !keys.reads_ahead() {
        let at = if side == Side::Left { first } else { last };
        taken.push(keys.get_element(of, &at.to_be_bytes())?.ok_or(MISSING)?.value);
    } else if n > 0 {
        let mut cursor = walk_from(keys, of, side)?;
        for _ in 0..n {
            if !cursor.advance()? {
                return Err(MISSING);
            }
            let value = cursor.entry()?.value;
            keys.budget().reply_item(value.len())?;
            taken.push(value);
        }
    }
    cut(keys, of, side, n)?;
    Ok(taken)
}

/// Removes `n` elements from one end. The list must have at least `n`.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn cut(keys: &mut Keyspace, of: &mut Collection<'_>, side: Side, n: u64) -> Answer<()> {
    let Some((first, last)) = of.head.ends else { return Ok(()) };
    if n == 0 {
        return Ok(());
    }
    if n <= SINGLE_DELETES_MAX || of.is_packed() {
        return cut_few(keys, of, side, n);
    }

    if n >= of.head.count {
        keys.txn().delete_range(Table::Elements, &key(of, first), Some(&of.end()));
        clear(keys, of);
        return Ok(());
    }

    // The outermost element that remains.
    let index = if side == Side::Left { n } else { of.head.count - 1 - n };
    let new_end = position_of(keys, of, index)?;
    let (lower, upper) = match side {
        Side::Left => (key(of, first), key(of, new_end)),
        Side::Right => (key(of, new_end + 1), of.end()),
    };

    keys.txn().delete_range(Table::Elements, &lower, Some(&upper));
    of.head.ends = Some(if side == Side::Left { (new_end, last) } else { (first, new_end) });
    of.head.count -= n;
    update_gap_flag(keys, of);
    Ok(())
}

/// Removes `n` elements from one end like [`cut`], but with one point delete for each element.
fn cut_few(keys: &mut Keyspace, of: &mut Collection<'_>, side: Side, n: u64) -> Answer<()> {
    let Some((first, last)) = of.head.ends else { return Ok(()) };
    let is_left = side == Side::Left;
    let mut removed_at: Vec<u64> = Vec::new();
    let mut new_end = None;
    if is_evenly_spaced(of) {
        let mut at = if is_left { Some(first) } else { Some(last) };
        for _ in 0..n {
            removed_at.push(at.ok_or(MISSING)?);
            at = at.and_then(|at| side.inwards(at));
        }
        new_end = at;
    } else {
        let mut cursor = walk_from(keys, of, side)?;
        while cursor.advance()? {
            let at = position(cursor.key())?;
            if removed_at.len() as u64 == n {
                new_end = Some(at);
                break;
            }
            removed_at.push(at);
        }
    }

    if n >= of.head.count {
        clear(keys, of);
    } else {
        let new_end = new_end.ok_or(MISSING)?;
        of.head.ends = Some(if is_left { (new_end, last) } else { (first, new_end) });
        of.head.count -= n;
    }

    if of.is_packed() {
        for at in &removed_at {
            keys.delete_element(of, &at.to_be_bytes());
        }
    } else {
        let rows = removed_at.iter().map(|at| key(of, *at)).collect();
        // ORDER: before `update_gap_flag` forgets that these rows had gaps.
        keys.discard(of, rows);
    }
    update_gap_flag(keys, of);
    Ok(())
}

/// Marks the list as empty.
fn clear(keys: &mut Keyspace, of: &mut Collection<'_>) {
    of.head.count = 0;
    of.head.ends = None;
    of.head.flags &= !Head::HAS_GAPS;
    keys.reclaim(of);
}

/// Updates `HAS_GAPS` after a removal. The ends reveal gaps only if all positions are stride-aligned, so the
/// flag, once set, stays until one element is left.
fn update_gap_flag(keys: &mut Keyspace, of: &mut Collection<'_>) {
    let Some((first, last)) = of.head.ends else { return };
    if of.head.count <= 1 {
        of.head.flags &= !Head::HAS_GAPS;
    } else if is_evenly_spaced(of) && (last - first) / STRIDE != of.head.count - 1 {
        of.head.flags |= Head::HAS_GAPS;
        keys.reclaim(of);
    }
}

/// Removes elements equal to `element`, beginning at `side`, at most `limit`. Returns their number.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn remove(
    keys: &mut Keyspace,
    of: &mut Collection<'_>,
    side: Side,
    limit: u64,
    element: &[u8],
) -> Answer<u64> {
    let mut cursor = walk_from(keys, of, side)?;
    let mut removed_at = Vec::new();
    while (removed_at.len() as u64) < limit && cursor.advance()? {
        if *cursor.entry()?.value == *element {
            removed_at.push(position(cursor.key())?);
        }
    }
    drop(cursor);

    let Some((mut first, mut last)) = of.head.ends else { return Ok(0) };
    let removed = removed_at.len() as u64;
    for at in &removed_at {
        keys.delete_element(of, &at.to_be_bytes());
    }
    if removed >= of.head.count {
        clear(keys, of);
        return Ok(removed);
    }

    for (end, side) in [(&mut first, Side::Left), (&mut last, Side::Right)] {
        if removed_at.contains(end) {
            let mut cursor = walk_from(keys, of, side)?;
            if !cursor.advance()? {
                return Err(MISSING);
            }
            *end = position(cursor.key())?;
        }
    }

    of.head.ends = Some((first, last));
    of.head.count -= removed;
    update_gap_flag(keys, of);
    Ok(removed)
}

/// Inserts `element` before or after the leftmost element equal to `pivot`. Returns false if there is none.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn insert(
    keys: &mut Keyspace,
    of: &mut Collection<'_>,
    is_before: bool,
    pivot: &[u8],
    element: &[u8],
) -> Answer<bool> {
    let mut cursor = walk_from(keys, of, Side::Left)?;
    let mut before = None;
    let mut found = None;
    while cursor.advance()? {
        let at = position(cursor.key())?;
        if *cursor.entry()?.value == *pivot {
            found = Some(at);
            break;
        }
        before = Some(at);
    }
    let Some(at) = found else { return Ok(false) };

    let (low, high) = if is_before {
        (before, Some(at))
    } else {
        let after = if cursor.advance()? { Some(position(cursor.key())?) } else { None };
        (Some(at), after)
    };
    drop(cursor);

    let (low, high) = match (low, high) {
        (Some(low), Some(high)) => (low, high),
        (None, _) => {
            push(keys, of, Side::Left, element)?;
            return Ok(true);
        }
        (_, None) => {
            push(keys, of, Side::Right, element)?;
            return Ok(true);
        }
    };

    keys.reclaim(of);
    let at = if high - low > 1 { low + (high - low) / 2 } else { spread::make_room(keys, of, low)? };
    of.head.count += 1;
    of.head.flags |= Head::HAS_GAPS;
    put(keys, of, at, element, false);
    Ok(true)
}

#[cfg(test)]
mod tests;
