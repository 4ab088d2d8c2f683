//! The payload of `DUMP` and `RESTORE`: one value in Redis's RDB encoding.
//!
//! ```text
//! payload   := type u8, value, version u16, crc u64      the CRC is of all bytes before it
//! length    := 00xxxxxx | 01xxxxxx u8 | 0x80 u32 | 0x81 u64                              big-endian
//! string    := length, bytes | 0xc0 i8 | 0xc1 i16 | 0xc2 i32 | 0xc3 length (packed) length (unpacked) LZF bytes
//!
//! type   value
//!  0     string
//!  1     length, strings                                 list
//!  2     length, strings                                 set
//!  3     length, (string, score as text)                 sorted set; text: length u8, digits; 253 NaN, 254 inf, 255 -inf
//!  4     length, (string, string)                        hash
//!  5     length, (string, score f64)                     sorted set
//!  7     see [`module`]                                  JSON document, Bloom filter
//! 10     string: ziplist                                 list
//! 11     string: intset                                  set
//! 12     string: ziplist of members and scores           sorted set
//! 13     string: ziplist of fields and values            hash
//! 14     length, strings: ziplists                       list
//! 16     string: listpack of fields and values           hash
//! 17     string: listpack of members and scores          sorted set
//! 18     length, (length 1: element | 2: listpack, string)   list
//! 20     string: listpack                                set
//! 15, 19, 21, 26, 27                                     stream: see [`stream`]
//! 22 to 25, Valkey's 22                                  hash with field expiry: see [`hash_expiry`]
//! 29 to 32                                               hash with a template: see [`templates`]
//! 33                                                     bitmap: see [`strings`]
//! 34                                                     set: see [`set_expiry`]
//! ```
//! The writers emit types 0, 1, 2, 4, 5, 7 and 19, and 24 or Valkey's 22 for field expiry. Numbers other than
//! lengths are little-endian. A payload is untrusted: allocations follow the bytes present, not the declared
//! lengths, and LZF output is bounded. Collections are never fully decoded in memory: [`check`] validates a
//! payload, and [`each`] reads it again to store it.

pub mod crc;
pub mod dialect;
pub mod hash_expiry;
pub mod lzf;
pub mod module;
mod packed;
pub mod producers;
pub mod reader;
pub mod set_expiry;
pub mod stream;
mod stream_writer;
pub mod strings;
pub mod templates;
pub mod unsupported;
pub mod value;
pub mod writer;

pub use dialect::{Dialect, Target};
pub use stream_writer::write_stream;
pub use value::{Element, check, each};
pub use writer::{Writer, payload};

use crc::crc64;

/// The version of Redis 8.10, which replicates payloads without a CRC.
const VERSION_OPTIONAL_CRC: u16 = 15;
/// The version of Valkey 9.0. Lower numbers belong to Redis.
pub const VERSION_VALKEY: u16 = 80;
/// The version that is written unless a value needs a newer one: see [`dialect::version_of`].
pub const VERSION: u16 = 9;
/// The size of a payload's footer: the version and the CRC.
const FOOTER_BYTES: usize = 10;

pub const TYPE_STRING: u8 = 0;
pub const TYPE_LIST: u8 = 1;
pub const TYPE_SET: u8 = 2;
pub const TYPE_SORTED_SET_TEXT: u8 = 3;
pub const TYPE_HASH: u8 = 4;
pub const TYPE_SORTED_SET: u8 = 5;
pub const TYPE_MODULE: u8 = 7;
pub const TYPE_LIST_ZIPLIST: u8 = 10;
pub const TYPE_SET_INTSET: u8 = 11;
pub const TYPE_SORTED_SET_ZIPLIST: u8 = 12;
pub const TYPE_HASH_ZIPLIST: u8 = 13;
pub const TYPE_LIST_QUICKLIST: u8 = 14;
pub const TYPE_STREAM: u8 = 15;
pub const TYPE_HASH_LISTPACK: u8 = 16;
pub const TYPE_SORTED_SET_LISTPACK: u8 = 17;
pub const TYPE_LIST_QUICKLIST_2: u8 = 18;
pub const TYPE_STREAM_2: u8 = 19;
pub const TYPE_SET_LISTPACK: u8 = 20;
pub const TYPE_STREAM_3: u8 = 21;
pub const TYPE_STREAM_4: u8 = 26;
pub const TYPE_STREAM_5: u8 = 27;
pub const TYPE_BITMAP: u8 = 33;
/// Valkey's type 22: a hash with field expiry. See [`Dialect::value_type`].
pub const TYPE_HASH_VALKEY: u8 = dialect::VALKEY_ONLY | 22;

/// The RDB value type that [`write_stream`] writes.
pub const TYPE_OF_STREAMS: u8 = TYPE_STREAM_2;

/// A payload without its version and CRC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Body<'p> {
    /// The dialect in which the type byte is interpreted.
    pub dialect: Dialect,
    /// The RDB version of its writer.
    pub version: u16,
    /// Type and value.
    pub bytes: &'p [u8],
}

/// Validates a payload's CRC, and returns its body. Any version is read, as far as its types are known.
pub fn body(payload: &[u8]) -> Option<Body<'_>> {
    let (bytes, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER_BYTES)?)?;
    let (version, crc) = footer.split_first_chunk::<2>()?;
    let crc: [u8; 8] = crc.try_into().ok()?;
    let covered = &payload[..payload.len() - crc.len()];
    let version = u16::from_le_bytes(*version);
    let is_unchecked = crc == [0; 8] && (VERSION_OPTIONAL_CRC..VERSION_VALKEY).contains(&version);
    let body = Body { dialect: Dialect::of_version(version), version, bytes };
    (is_unchecked || u64::from_le_bytes(crc) == crc64(covered)).then_some(body)
}

#[cfg(test)]
mod tests;
