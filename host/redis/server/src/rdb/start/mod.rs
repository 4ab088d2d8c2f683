//! Replaces the whole database with an RDB file, so that a crash never leaves partial data that looks
//! complete. A new database loads the `dump.rdb` or the append-only files in its directory; a replica loads
//! its master's snapshot.
//!
//! ```text
//! a. the file is complete and durable                    crash: the keys are unchanged
//! b. one batch: delete all keys, functions and the       crash from here: the next start
//!    replication position; row `load` names the file     repeats from b before it serves
//! c. store the keys, batch by batch, and flush those
//!    that have bypassed the log
//! d. one batch: delete row `load`, write row `started`   crash: the load is complete
//!    and the caller's rows
//! e. sync; only then may the file be deleted
//! ```
//! A database with the row `started` never loads `dump.rdb` again: it may have been emptied on purpose.
//!
//! If the file becomes corrupt or disappears between b and d, the load is abandoned (`give_up`) when a
//! replica can resync or `dump.rdb` was removed.

use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lz4_flex::frame::FrameDecoder;
use nokv_core::formats::redis::{SPACES, SYSTEM_FUNCTION, SYSTEM_LOAD, SYSTEM_MASTER, SYSTEM_STARTED};

use super::file::{Checked, FileReader, Record, Trouble, check};
use super::known::Known;
use super::load::{Expired, Loaded, load};
use crate::aof::{self, Replay};
use crate::config::{Config, LOADED};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, CommitError, Table};
use crate::store::keyspace::Keyspace;

const BUFFER_BYTES: usize = 256 << 10;
/// The number of leading aux fields that `about` reads. A dump starts with fewer.
const ABOUT_FIELDS_MAX: usize = 16;
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// The progress and cancellation flag of a load, shared between threads.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of the file that are stored.
    pub bytes: AtomicU64,
    /// Keys stored so far.
    pub keys: AtomicU64,
    /// Cancels the load. The next start repeats it.
    pub stop: AtomicBool,
}

pub(super) fn committed(result: Result<u64, CommitError>) -> Answer<()> {
    match result {
        Ok(_) => Ok(()),
        Err(CommitError::Conflict) => Err(Fail::of("TRYAGAIN others write to the database meanwhile")),
        Err(CommitError::Store(error)) => Err(error.into()),
    }
}

/// Whether the file begins with an LZ4 frame, as a replica's copy of its master's dump does.
pub(crate) fn is_compressed(path: &Path) -> bool {
    let mut magic = [0; 4];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == LZ4_MAGIC
}

pub(crate) fn open(path: &Path) -> Answer<BufReader<Box<dyn Read>>> {
    let file = File::open(path)
        .map_err(|error| Fail::text(format!("ERR {} cannot be read: {error}", path.display())))?;
    let input: Box<dyn Read> =
        if is_compressed(path) { Box::new(FrameDecoder::new(file)) } else { Box::new(file) };
    Ok(BufReader::with_capacity(BUFFER_BYTES, input))
}

/// Validates an RDB file.
///
/// # Errors
/// The file is unreadable or invalid. The message gives the offset of any corruption.
pub(crate) fn check_file(path: &Path) -> Answer<Checked> {
    check(open(path)?).map_err(|trouble| Fail::text(format!("ERR {}: {trouble}", path.display())))
}

/// Marks the database as used, so that it never loads `dump.rdb` at startup.
///
/// # Errors
/// A storage error.
fn note_started(keys: &mut Keyspace) -> Answer<()> {
    if keys.txn().get(Table::System, SYSTEM_STARTED)?.is_none() {
        keys.txn().set(Table::System, SYSTEM_STARTED, Known::default().encode());
    }
    Ok(())
}

/// Returns the file in `dir` to load before serving: that of an interrupted load, or `dump_file` for a new
/// database.
///
/// # Errors
/// A storage error, a corrupt stored file name, an interrupted load without `dir`, or an inaccessible dump
/// file.
pub fn wanted(backend: &dyn Backend, dir: &Path, dump_file: &str) -> Answer<Option<String>> {
    let has_dir = !dir.as_os_str().is_empty();
    if let Some(row) = backend.get(Table::System, SYSTEM_LOAD)? {
        let name = String::from_utf8(row.value.into_vec())
            .map_err(|_| Fail::of("ERR storage: the name of a file to load is damaged"))?;
        if !has_dir {
            return Err(Fail::text(format!("ERR {name} is loaded only in part: set dir to its directory")));
        }
        return Ok(Some(name));
    }

    if !has_dir {
        return Ok(None);
    }

    let path = dir.join(dump_file);
    // Starting empty cannot be undone: after the first write, the RDB file is ignored. So any problem other
    // than a missing file is an error.
    let problem = match std::fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        _ if !is_new(backend)? => return Ok(None),
        Ok(found) if found.is_file() => return Ok(Some(dump_file.to_owned())),
        Ok(_) => "it is not a regular file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Fail::text(format!("ERR {} cannot be read: {problem}", path.display())))
}

/// Returns whether NoKV wrote this dump. Redis and Valkey write the field `used-mem` into every dump that has
/// a time. NoKV does not.
pub(super) fn is_own_dump(path: &Path) -> bool {
    about(path, b"ctime").is_some() && about(path, b"used-mem").is_none()
}

/// Returns one of the aux fields that a dump starts with.
pub(crate) fn about(path: &Path, field: &[u8]) -> Option<Vec<u8>> {
    let mut reader = FileReader::new(open(path).ok()?).ok()?;
    for _ in 0..ABOUT_FIELDS_MAX {
        let Ok(Some(Record::About(name, value))) = reader.next_record() else { break };
        if name == field {
            return Some(value);
        }
    }
    None
}

/// Returns whether the database may load `dump.rdb`: it is empty, not shared, and not marked as started.
///
/// # Errors
/// A storage error.
pub(crate) fn is_new(backend: &dyn Backend) -> Answer<bool> {
    if backend.is_shared() || backend.get(Table::System, SYSTEM_STARTED)?.is_some() {
        return Ok(false);
    }
    has_no_keys(backend)
}

pub(super) fn has_no_keys(backend: &dyn Backend) -> Answer<bool> {
    for space in 0..SPACES as u8 {
        if backend.scan_keys(Table::Keys(space), &[], None)?.advance()? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Replaces all keys and functions with those of the file `name` in `dir`. `note` adds writes to the last
/// batch. There must be no concurrent writer.
///
/// # Errors
/// A file or storage error. The data is then incomplete, and the next start repeats the load.
pub fn fill(
    backend: Arc<dyn Backend>,
    (dir, name): (&Path, &str),
    now: u64,
    expired: Expired,
    progress: &Progress,
    note: impl FnOnce(&mut Keyspace, &Loaded),
) -> Answer<(Keyspace, Loaded)> {
    fill_at(backend, (dir, name), None, (now, expired), progress, note)
}

/// As [`fill`], for a master's dump. Its `position` is stored from step b on, so that a repeated load knows
/// it.
pub(crate) fn fill_at(
    backend: Arc<dyn Backend>,
    (dir, name): (&Path, &str),
    position: Option<Vec<u8>>,
    (now, expired): (u64, Expired),
    progress: &Progress,
    note: impl FnOnce(&mut Keyspace, &Loaded),
) -> Answer<(Keyspace, Loaded)> {
    let path = dir.join(name);
    let mut keys = begin_load(backend, name, position, now)?;

    let mut loaded = Loaded::default();
    let mut look = |loaded: &Loaded| {
        progress.bytes.store(loaded.bytes, Ordering::Relaxed);
        progress.keys.store(loaded.keys, Ordering::Relaxed);
        if loaded.bytes > 0 && progress.stop.load(Ordering::Relaxed) {
            Err(Fail::of("ERR the server is shutting down"))
        } else {
            Ok(())
        }
    };

    load(open(&path)?, &mut keys, now, expired, &mut loaded, &mut look).map_err(|trouble| match trouble {
        Trouble::Taker(Fail::Store(error)) if error.is_no_space() => Fail::Store(error),
        trouble => Fail::text(format!("ERR {}: {trouble}", path.display())),
    })?;

    end_load(&mut keys, now, |keys| note(keys, &loaded))?;
    Ok((keys, loaded))
}

/// As [`fill`], from the append-only files that `name` stands for.
pub(crate) fn fill_from_aof(
    backend: Arc<dyn Backend>,
    config: &Config,
    limits: aof::Limits,
    name: &str,
    now: u64,
    progress: &Progress,
    note: impl FnOnce(&mut Keyspace),
) -> Answer<(Keyspace, Loaded)> {
    let files = aof::files_of(&config.dir.join(name))?;
    let mut replay = Replay::new(begin_load(backend, name, None, now)?, config, limits, progress)?;
    replay.files(&files)?;
    let (mut keys, replayed) = replay.finish();
    if let Some(cut) = replayed.cut {
        tracing::warn!("{cut}");
    }
    tracing::info!(target: LOADED, commands = replayed.commands, "the append-only files are applied");

    end_load(&mut keys, now, note)?;

    // The replay ran as a replica, at a time before all expiries. The server needs its own view of the keys.
    keys.close();
    let backend = keys.txn().backend().clone();
    drop(keys);
    Ok((Keyspace::open(backend, now)?, replayed.loaded))
}

/// Empties the database, and records the file that is being loaded (step b).
fn begin_load(
    backend: Arc<dyn Backend>,
    name: &str,
    position: Option<Vec<u8>>,
    now: u64,
) -> Answer<Keyspace> {
    let mut keys = Keyspace::open(backend, now)?;
    keys.begin(now);
    clear(&mut keys)?;
    keys.txn().set(Table::System, SYSTEM_LOAD, name.as_bytes().to_vec());
    if let Some(position) = position {
        keys.txn().set(Table::System, SYSTEM_MASTER, position);
    }
    committed(keys.commit())?;
    Ok(keys)
}

/// Marks the load as complete, and syncs (steps d and e).
fn end_load(keys: &mut Keyspace, now: u64, note: impl FnOnce(&mut Keyspace)) -> Answer<()> {
    keys.begin(now);
    keys.txn().delete(Table::System, SYSTEM_LOAD);
    note_started(keys)?;
    note(keys);
    committed(keys.commit())?;
    // ORDER: sync before the caller may delete the file.
    keys.txn().backend().sync()?;
    Ok(())
}

/// Deletes all keys and functions, and the replication offset that they belong to.
fn clear(keys: &mut Keyspace) -> Answer<()> {
    // As `FLUSHALL`, it may use the reserve of a full disk.
    keys.txn().note_command(false);
    keys.flush_all();
    keys.txn().delete(Table::System, SYSTEM_MASTER);
    keys.txn().delete(Table::System, nokv_core::formats::redis::SYSTEM_LOCAL_WRITES);
    keys.txn().delete(Table::System, nokv_core::formats::redis::SYSTEM_UNCONFIRMED);
    let mut libraries = keys.txn().backend().scan(Table::System, SYSTEM_FUNCTION, None, false)?;
    while libraries.advance()? && libraries.key().starts_with(SYSTEM_FUNCTION) {
        keys.txn().delete(Table::System, libraries.key());
    }
    Ok(())
}

/// Abandons a partial load: empties the database and clears the load marker, so that no start retries it.
///
/// # Errors
/// A storage error.
pub(crate) fn give_up(backend: Arc<dyn Backend>, now: u64) -> Answer<Keyspace> {
    let mut keys = Keyspace::open(backend, now)?;
    keys.begin(now);
    clear(&mut keys)?;
    keys.txn().delete(Table::System, SYSTEM_LOAD);
    note_started(&mut keys)?;
    committed(keys.commit())?;
    Ok(keys)
}

#[cfg(test)]
mod tests;
