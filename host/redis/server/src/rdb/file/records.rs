//! Reads the opcodes up to the next record, and the checksum at the end.

use std::io::Read;

use nokv_core::formats::redis::{Kind, SPACES};
use nokv_redis_data::rdb::reader::Reader;
use nokv_redis_data::rdb::unsupported::{
    OP_KEY_METADATA, TYPE_ARRAY, TYPE_GCRA, TYPE_PATH_HASH, shown, type_name,
};
use nokv_redis_data::rdb::value::kind_of;
use nokv_redis_data::rdb::{Dialect, TYPE_BITMAP, TYPE_MODULE, module, set_expiry, strings};

use super::{
    FileReader, Key, Limit, OP_ABOUT, OP_COMMAND, OP_DATABASE, OP_END, OP_EXPIRY, OP_EXPIRY_MS, OP_FREQUENCY,
    OP_FUNCTION, OP_FUNCTION_EARLY, OP_IDLE, OP_MODULE, OP_NO_EVICTION, OP_SIZES, OP_SLOT_IMPORT,
    OP_SLOT_SIZES, OP_TEMPLATE, Outcome, Record, TYPE_MODULE_EARLY, Trouble, VERSION_WITH_CRC,
};

/// The types that are not stored, and whose values can be skipped.
const SKIPPED_TYPES: [u8; 5] = [TYPE_MODULE, TYPE_ARRAY, set_expiry::TYPE_TABLE, TYPE_GCRA, TYPE_PATH_HASH];

impl<R: Read> FileReader<R> {
    /// Returns the next record, or `None` at the end, after verifying the checksum. The previous key's value
    /// must have been read.
    ///
    /// # Errors
    /// [`Trouble::File`].
    pub(crate) fn next_record(&mut self) -> Outcome<Option<Record>> {
        let mut expires_at = 0;
        let mut metadata = None;
        let mut is_exempt_from_eviction = false;
        loop {
            let at = self.offset;
            let of = self.byte()?;
            match of {
                OP_END => {
                    self.end()?;
                    return Ok(None);
                }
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
                OP_COMMAND if self.dialect == Dialect::Valkey => {
                    let what = "the file is a full sync with commands among its keys (opcode 242): \
                                run SAVE on its server, and use that dump";
                    return Err(self.damaged(at, what));
                }
                OP_TEMPLATE => self.template()?,
                OP_NO_EVICTION if self.dialect == Dialect::Redis => is_exempt_from_eviction = true,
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
                    let (of, name) = self.type_and_name(at, byte)?;
                    let (kind, first_number) = self.begin_value(of)?;
                    let kind = if metadata.is_none() { kind } else { None };
                    let db = self.db;
                    let key = Key {
                        db,
                        name,
                        expires_at,
                        kind,
                        is_exempt_from_eviction,
                        of,
                        first_number,
                        metadata,
                    };
                    return Ok(Some(Record::Key(key)));
                }
            }
        }
    }

    /// Reads the name of the key whose type `byte` is at the offset `at`. Fails if its value can be neither
    /// read nor skipped.
    fn type_and_name(&mut self, at: u64, byte: u8) -> Outcome<(u8, Vec<u8>)> {
        let version = self.version;
        let refusal = |what: String| Trouble::File { offset: at, what: what.into() };
        let unknown = |what: &str| refusal(format!("{what} {byte} of RDB version {version} is not known"));
        let of = self.dialect.value_type(byte).ok_or_else(|| unknown("opcode"))?;
        if kind_of(of).is_some() || SKIPPED_TYPES.contains(&of) {
            return Ok((of, self.string(Limit::NAME)?));
        }

        let name = shown(&self.string(Limit::NAME).map_err(|_| unknown("type"))?);
        let module = if of == TYPE_MODULE_EARLY { self.length()? } else { 0 };
        let of = type_name(of, module).unwrap_or_else(|| format!("{byte} of RDB version {version}"));
        Err(refusal(format!("key {name} has the type {of}, which cannot be read or skipped")))
    }

    /// Reads as much of a value as shows whether it can be stored. Returns its type here, and the number with
    /// which it begins.
    fn begin_value(&mut self, of: u8) -> Outcome<(Option<Kind>, u64)> {
        match of {
            TYPE_MODULE => self.length().map(|id| (module::kind_of(id), id)),
            TYPE_BITMAP => self.length().map(|len| (strings::bitmap_len(len).and(kind_of(of)), len)),
            set_expiry::TYPE_LISTPACK => {
                self.raw.clear();
                self.copy(8)?;
                self.copy_string()?;
                Ok((if set_expiry::has_expiry(Reader::new(&self.raw)) { None } else { kind_of(of) }, 0))
            }
            _ => Ok((kind_of(of), 0)),
        }
    }

    fn end(&mut self) -> Outcome<()> {
        if self.version < VERSION_WITH_CRC {
            return Ok(());
        }
        let at = self.offset;
        let wanted = self.crc;
        // 0 stands for `rdbchecksum no`.
        if ![0, wanted].contains(&u64::from_le_bytes(self.array()?)) {
            return Err(self.damaged(at, "the checksum is wrong: the file is damaged"));
        }
        let unreadable =
            |error| Trouble::File { offset: at, what: format!("the file cannot be read ({error})").into() };
        self.input.end().map_err(unreadable)
    }
}

/// Converts a stored expiry. Times up to the epoch become 1 (expired), because 0 means no expiry.
fn expiry(unix_ms: i64) -> u64 {
    u64::try_from(unix_ms).unwrap_or(0).max(1)
}
