//! Loads the keys of an RDB file into the store.
//!
//! 1. Keys are committed in file order, in batches, each key atomically. Existing values are replaced.
//! 2. If the file is corrupt, the keys before the corruption are stored.
//! 3. Keys of unsupported types are left out, and counted. Callers refuse or list them first, with
//!    [`super::file::check_with`].
//! 4. After the first MiB of the file, rows bypass the log while the disk has room. They are in
//!    tables when the load returns.

use std::io::Read;

use nokv_core::Error;
use nokv_core::formats::redis::{Kind, SPACES};
use nokv_redis_data::commands::keys::decoded::ValueWriter;
use nokv_redis_data::rdb::producers;

use super::dump::ABOUT_STREAM_DB;
use super::file::{FileReader, Key, Outcome, Record, Trouble};
use super::rules::{self, NAMES_MAX, TWICE};
use crate::fail::{Answer, Fail};
use crate::scripts::flags::of_library;
use crate::scripts::libraries::row_of;
use crate::store::backend::{CommitError, Table};
use crate::store::keyspace::Keyspace;

/// Bytes and keys that are committed at once.
const BATCH_BYTES: usize = 512 << 10;
const BATCH_KEYS: u64 = 2048;
/// A smaller file is not worth a flush.
const LOGGED_BYTES: u64 = 1 << 20;

/// Statistics of a loaded RDB file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loaded {
    /// Keys that were stored.
    pub keys: u64,
    /// Keys skipped because they had expired.
    pub expired: u64,
    /// Keys left out because this server does not have their type: arrays, and values of most modules.
    pub unknown: u64,
    /// Libraries of functions that were stored.
    pub functions: u64,
    /// Skipped module aux records.
    pub modules: u64,
    /// Bytes of the file so far.
    pub bytes: u64,
    /// For a full sync: the database selected in the replication stream that follows.
    pub stream_db: u8,
}

/// How to treat keys that have already expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expired {
    /// Skip them.
    LeftOut,
    /// Store them: the master decides when they are deleted.
    Kept,
}

/// Loads `input`, which should be buffered, at the time `now`. `look` receives the progress before each
/// batch.
///
/// # Errors
/// [`Trouble`]. `loaded` still reports what was stored.
pub fn load(
    input: impl Read,
    keys: &mut Keyspace,
    now: u64,
    expired: Expired,
    loaded: &mut Loaded,
    look: &mut dyn FnMut(&Loaded) -> Answer<()>,
) -> Outcome<()> {
    load_from(input, 0, keys, (now, expired), loaded, look)
}

/// As [`load`], but skips the records before the offset `from`. To resume a load, pass the last progress that
/// `look` received as `loaded`, and its `bytes` as `from`.
///
/// # Errors
/// As [`load`].
pub(crate) fn load_from(
    mut input: impl Read,
    from: u64,
    keys: &mut Keyspace,
    (now, expired): (u64, Expired),
    loaded: &mut Loaded,
    look: &mut dyn FnMut(&Loaded) -> Answer<()>,
) -> Outcome<()> {
    // To keep expired keys, load at time 0, when nothing has expired.
    let at = if expired == Expired::Kept { 0 } else { now };
    let mut loader = Loader {
        keys,
        now: at,
        expired,
        pending: 0,
        has_other_writes: false,
        is_key_left_out: false,
        has_met_exemption: false,
        loaded,
    };
    let result = loader.all(&mut input, from, look);
    let committed = match &result {
        // Do not commit after these errors: the batch may end in the middle of a key, or may be committed
        // already.
        Err(Trouble::Taker(Fail::Store(
            Error::Unavailable(_) | Error::OutcomeUnknown(_) | Error::Conflict,
        ))) => Ok(()),
        _ => loader.commit(),
    };
    // Discard the elements of a partially loaded key.
    loader.keys.begin(now);
    let stored = loader.keys.txn().backend().end_bulk().map_err(|error| Fail::from(error).into());
    result.and(committed).and(stored)
}

/// The database that the value of `repl-stream-db` names, if this server has it.
pub(crate) fn stream_db(value: &[u8]) -> Option<u8> {
    std::str::from_utf8(value).ok()?.parse().ok().filter(|db| usize::from(*db) < SPACES)
}

/// Says that this server does not keep the mark of `BLESS SET key NO-EVICT`.
pub(crate) fn warn_of_exemption(key: &[u8]) {
    let key = super::unsupported::shown(key);
    tracing::warn!("the key {key} loses its mark NO-EVICT, as all keys do: maxmemory-policy applies to them");
}

struct Loader<'l> {
    keys: &'l mut Keyspace,
    now: u64,
    expired: Expired,
    /// The number of keys in the open transaction.
    pending: u64,
    /// The open transaction contains function libraries or idempotent producers.
    has_other_writes: bool,
    /// The last key was not stored, so the database may have another one of its name.
    is_key_left_out: bool,
    has_met_exemption: bool,
    loaded: &'l mut Loaded,
}

impl Loader<'_> {
    fn all(
        &mut self,
        input: &mut dyn Read,
        from: u64,
        look: &mut dyn FnMut(&Loaded) -> Answer<()>,
    ) -> Outcome<()> {
        let mut reader = FileReader::new(input)?;
        // Skip the records that an earlier attempt has stored.
        while reader.offset() < from {
            match reader.next_record()? {
                Some(Record::Key(key)) => reader.value(&key, &mut |_| Ok(()))?,
                Some(_) => {}
                None => return Ok(()),
            }
        }

        self.keys.begin(self.now);
        look(self.loaded)?;
        while let Some(record) = reader.next_record()? {
            match record {
                Record::About(name, value) if name == ABOUT_STREAM_DB => {
                    // Only a replica uses this field, and it has validated the value before the load.
                    self.loaded.stream_db = stream_db(&value).unwrap_or(0);
                }
                Record::About(name, value) if name == producers::AUX_NAME && !self.is_key_left_out => {
                    producers::Rows::decode(&value)?.store(self.keys)?;
                    self.has_other_writes = true;
                }
                Record::About(..) => {}
                Record::Module => self.loaded.modules += 1,
                Record::Function(code) => {
                    let (name, _) = of_library(&code)?;
                    self.keys.txn().set(Table::System, &row_of(&name), code);
                    self.has_other_writes = true;
                    self.loaded.functions += 1;
                }
                Record::Key(key) => self.key(&mut reader, &key)?,
            }

            self.loaded.bytes = reader.offset();
            if self.pending >= BATCH_KEYS || self.keys.txn().changes().bytes() > BATCH_BYTES {
                self.commit()?;
                if self.loaded.bytes > LOGGED_BYTES {
                    self.keys.txn().backend().continue_bulk().map_err(Fail::from)?;
                }
                look(self.loaded)?;
            }
        }
        self.loaded.bytes = reader.offset();
        Ok(())
    }

    fn commit(&mut self) -> Outcome<()> {
        if self.pending == 0 && !std::mem::take(&mut self.has_other_writes) {
            return Ok(());
        }
        match self.keys.commit() {
            Ok(_) => self.loaded.keys += self.pending,
            Err(CommitError::Conflict) => {
                return Err(Fail::of("TRYAGAIN others wrote the same keys meanwhile").into());
            }
            Err(CommitError::Store(error)) => return Err(Fail::from(error).into()),
        }
        self.pending = 0;
        self.keys.begin(self.now);
        Ok(())
    }

    fn key<R: Read>(&mut self, reader: &mut FileReader<R>, key: &Key) -> Outcome<()> {
        let is_over = key.expires_at != 0 && key.expires_at <= self.now && self.expired == Expired::LeftOut;
        self.is_key_left_out = is_over || key.kind.is_none();
        let kind = match key.kind {
            Some(kind) if !is_over => kind,
            kind => {
                let count = if kind.is_some() { &mut self.loaded.expired } else { &mut self.loaded.unknown };
                *count += 1;
                return reader.value(key, &mut |_| Ok(()));
            }
        };

        if key.is_exempt_from_eviction && !std::mem::replace(&mut self.has_met_exemption, true) {
            warn_of_exemption(&key.name);
        }

        let at = reader.offset();
        let keys = &mut *self.keys;
        let expires_at = keys.store_time(key.expires_at);
        let slot = keys.metadata_slot(key.db, &key.name)?;
        keys.remove(&slot)?;

        let mut value = ValueWriter::new(keys, key.db, &key.name, kind);
        let count = rules::value(reader, key, &mut |element| value.add(keys, element))?;
        value.finish(keys, expires_at)?;

        // Beyond `NAMES_MAX` names, a duplicate shows only as a stored count that is too low.
        if !matches!(kind, Kind::String | Kind::List | Kind::Stream)
            && count > NAMES_MAX
            && stored(keys, key)? != count
        {
            let slot = keys.slot(key.db, &key.name)?;
            keys.remove(&slot)?;
            return Err(Trouble::File { offset: at, what: TWICE.into() });
        }
        self.pending += 1;
        Ok(())
    }
}

/// Counts a key's stored elements by scanning them.
fn stored(keys: &mut Keyspace, key: &Key) -> Answer<u64> {
    let Some(found) = keys.find(key.db, &key.name)? else { return Ok(0) };
    let collection = keys.collection_of(key.db, &key.name, &found)?;
    let mut cursor = keys.all_elements(&collection)?;
    let mut count = 0;
    while cursor.advance()? {
        count += 1;
    }
    Ok(count)
}
