//! Looks for a key in a payload that is still being decompressed, and asks for no byte behind that key's
//! entries.
//!
//! The tail, which says where the entries end, is not known yet. But the restart offsets follow the last
//! entry, and the first of them is always 8. As an entry's flags, 8 has the kind 0, which does not exist. So
//! a walk from entry to entry meets that byte exactly at the end of the entries.

use core::cmp::Ordering;

use super::read::{BlockRef, Entry, Head, Layout};
use super::{HEADER_BYTES, KIND_MASK, RESTART, SAME_KEY, common_prefix};
use crate::bytes::Malformed;
use crate::key::{CfId, KeyRef};

/// The first byte behind the last entry.
const END_OF_ENTRIES: u8 = HEADER_BYTES as u8;
const _: () = assert!(END_OF_ENTRIES & KIND_MASK == 0);

/// The longest head of an entry: the flags and three varints of 32 bits.
const HEAD_BYTES_MAX: usize = 1 + 3 * 5;

/// A payload whose bytes become known from the start on.
pub trait LazyPayload {
    /// Makes the first `len` bytes known, or all if there are fewer. Returns the whole payload, with any
    /// bytes where it is not known yet.
    fn known_to(&mut self, len: usize) -> Result<&[u8], Malformed>;
}

/// The result of [`find_in_prefix`].
pub struct Prefix {
    /// A layout that is valid only for reading the entries of the key.
    pub layout: Layout,
    /// The key's first entry, if the block has the key.
    pub entry: Option<Entry>,
}

/// Finds the entries of exactly `key`, as [`BlockRef::find`] does.
#[inline]
pub fn find_in_prefix(payload: &mut impl LazyPayload, key: KeyRef<'_>) -> Result<Prefix, Malformed> {
    let layout = Layout::parse_start(payload.known_to(HEADER_BYTES + 1)?)?;
    let Some((at, first)) = find_head(payload, &layout, key)? else {
        return Ok(Prefix { layout, entry: None });
    };

    let mut end = first.next as usize;
    loop {
        let bytes = payload.known_to(end.saturating_add(HEAD_BYTES_MAX))?;
        let view = BlockRef::new(bytes, &layout);
        if view.is_older(end) {
            end = view.head(end)?.next as usize;
            continue;
        }
        // Only at the true end of the entries may a reader go on to the next block. Elsewhere it must see
        // another key.
        let is_last_key = bytes.get(end) == Some(&END_OF_ENTRIES);
        let layout = layout.ending_at(if is_last_key { end } else { end + 1 });
        return Ok(Prefix { layout, entry: Some(view.entry(at)?) });
    }
}

/// The offset and the head of the first entry of `key`.
#[inline]
fn find_head(
    payload: &mut impl LazyPayload,
    layout: &Layout,
    key: KeyRef<'_>,
) -> Result<Option<(usize, Head)>, Malformed> {
    // What the previous key, which is below `key`, shares with it; `None` if it is in a lower family.
    let mut matched = None;
    let mut next = HEADER_BYTES;
    loop {
        let at = next;
        let bytes = payload.known_to(at.saturating_add(HEAD_BYTES_MAX))?;
        if bytes.get(at) == Some(&END_OF_ENTRIES) {
            return Ok(None);
        }
        let head = BlockRef::new(bytes, layout).head(at)?;
        next = head.next as usize;

        // Where the key's stored bytes begin. A key that shares more with the previous one is also below
        // `key`, and one that shares less is above it.
        let shared = if head.flags & RESTART != 0 {
            matched = None;
            match CfId(head.a).cmp(&key.cf) {
                Ordering::Less => continue,
                Ordering::Equal => 0,
                Ordering::Greater => return Ok(None),
            }
        } else {
            if head.flags & SAME_KEY != 0 {
                continue;
            }
            let Some(matched) = matched else { continue };
            match (head.a as usize).cmp(&matched) {
                Ordering::Less => return Ok(None),
                Ordering::Equal => matched,
                Ordering::Greater => continue,
            }
        };

        let stored = BlockRef::new(payload.known_to(head.value_at as usize)?, layout).head_key(&head);
        let rest = key.user_key.get(shared..).unwrap_or_default();
        let same = common_prefix(stored, rest);
        match stored.get(same).cmp(&rest.get(same)) {
            Ordering::Less => matched = Some(shared + same),
            Ordering::Equal => return Ok(Some((at, head))),
            Ordering::Greater => return Ok(None),
        }
    }
}
