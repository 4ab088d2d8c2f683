//! Estimates, without allocating, how much memory a request will need once it is decoded.
//!
//! An empty element of a repeated field takes two bytes on the wire but up to hundreds in memory. The table
//! of repeated fields is generated from the `.proto` files.

use prost::encoding::{WireType, decode_key, decode_varint};

/// A repeated field, or a message field that contains one.
enum Field {
    /// A repeated numeric field, packed or not.
    Numbers,
    /// The in-memory size of each element (0 if the field is not repeated), and its nested fields by field
    /// number.
    Items(usize, &'static [(u32, Field)]),
}

include!("generated/lists.rs");

/// Returns the decoded size in bytes of the repeated fields in a request to the gRPC method `path`; `None` if
/// the request is malformed or the method unknown. Counting stops once the size exceeds `most`.
pub fn of_lists(path: &str, request: &[u8], most: usize) -> Option<usize> {
    // A `Vec` grows by doubling, so it may allocate twice its length.
    walk(fields_of(path)?, request, most / 2).map(|bytes| bytes.saturating_mul(2))
}

fn walk(fields: &[(u32, Field)], mut bytes: &[u8], most: usize) -> Option<usize> {
    let mut sum = 0_usize;
    while !fields.is_empty() && !bytes.is_empty() && sum <= most {
        let (number, kind) = decode_key(&mut bytes).ok()?;
        let len = match kind {
            WireType::Varint => decode_varint(&mut bytes).ok().map(|_| 0)?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut bytes).ok()?).ok()?,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let inside = bytes.split_off(..len)?;
        sum = sum.saturating_add(match fields.iter().find(|(known, _)| *known == number) {
            None => 0,
            Some((_, Field::Numbers)) => len.max(1).saturating_mul(size_of::<u64>()),
            Some((_, Field::Items(each, fields))) => walk(fields, inside, most - sum)?.saturating_add(*each),
        });
    }
    Some(sum)
}
