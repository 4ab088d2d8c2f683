//! Fills the running server's database from a file: the snapshot of a full sync, or `dump.rdb` at the start.
//!
//! 1. `State::loading` is set before the first write and cleared only when the data is complete, so clients
//!    get `LOADING` and never partial data. After a failed load it stays set until the process ends.
//! 2. A master's snapshot replaces the data only if this server can store and use every key and function in
//!    it, except for the keys that `nokv-skip-unsupported` skips. Keys of unsupported types in `dump.rdb` are
//!    treated alike.

use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::formats::redis::{Followed, SPACES, SYSTEM_MASTER, SYSTEM_STARTED};
use nokv_redis_data::rdb::producers;

use super::apply::place;
use super::follow::SYNC_FILE;
use super::receive::not_stored;
use super::room::Growth;
use super::temporary::Temporary;
use crate::ServeError;
use crate::aof;
use crate::config::{Config, LOADED};
use crate::fail::{Answer, Fail};
use crate::rdb::dump::ABOUT_STREAM_DB;
use crate::rdb::file::{Record, check_supported, check_with, rest_of};
use crate::rdb::known::Known;
use crate::rdb::load::{Expired, Loaded, stream_db};
use crate::rdb::save::sync_dir;
use crate::rdb::start::{about, check_file, fill_at, fill_from_aof, give_up, open};
use crate::rdb::unread::Found;
use crate::scripts::libraries::Libraries;
use crate::server::clock::now_ms;
use crate::server::memory::eviction;
use crate::server::state::Server;
use crate::server::state::Shared;
use crate::store::backend::Table;
use crate::store::keyspace::Keyspace;

// How to recover from a failed load.
const WAY_OF_COPY: &str = "the next start tries again with this file; without the file, a start with replicaof gets the data from \
                           the master anew";
const WAY_OF_DUMP: &str =
    "the next start tries again with this file; without the file, it begins with no keys";
const WAY_OF_AOF: &str = "the next start tries again with these files; with appendonly no it loads the dump instead, which may be older";

/// Rejects snapshot records that this server could store but not use: a function library that does not load,
/// a `repl-stream-db` above 15, or damaged idempotent producers.
fn check_record(record: &Record, libraries: &mut Libraries) -> Answer<()> {
    match record {
        Record::Function(code) => libraries.load(code, false).map(drop).map_err(|fail| {
            let first_line = code.iter().take(100).copied().take_while(|byte| *byte != b'\n');
            let first_line: Vec<u8> = first_line.collect();
            Fail::text(format!("{} (function library \"{}\")", fail.line(), first_line.escape_ascii()))
        }),
        Record::About(name, db) if name == ABOUT_STREAM_DB && stream_db(db).is_none() => {
            Err(Fail::of("ERR the master writes to a database above 15: this server has databases 0 to 15"))
        }
        Record::About(name, value) if name == producers::AUX_NAME => producers::Rows::decode(value).map(drop),
        _ => Ok(()),
    }
}

/// Reads a master's snapshot to its end, and refuses it unless all of it can be stored and used. With
/// `skips`, keys of unsupported types are logged instead.
pub(crate) fn check_snapshot(input: impl std::io::Read, skips: bool) -> Result<(), String> {
    check_and_measure(input, skips).map(drop)
}

pub(super) fn check_and_measure(input: impl std::io::Read, skips: bool) -> Result<Growth, String> {
    let growth = Growth::default();
    let mut libraries = Libraries::default();
    let mut accept = |record: &Record| {
        growth.note(Some(record));
        check_supported(record, skips).and_then(|()| check_record(record, &mut libraries))
    };
    check_with(growth.reader(input), &mut accept)
        .map_err(|trouble| format!("cannot load the master's snapshot: {trouble}"))?;
    growth.note(None);
    Ok(growth)
}

/// Durably renames a synced dump to [`SYNC_FILE`].
async fn keep(arrived: Temporary, dir: PathBuf) -> std::io::Result<()> {
    let rename = move || {
        std::fs::rename(arrived.path(), dir.join(SYNC_FILE))?;
        sync_dir(Some(&dir))
    };
    tokio::task::spawn_blocking(rename).await?
}

/// Loads a validated dump. Only shutdown cancels this.
pub(super) async fn fill_from(
    shared: Rc<Shared>,
    dir: PathBuf,
    arrived: Temporary,
    id: String,
    offset: u64,
) -> Result<(), String> {
    if let Err(error) = keep(arrived, dir.clone()).await {
        // The old data is still whole.
        shared.server.borrow_mut().state.persistence.loading = None;
        return Err(not_stored(&dir, &error));
    }

    shared.server.borrow_mut().state.drop_replicas();
    shared.server.borrow_mut().state.replication.reset_backlog(false);
    let filled = fill_server(&shared, dir.clone(), SYNC_FILE.to_owned(), Some((id.clone(), offset))).await;

    let server = &mut *shared.server.borrow_mut();
    let loaded = match filled {
        Ok(loaded) => loaded,
        Err(fail) if lacks_space(&fail) && server.state.is_replica() => {
            server.give_up_load(&dir.join(SYNC_FILE), &fail.line());
            return Err(format!("the master's data does not fit, so this replica is empty: {}", fail.line()));
        }
        Err(fail) => {
            server.end_for(ServeError::Load(format!("{}; {WAY_OF_COPY}", fail.line())));
            return Err(fail.line().into_owned());
        }
    };

    server.state.replication.resync.lacks_space = false;
    server.state.begin_history_at(id, offset, Some(loaded.stream_db));
    if !server.state.is_replica() {
        // `REPLICAOF NO ONE` arrived during the load.
        server.promote();
    }
    Ok(())
}

fn lacks_space(fail: &Fail) -> bool {
    matches!(fail, Fail::Store(error) if error.is_no_space())
}

/// Refuses or lists the keys of unsupported types in `dump.rdb`, before any of it is stored.
fn check_dump(path: &Path, skips: bool, stop: &AtomicBool) -> Result<(), String> {
    let mut verdict = Ok(());
    // A file that is missing or damaged fails the load that follows, which knows how to recover from that.
    if let Ok(mut input) = open(path) {
        let checked = check_with(&mut input, &mut |record| {
            verdict = if stop.load(Ordering::Relaxed) {
                Err(Fail::of("ERR the server is shutting down"))
            } else {
                check_supported(record, skips)
            };
            verdict.clone()
        });
        if checked.is_ok() {
            verdict = check_rest(&mut input, skips);
        }
    }
    verdict.map_err(|fail| format!("ERR {}: {}", path.display(), fail.line().trim_start_matches("ERR ")))
}

fn check_rest(input: &mut dyn BufRead, skips: bool) -> Answer<()> {
    let rest =
        rest_of(input).map_err(|error| Fail::text(format!("ERR the file cannot be read ({error})")))?;
    match rest.unread() {
        Some(what) if skips => tracing::warn!("skipped: {what}"),
        Some(what) => {
            let next = "nokv import reads append-only files and further dumps, and nokv-skip-unsupported yes skips the rest";
            return Err(Fail::text(format!("ERR {what}: {next}")));
        }
        None => {}
    }
    Ok(())
}

/// Loads a dump or append-only files at startup, for a new database or after an interrupted load.
pub(crate) async fn load_at_start(shared: Rc<Shared>, dir: PathBuf, name: String) {
    let (is_replica, skips) = {
        let state = &mut shared.server.borrow_mut().state;
        // The loaded data has no known replication position, which rules out a partial resync.
        state.replication.is_anchored = false;
        (state.is_replica(), state.config.skips_unsupported)
    };
    let path = dir.join(&name);
    let is_copy = name == SYNC_FILE;
    tracing::info!(file = name, "the database is filled from a file");

    // A master's snapshot was checked when it arrived.
    if !is_copy && !aof::is_name(&name) {
        let progress = shared.server.borrow_mut().state.persistence.loading.get_or_insert_default().clone();
        let file = path.clone();
        let checked = tokio::task::spawn_blocking(move || check_dump(&file, skips, &progress.stop)).await;
        if let Err(error) = checked.unwrap_or_else(|error| Err(error.to_string())) {
            return shared.server.borrow_mut().end_for(ServeError::Load(format!("{error}; {WAY_OF_DUMP}")));
        }
    }

    let way = if is_copy {
        WAY_OF_COPY
    } else if aof::is_name(&name) {
        WAY_OF_AOF
    } else {
        WAY_OF_DUMP
    };
    let Err(fail) = fill_and_recall(&shared, dir, name).await else { return };

    // A file that would fail again is given up, if the master can replace it or the operator has removed it.
    let file = path.clone();
    let is_sound = tokio::task::spawn_blocking(move || check_file(&file).is_ok()).await.unwrap_or(true);
    let has_other_way = if is_copy { is_replica } else { matches!(path.try_exists(), Ok(false)) };
    let server = &mut *shared.server.borrow_mut();
    let is_stopped =
        server.state.persistence.loading.as_ref().is_none_or(|loading| loading.stop.load(Ordering::Relaxed));
    if is_stopped || (is_sound && !lacks_space(&fail)) || !has_other_way {
        return server.end_for(ServeError::Load(format!("{}; {way}", fail.line())));
    }
    server.give_up_load(&path, &fail.line());
}

/// Loads a file, then restores the replication position. A master's dump whose load was interrupted has its
/// position in the database, and the stream continues from there.
async fn fill_and_recall(shared: &Rc<Shared>, dir: PathBuf, name: String) -> Answer<()> {
    let row = shared.server.borrow().keys.txn_ref().backend().get(Table::System, SYSTEM_MASTER)?;
    let stored = row.filter(|_| name == SYNC_FILE).map(|row| Followed::decode(&row.value)).transpose()?;
    let position =
        stored.map(|stored| (String::from_utf8_lossy(&stored.history).into_owned(), stored.offset));
    fill_server(shared, dir, name, position).await?;

    let Server { state, keys, .. } = &mut *shared.server.borrow_mut();
    state.recall_master(keys)
}

impl Server {
    /// Ends the server after a failed load. `loading` stays set: the data is incomplete.
    pub(super) fn end_for(&mut self, failure: ServeError) {
        self.state.failure = Some(failure);
        self.state.shutdown = true;
        self.state.jobs.done.notify_one();
    }

    /// Abandons the load of `path`, which has failed with `error`, and serves an empty database.
    pub(crate) fn give_up_load(&mut self, path: &Path, error: &str) {
        // The file goes first, because emptying the database may need its space. A start without it gives up
        // too.
        let is_copy = path.ends_with(SYNC_FILE);
        if is_copy {
            remove_copy(path);
        }
        // No save point is to replace the last dump by an empty one.
        self.state.persistence.saver.changes = 0;
        let emptied = give_up(self.keys.txn().backend().clone(), now_ms());
        match emptied.and_then(|keys| self.finish_loading(keys)) {
            Ok(()) => {
                let next =
                    if is_copy { "the master is asked for its data anew" } else { "the database is empty" };
                tracing::warn!(error, "a file that was stored in part is given up: {next}");
            }
            Err(fail) => self.end_for(fail.into()),
        }
    }

    /// Serves `keys`, which replaced all data.
    fn finish_loading(&mut self, keys: Keyspace) -> Answer<()> {
        let mut old = std::mem::replace(&mut self.keys, keys);
        self.keys.counts().expired_fields = old.counts().expired_fields;
        self.keys.uses().ignore_reads(self.state.config.evicts_by_modification);
        eviction::follow(&mut self.keys, &self.state.config.eviction)?;
        let backend = self.keys.txn().backend().clone();
        self.state.scripts.libraries.restore(&*backend)?;
        // As after SWAPDB of every database: client-side caches are invalid, and blocked clients retry their
        // commands.
        self.begin();
        self.keys.effects().swapped.extend((0..SPACES as u8).map(|db| (db, db)));
        self.commit_deletions()?;
        self.adopt_dump()?;
        // ORDER: report an excess before eviction can start.
        self.state.report_with_size(self.keys.size());
        self.state.persistence.loading = None;
        Ok(())
    }
}

fn remove_copy(path: &Path) {
    if let Err(error) = std::fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {SYNC_FILE}; the next start tries again");
    }
}

/// Loads a file on a blocking thread. Clients get `LOADING` meanwhile, and also after a failure. `position`
/// is the replication id and offset of a master's dump.
async fn fill_server(
    shared: &Rc<Shared>,
    dir: PathBuf,
    name: String,
    position: Option<(String, u64)>,
) -> Answer<Loaded> {
    let file = name.clone();
    let config = Config { dir: dir.clone(), ..shared.server.borrow().state.config.clone() };
    let request_bytes = shared.server.borrow().state.request_bytes_max();
    let (progress, backend) = {
        let server = &mut *shared.server.borrow_mut();
        (
            server.state.persistence.loading.get_or_insert_default().clone(),
            server.keys.txn().backend().clone(),
        )
    };

    let is_own_dump = name == config.dump_file && dir == shared.server.borrow().state.config.dir;

    let work = move || -> Answer<_> {
        // The load also supersedes the files beside the one that it reads.
        let mut known = None;
        if name == SYNC_FILE {
            Known::update(&backend, |known| known.has_followed = true)?;
        } else {
            let known = known.insert(Known::default());
            known.add_read(&Found::in_dir(&dir, &config)?.fingerprints()?);
            known.began_from_dump = is_own_dump;
            known.began_from_valkey = is_own_dump && about(&dir.join(&name), b"valkey-ver").is_some();
        }
        let record_files = |keys: &mut Keyspace, has_skipped: bool| {
            if let Some(mut known) = known.clone() {
                known.has_skipped = has_skipped;
                keys.txn().set(Table::System, SYSTEM_STARTED, known.encode());
            }
        };

        if aof::is_name(&name) {
            let limits = aof::Limits { request_bytes, ..aof::Limits::default() };
            let note = |keys: &mut Keyspace| record_files(keys, config.skips_unsupported);
            return fill_from_aof(backend, &config, limits, &name, now_ms(), &progress, note);
        }
        let place_in = |db| position.as_ref().and_then(|(id, offset)| place(id, *offset, db));
        // Only the dump itself says which database the stream has selected.
        let note = |keys: &mut Keyspace, loaded: &Loaded| {
            record_files(keys, config.skips_unsupported || loaded.modules > 0);
            if let Some(place) = place_in(loaded.stream_db) {
                keys.txn().set(Table::System, SYSTEM_MASTER, place);
            }
        };
        let expired = if name == SYNC_FILE { Expired::Kept } else { Expired::LeftOut };
        let filled = fill_at(backend, (&dir, &name), place_in(0), (now_ms(), expired), &progress, note)?;
        // The data is durable, so a master's dump is no longer needed.
        if name == SYNC_FILE {
            remove_copy(&dir.join(SYNC_FILE));
        }
        Ok(filled)
    };
    let (keys, loaded) =
        tokio::task::spawn_blocking(work).await.map_err(|error| Fail::text(error.to_string()))??;

    shared.server.borrow_mut().finish_loading(keys)?;
    shared.server.borrow_mut().state.persistence.saver.may_lack_writes &= !is_own_dump;
    if aof::is_name(&file) {
        // The counts cover only the dump at their start.
        tracing::info!(target: LOADED, "{file} is loaded");
        tracing::warn!(
            "append-only files are not updated: to go back, send SAVE, and start Redis with appendonly no"
        );
    } else {
        tracing::info!(target: LOADED, keys = loaded.keys, expired = loaded.expired, "{file} is loaded");
    }
    if loaded.unknown + loaded.modules > 0 {
        tracing::warn!(
            keys = loaded.unknown,
            modules = loaded.modules,
            "what this server does not have was left out"
        );
    }
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use super::{Keyspace, now_ms};
    use crate::testing::Bench;

    #[test]
    fn an_lrm_policy_still_ignores_reads_after_a_load() {
        let mut bench = Bench::new();
        assert_eq!(bench.run("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lrm"), "+OK");
        let keys = Keyspace::open(bench.server.keys.txn().backend().clone(), now_ms()).expect("the keys");
        bench.server.finish_loading(keys).expect("a load");
        bench.wait_for_size();
        bench.pass_to_system_time();
        assert_eq!(bench.run("SET k v"), "+OK");
        bench.pass(100_000);
        assert_eq!(bench.run("GET k"), "v");
        let idle = bench.run("OBJECT IDLETIME k");
        assert!(idle[1..].parse::<u64>().is_ok_and(|seconds| seconds >= 90), "{idle}");
    }
}
