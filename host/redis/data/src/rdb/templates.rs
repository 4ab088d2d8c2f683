//! Hashes of Redis 8.10 that share the names of their fields. Here they are ordinary hashes.
//!
//! ```text
//! type  value
//! 29    names, string: listpack of a template's id and the values
//! 30    string: listpack of a template's id and the values              only in files
//! 31    names, strings: the values
//! 32    length: a template's id, strings: the values                    only in files
//!
//! names := 0, string: listpack of names | 1, length, strings
//! ```
//! A file defines its templates before its keys. Its reader puts their names in front of the values, which
//! turns type 30 into 29, and 32 into 31.

use std::borrow::Cow;

use super::packed::{Form, Item, Packed};
use super::reader::Reader;
use super::value::{DAMAGED, Element, encoded, string};
use crate::fail::Answer;

pub const TYPE_LISTPACK: u8 = 29;
pub const TYPE_LISTPACK_BY_ID: u8 = 30;
pub const TYPE_ARRAY: u8 = 31;
pub const TYPE_ARRAY_BY_ID: u8 = 32;

/// The two forms of the names.
pub const NAMES_PACKED: u8 = 0;
pub const NAMES_PLAIN: u8 = 1;

pub const fn is_type(of: u8) -> bool {
    matches!(of, TYPE_LISTPACK..=TYPE_ARRAY_BY_ID)
}

/// The names of a hash's fields, still encoded.
enum Names<'p> {
    Packed(Cow<'p, [u8]>),
    Plain { first: Reader<'p>, count: u64 },
}

impl<'p> Names<'p> {
    /// Moves `reader` past the names.
    fn read(reader: &mut Reader<'p>) -> Answer<Self> {
        match reader.byte().ok_or(DAMAGED)? {
            NAMES_PACKED => Ok(Self::Packed(string(reader)?)),
            NAMES_PLAIN => {
                let count = reader.length().ok_or(DAMAGED)?;
                let first = reader.clone();
                (0..count).try_for_each(|_| encoded(reader).map(drop))?;
                Ok(Self::Plain { first, count })
            }
            _ => Err(DAMAGED),
        }
    }

    fn each(self, mut take: impl FnMut(&[u8]) -> Answer<()>) -> Answer<()> {
        match self {
            Self::Packed(listpack) => {
                let mut names = Packed::new(&listpack, Form::Listpack).ok_or(DAMAGED)?;
                let mut text = Vec::new();
                while let Some(name) = names.next().ok_or(DAMAGED)? {
                    take(name.text(&mut text))?;
                }
                Ok(())
            }
            Self::Plain { mut first, count } => (0..count).try_for_each(|_| take(&string(&mut first)?)),
        }
    }
}

/// Counts the encoded names at the start of `value`; `None` if they are corrupt.
pub fn count_names(value: &[u8]) -> Option<u64> {
    let mut count = 0;
    let counted = Names::read(&mut Reader::new(value)).ok()?.each(|_| {
        count += 1;
        Ok(())
    });
    counted.ok().map(|()| count)
}

/// The id of the template in a value of type 30; `None` if it is corrupt.
pub fn id_in(value: &[u8]) -> Option<u64> {
    let listpack = Reader::new(value).string()?;
    let Item::Number(id) = Packed::new(&listpack, Form::Listpack)?.next()?? else { return None };
    id.try_into().ok()
}

/// Reads a value of type 29 or 31.
pub(super) fn read(
    reader: &mut Reader<'_>,
    of: u8,
    take: &mut impl FnMut(Element<'_>) -> Answer<()>,
) -> Answer<()> {
    let names = Names::read(reader)?;
    if of == TYPE_ARRAY {
        return names.each(|name| take(Element::Pair(name, &string(reader)?)));
    }

    let listpack = string(reader)?;
    let mut values = Packed::new(&listpack, Form::Listpack).ok_or(DAMAGED)?;
    let _id = values.next().flatten().ok_or(DAMAGED)?;
    let mut text = Vec::new();
    names.each(|name| take(Element::Pair(name, values.next().flatten().ok_or(DAMAGED)?.text(&mut text))))?;
    if matches!(values.next(), Some(None)) { Ok(()) } else { Err(DAMAGED) }
}
