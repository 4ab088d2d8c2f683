//! JSON documents in the RDB encoding of RedisJSON and valkey-json. The writer emits version 3, which both
//! read.
//!
//! ```text
//! version 4   string: CBOR
//! version 3   string: the text
//! version 2   string: the text, 0 | 1 string string                   the name and field of a search index
//! version 0   node := 1 | 2 string | 4 f64 | 8 integer | 16 "0" or "1" | 32 count { 128 string node } | 64 count { node }
//! ```
//! A document is checked without building its tree, which would take many times the memory of its text.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::{END, Fields, JSON, STRING, Sink, Taker, cbor, refused, write_lengths};
use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::Answer;
use crate::rdb::value::{DAMAGED, Element};
use crate::types::json::DEPTH_MAX;

const VERSION: u64 = 3;

/// Writes the document with this text.
///
/// # Errors
/// The errors of `out`.
pub fn write_json(text: &[u8], out: Sink<'_>) -> Answer<()> {
    write_lengths(&[JSON | VERSION, STRING, text.len() as u64], out)?;
    out(text)?;
    write_lengths(&[END], out)
}

pub(super) fn read(fields: &mut Fields<'_>, version: u64, take: Taker<'_>) -> Answer<()> {
    let mut text = Text::default();
    match version {
        0 => node(fields, &mut text)?,
        4 => cbor::read(&fields.string()?, &mut text)?,
        _ => text.bytes = fields.string()?,
    }
    if version == 2 && fields.integer::<u64>()? > 0 {
        fields.string()?;
        fields.string()?;
    }
    serde_json::from_slice::<Valid>(&text.bytes)
        .map_err(|error| refused(format_args!("a JSON document cannot be parsed: {error}")))?;
    take(Element::Single(&text.bytes))
}

/// Converts one node of encoding version 0 to JSON text.
fn node(fields: &mut Fields<'_>, text: &mut Text) -> Answer<()> {
    match fields.integer::<u64>()? {
        1 => text.scalar(&()),
        2 => text.string(&fields.string()?),
        4 => text.scalar(&fields.double()?),
        8 => text.scalar(&fields.integer::<u64>()?.cast_signed()),
        16 => text.scalar(&(fields.string()? == b"1")),
        32 => text.container(*b"{}", fields.integer()?, |text| {
            if fields.integer::<u64>()? != 128 {
                return Err(DAMAGED);
            }
            text.name(&fields.string()?)?;
            node(fields, text)
        }),
        64 => text.container(*b"[]", fields.integer()?, |text| node(fields, text)),
        _ => Err(DAMAGED),
    }
}

/// Builds the JSON text of a document from a binary encoding. Its length and depth are bounded.
#[derive(Default)]
pub(super) struct Text {
    bytes: Vec<u8>,
    depth: usize,
}

impl Text {
    pub(super) fn scalar(&mut self, value: &(impl serde::Serialize + ?Sized)) -> Answer<()> {
        serde_json::to_writer(&mut self.bytes, value).map_err(|_| DAMAGED)?;
        self.check_length()
    }

    pub(super) fn string(&mut self, bytes: &[u8]) -> Answer<()> {
        self.scalar(std::str::from_utf8(bytes).map_err(|_| DAMAGED)?)
    }

    /// Writes the name of an object member. The caller writes its value next.
    pub(super) fn name(&mut self, bytes: &[u8]) -> Answer<()> {
        self.string(bytes).map(|()| self.bytes.push(b':'))
    }

    /// Writes an array or object; `element` writes each of its `count` elements.
    pub(super) fn container(
        &mut self,
        [open, close]: [u8; 2],
        count: u64,
        mut element: impl FnMut(&mut Self) -> Answer<()>,
    ) -> Answer<()> {
        if self.depth == DEPTH_MAX {
            return Err(refused(format_args!("a JSON document has more than {DEPTH_MAX} levels")));
        }
        self.depth += 1;
        self.bytes.push(open);
        for at in 0..count {
            if at > 0 {
                self.bytes.push(b',');
            }
            element(self)?;
        }
        self.bytes.push(close);
        self.depth -= 1;
        self.check_length()
    }

    fn check_length(&self) -> Answer<()> {
        if self.bytes.len() > STRING_BYTES_MAX {
            Err(refused("a JSON document is longer than 512 MiB"))
        } else {
            Ok(())
        }
    }
}

/// Any JSON value. Unlike `IgnoredAny`, it is read with the parser's checks of depth, numbers and strings.
struct Valid;

impl<'de> Deserialize<'de> for Valid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($of:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $of)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Valid {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a JSON value")
    }

    accept!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self, A::Error> {
        while members.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}
