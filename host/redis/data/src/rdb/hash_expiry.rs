//! Hashes whose fields expire. Times are Unix milliseconds.
//!
//! ```text
//! type       value
//! 22         length, (time as a length, field, value)             Redis 7.4 release candidates; 0 = no expiry
//! 23         string: listpack of (field, value, time)             the same
//! 24         base u64, length, (offset as a length, field, value) offset = time - base + 1; 0 = no expiry
//! 25         base u64, then as 23
//! Valkey 22  length, (field, value, time i64)                     -1 = no expiry
//! ```
//! Type 24 is written for Redis. Valkey allows later times than Redis; they are clamped to Redis's maximum on
//! load.

use nokv_core::formats::redis::Head;

use super::packed::{Form, Item, Packed};
use super::reader::Reader;
use super::value::{DAMAGED, Element, string};
use super::writer::push_length;
use super::{TYPE_HASH_VALKEY, Target};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::field_expiry::{self, TIME_MAX, by_field};
use crate::store::keyspace::part_of;
use crate::types::hash::Expiries;

const TYPE_TABLE_EARLY: u8 = 22;
const TYPE_LISTPACK_EARLY: u8 = 23;
const TYPE_TABLE: u8 = 24;
const TYPE_LISTPACK: u8 = 25;

/// Returns whether the type is a hash with field expiries.
pub const fn is_type(of: u8) -> bool {
    matches!(of, TYPE_TABLE_EARLY..=TYPE_LISTPACK | TYPE_HASH_VALKEY)
}

/// Returns whether values of this RDB type start with a base time.
pub const fn has_base(of: u8) -> bool {
    matches!(of, TYPE_TABLE | TYPE_LISTPACK)
}

/// Returns whether this RDB type packs all fields into one listpack.
pub const fn is_packed(of: u8) -> bool {
    matches!(of, TYPE_LISTPACK_EARLY | TYPE_LISTPACK)
}

/// Reads a whole value.
pub(super) fn read(
    reader: &mut Reader<'_>,
    of: u8,
    take: &mut impl FnMut(Element<'_>) -> Answer<()>,
) -> Answer<()> {
    let base = if has_base(of) { u64::from_le_bytes(reader.array().ok_or(DAMAGED)?) } else { 0 };
    let count = if is_packed(of) { 1 } else { reader.length().ok_or(DAMAGED)? };
    for _ in 0..count {
        piece(reader, of, base, take)?;
    }
    Ok(())
}

/// Reads one field, or the string of all packed fields.
///
/// # Errors
/// The data is corrupt, or `take` failed.
pub fn piece(
    reader: &mut Reader<'_>,
    of: u8,
    base: u64,
    take: &mut impl FnMut(Element<'_>) -> Answer<()>,
) -> Answer<()> {
    if is_packed(of) {
        return packed(&string(reader)?, take);
    }
    if of == TYPE_HASH_VALKEY {
        let field = string(reader)?;
        let value = string(reader)?;
        let time = match i64::from_le_bytes(reader.array().ok_or(DAMAGED)?) {
            -1 => None,
            time => Some(u64::try_from(time).map_err(|_| DAMAGED)?),
        };
        return take(element(&field, &value, time));
    }
    let time = Some(reader.length().ok_or(DAMAGED)?).filter(|time| *time != 0);
    let time = time.map(|time| if has_base(of) { base.saturating_add(time - 1) } else { time });
    let field = string(reader)?;
    let value = string(reader)?;
    take(element(&field, &value, time))
}

fn packed(bytes: &[u8], take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    let mut packed = Packed::new(bytes, Form::Listpack).ok_or(DAMAGED)?;
    let mut field_text = Vec::new();
    let mut value_text = Vec::new();
    while let Some(field) = packed.next().ok_or(DAMAGED)? {
        let value = packed.next().flatten().ok_or(DAMAGED)?;
        let Some(Item::Number(time)) = packed.next().flatten() else { return Err(DAMAGED) };
        let time = Some(u64::try_from(time).map_err(|_| DAMAGED)?).filter(|time| *time != 0);
        take(element(field.text(&mut field_text), value.text(&mut value_text), time))?;
    }
    Ok(())
}

fn element<'e>(field: &'e [u8], value: &'e [u8], time: Option<u64>) -> Element<'e> {
    time.map_or(Element::Pair(field, value), |time| Element::Expiring(field, value, time.clamp(1, TIME_MAX)))
}

/// The RDB type for writing a hash with field expiries; `None` if no field has one.
pub const fn written_type(head: &Head, target: Target) -> Option<u8> {
    match (field_expiry::first(head), target) {
        (None, _) => None,
        (Some(_), Target::Redis) => Some(TYPE_TABLE),
        (Some(_), Target::Valkey) => Some(TYPE_HASH_VALKEY),
    }
}

/// Writes the value of a hash as its [`written_type`], including fields that have expired but are still
/// stored.
///
/// `scan` opens a cursor over the hash's rows in a table, from the given part on. `to_unix` converts a stored
/// time.
///
/// # Errors
/// The error of `scan` or `out`; the rows do not match the head.
pub fn write(
    head: &Head,
    target: Target,
    scan: impl Fn(Table, &[u8]) -> nokv_core::Result<Box<dyn Cursor>>,
    to_unix: impl Fn(u64) -> u64,
    out: &mut dyn FnMut(&[u8]) -> Answer<()>,
) -> Answer<()> {
    let to_unix = |time| to_unix(time).min(TIME_MAX);
    let base = to_unix(field_expiry::first(head).unwrap_or(0));
    let mut bytes = if target == Target::Redis { base.to_le_bytes().to_vec() } else { Vec::new() };
    push_length(&mut bytes, head.count);
    out(&bytes)?;

    let mut expiries = Expiries::new(scan(Table::Scores, &by_field(&[]))?)?;
    let mut fields = scan(Table::Elements, &[])?;
    let mut count = 0;
    while fields.advance()? {
        let field = part_of(fields.key());
        let value = fields.entry()?.value;
        let time = Some(expiries.of(field)?).filter(|time| *time != 0).map(to_unix);

        bytes.clear();
        if target == Target::Redis {
            push_length(&mut bytes, time.map_or(0, |time| time.saturating_sub(base) + 1));
        }
        push_length(&mut bytes, field.len() as u64);
        bytes.extend_from_slice(field);
        push_length(&mut bytes, value.len() as u64);
        out(&bytes)?;
        out(&value)?;
        if target == Target::Valkey {
            out(&time.unwrap_or(u64::MAX).to_le_bytes())?;
        }
        count += 1;
    }

    if count != head.count {
        return Err(Fail::text(format!(
            "ERR storage: a hash has {count} fields, but its head says {}",
            head.count
        )));
    }
    Ok(())
}
