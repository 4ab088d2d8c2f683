//! Values of the modules whose types NoKV stores: JSON documents and Bloom filters.
//!
//! ```text
//! value := id, { field }, 0                  id: a length; nine characters of six bits (the type), ten bits (its version)
//! field := 1 length | 2 length | 3 f32 | 4 f64 | 5 string
//! ```
//! What the fields mean is up to the module: see the files beside this one.

mod bloom;
mod cbor;
mod json;

pub use bloom::write_bloom;
pub use json::write_json;
use nokv_core::formats::redis::Kind;

use super::reader::Reader;
use super::value::{self, DAMAGED, Element};
use super::writer::push_length;
use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::{Answer, Fail};

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

const VERSION_BITS: u32 = 10;
/// The id of the module type `ReJSON-RL`, of RedisJSON and valkey-json, with version 0.
const JSON: u64 = 0x45e2_5238_df91_2c00;
/// The id of the module type `MBbloom--`, of RedisBloom, with version 0.
const BLOOM: u64 = 0x3016_e5a2_89be_f800;

/// A callback that receives bytes in chunks.
pub type Sink<'s> = &'s mut dyn FnMut(&[u8]) -> Answer<()>;
type Taker<'t> = &'t mut dyn FnMut(Element<'_>) -> Answer<()>;

/// A payload or a file, positioned within a module's value. Each method fails if the input is damaged or
/// ends.
pub trait Input {
    /// Reads a length.
    fn length(&mut self) -> Answer<u64>;
    /// Reads the eight bytes of a floating-point number.
    fn double(&mut self) -> Answer<f64>;
    /// Reads a string, in one piece or in several.
    fn string(&mut self, sink: Sink<'_>) -> Answer<()>;
}

impl Input for Reader<'_> {
    fn length(&mut self) -> Answer<u64> {
        Reader::length(self).ok_or(DAMAGED)
    }

    fn double(&mut self) -> Answer<f64> {
        self.array().map(f64::from_le_bytes).ok_or(DAMAGED)
    }

    fn string(&mut self, sink: Sink<'_>) -> Answer<()> {
        sink(&value::string(self)?)
    }
}

/// Splits a module id into its type and its version.
fn split(id: u64) -> (u64, u64) {
    let version = id % (1 << VERSION_BITS);
    (id - version, version)
}

/// The type of a value with this id, if NoKV reads its module and version.
pub fn kind_of(id: u64) -> Option<Kind> {
    match split(id) {
        (JSON, 0 | 2..=4) => Some(Kind::Json),
        (BLOOM, 2..=4) => Some(Kind::Bloom),
        _ => None,
    }
}

/// Reads what follows the id. A document is one [`Element::Single`], its text. A filter is an
/// [`Element::Pair`] for each of its stored elements.
///
/// # Errors
/// The value is damaged or exceeds a limit; the errors of `input` and `take`.
pub fn read(id: u64, input: &mut dyn Input, take: Taker<'_>) -> Answer<()> {
    let mut fields = Fields(input);
    let version = split(id).1;
    match kind_of(id).ok_or(DAMAGED)? {
        Kind::Json => json::read(&mut fields, version, take)?,
        _ => bloom::read(&mut fields, version, take)?,
    }
    fields.expect(END)
}

/// An error that says what is wrong with a value.
fn refused(why: impl std::fmt::Display) -> Fail {
    Fail::text(format!("{}: {why}", DAMAGED.line()))
}

/// Reads fields of the expected types.
struct Fields<'i>(&'i mut dyn Input);

impl Fields<'_> {
    fn expect(&mut self, opcode: u64) -> Answer<()> {
        if self.0.length()? == opcode { Ok(()) } else { Err(DAMAGED) }
    }

    /// Reads a signed or unsigned integer field. A signed one is read as its two's complement bits.
    fn integer<T: TryFrom<u64>>(&mut self) -> Answer<T> {
        match self.0.length()? {
            SIGNED | UNSIGNED => T::try_from(self.0.length()?).map_err(|_| DAMAGED),
            _ => Err(DAMAGED),
        }
    }

    fn double(&mut self) -> Answer<f64> {
        self.expect(DOUBLE)?;
        self.0.double()
    }

    fn pieces(&mut self, sink: Sink<'_>) -> Answer<()> {
        self.expect(STRING)?;
        self.0.string(sink)
    }

    fn string(&mut self) -> Answer<Vec<u8>> {
        let mut string = Vec::new();
        self.pieces(&mut |piece| {
            if string.len() + piece.len() > STRING_BYTES_MAX {
                return Err(refused("a string is longer than 512 MiB"));
            }
            string.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(string)
    }
}

/// Writes numbers in the RDB length encoding, which module ids, opcodes and integer fields all use.
fn write_lengths(lengths: &[u64], out: Sink<'_>) -> Answer<()> {
    let mut bytes = Vec::with_capacity(9 * lengths.len());
    for length in lengths {
        push_length(&mut bytes, *length);
    }
    out(&bytes)
}

#[cfg(test)]
mod tests;
