//! Renumbers list elements when no position is free between two neighbours.
//!
//! A window around the insertion point doubles until its average spacing is large enough, and its elements
//! are then redistributed evenly. The required spacing grows with the window, so each half absorbs many
//! insertions before it fills again. An insertion at any point moves amortized O(log n) elements.

use nokv_core::formats::redis::Head;
use nokv_core::read::point::Value;

use super::list::{START, STRIDE, Side, position, walk_between};
use crate::fail::{Answer, Fail};
use crate::store::backend::Table;
use crate::store::keyspace::{Collection, Keyspace};

/// Elements on each side of the insertion point in the first window.
const SIDE_OF_FIRST_WINDOW: usize = 16;
/// Required spacing in the first window. It grows by half each time the window doubles.
const FIRST_ROOM: u64 = 16;

const NO_ROOM: Fail = Fail::of("ERR the list has no room left");

/// The window's elements on one side of the insertion point, nearest first.
struct Half {
    elements: Vec<(u64, Value)>,
    /// The position of the first element outside the window; `None` at the end of the list.
    bound: Option<u64>,
}

/// Renumbers the elements around the neighbours at `low` and `low + 1`. Returns a free position between those
/// two.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn make_room(keys: &mut Keyspace, of: &mut Collection<'_>, low: u64) -> Answer<u64> {
    keys.unpack(of);
    keys.reclaim(of);
    let mut size = SIDE_OF_FIRST_WINDOW;
    let mut room = FIRST_ROOM;
    loop {
        let left = half(keys, of, (0, low), Side::Right, size)?;
        let right = half(keys, of, (low + 1, u64::MAX), Side::Left, size)?;
        let is_all = left.bound.is_none() && right.bound.is_none();
        // The extra slot is for the new element.
        let slots = (left.elements.len() + right.elements.len() + 1) as u64;
        if let Some((below, distance)) = spacing(&left, &right, slots)
            && (is_all || distance >= room)
        {
            return spread(keys, of, &left, &right, below, distance);
        }
        if is_all {
            return Err(NO_ROOM);
        }
        size *= 2;
        room += room / 2;
    }
}

/// The window's exclusive lower bound and slot spacing: even between two bounds, or one stride at an end of
/// the list.
fn spacing(left: &Half, right: &Half, slots: u64) -> Option<(u64, u64)> {
    let wanted = (slots + 1).checked_mul(STRIDE)?;
    let (below, behind) = match (left.bound, right.bound) {
        (Some(below), Some(behind)) => (below, behind),
        (Some(below), None) => (below, below.saturating_add(wanted)),
        (None, Some(behind)) => (behind.saturating_sub(wanted), behind),
        (None, None) => {
            let below = START.checked_sub(wanted / 2)?;
            (below, below.checked_add(wanted)?)
        }
    };
    Some((below, (behind - below) / (slots + 1)))
}

/// Reads up to `size` elements of `range`, beginning at `side`, as one half of a window.
fn half(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    range: (u64, u64),
    side: Side,
    size: usize,
) -> Answer<Half> {
    let mut cursor = walk_between(keys, of, range, side)?;
    let mut elements = Vec::with_capacity(size);
    while cursor.advance()? {
        let at = position(cursor.key())?;
        if elements.len() == size {
            return Ok(Half { elements, bound: Some(at) });
        }
        elements.push((at, cursor.entry()?.value));
    }
    Ok(Half { elements, bound: None })
}

/// Moves the elements to their new slots. Returns the position of the free slot between the halves.
fn spread(
    keys: &mut Keyspace,
    of: &mut Collection<'_>,
    left: &Half,
    right: &Half,
    below: u64,
    distance: u64,
) -> Answer<u64> {
    if distance == 0 {
        return Err(NO_ROOM);
    }

    let all = || left.elements.iter().rev().chain(&right.elements);
    // ORDER: delete all old rows before writing any, because an element's new position may be another's old
    // one.
    for (at, _) in all() {
        keys.delete_entry(Table::Elements, &of.element(&at.to_be_bytes()));
    }

    let slot = |number: usize| below + (number as u64 + 1) * distance;
    let hole = left.elements.len();
    for (number, (_, value)) in all().enumerate() {
        let number = number + usize::from(number >= hole);
        keys.put_entry(Table::Elements, &of.element(&slot(number).to_be_bytes()), value.to_vec(), false);
    }

    if let Some((first, last)) = &mut of.head.ends {
        if left.bound.is_none() {
            *first = slot(0);
        }
        if right.bound.is_none() {
            *last = slot(hole + right.elements.len());
        }
    }
    of.head.flags |= Head::HAS_GAPS;
    Ok(slot(hole))
}

/// Moves all elements to positions one stride apart around [`START`].
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn recenter(keys: &mut Keyspace, of: &mut Collection<'_>) -> Answer<()> {
    keys.unpack(of);
    keys.reclaim(of);
    let mut cursor = walk_between(keys, of, (0, u64::MAX), Side::Left)?;
    let before = (of.head.count / 2).checked_mul(STRIDE).ok_or(NO_ROOM)?;
    let first = START.checked_sub(before).ok_or(NO_ROOM)?;
    // The cursor does not see writes made after it was opened.
    keys.txn().delete_range(Table::Elements, &of.element(&[]), Some(&of.end()));
    let mut next = first;
    let mut last = first;
    while cursor.advance()? {
        let value = cursor.entry()?.value.into_vec();
        keys.txn().set(Table::Elements, &of.element(&next.to_be_bytes()), value);
        last = next;
        next = next.checked_add(STRIDE).ok_or(NO_ROOM)?;
    }
    of.head.ends = Some((first, last));
    of.head.flags &= !Head::HAS_GAPS;
    Ok(())
}
