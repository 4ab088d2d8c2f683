//! Reads a whole snapshot file (`dump.rdb`) as a stream, of the versions that Redis 2.6 to 8.10 and Valkey up
//! to 9 write.
//!
//! ```text
//! file    := ("REDIS" version 4 digits | "VALKEY" version 3 digits), { record }, 0xff,
//!            crc u64 (from version 5 on; 0 = none)
//! record  := 0xfe length                     database                  | 0xfb length length   sizes of its tables
//!          | 0xfd i32 | 0xfc i64             expiry of the next key, in seconds | milliseconds
//!          | 0xf9 u8 | 0xf8 length           LFU counter | LRU idle time of the next key
//!          | 0xfa string string              aux field                 | 0xf5 string          function
//! library
//!          | 0xf7 length, { module part }    module aux data
//!          | 0xf4 length length length       sizes of a cluster slot
//!          | 0xf3 ...                        Redis: metadata of the next key; Valkey: a slot import
//!          | type u8, string, value          a key
//! ```
//! Lengths, strings and values are those of [`super`].
//!
//! 1. Memory holds one element or packed block at a time; for a stream, one block of entries or one group. It
//!    grows with the bytes read, never with a declared length, and only up to `ELEMENT_BYTES_MAX`.
//! 2. An error gives the offset of the corrupt record or element, or of the truncation.
//! 3. Records are returned before the checksum is verified. Run [`check`] first if they must be trusted.

use std::borrow::Cow;
use std::io::Read;

use nokv_core::formats::redis::{Kind, SPACES};

use super::reader::Reader;
use super::unsupported::{OP_KEY_METADATA, TYPE_ARRAY, shown, type_name};
use super::value::{Element, TOO_MANY, elements_max, exceeded_limit, kind_of, one};
use super::*;
use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::{Answer, Fail};

mod hash_expiry;
mod module;
mod pieces;
mod skip;

pub(super) const MAGIC: &str = "REDIS";
pub(super) const MAGIC_VALKEY: &str = "VALKEY";
/// The first version with a checksum at its end.
const VERSION_WITH_CRC: u16 = 5;
const VERSION_WITH_TEMPLATES: u16 = 15;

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
    /// The limit for keys, members and fields. It exceeds what can be stored, because the key may turn out to be
    /// expired, and so that an error can name the key.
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
    of: u8,
    /// The id of the module, for a module's value.
    module: u64,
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
                format!("type {}", type_name(self.of, self.module).unwrap_or_else(|| self.of.to_string()))
            }
        };
        Some(format!("key {} of database {} has the unsupported {what}", shown(&self.name), self.db))
    }
}

/// A streaming RDB reader.
pub struct FileReader<R> {
    input: R,
    offset: u64,
    crc: u64,
    version: u16,
    dialect: Dialect,
    db: u8,
    /// The raw bytes of the current element.
    raw: Vec<u8>,
}

impl<R: Read> FileReader<R> {
    /// Reads the header from `input`, which should be buffered.
    ///
    /// # Errors
    /// The input is not an RDB file, or its version is unsupported.
    pub fn new(input: R) -> Outcome<Self> {
        let mut reader =
            Self { input, offset: 0, crc: 0, version: 0, dialect: Dialect::Redis, db: 0, raw: Vec::new() };
        let wrong = |what: Cow<'static, str>| Trouble::File { offset: 0, what };
        let first: [u8; 9] = reader.array().map_err(|trouble| match trouble {
            Trouble::File { what, .. } if what == CUT => wrong("this is no RDB file: it is too short".into()),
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
        if Dialect::of_version(reader.version) != Some(reader.dialect) {
            let what = format!(
                "the file has RDB version {}: supported are Redis' versions up to {VERSION_MAX} and Valkey's \
                 version {VERSION_VALKEY}",
                reader.version
            );
            return Err(wrong(what.into()));
        }
        Ok(reader)
    }

    /// Bytes read so far.
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the underlying reader.
    pub fn into_inner(self) -> R {
        self.input
    }

    fn damaged(&self, at: u64, what: &'static str) -> Trouble {
        let _ = self;
        Trouble::File { offset: at, what: what.into() }
    }

    /// Fills `to` completely, and updates the offset and CRC.
    fn fill(&mut self, to: &mut [u8]) -> Outcome<()> {
        let mut done = 0;
        while done < to.len() {
            match self.input.read(&mut to[done..]) {
                Ok(0) => return Err(self.damaged(self.offset + done as u64, CUT)),
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let what = format!("the file cannot be read ({error})").into();
                    return Err(Trouble::File { offset: self.offset + done as u64, what });
                }
            }
        }
        self.offset += done as u64;
        self.crc = crc64_on(self.crc, to);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    fn byte(&mut self) -> Outcome<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Appends `len` input bytes to the current element.
    fn copy(&mut self, len: u64) -> Outcome<()> {
        let end = usize::try_from(len).ok().and_then(|len| self.raw.len().checked_add(len));
        let end = end.filter(|end| *end <= ELEMENT_BYTES_MAX);
        let end = end.ok_or_else(|| {
            self.damaged(self.offset, "an element or a consumer group is longer than 544 MiB")
        })?;
        let mut raw = std::mem::take(&mut self.raw);
        while raw.len() < end {
            let from = raw.len();
            let to = end.min(raw.len() + PIECE_BYTES);
            if to + SPARE_BYTES > raw.capacity() {
                raw.reserve_exact((2 * to).min(ELEMENT_BYTES_MAX) + SPARE_BYTES - from);
            }
            raw.resize(to, 0);
            self.fill(&mut raw[from..])?;
        }
        self.raw = raw;
        Ok(())
    }

    fn copy_byte(&mut self) -> Outcome<u8> {
        let byte = self.byte()?;
        self.raw.push(byte);
        Ok(byte)
    }

    /// Copies a length or a special string encoding.
    fn copy_length_or_form(&mut self) -> Outcome<Length> {
        let at = self.offset;
        let first = self.copy_byte()?;
        Ok(match (first >> 6, first) {
            (0, _) => Length::Bytes(u64::from(first)),
            (1, _) => Length::Bytes(u64::from(first & 0x3f) << 8 | u64::from(self.copy_byte()?)),
            (2, 0x80) => {
                let bytes: [u8; 4] = self.array()?;
                self.raw.extend_from_slice(&bytes);
                Length::Bytes(u64::from(u32::from_be_bytes(bytes)))
            }
            (2, 0x81) => {
                let bytes: [u8; 8] = self.array()?;
                self.raw.extend_from_slice(&bytes);
                Length::Bytes(u64::from_be_bytes(bytes))
            }
            (3, _) => Length::Form(first & 0x3f),
            _ => return Err(self.damaged(at, "a length is damaged")),
        })
    }

    fn copy_length(&mut self) -> Outcome<u64> {
        let at = self.offset;
        match self.copy_length_or_form()? {
            Length::Bytes(len) => Ok(len),
            Length::Form(_) => Err(self.damaged(at, "a length is damaged")),
        }
    }

    fn copy_string(&mut self) -> Outcome<()> {
        self.copy_limited(Limit::VALUE)
    }

    fn copy_limited(&mut self, limit: Limit) -> Outcome<()> {
        let at = self.offset;
        let start = self.copy_length_or_form()?;
        self.copy_contents(at, start, limit)
    }

    /// Copies the rest of the string that began at `at` with `start`.
    fn copy_contents(&mut self, at: u64, start: Length, Limit(bytes_max, too_long): Limit) -> Outcome<()> {
        let (stored, len) = match start {
            Length::Bytes(len) => (len, len),
            Length::Form(form @ 0..=2) => (1 << form, 0),
            Length::Form(3) => (self.copy_length()?, self.copy_length()?),
            Length::Form(_) => return Err(self.damaged(at, "the form of a string is not known")),
        };
        if stored.max(len) > bytes_max {
            return Err(self.damaged(at, too_long));
        }
        self.copy(stored)
    }

    fn length(&mut self) -> Outcome<u64> {
        self.raw.clear();
        self.copy_length()
    }

    fn string(&mut self, limit: Limit) -> Outcome<Vec<u8>> {
        let at = self.offset;
        self.raw.clear();
        self.copy_limited(limit)?;
        let string = Reader::new(&self.raw).string().map(Cow::into_owned);
        string.ok_or_else(|| self.damaged(at, "a string is damaged"))
    }

    /// Returns the next record, or `None` at the end, after verifying the checksum. The previous key's value
    /// must have been read.
    ///
    /// # Errors
    /// [`Trouble::File`].
    pub fn next_record(&mut self) -> Outcome<Option<Record>> {
        let mut expires_at = 0;
        let mut metadata = None;
        loop {
            let at = self.offset;
            let of = self.byte()?;
            match of {
                OP_END => return self.end().map(|()| None),
                OP_DATABASE => {
                    let db = self.length()?;
                    self.db =
                        u8::try_from(db).ok().filter(|db| usize::from(*db) < SPACES).ok_or_else(|| {
                            let what =
                                format!("keys of database {db}: this server has databases 0 to 15").into();
                            Trouble::File { offset: at, what }
                        })?;
                }
                OP_SIZES => {
                    self.length()?;
                    self.length()?;
                }
                OP_SLOT_SIZES => {
                    for _ in 0..3 {
                        self.length()?;
                    }
                }
                OP_SLOT_IMPORT if self.dialect == Dialect::Valkey => self.skip_slot_import()?,
                OP_KEY_METADATA => metadata = metadata.or(self.skip_key_metadata()?),
                OP_EXPIRY => {
                    let seconds = i32::from_le_bytes(self.array()?);
                    expires_at = expiry(i64::from(seconds) * 1000);
                }
                OP_EXPIRY_MS => expires_at = expiry(i64::from_le_bytes(self.array()?)),
                OP_FREQUENCY => drop(self.byte()?),
                OP_IDLE => drop(self.length()?),
                OP_ABOUT => {
                    return Ok(Some(Record::About(
                        self.string(Limit::METADATA)?,
                        self.string(Limit::METADATA)?,
                    )));
                }
                OP_FUNCTION => return self.string(Limit::METADATA).map(|code| Some(Record::Function(code))),
                OP_MODULE => {
                    self.length()?;
                    self.skip_module()?;
                    return Ok(Some(Record::Module));
                }
                OP_FUNCTION_EARLY => {
                    return Err(
                        self.damaged(at, "functions of a release candidate of Redis 7.0 are not read")
                    );
                }
                byte => {
                    let hint = match self.version {
                        VERSION_WITH_TEMPLATES => "; the hash templates of Redis 8.10 are not supported",
                        _ => "",
                    };
                    let unknown = || Trouble::File {
                        offset: at,
                        what: format!("opcode {byte} is not known{hint}").into(),
                    };
                    let of = self.dialect.value_type(byte).ok_or_else(unknown)?;
                    let name = self.string(Limit::NAME)?;
                    let module =
                        if matches!(of, TYPE_MODULE_EARLY | TYPE_MODULE) { self.length()? } else { 0 };
                    let kind = if metadata.is_none() {
                        kind_of(of).or(super::module::kind_of(module))
                    } else {
                        None
                    };
                    let key = Key { db: self.db, name, expires_at, kind, of, module, metadata };
                    if kind_of(of).is_none() && !matches!(of, TYPE_MODULE | TYPE_ARRAY) {
                        let name = shown(&key.name);
                        let of = type_name(of, module).unwrap_or_else(|| byte.to_string());
                        let what =
                            format!("key {name} has the type {of}, which cannot be read or skipped").into();
                        return Err(Trouble::File { offset: at, what });
                    }
                    return Ok(Some(Record::Key(key)));
                }
            }
        }
    }

    fn end(&mut self) -> Outcome<()> {
        if self.version < VERSION_WITH_CRC {
            return Ok(());
        }
        let at = self.offset;
        let wanted = self.crc;
        match u64::from_le_bytes(self.array()?) {
            // `rdbchecksum no`
            0 => Ok(()),
            crc if crc == wanted => Ok(()),
            _ => Err(self.damaged(at, "the checksum is wrong: the file is damaged")),
        }
    }

    /// Skips the opcode-tagged parts of a module value.
    fn skip_module(&mut self) -> Outcome<()> {
        loop {
            let at = self.offset;
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => drop(self.length()?),
                3 => drop(self.array::<4>()?),
                4 => drop(self.array::<8>()?),
                5 => {
                    self.raw.clear();
                    self.copy_string()?;
                }
                _ => return Err(self.damaged(at, "a module's value is damaged")),
            }
        }
    }

    /// Passes the value of `key` to `take`, element by element. A value without a [`Key::kind`] is skipped.
    ///
    /// # Errors
    /// [`Trouble::File`], or the error of `take`.
    pub fn value(&mut self, key: &Key, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Outcome<()> {
        self.elements(key, take).map_err(|trouble| match trouble {
            Trouble::File { offset, what } => {
                let what = format!("{what}, in key {} of database {}", shown(&key.name), key.db);
                Trouble::File { offset, what: what.into() }
            }
            Trouble::Taker(_) => trouble,
        })
    }

    fn elements(&mut self, key: &Key, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Outcome<()> {
        match key.of {
            TYPE_MODULE if key.kind.is_some() => return self.module(key.module, take),
            TYPE_MODULE => return self.skip_module(),
            TYPE_ARRAY => return self.skip_array(),
            of if kind_of(of) == Some(Kind::Stream) => return self.stream(of, take),
            of if nokv_redis_data::rdb::hash_expiry::is_type(of) => return self.expiring_hash(of, take),
            _ => {}
        }
        let count = match key.of {
            TYPE_LIST
            | TYPE_SET
            | TYPE_HASH
            | TYPE_SORTED_SET_TEXT
            | TYPE_SORTED_SET
            | TYPE_LIST_QUICKLIST
            | TYPE_LIST_QUICKLIST_2 => self.length()?,
            _ => 1,
        };
        for _ in 0..count {
            let at = self.offset;
            self.raw.clear();
            match key.of {
                TYPE_SET => self.copy_limited(Limit::NAME)?,
                TYPE_HASH => {
                    self.copy_limited(Limit::NAME)?;
                    self.copy_string()?;
                }
                TYPE_SORTED_SET => {
                    self.copy_limited(Limit::NAME)?;
                    self.copy(8)?;
                }
                TYPE_SORTED_SET_TEXT => {
                    self.copy_limited(Limit::NAME)?;
                    let len = self.copy_byte()?;
                    if len < 253 {
                        self.copy(u64::from(len))?;
                    }
                }
                TYPE_LIST_QUICKLIST_2 => {
                    self.copy_length()?;
                    self.copy_string()?;
                }
                _ => self.copy_string()?,
            }
            self.give(at, take, |reader, mut take| one(reader, key.of, &mut take))?;
        }
        // Release the memory of a huge element.
        self.raw.clear();
        self.raw.shrink_to(PIECE_BYTES);
        Ok(())
    }

    /// Decodes the current element, which began at `at`, with `read` and passes the results to `take`.
    fn give<T>(
        &self,
        at: u64,
        take: Taker<'_>,
        read: impl FnOnce(&mut Reader<'_>, Taker<'_>) -> Answer<T>,
    ) -> Outcome<T> {
        let mut failed = false;
        let mut reader = Reader::new(&self.raw);
        let mut left = elements_max(self.raw.len());
        let given = read(&mut reader, &mut |element| {
            left = left.checked_sub(1).ok_or(TOO_MANY)?;
            take(element).inspect_err(|_| failed = true)
        });
        match given {
            Ok(found) if reader.is_at_end() => Ok(found),
            Err(fail) if failed => Err(Trouble::Taker(fail)),
            given => {
                let limit = given.err().and_then(|fail| exceeded_limit(&fail));
                Err(Trouble::File {
                    offset: at,
                    what: limit.map_or("an element is damaged".into(), Cow::Owned),
                })
            }
        }
    }
}

/// A callback that consumes elements.
type Taker<'t> = &'t mut dyn FnMut(Element<'_>) -> Answer<()>;

const CUT: &str = "the file ends early: it is cut";

/// A length, or a special string encoding (integer or LZF).
enum Length {
    Bytes(u64),
    Form(u8),
}

/// Converts a stored expiry. Times up to the epoch become 1 (expired), because 0 means no expiry.
fn expiry(unix_ms: i64) -> u64 {
    u64::try_from(unix_ms).unwrap_or(0).max(1)
}

/// The summary of a valid file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checked {
    /// Keys.
    pub keys: u64,
    /// Keys of unsupported types.
    pub unknown: u64,
}

/// Validates a whole file, including that its supported keys can be stored.
///
/// # Errors
/// As [`FileReader`]; a key that cannot be stored, with its name.
pub fn check(input: impl Read) -> Outcome<Checked> {
    check_with(input, &mut |_| Ok(()))
}

/// As [`check`]; `accept` sees each record, and may refuse it.
///
/// # Errors
/// As [`check`], or the error of `accept`.
pub fn check_with(mut input: impl Read, accept: &mut dyn FnMut(&Record) -> Answer<()>) -> Outcome<Checked> {
    check_records(&mut input, accept)
}

/// Not generic, so that the decoders are compiled once.
fn check_records(input: &mut dyn Read, accept: &mut dyn FnMut(&Record) -> Answer<()>) -> Outcome<Checked> {
    let mut reader = FileReader::new(input)?;
    let mut checked = Checked::default();
    while let Some(record) = reader.next_record()? {
        accept(&record)?;
        if let Record::Key(key) = record {
            if key.kind.is_some() {
                rules::value(&mut reader, &key, &mut |_| Ok(())).map_err(|trouble| about(&key, trouble))?;
            } else {
                reader.value(&key, &mut |_| Ok(()))?;
            }
            checked.keys += 1;
            checked.unknown += u64::from(key.kind.is_none());
        }
    }
    Ok(checked)
}

/// For [`check_with`]: refuses a key of an unsupported type, or logs it if `skips` (`nokv-skip-unsupported`).
///
/// # Errors
/// Names the key and its type.
pub fn check_supported(record: &Record, skips: bool) -> Answer<()> {
    let Record::Key(key) = record else { return Ok(()) };
    match key.unsupported() {
        Some(what) if skips => tracing::warn!("skipped: {what}"),
        Some(what) => return Err(refusal(&what)),
        None => {}
    }
    Ok(())
}

/// The server's error for data of an unsupported type.
pub(crate) fn refusal(what: &str) -> Fail {
    Fail::text(format!("ERR {what}; set nokv-skip-unsupported to yes to skip such keys"))
}

/// Adds the key's name and database to a consumer's error.
fn about(key: &Key, trouble: Trouble) -> Trouble {
    let Trouble::Taker(fail) = trouble else { return trouble };
    let line = fail.line();
    let name = shown(&key.name);
    Trouble::Taker(Fail::text(format!("{line} (key {name} of database {})", key.db)))
}

#[cfg(test)]
mod newer_tests;
#[cfg(test)]
mod tests;
