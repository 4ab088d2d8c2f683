//! Filling the whole database from a snapshot file, so that a crash leaves no part of it that looks whole. A new database is filled
//! from the `dump.rdb` beside it, a replica from what its master sent.
//!
//! ```text
//! a. the file is whole and durable                    crash: the keys are as before
//! b. one batch: all keys and functions go, with the place in a master's history that they were of; the row `load` names the file
//!                                                     crash from here: the next start begins again at b, before it serves
//! c. its keys, batch by batch
//! d. one batch: the row goes, the row `started` is there, and what the caller notes    crash: all is there
//! e. a sync; after it the file may go
//! ```
//! A database that has the row `started` is never filled from a `dump.rdb` again: its owner may have emptied it.
//!
//! A file that is damaged or gone between b and d is given up ([`give_up`]) where there is another way to the keys.

use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nokv_core::formats::redis::{SPACES, SYSTEM_FUNCTION, SYSTEM_LOAD, SYSTEM_MASTER, SYSTEM_STARTED};

use super::file::{Checked, check};
use super::load::{Expired, Loaded, load};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, CommitError, Table};
use crate::store::keyspace::Keyspace;

const BUFFER_BYTES: usize = 256 << 10;

/// How far it is, for others, and whether it is to stop.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of the file that are stored.
    pub bytes: AtomicU64,
    /// Keys.
    pub keys: AtomicU64,
    /// It is to stop: the next start goes on with it.
    pub stop: AtomicBool,
}

fn committed(result: Result<u64, CommitError>) -> Answer<()> {
    match result {
        Ok(_) => Ok(()),
        Err(CommitError::Conflict) => Err(Fail::of("TRYAGAIN others write to the database meanwhile")),
        Err(CommitError::Store(error)) => Err(error.into()),
    }
}

fn open(path: &Path) -> Answer<BufReader<File>> {
    let file = File::open(path)
        .map_err(|error| Fail::text(format!("ERR {} cannot be read: {error}", path.display())))?;
    Ok(BufReader::with_capacity(BUFFER_BYTES, file))
}

/// Is the file sound?
///
/// # Errors
/// It is not, with the place; it cannot be read.
pub fn check_file(path: &Path) -> Answer<Checked> {
    check(open(path)?).map_err(|trouble| Fail::text(format!("ERR {}: {trouble}", path.display())))
}

/// This database has its own history from now on.
///
/// # Errors
/// What the store met.
pub fn note_started(keys: &mut Keyspace) -> Answer<()> {
    if keys.txn().get(Table::System, SYSTEM_STARTED)?.is_none() {
        keys.txn().set(Table::System, SYSTEM_STARTED, Vec::new());
    }
    Ok(())
}

/// The name of the file in `dir` that the database has to be filled from before it serves, and whether it was begun: one that a
/// crash came into, or `dump_file` beside a new database.
///
/// # Errors
/// What the store met; a stored name makes no sense.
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
    // Starting empty is final: after the first write the file is ignored. So only a missing file is no error.
    let problem = match std::fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        _ if !is_new(backend)? => return Ok(None),
        Ok(found) if found.is_file() => return Ok(Some(dump_file.to_owned())),
        Ok(_) => "it is not a regular file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Fail::text(format!("ERR {} cannot be read: {problem}", path.display())))
}

/// Is the database one that may be filled from a `dump.rdb`: it has no keys, and never had a history of its own?
///
/// # Errors
/// What the store met.
pub fn is_new(backend: &dyn Backend) -> Answer<bool> {
    if backend.is_shared() || backend.get(Table::System, SYSTEM_STARTED)?.is_some() {
        return Ok(false);
    }
    for space in 0..SPACES as u8 {
        if backend.scan_keys(Table::Keys(space), &[], None)?.advance()? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Fills the database with the keys and functions of the file `name` in `dir`, in place of what it has. The last batch has what `note` writes,
/// too. Nobody else may write meanwhile.
///
/// # Errors
/// The file, or the store. What is stored by then is not whole, and the next start begins again.
pub fn fill(
    backend: Arc<dyn Backend>,
    (dir, name): (&Path, &str),
    now: u64,
    expired: Expired,
    progress: &Progress,
    note: impl FnOnce(&mut Keyspace, &Loaded),
) -> Answer<(Keyspace, Loaded)> {
    let path = dir.join(name);
    let mut keys = Keyspace::open(backend, now)?;
    keys.begin(now);
    clear(&mut keys)?;
    keys.txn().set(Table::System, SYSTEM_LOAD, name.as_bytes().to_vec());
    committed(keys.commit())?;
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
    load(open(&path)?, &mut keys, now, expired, &mut loaded, &mut look)
        .map_err(|trouble| Fail::text(format!("ERR {}: {trouble}", path.display())))?;
    keys.begin(now);
    keys.txn().delete(Table::System, SYSTEM_LOAD);
    keys.txn().set(Table::System, SYSTEM_STARTED, Vec::new());
    note(&mut keys, &loaded);
    committed(keys.commit())?;
    // ORDER: before the file may go.
    keys.txn().backend().sync()?;
    Ok((keys, loaded))
}

/// Deletes all keys and functions, and the replication offset that they belong to.
fn clear(keys: &mut Keyspace) -> Answer<()> {
    keys.flush_all();
    keys.txn().delete(Table::System, SYSTEM_MASTER);
    let mut libraries = keys.txn().backend().scan(Table::System, SYSTEM_FUNCTION, None, false)?;
    while libraries.advance()? && libraries.key().starts_with(SYSTEM_FUNCTION) {
        keys.txn().delete(Table::System, libraries.key());
    }
    Ok(())
}

/// Removes what a file left that was stored in part, so that the database is empty and no start looks for the file again.
///
/// # Errors
/// What the store met.
pub fn give_up(backend: Arc<dyn Backend>, now: u64) -> Answer<Keyspace> {
    let mut keys = Keyspace::open(backend, now)?;
    keys.begin(now);
    clear(&mut keys)?;
    keys.txn().delete(Table::System, SYSTEM_LOAD);
    keys.txn().set(Table::System, SYSTEM_STARTED, Vec::new());
    committed(keys.commit())?;
    Ok(keys)
}

#[cfg(test)]
mod tests;
