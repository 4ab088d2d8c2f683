//! Sets of Redis 8.12 whose members may expire. This server has no such expiry, so it reads a set only if
//! none of its members has one.
//!
//! ```text
//! type  value
//! 34    earliest time u64, string: listpack of (member, time)           0 = no expiry
//! 35    earliest time u64, length, (offset as a length, member)         only written if a member expires
//! ```

use super::packed::{Form, Item, Packed};
use super::reader::Reader;
use super::value::{DAMAGED, Element, string};
use crate::fail::Answer;

pub const TYPE_LISTPACK: u8 = 34;
pub const TYPE_TABLE: u8 = 35;

/// Passes each member of a value of type 34 to `take`, with whether it expires.
fn each(reader: &mut Reader<'_>, mut take: impl FnMut(&[u8], bool) -> Answer<()>) -> Answer<()> {
    let _earliest = reader.array::<8>().ok_or(DAMAGED)?;
    let listpack = string(reader)?;
    let mut items = Packed::new(&listpack, Form::Listpack).ok_or(DAMAGED)?;
    let mut text = Vec::new();
    while let Some(member) = items.next().ok_or(DAMAGED)? {
        let Some(Item::Number(time)) = items.next().flatten() else { return Err(DAMAGED) };
        take(member.text(&mut text), time != 0)?;
    }
    Ok(())
}

/// Returns whether a value of type 34 is intact and has a member that expires.
pub fn has_expiry(mut value: Reader<'_>) -> bool {
    let mut has_expiry = false;
    let read = each(&mut value, |_, expires| {
        has_expiry |= expires;
        Ok(())
    });
    read.is_ok() && has_expiry
}

/// Reads a value of type 34 in which no member expires.
pub(super) fn read(reader: &mut Reader<'_>, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    each(reader, |member, expires| if expires { Err(DAMAGED) } else { take(Element::Single(member)) })
}
