//! Reads the opcodes up to the next record, and the checksum at the end.

use std::io::Read;

use nokv_core::formats::redis::SPACES;
use nokv_redis_data::rdb::unsupported::{OP_KEY_METADATA, TYPE_ARRAY, shown, type_name};
use nokv_redis_data::rdb::value::kind_of;
use nokv_redis_data::rdb::{Dialect, TYPE_MODULE, module};

use super::{
    FileReader, Key, Limit, OP_ABOUT, OP_DATABASE, OP_END, OP_EXPIRY, OP_EXPIRY_MS, OP_FREQUENCY,
    OP_FUNCTION, OP_FUNCTION_EARLY, OP_IDLE, OP_MODULE, OP_SIZES, OP_SLOT_IMPORT, OP_SLOT_SIZES, Outcome,
    Record, TYPE_MODULE_EARLY, Trouble, VERSION_WITH_CRC, VERSION_WITH_TEMPLATES,
};

impl<R: Read> FileReader<R> {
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
                    let kind =
                        if metadata.is_none() { kind_of(of).or(module::kind_of(module)) } else { None };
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
}

/// Converts a stored expiry. Times up to the epoch become 1 (expired), because 0 means no expiry.
fn expiry(unix_ms: i64) -> u64 {
    u64::try_from(unix_ms).unwrap_or(0).max(1)
}
