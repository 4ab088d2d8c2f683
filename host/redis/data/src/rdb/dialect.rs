//! Redis and Valkey share the RDB format up to version 11. After it they give the same numbers different
//! meanings.
//!
//! ```text
//! version  written by     adds
//! 12       Redis 7.4      types 22 to 25: hashes with field expiry; opcode 244: slot sizes
//! 13       Redis 8.6      type 26: streams with idempotent producers; opcode 243: key metadata
//! 14       Redis 8.8      type 27: streams with released entries; type 28: arrays
//! 15       Redis 8.10     types 29 to 32 and opcode 242: hashes that share field names
//! 17       Redis 8.12     type 33: bitmaps; 34 and 35: sets with member expiry; opcode 241: a key is not evicted
//! 80       Valkey 9.0     type 22: hashes with field expiry; opcode 243: a slot import
//! 81       Valkey 9.2     type 23: path hashes; opcode 242: a command within a full sync
//! ```
//! New versions have only ever added types and opcodes, so no version is refused for its number.
//!
//! Readers translate each type byte once, with [`Dialect::value_type`], and then see one set of types.

use super::{TYPE_HASH_VALKEY, TYPE_STREAM_2, TYPE_STREAM_3, VERSION, VERSION_VALKEY};

/// Marks the types that only Valkey has. No type byte of a file or payload has this bit.
pub(super) const VALKEY_ONLY: u8 = 0x80;

/// The numbering of RDB versions and value types that a file or payload uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Redis, and Valkey before version 9.
    Redis,
    /// Valkey from version 9 on.
    Valkey,
}

impl Dialect {
    /// The dialect of an RDB version.
    pub const fn of_version(version: u16) -> Self {
        if version < VERSION_VALKEY { Self::Redis } else { Self::Valkey }
    }

    /// The `TYPE_*` constant that a type byte stands for; `None` if the byte cannot be a type.
    pub const fn value_type(self, byte: u8) -> Option<u8> {
        match (self, byte) {
            (_, VALKEY_ONLY..) => None,
            (Self::Redis, _) | (Self::Valkey, ..=TYPE_STREAM_3) => Some(byte),
            (Self::Valkey, _) => Some(byte | VALKEY_ONLY),
        }
    }
}

/// The kind of server that must be able to load the output: `nokv-rdb-target`. It matters only for data that
/// RDB 11 cannot hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Target {
    /// Redis 7.4 or later.
    #[default]
    Redis,
    /// Valkey 9 or later.
    Valkey,
}

impl Target {
    /// The targets by name.
    pub const NAMES: [(&str, Self); 2] = [("redis", Self::Redis), ("valkey", Self::Valkey)];

    /// The value of `nokv-rdb-target` that selects it.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, target)| *target == self).map_or("", |(name, _)| name)
    }
}

/// The byte that is written for a `TYPE_*` constant.
pub const fn type_byte(of: u8) -> u8 {
    of & !VALKEY_ONLY
}

/// The oldest RDB version that has a `TYPE_*` constant, but at least [`VERSION`].
pub const fn version_of(of: u8) -> u16 {
    match of {
        ..=15 => VERSION,
        16..=TYPE_STREAM_2 => 10,
        20..=TYPE_STREAM_3 => 11,
        22..=25 => 12,
        26 => 13,
        27..TYPE_HASH_VALKEY => 14,
        TYPE_HASH_VALKEY.. => VERSION_VALKEY,
    }
}
