//! Implements [`Backend`] for databases in local directories.
//!
//! 1. Commands that only read open the database read-only, which writes nothing and takes no lock. Records
//!    are read only if no process has the database open. [`Backend::look`] also works while one has: it
//!    retries if the files change underneath it.
//! 2. Every error becomes one line: what failed, where, and what to do next.

mod advice;
mod failures;
#[cfg(feature = "cluster")]
mod key_names;
#[cfg(unix)]
mod modes;
#[cfg(feature = "redis")]
pub(crate) mod redis_data;
#[cfg(feature = "cluster")]
mod replicas;
#[cfg(feature = "cluster")]
mod stopped;
mod store;

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use nokv_core::formats::redis;
use nokv_core::manifest::probe;
use nokv_core::vfs::Vfs;
use nokv_core::wal::{self, EndState};
use nokv_db::origin::Origin;
use nokv_db::{Db, Error, Options, repair};
use nokv_server::directory::{Contents, contents};
pub(crate) use nokv_server::directory::{is_database, locate};
use nokv_vfs_std::StdFs;
use serde_json::{Value as Json, json};

use super::{
    Access, Backend, CheckReport, Failure, RepairReport, RepairStep, Result, Store, WalEnd, WalRecord,
};
use crate::output::progress::Progress;
#[cfg(feature = "cluster")]
pub(crate) use failures::{NODE_DAMAGE_ADVICE, announce};
pub(crate) use failures::{
    advise_live_copy, advises_repair, failure, is_running_node, node_failure, not_a_database, text_of,
};
use failures::{cut_note, finding, in_use, no_database, notes_of};
#[cfg(feature = "cluster")]
pub(crate) use key_names::{is_internal_value, key_text};
#[cfg(feature = "cluster")]
pub(crate) use replicas::replicas;
#[cfg(feature = "cluster")]
pub(crate) use stopped::{open_survivors, range_text};
pub use store::FileStore;

/// How long [`Backend::look`] retries while another process keeps changing the files.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between retries grows by this step, up to `BACKOFF_MAX`.
const BACKOFF_STEP: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The backend for databases in local directories.
#[derive(Debug, Default)]
pub struct Files;

/// Returns the names, sizes and modification times of the top-level files, to detect changes by another
/// process.
fn stamp(dir: &str) -> Vec<(std::ffi::OsString, u64, Option<SystemTime>)> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let of = |entry: std::fs::DirEntry| {
        let meta = entry.metadata().ok()?;
        Some((entry.file_name(), meta.len(), meta.modified().ok()))
    };
    let mut stamp: Vec<_> = entries.flatten().filter_map(of).collect();
    stamp.sort();
    stamp
}

/// Returns whether the database has a Redis replication position. A master may then still extend a TTL.
fn follows_a_master(db: &Db) -> std::result::Result<bool, Error> {
    let Some(system) = db.cf(redis::FAMILY_SYSTEM) else { return Ok(false) };
    Ok(db.get_cf(system, redis::SYSTEM_MASTER)?.is_some())
}

/// Returns whether `dir` holds a database. Fails if it holds something else, or if `CURRENT` is damaged.
fn has_database(dir: &str) -> Result<bool> {
    probe(&StdFs::new(), dir).map_err(|e| not_a_database(dir).unwrap_or_else(|| failure(dir, &e)))
}

/// Fails, and says what `dir` holds instead, unless it holds a database.
pub(crate) fn require_database(dir: &Path) -> Result<()> {
    let dir = text_of(dir)?;
    if has_database(dir)? { Ok(()) } else { Err(no_database(dir)) }
}

/// Fails if `dir` holds a backup and no database. A server would start empty there, and seem to serve the
/// backup.
#[cfg(any(feature = "redis", feature = "cluster"))]
pub(crate) fn refuse_backup(dir: &Path) -> Result<()> {
    if matches!(contents(dir), Contents::Backup | Contents::ClusterBackup)
        && let Some(refusal) = not_a_database(text_of(dir)?)
    {
        return Err(refusal);
    }
    Ok(())
}

/// Creates a temporary directory for a database, which only its owner can enter.
pub(crate) fn private_temporary_dir() -> std::io::Result<tempfile::TempDir> {
    let mut builder = tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder.prefix("nokv-").tempdir()
}

/// Lets the copy in `dir` replace its original. In a local cluster, it does so for each node.
pub(crate) fn take_over(dir: &Path) -> Result<()> {
    if contents(dir) == Contents::LocalCluster {
        let name = text_of(dir)?;
        let entries =
            StdFs::new().list(name).map_err(|error| failure(name, &Error::io("list", name, error)))?;
        let is_node = |name: &str| name.strip_prefix("node-").is_some_and(|id| id.parse::<u64>().is_ok());
        let nodes = entries.iter().filter(|entry| is_node(&entry.name)).map(|entry| dir.join(&entry.name));
        return nodes
            .filter(|node| contents(node) != Contents::Nothing)
            .try_for_each(|node| take_over(&node));
    }

    require_database(dir)?;
    let dir = text_of(dir)?;
    let fs = StdFs::new();
    if failures::looks_like_node(dir)
        && fs.size(&nokv_core::vfs::join(dir, nokv_core::engine::REPAIRED_FILE)).is_ok()
    {
        return Err(Failure::new("a repaired node cannot run again", dir, failures::NODE_DAMAGE_ADVICE));
    }
    let path = nokv_core::vfs::join(dir, "LOCK");
    let _lock = fs
        .lock(&path)
        .map_err(|error| failure(dir, &in_use(dir).unwrap_or_else(|| Error::io("lock", &path, error))))
        .map_err(failures::advise_live_take_over)?;
    // A copy that no server has seen yet gets its marker, so that it protects its replicas all the same.
    if !failures::looks_like_node(dir) {
        Origin::of(&fs, dir, "").map_err(|error| failure(dir, &error))?;
    }
    Origin::Successor.record(&fs, dir, "").map_err(|error| failure(dir, &error))
}

/// Opens a database in any state. Commands that return its records ask [`Store::check_loaded`] first.
pub(crate) fn open_read_only(dir: &str) -> std::result::Result<Db, Error> {
    let mut options = Options::new(dir);
    options.read_only = true;
    options.create_if_missing = false;
    #[cfg(feature = "redis")]
    nokv_server::memory::fit_to_cgroup(&mut options);
    Db::open(options).inspect(Db::allow_partial)
}

impl Backend for Files {
    type Store = FileStore;

    fn open(&self, dir: &Path, access: Access) -> Result<FileStore> {
        self.open_with(dir, access, &Options::default())
    }

    fn open_with(&self, dir: &Path, access: Access, options: &Options) -> Result<FileStore> {
        let dir = text_of(dir)?;
        if !has_database(dir)? && !access.creates() {
            return Err(no_database(dir));
        }
        if access == Access::Read
            && let Some(locked) = in_use(dir)
        {
            return Err(failure(dir, &locked));
        }

        let db = if matches!(access, Access::Read | Access::Look) {
            open_read_only(dir)
        } else {
            let mut options = Options { work_dir: dir.into(), keep_expired: true, ..options.clone() };
            options.create_if_missing = access.creates();
            if access != Access::Serve {
                // A one-off command is too short for background value-log GC; `compact` runs GC explicitly.
                options.value_log_gc_interval = Duration::ZERO;
                #[cfg(feature = "redis")]
                nokv_server::memory::fit_to_cgroup(&mut options);
            }
            Db::open(options).and_then(|db| {
                db.allow_partial();
                // A Redis server deletes expired keys itself, because it has to subtract their sizes.
                if access != Access::Serve && !follows_a_master(&db)? {
                    db.keep_expired_from(u64::MAX);
                }
                Ok(db)
            })
        };
        Ok(FileStore { db: db.map_err(|e| failure(dir, &e))?, dir: dir.to_owned() })
    }

    fn look(&self, dir: &Path, ask: &dyn Fn(&FileStore) -> Result<Json>) -> Result<Json> {
        let name = text_of(dir)?;
        let started = Instant::now();
        let mut pause = BACKOFF_STEP;
        loop {
            let before = stamp(name);
            let answer = self.open(dir, Access::Look).and_then(|store| {
                let value = ask(&store)?;
                store.close()?;
                Ok(value)
            });
            let is_changing = || in_use(name).is_some() || stamp(name) != before;
            if answer.is_ok() || started.elapsed() >= RETRY_TIMEOUT || !is_changing() {
                return answer;
            }
            // Back off: the other process may be in the middle of a burst of writes.
            std::thread::sleep(pause);
            pause = (pause + BACKOFF_STEP).min(BACKOFF_MAX);
        }
    }

    fn check(&self, dir: &Path, progress: &Progress) -> Result<CheckReport> {
        let dir = text_of(dir)?;
        let mut summary = json!({});
        let mut notes = Vec::new();
        let mut log = json!({});
        if let Some(locked) = in_use(dir) {
            return Err(failure(dir, &locked));
        }

        let opened = match probe(&StdFs::new(), dir) {
            Ok(false) => return Err(no_database(dir)),
            Ok(true) => open_read_only(dir),
            Err(error) => not_a_database(dir).map_or(Ok(Err(error)), Err)?,
        };

        let mut of_redis = CheckReport { damage: Vec::new(), summary: json!({}), notes: Vec::new() };
        let report = opened.and_then(|db| {
            let total = db.stats().table_bytes();
            let opened = db.engine().open_report();
            notes = notes_of(dir, opened, true);
            log = json!({
                "log_segments": opened.replayed_segments,
                "log_records": opened.replayed_records,
                "log_bytes": opened.replayed_bytes,
            });
            let mut done = 0;
            let report = db.engine().check(&mut |bytes| {
                done += bytes;
                progress.at(done, Some(total));
            })?;
            // Damaged files would fail the reads.
            if report.problems.is_empty() {
                of_redis.damage.extend(advice::on_state(&db)?);
                #[cfg(feature = "redis")]
                redis_data::add_check(&mut of_redis, |report| redis_data::check(&db, report))?;
            }
            db.close()?;
            Ok(report)
        });

        let problems = match report {
            Ok(report) => {
                summary["tables"] = report.tables.into();
                summary["entries"] = report.entries.into();
                summary["separate_values"] = report.values.into();
                summary["checked_bytes"] = report.bytes.into();
                // The open has already verified the checksums of all unflushed WAL records.
                for more in [log, of_redis.summary] {
                    if let (Some(fields), Json::Object(more)) = (summary.as_object_mut(), more) {
                        fields.extend(more);
                    }
                }
                report.problems
            }
            Err(error @ (Error::Corrupt { .. } | Error::Unsupported { .. })) => {
                // The open failed, so nothing beyond this error was checked.
                summary["opens"] = false.into();
                vec![error]
            }
            Err(error) => return Err(failure(dir, &error)),
        };

        notes.extend(of_redis.notes);
        #[cfg(unix)]
        notes.extend(modes::note(dir));
        let damage = problems.iter().map(|e| finding(dir, e)).chain(of_redis.damage).collect();
        Ok(CheckReport { damage, summary, notes })
    }

    fn advice_on_damage(&self, dir: &Path) -> &'static str {
        advice::on_damage(&dir.to_string_lossy())
    }

    fn repair(&self, dir: &Path, apply: bool, _: &Progress) -> Result<RepairReport> {
        let dir = text_of(dir)?;
        let fs = StdFs::new();
        match probe(&fs, dir) {
            Ok(false) => return Err(no_database(dir)),
            Err(_) => not_a_database(dir).map_or(Ok(()), Err)?,
            Ok(true) => {}
        }

        let plan = repair::plan(&fs, dir).map_err(|e| failure(dir, &e))?;
        let applied = apply && !plan.is_empty();
        let notes = if plan.is_empty() {
            // Recovery that a normal open performs is reported as a note, not as a repair step.
            let opened = open_read_only(dir).map_err(|e| failure(dir, &e))?;
            notes_of(dir, opened.engine().open_report(), true)
        } else {
            plan.cut.iter().map(|cut| cut_note(dir, cut, true)).chain(advice::before_repair(dir)).collect()
        };

        if applied {
            repair::apply(&fs, dir, &plan).map_err(|e| failure(dir, &e))?;
        }
        let step = |s: &repair::RepairStep| RepairStep {
            file: s.file.clone(),
            what: s.what.clone(),
            lost: s.lost.clone(),
        };
        #[cfg_attr(not(feature = "redis"), expect(unused_mut, reason = "only the Redis repair adds to it"))]
        let mut report = RepairReport { steps: plan.steps.iter().map(step).collect(), applied, notes };

        #[cfg(feature = "redis")]
        if applied || plan.is_empty() {
            redis_data::add_repair(dir, apply, &mut report).map_err(|e| failure(dir, &e))?;
        }
        Ok(report)
    }

    fn wal_dump(
        &self,
        dir: &Path,
        extension: &str,
        visit: &mut dyn FnMut(&WalRecord<'_>) -> Result<()>,
    ) -> Result<WalEnd> {
        let dir = text_of(dir)?;
        let fs = StdFs::new();
        fs.list(dir).map_err(|e| failure(dir, &Error::io("list", dir, e)))?;
        let mut dump = wal::dump(fs, dir, extension).map_err(|e| failure(dir, &e))?;

        while let Some(record) = dump.next().map_err(|e| failure(dir, &e))? {
            visit(&WalRecord {
                segment: record.position.segment,
                offset: record.position.offset,
                log_index: record.log_index,
                data: record.payload,
            })?;
        }

        Ok(match dump.end_state() {
            EndState::Clean if dump.segments().is_empty() => WalEnd::Empty,
            EndState::Clean => WalEnd::Clean,
            EndState::TornTail { segment, offset, what, .. } => {
                WalEnd::Torn { segment: *segment, offset: *offset, what: (*what).to_owned() }
            }
            EndState::Damage { segment, offset, what, whole_records_behind } => WalEnd::Damage {
                segment: *segment,
                offset: *offset,
                what: (*what).to_owned(),
                whole_behind: *whole_records_behind,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nokv_db::{CfId, Expiry};

    #[test]
    fn compaction_drops_expired_keys_except_on_a_redis_replica() {
        for is_replica in [true, false] {
            let dir = tempfile::tempdir().expect("a directory");
            let options = Options { keep_expired: true, ..Options::new(dir.path()) };
            let db = Db::open(options).expect("a database");
            if is_replica {
                let system = db.create_cf(redis::FAMILY_SYSTEM).expect("a family");
                db.set_cf(system, redis::SYSTEM_MASTER, b"history").expect("a write");
            }
            db.set_with_ttl(b"k", b"v", Expiry::At(1)).expect("a write");
            db.close().expect("closed");
            drop(db);
            let store = Files.open_with(dir.path(), Access::Write, &Options::default()).expect("opens");
            // With keys on both sides, so that there is something to merge.
            for key in [b"a", b"z"] {
                store.db.set(key, b"v").expect("a write");
            }
            store.db.compact_range(CfId::DEFAULT, None, None).expect("a merge");
            let is_there = store.db.get_stored(CfId::DEFAULT, b"k").expect("a read").is_some();
            assert_eq!(is_there, is_replica);
        }
    }
}
