//! Reads a whole snapshot file (`dump.rdb`) as a stream. A file of any version is read, up to a type or
//! opcode that is not known. It may be compressed.
//!
//! ```text
//! file    := ("REDIS" version 4 digits | "VALKEY" version 3 digits), { record }, 0xff,
//!            crc u64 (from version 5 on; 0 = none)
//! record  := 0xfe length                     database                  | 0xfb length length   sizes of its tables
//!          | 0xfd i32 | 0xfc i64             expiry of the next key, in seconds | milliseconds
//!          | 0xf9 u8 | 0xf8 length           LFU counter | LRU idle time of the next key
//!          | 0xfa string string              aux field                 | 0xf5 string   function library
//!          | 0xf7 length, { module part }    module aux data
//!          | 0xf4 length length length       sizes of a cluster slot
//!          | 0xf3 ...                        Redis: metadata of the next key; Valkey: a slot import
//!          | 0xf2 ...                        Redis: a template of hashes; Valkey: a command, which is refused
//!          | 0xf1                            Redis: the next key is exempt from eviction
//!          | type u8, string, value          a key
//! ```
//! Lengths, strings and values are those of [`super`].
//!
//! 1. Memory holds one element or packed block at a time; for a stream, one block of entries or one group. It
//!    grows with the bytes read, never with a declared length, and only up to `ELEMENT_BYTES_MAX`.
//! 2. An error gives the offset of the corrupt record or element, or of the truncation.
//! 3. Records are returned before the checksum is verified. Run [`check`] first if they must be trusted.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::Read;

use nokv_core::formats::redis::Kind;

use self::compression::Decompressed;
pub use self::rest::{Rest, rest_of};
pub use self::validate::{SKIP_ADVICE, check, check_with};
pub(crate) use self::validate::{check_supported, refusal};
use super::unsupported::{shown, type_name};
use super::value::Element;
use super::*;
use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::{Answer, Fail};

mod compression;
mod hash_expiry;
mod input;
mod module;
mod pieces;
mod records;
mod rest;
mod skip;
mod strings;
mod templates;
mod validate;
mod values;

pub(super) const MAGIC: &str = "REDIS";
pub(super) const MAGIC_VALKEY: &str = "VALKEY";
pub(crate) const MAGIC_BYTES_MAX: u64 = MAGIC_VALKEY.len() as u64;

/// Whether `start` is the beginning of a dump.
pub(crate) fn is_magic(start: &[u8]) -> bool {
    [MAGIC, MAGIC_VALKEY, compression::MAGIC].iter().any(|magic| start.starts_with(magic.as_bytes()))
}

/// The first version with a checksum at its end.
const VERSION_WITH_CRC: u16 = 5;

const OP_NO_EVICTION: u8 = 0xf1;
const OP_TEMPLATE: u8 = 0xf2;
const OP_COMMAND: u8 = 0xf2;
const OP_SLOT_IMPORT: u8 = 0xf3;
const OP_SLOT_SIZES: u8 = 0xf4;
pub(super) const OP_FUNCTION: u8 = 0xf5;
const OP_FUNCTION_EARLY: u8 = 0xf6;
const OP_MODULE: u8 = 0xf7;
const OP_IDLE: u8 = 0xf8;
const OP_FREQUENCY: u8 = 0xf9;
pub(super) const OP_ABOUT: u8 = 0xfa;
const OP_SIZES: u8 = 0xfb;
pub(super) const OP_EXPIRY_MS: u8 = 0xfc;
const OP_EXPIRY: u8 = 0xfd;
pub(super) const OP_DATABASE: u8 = 0xfe;
pub(super) const OP_END: u8 = 0xff;

const TYPE_MODULE_EARLY: u8 = 6;

/// Bytes that are read at once.
const PIECE_BYTES: usize = 64 << 10;
/// Capacity for the lengths that follow a string, so that they do not double a large buffer.
const SPARE_BYTES: usize = 128;

/// The maximum encoded size of one element or one consumer group: the longest string, plus a name.
const ELEMENT_BYTES_MAX: usize = STRING_BYTES_MAX + (32 << 20);

/// The maximum declared length of a string, compressed or not, and the error message for exceeding it.
#[derive(Clone, Copy)]
struct Limit(u64, &'static str);

impl Limit {
    const VALUE: Self = Self(STRING_BYTES_MAX as u64, "a string is longer than 512 MiB");
    /// The longest string with the headers of its containers.
    const BITMAP: Self = Self(ELEMENT_BYTES_MAX as u64, "a bitmap is longer than 544 MiB");
    /// The limit for keys, members and fields. It exceeds what can be stored, because the key may turn out to
    /// be expired, and so that an error can name the key.
    const NAME: Self = Self(16 << 20, "a key, member or field is longer than 65500 bytes");
    const METADATA: Self = Self(
        functions::CODE_BYTES_MAX as u64,
        "a function library or an auxiliary field is longer than 64 MiB",
    );
}

/// Why reading stopped.
#[derive(Debug)]
pub enum Trouble {
    /// The file is corrupt, truncated, unreadable or in an unsupported format.
    File {
        /// Where, in bytes from its start.
        offset: u64,
        /// A description of the problem.
        what: Cow<'static, str>,
    },
    /// The data was rejected by its consumer or cannot be stored.
    Taker(Fail),
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File { offset, what } => write!(f, "{what} (at byte {offset})"),
            Self::Taker(fail) => f.write_str(&fail.line()),
        }
    }
}

impl std::error::Error for Trouble {}

impl From<Fail> for Trouble {
    fn from(fail: Fail) -> Self {
        Self::Taker(fail)
    }
}

/// The result of reading an RDB file.
pub type Outcome<T> = std::result::Result<T, Trouble>;

/// A record of an RDB file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// A key. Read its value next with [`FileReader::value`].
    Key(Key),
    /// The Lua source of a function library.
    Function(Vec<u8>),
    /// An aux field, such as `redis-ver` or `ctime`.
    About(Vec<u8>, Vec<u8>),
    /// Module aux data, which is skipped.
    Module,
}

/// A key of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The database.
    pub db: u8,
    /// The key.
    pub name: Vec<u8>,
    /// Unix milliseconds, 0 = never.
    pub expires_at: u64,
    /// Its type; `None` for those that this server does not have.
    pub kind: Option<Kind>,
    /// Redis would not evict it.
    pub(super) is_exempt_from_eviction: bool,
    of: u8,
    /// The number with which its value begins: the id of a module, or the length of a bitmap.
    first_number: u64,
    /// The name of a module metadata class that is required to load this key, if any.
    metadata: Option<String>,
}

impl Key {
    /// Says which key this is and why it cannot be stored; `None` if it can.
    pub fn unsupported(&self) -> Option<String> {
        let what = match (self.kind, &self.metadata) {
            (Some(_), _) => return None,
            (None, Some(class)) => format!("module metadata {class}"),
            (None, None) => {
                format!(
                    "type {}",
                    type_name(self.of, self.first_number).unwrap_or_else(|| self.of.to_string())
                )
            }
        };
        Some(format!("key {} of database {} has the unsupported {what}", shown(&self.name), self.db))
    }
}

/// A streaming RDB reader.
pub struct FileReader<R: Read> {
    input: Decompressed<R>,
    /// The position in the file without its compression.
    offset: u64,
    crc: u64,
    version: u16,
    dialect: Dialect,
    db: u8,
    /// The raw bytes of the current element.
    raw: Vec<u8>,
    /// The encoded field names of each template of hashes, and the memory of all.
    templates: HashMap<u64, Vec<u8>>,
    template_bytes: usize,
}

impl<R: Read> FileReader<R> {
    /// Reads the header from `input`, which should be buffered.
    ///
    /// # Errors
    /// The input is not an RDB file.
    pub fn new(input: R) -> Outcome<Self> {
        let wrong = |what: Cow<'static, str>| Trouble::File { offset: 0, what };
        let input = Decompressed::new(input)
            .map_err(|error| wrong(format!("the file cannot be read ({error})").into()))?;
        let mut reader = Self {
            input,
            offset: 0,
            crc: 0,
            version: 0,
            dialect: Dialect::Redis,
            db: 0,
            raw: Vec::new(),
            templates: HashMap::new(),
            template_bytes: 0,
        };
        let first: [u8; 9] = reader.array().map_err(|trouble| match trouble {
            Trouble::File { what, .. } if what == TRUNCATED => {
                wrong("this is no RDB file: it is too short".into())
            }
            trouble => trouble,
        })?;

        let number = |magic: &str| {
            let digits = first.strip_prefix(magic.as_bytes())?;
            std::str::from_utf8(digits).ok()?.parse::<u16>().ok().filter(|version| *version > 0)
        };
        (reader.dialect, reader.version) = match (number(MAGIC), number(MAGIC_VALKEY)) {
            (Some(version), _) => (Dialect::Redis, version),
            (_, Some(version)) => (Dialect::Valkey, version),
            _ => return Err(wrong("this is no RDB file: it does not begin with REDIS and a version".into())),
        };
        Ok(reader)
    }

    /// Bytes read so far.
    pub const fn offset(&self) -> u64 {
        self.offset
    }
}

/// A callback that consumes elements.
type Taker<'t> = &'t mut dyn FnMut(Element<'_>) -> Answer<()>;

const TRUNCATED: &str = "the file ends early: it is cut";

/// A length, or a special string encoding (integer or LZF).
enum Length {
    Bytes(u64),
    Form(u8),
}

/// The summary of a valid file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checked {
    /// Keys.
    pub keys: u64,
    /// Keys of unsupported types.
    pub unknown: u64,
}

#[cfg(test)]
mod current_tests;
#[cfg(test)]
mod newer_tests;
#[cfg(test)]
mod tests;
