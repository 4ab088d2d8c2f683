//! The CBOR (RFC 8949) of RedisJSON's documents: JSON's types with definite lengths, and little-endian typed
//! arrays (RFC 8746).

use super::json::Text;
use crate::fail::Answer;
use crate::rdb::reader::Reader;
use crate::rdb::value::DAMAGED;
use crate::types::json::{Precision, from_f16};

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// RedisJSON's own tag, for an array of bfloat16.
const TAG_BF16: u64 = 0x1_0000;

/// Converts one CBOR item to JSON text. The item must span all of `bytes`.
pub(super) fn read(bytes: &[u8], text: &mut Text) -> Answer<()> {
    let mut reader = Reader::new(bytes);
    item(&mut reader, text)?;
    if reader.is_at_end() { Ok(()) } else { Err(DAMAGED) }
}

/// The major type, the additional information, and the argument of an item.
fn head(reader: &mut Reader<'_>) -> Answer<(u8, u8, u64)> {
    let first = reader.byte().ok_or(DAMAGED)?;
    let info = first & 31;
    let argument = match info {
        0..24 => info.into(),
        24..28 => big_endian(reader.bytes(1 << (info - 24)).ok_or(DAMAGED)?.iter()),
        _ => return Err(DAMAGED),
    };
    Ok((first >> 5, info, argument))
}

fn big_endian<'b>(bytes: impl Iterator<Item = &'b u8>) -> u64 {
    bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The contents of the next item, which must be a string of this major type.
fn string<'b>(reader: &mut Reader<'b>, major: u8) -> Answer<&'b [u8]> {
    let (found, _, len) = head(reader)?;
    match reader.bytes(len) {
        Some(bytes) if found == major => Ok(bytes),
        _ => Err(DAMAGED),
    }
}

fn item(reader: &mut Reader<'_>, text: &mut Text) -> Answer<()> {
    match head(reader)? {
        (UNSIGNED, _, number) => text.scalar(&number),
        (NEGATIVE, _, number) => text.scalar(&!i64::try_from(number).map_err(|_| DAMAGED)?),
        (TEXT, _, len) => text.string(reader.bytes(len).ok_or(DAMAGED)?),
        (ARRAY, _, count) => text.container(*b"[]", count, |text| item(reader, text)),
        (MAP, _, count) => text.container(*b"{}", count, |text| {
            text.name(string(reader, TEXT)?)?;
            item(reader, text)
        }),
        (TAG, _, tag) => typed_array(tag, string(reader, BYTES)?, text),
        (SIMPLE, 20, _) => text.scalar(&false),
        (SIMPLE, 21, _) => text.scalar(&true),
        (SIMPLE, 22, _) => text.scalar(&()),
        (SIMPLE, 25, bits) => float(Precision::F64, from_f16(bits as u16), text),
        (SIMPLE, 26, bits) => float(Precision::F64, f32::from_bits(bits as u32).into(), text),
        (SIMPLE, 27, bits) => float(Precision::F64, f64::from_bits(bits), text),
        _ => Err(DAMAGED),
    }
}

fn float(precision: Precision, number: f64, text: &mut Text) -> Answer<()> {
    text.scalar(&precision.shown(number).ok_or(DAMAGED)?)
}

fn typed_array(tag: u64, bytes: &[u8], text: &mut Text) -> Answer<()> {
    let width: usize = match tag {
        64 | 72 => 1,
        69 | 77 | 84 | TAG_BF16 => 2,
        70 | 78 | 85 => 4,
        71 | 79 | 86 => 8,
        _ => return Err(DAMAGED),
    };
    let mut numbers = bytes.chunks_exact(width);
    let unused_bits = 64 - 8 * width;
    // Round up, so that a truncated last number is reported as corruption.
    text.container(*b"[]", bytes.len().div_ceil(width) as u64, |text| {
        let bits = big_endian(numbers.next().ok_or(DAMAGED)?.iter().rev());
        match tag {
            ..72 => text.scalar(&bits),
            72..80 => text.scalar(&((bits << unused_bits).cast_signed() >> unused_bits)),
            84 => float(Precision::F16, from_f16(bits as u16), text),
            85 => float(Precision::F32, f32::from_bits(bits as u32).into(), text),
            86 => float(Precision::F64, f64::from_bits(bits), text),
            _ => float(Precision::Bf16, f32::from_bits((bits as u32) << 16).into(), text),
        }
    })
}
