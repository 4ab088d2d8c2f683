//! Streaming decoder for the value of a payload. Each element lives only for the duration of its callback.
//!
//! 1. At most one decompressed string of packed elements, or one piece of a long string, is in memory at a
//!    time.
//! 2. Output is bounded by the payload size: strings by LZF's maximum ratio and by [`UNPACKED_BYTES_MAX`] in
//!    total, and elements by `ELEMENTS_FREE` and `ELEMENTS_PER_BYTE`, since each costs a write. A packed
//!    element takes at least two bytes, so only long runs of equal elements approach the bound.
//!
//! [`UNPACKED_BYTES_MAX`]: super::reader::UNPACKED_BYTES_MAX

use std::borrow::Cow;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use nokv_core::formats::redis::Kind;
use nokv_core::formats::redis::stream::{Part, State};

use super::packed::{Form, Packed};
use super::reader::{Encoded, Reader, score};
use super::*;
use crate::fail::{Answer, Fail};

/// A part of a value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Element<'e> {
    /// The string, an element of a list, or a member of a set.
    Single(&'e [u8]),
    /// A part of a long string. The pieces come in order, each begins where a chunk does, and the last ends
    /// with the string. The bytes between two pieces are zeros.
    Piece {
        /// The length of the whole string.
        len: usize,
        /// The offset of this piece.
        at: usize,
        /// Its bytes.
        bytes: &'e [u8],
    },
    /// A member of a sorted set.
    Scored(&'e [u8], f64),
    /// A field of a hash, and its value.
    Pair(&'e [u8], &'e [u8]),
    /// A hash field, its value, and its expiry in Unix milliseconds.
    Expiring(&'e [u8], &'e [u8], u64),
    /// A stream row in its stored form: the key suffix and the value.
    Part(&'e [u8], &'e [u8]),
    /// A stream's metadata, emitted after its entries.
    State(State),
}

/// Quicklist node types: a single plain element, or a listpack.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// The number of elements that is allowed in any payload, regardless of its size.
const ELEMENTS_FREE: u64 = 1 << 20;
/// Additional elements allowed per payload byte.
const ELEMENTS_PER_BYTE: u64 = 8;

pub const DAMAGED: Fail = Fail::of("ERR Bad data format");
pub const TOO_MANY: Fail = Fail::of(
    "ERR Bad data format: the payload has more elements than its size may hold (1048576, plus 8 for each byte)",
);
const TOO_LARGE: Fail = Fail::of("ERR Bad data format: compressed strings expand to more than 512 MiB");

/// The reason that follows [`DAMAGED`] in `fail`: an exceeded limit, or why a module's value was refused.
/// `None` for plain corruption.
pub fn exceeded_limit(fail: &Fail) -> Option<String> {
    fail.line().strip_prefix(&*DAMAGED.line())?.strip_prefix(": ").map(str::to_owned)
}

/// The element limit for a payload, or a packed block of a file, of this size.
pub const fn elements_max(bytes: usize) -> u64 {
    ELEMENTS_FREE + ELEMENTS_PER_BYTE * bytes as u64
}

/// The data type for an RDB type, if it is supported and not a module type.
pub fn kind_of(of: u8) -> Option<Kind> {
    Some(match of {
        TYPE_STRING | TYPE_BITMAP => Kind::String,
        TYPE_LIST | TYPE_LIST_ZIPLIST | TYPE_LIST_QUICKLIST | TYPE_LIST_QUICKLIST_2 => Kind::List,
        TYPE_SET | TYPE_SET_INTSET | TYPE_SET_LISTPACK | set_expiry::TYPE_LISTPACK => Kind::Set,
        TYPE_SORTED_SET_TEXT | TYPE_SORTED_SET | TYPE_SORTED_SET_ZIPLIST | TYPE_SORTED_SET_LISTPACK => {
            Kind::SortedSet
        }
        TYPE_HASH | TYPE_HASH_ZIPLIST | TYPE_HASH_LISTPACK => Kind::Hash,
        _ if hash_expiry::is_type(of) || templates::is_type(of) => Kind::Hash,
        TYPE_STREAM | TYPE_STREAM_2 | TYPE_STREAM_3 | TYPE_STREAM_4 | TYPE_STREAM_5 => Kind::Stream,
        _ => return None,
    })
}

/// The `TYPE_*` constant of a payload, and a reader of its value.
pub(super) fn open(body: Body<'_>) -> Answer<(u8, Reader<'_>)> {
    let mut reader = Reader::new(body.bytes);
    let mut byte = reader.byte().ok_or(DAMAGED)?;
    if (body.dialect, byte) == (Dialect::Redis, unsupported::OP_KEY_METADATA) {
        unsupported::skip_metadata(&mut reader)?;
        byte = reader.byte().ok_or(DAMAGED)?;
    }
    Ok((body.dialect.value_type(byte).ok_or(DAMAGED)?, reader))
}

/// Validates a payload and returns its type. It must decode completely, with no empty collection and no
/// duplicate member or field, and `name` must accept every name.
///
/// # Errors
/// The payload is corrupt or exceeds a limit, or `name` failed.
pub fn check(body: Body<'_>, name: fn(&[u8]) -> Answer<()>) -> Answer<Kind> {
    let (of, mut reader) = open(body)?;
    let kind = if of == TYPE_MODULE { reader.length().and_then(module::kind_of) } else { kind_of(of) };
    let kind = kind.ok_or(DAMAGED)?;

    let mut names = Names::default();
    let mut count = 0;
    each(body, |element| {
        count += 1;
        match (kind, element) {
            (Kind::String | Kind::List | Kind::Json, _) | (_, Element::State(_) | Element::Piece { .. }) => {
                Ok(())
            }
            (Kind::Stream, Element::Part(part, _)) if stream::is_of_producers(part) => Ok(()),
            (_, Element::Part(part, _)) => match Part::decode(part)? {
                Part::Group(new) | Part::Consumer(_, new) => name(new),
                _ => Ok(()),
            },
            (
                _,
                Element::Single(new)
                | Element::Scored(new, _)
                | Element::Pair(new, _)
                | Element::Expiring(new, ..),
            ) => {
                name(new)?;
                if names.is_new(new) { Ok(()) } else { Err(DAMAGED) }
            }
        }
    })?;

    if count > 0 { Ok(kind) } else { Err(DAMAGED) }
}

/// Detects duplicate names by a randomly keyed 128-bit hash, so memory usage does not depend on name length.
#[derive(Default)]
pub struct Names {
    seen: HashSet<[u64; 2]>,
    keys: [RandomState; 2],
}

impl Names {
    pub fn is_new(&mut self, name: &[u8]) -> bool {
        self.seen.insert(self.keys.each_ref().map(|key| key.hash_one(name)))
    }
}

/// Passes each element to `take`, in order.
///
/// # Errors
/// `take` failed, or the payload is invalid. Corruption may be detected only after the last element.
pub fn each(body: Body<'_>, mut take: impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    let (of, mut reader) = open(body)?;
    let mut left = elements_max(body.bytes.len());
    let take = &mut |element: Element<'_>| {
        left = left.checked_sub(1).ok_or(TOO_MANY)?;
        take(element)
    };
    let count = match of {
        TYPE_LIST
        | TYPE_SET
        | TYPE_HASH
        | TYPE_SORTED_SET_TEXT
        | TYPE_SORTED_SET
        | TYPE_LIST_QUICKLIST
        | TYPE_LIST_QUICKLIST_2 => reader.length().ok_or(DAMAGED)?,
        _ => 1,
    };
    // Each iteration consumes at least one byte, so the input size bounds the loop.
    for _ in 0..count {
        one(&mut reader, of, take)?;
    }
    if reader.is_at_end() { Ok(()) } else { Err(DAMAGED) }
}

/// Reads an element, or a string of packed ones.
pub fn one(reader: &mut Reader<'_>, of: u8, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    match of {
        TYPE_STRING => strings::read_string(reader, take),
        TYPE_BITMAP => strings::read_bitmap(reader, take),
        TYPE_LIST | TYPE_SET => take(Element::Single(&string(reader)?)),
        TYPE_HASH => {
            let field = string(reader)?;
            take(Element::Pair(&field, &string(reader)?))
        }
        TYPE_SORTED_SET_TEXT => {
            let member = string(reader)?;
            take(Element::Scored(&member, reader.text_score().ok_or(DAMAGED)?))
        }
        TYPE_SORTED_SET => {
            let member = string(reader)?;
            let score = reader.array().map(f64::from_le_bytes).filter(|score| !score.is_nan());
            take(Element::Scored(&member, score.ok_or(DAMAGED)?))
        }
        TYPE_STREAM | TYPE_STREAM_2 | TYPE_STREAM_3 | TYPE_STREAM_4 | TYPE_STREAM_5 => {
            stream::read(reader, of, take)
        }
        TYPE_MODULE => module::read(reader.length().ok_or(DAMAGED)?, reader, take),
        TYPE_LIST_QUICKLIST_2 => match reader.length().ok_or(DAMAGED)? {
            NODE_PLAIN => take(Element::Single(&string(reader)?)),
            NODE_PACKED => singles(&string(reader)?, Form::Listpack, take),
            _ => Err(DAMAGED),
        },
        TYPE_LIST_QUICKLIST | TYPE_LIST_ZIPLIST => singles(&string(reader)?, Form::Ziplist, take),
        _ if hash_expiry::is_type(of) => hash_expiry::read(reader, of, take),
        templates::TYPE_LISTPACK | templates::TYPE_ARRAY => templates::read(reader, of, take),
        set_expiry::TYPE_LISTPACK => set_expiry::read(reader, take),
        TYPE_SET_INTSET => singles(&string(reader)?, Form::Intset, take),
        TYPE_SET_LISTPACK => singles(&string(reader)?, Form::Listpack, take),
        TYPE_HASH_ZIPLIST | TYPE_SORTED_SET_ZIPLIST => pairs(&string(reader)?, Form::Ziplist, of, take),
        TYPE_HASH_LISTPACK | TYPE_SORTED_SET_LISTPACK => pairs(&string(reader)?, Form::Listpack, of, take),
        _ => Err(DAMAGED),
    }
}

pub fn string<'p>(reader: &mut Reader<'p>) -> Answer<Cow<'p, [u8]>> {
    encoded(reader)?.into_bytes().ok_or(DAMAGED)
}

pub(super) fn encoded<'p>(reader: &mut Reader<'p>) -> Answer<Encoded<'p>> {
    let string = reader.encoded();
    string.ok_or(if reader.is_over_limit() { TOO_LARGE } else { DAMAGED })
}

fn singles(bytes: &[u8], form: Form, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    let mut packed = Packed::new(bytes, form).ok_or(DAMAGED)?;
    let mut text = Vec::new();
    while let Some(item) = packed.next().ok_or(DAMAGED)? {
        take(Element::Single(item.text(&mut text)))?;
    }
    Ok(())
}

fn pairs(bytes: &[u8], form: Form, of: u8, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    let mut packed = Packed::new(bytes, form).ok_or(DAMAGED)?;
    let mut first_text = Vec::new();
    let mut second_text = Vec::new();
    while let Some(first) = packed.next().ok_or(DAMAGED)? {
        let second = packed.next().flatten().ok_or(DAMAGED)?;
        let first = first.text(&mut first_text);
        let second = second.text(&mut second_text);
        if matches!(of, TYPE_HASH_ZIPLIST | TYPE_HASH_LISTPACK) {
            take(Element::Pair(first, second))?;
        } else {
            take(Element::Scored(first, score(second).ok_or(DAMAGED)?))?;
        }
    }
    Ok(())
}
