//! Converts engine errors into one-line messages: what failed, where, and what to do next.
//!
//! Used by all commands that operate on a directory. Only [`announce`] writes to the disk.

use std::path::Path;

use nokv_core::vfs::{IoErrorKind, join};
use nokv_core::wal::Cut;
use nokv_db::{Error, OpenReport};
use nokv_server::directory::{Contents, contents};
use nokv_vfs_std::StdFs;
use serde_json::Value as Json;

use crate::output::plural;
use crate::store::{Failure, Finding, Result};

const DAMAGE_ADVICE: &str =
    "keep a copy of the directory; nokv check lists all damage, nokv repair shows what can be saved";

/// What to do with a node that is damaged or repaired.
pub(crate) const NODE_DAMAGE_ADVICE: &str = "replace the node: start one with an empty directory and --join, then run \
     nokv cluster remove with the old id; only if no other node has its data, use nokv cluster recover";

/// Begins the advice for a database that a Redis server has open.
const HELD_BY_REDIS: &str = "it is a Redis server";

/// The lock file of a database.
const LOCK: &str = "LOCK";

/// A column family that exists only in the databases of cluster nodes.
pub(super) const NODE_FAMILY: &str = "nokv.peers";

/// Returns the directory path as UTF-8.
///
/// # Errors
/// Fails if the path is a file or is not UTF-8.
pub(crate) fn text_of(dir: &Path) -> Result<&str> {
    let place = || dir.display().to_string();
    if dir.exists() && !dir.is_dir() {
        return Err(Failure::new("this is not a directory", place(), "pass the directory that contains it"));
    }
    let next = "rename it: the name has to be UTF-8";
    dir.to_str().ok_or_else(|| Failure::new("the name is not UTF-8", place(), next))
}

pub(super) fn no_database(dir: &str) -> Failure {
    let next = "check --workdir; nokv set and nokv import create a database";
    Failure::new("there is no database here", dir, next)
}

/// Returns the first node address in the `cluster.json` of `dir`.
fn address_in(dir: &Path) -> Option<String> {
    let file: Json = serde_json::from_slice(&std::fs::read(dir.join("cluster.json")).ok()?).ok()?;
    file.get("pd")?.get(0)?.as_str().map(str::to_owned)
}

/// Returns a hint on how to reach the local cluster in `dir`.
fn ask_cluster(dir: &Path) -> String {
    let address = address_in(dir).unwrap_or_else(|| "HOST:PORT".to_owned());
    format!(
        "use --cluster {address} instead of --workdir; nokv cluster --workdir {} starts it",
        dir.display()
    )
}

/// Returns an error if the directory holds something other than a database.
pub(crate) fn not_a_database(dir: &str) -> Option<Failure> {
    let refuse = |what: &str, next: &str| Some(Failure::new(what, dir, next));
    match contents(Path::new(dir)) {
        Contents::Nothing | Contents::Database | Contents::DamagedDatabase => None,
        Contents::LocalCluster => refuse("this is the directory of a cluster", &ask_cluster(Path::new(dir))),
        Contents::UnfinishedRestore => {
            refuse("a restore into this directory is not finished", "run nokv restore again")
        }
        Contents::Server => refuse(
            "this is the directory of a Redis server",
            &format!("its database is in {}", join(dir, "nokv")),
        ),
        Contents::Backup => refuse("this is a backup of a database", "nokv restore turns it into a database"),
        Contents::ClusterBackup => {
            refuse("this is a backup of a cluster", "nokv cluster restore loads it into an empty cluster")
        }
        Contents::Foreign => refuse(
            "the directory holds other files and no database",
            "use a dedicated directory for the database",
        ),
    }
}

/// The error for a command that tries to access cluster records through one node's directory.
pub(crate) fn node_failure(dir: &Path) -> Failure {
    let next = match dir.parent().filter(|parent| address_in(parent).is_some()) {
        Some(parent) => ask_cluster(parent),
        None => "use --cluster with the address of a running node instead of --workdir".to_owned(),
    };
    let what = "this is the directory of one node of a cluster, and the records belong to the cluster";
    Failure::new(what, dir.display().to_string(), next)
}

/// Returns `Error::Locked` if a process has the database open.
pub(super) fn in_use(dir: &str) -> Option<Error> {
    let path = join(dir, LOCK);
    match StdFs::new().probe_lock(&path) {
        Err(error) if error.kind == IoErrorKind::WouldBlock => {
            let pid = u32::try_from(error.code).ok().filter(|pid| *pid != 0);
            Some(Error::Locked { file: path, pid })
        }
        // Any other problem with the lock file is reported by the next step.
        _ => None,
    }
}

/// Returns whether a cluster node has the database open. Its latest writes are then only in memory and in its
/// Raft log, which a read-only open does not apply.
pub(crate) fn is_running_node(dir: &str) -> bool {
    in_use(dir).is_some()
        && StdFs::new().lock_note(&join(dir, LOCK)).unwrap_or_default().starts_with("nokv://")
}

/// Records in the lock file the URL at which this process serves the database in `dir`.
pub(crate) fn announce(dir: &str, url: &str) {
    // Best effort: the URL only improves the error messages of other processes.
    let _ = StdFs::new().set_lock_note(&join(dir, LOCK), url);
}

/// Returns the hint for a database whose lock `file` is held by another process.
fn lock_holder_advice(file: &str, pid: Option<u32>) -> String {
    let kill = pid.map_or_else(String::new, |pid| format!(" (kill {pid})"));
    let note = StdFs::new().lock_note(file).unwrap_or_default();
    let ask = match note.split_once("://") {
        Some(("redis", at)) => format!("{HELD_BY_REDIS}, so use {} get KEY,", redis_cli(at, "")),
        Some(("rediss", at)) => format!("{HELD_BY_REDIS}, so use {} get KEY,", redis_cli(at, " --tls")),
        Some(("nokv", at)) => {
            format!("it is a node of a cluster, so use --cluster {at} instead of --workdir,")
        }
        _ => "if it is a Redis server, ask it with redis-cli; otherwise wait until it ends,".to_owned(),
    };
    format!("{ask} or stop it{kill}; stats, manifest, vlog and regions work while it runs")
}

/// Adapts the hint about a running Redis server to a command that copies the database.
pub(crate) fn advise_live_copy(mut failure: Failure) -> Failure {
    if failure.next.starts_with(HELD_BY_REDIS) {
        failure.next =
            format!("{HELD_BY_REDIS}: set nokv-backup, use nokv checkpoint --redis-addr, or stop it");
    }
    failure
}

/// Adapts that hint to `nokv take-over`.
pub(super) fn advise_live_take_over(mut failure: Failure) -> Failure {
    if failure.next.starts_with(HELD_BY_REDIS) {
        failure.next = format!("{HELD_BY_REDIS}: send it CONFIG SET nokv-backup ADDRESS, or stop it");
    }
    failure
}

/// Returns the `redis-cli` command line for a server at `HOST:PORT`.
fn redis_cli(at: &str, tls: &str) -> String {
    let (host, port) = at.rsplit_once(':').unwrap_or(("", at));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match host {
        "" | "127.0.0.1" | "0.0.0.0" | "::" => format!("redis-cli -p {port}{tls}"),
        host => format!("redis-cli -h {host} -p {port}{tls}"),
    }
}

/// Whether `dir` is known to be a cluster's node without opening its database.
pub(super) fn looks_like_node(dir: &str) -> bool {
    nokv_db::origin::is_of_node(&StdFs::new(), dir)
}

fn damage_advice(dir: &str) -> &'static str {
    if looks_like_node(dir) { NODE_DAMAGE_ADVICE } else { DAMAGE_ADVICE }
}

/// Whether the advice names `nokv repair`, which works only on a directory.
pub(crate) fn advises_repair(failure: &Failure) -> bool {
    failure.next.contains("nokv repair")
}

/// Converts an engine error for the database in `dir` into a [`Failure`].
pub(crate) fn failure(dir: &str, error: &Error) -> Failure {
    let beside = |next: &str| match in_use(dir) {
        Some(Error::Locked { pid, .. }) if pid != Some(std::process::id()) => format!(
            "{} has the database open and may have changed files meanwhile: run the command again, now or when \
             that process has ended; if it still fails, {next}",
            holder(pid)
        ),
        _ => next.to_owned(),
    };

    match error {
        Error::Io { file, source, .. } if source.kind == IoErrorKind::NoSpace => {
            Failure::new("the disk is full", file.clone(), "free some space, then run the same command again")
        }
        Error::Io { op, file, source } => {
            let next = match source.kind {
                IoErrorKind::PermissionDenied => "check the permissions of the file and its directory",
                IoErrorKind::TooManyFiles => "raise the limit of open files (ulimit -n)",
                IoErrorKind::NotFound if file.contains("MANIFEST-") && looks_like_node(dir) => {
                    NODE_DAMAGE_ADVICE
                }
                IoErrorKind::NotFound if file.contains("MANIFEST-") => {
                    "restore a backup, or see what nokv repair would do"
                }
                IoErrorKind::NotFound => "check the name",
                _ => "check the disk and the system log, then run the command again",
            };
            Failure::new(format!("cannot {op} ({source})"), file.clone(), beside(next))
        }
        Error::Corrupt { file, offset, what, is_missing } => {
            let (said, place) = if *is_missing {
                (format!("the database is damaged ({what})"), file.clone())
            } else {
                (format!("the file is damaged ({what})"), format!("{file} byte {offset}"))
            };
            Failure::new(said, place, beside(damage_advice(dir)))
        }
        Error::Unsupported { what, file } => {
            let next = "use a build that has the feature";
            Failure::new(format!("the file needs {what}, which this build does not have"), file.clone(), next)
        }
        Error::Locked { file, pid } => {
            let what = format!("{} has the database open", holder(*pid));
            Failure::new(what, file.clone(), lock_holder_advice(file, *pid))
        }
        Error::ReadOnly(cause) if cause.is_corrupt() => {
            Failure::new(error.to_string(), dir, beside(damage_advice(dir)))
        }
        Error::ReadOnly(_) => {
            Failure::new(error.to_string(), dir, "fix the cause, then run the command again")
        }
        Error::OutcomeUnknown(_) => Failure {
            is_unknown: true,
            ..Failure::new(error.to_string(), dir, "fix the cause, then run the command again")
        },
        Error::KeyTooLarge(_) | Error::ValueTooLarge(_) | Error::BatchTooLarge { .. } => {
            Failure::new(error.to_string(), dir, "shorten or remove this record")
        }
        other if other.may_retry() => Failure::new(other.to_string(), dir, "run the command again"),
        other => Failure::new(other.to_string(), dir, ""),
    }
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// Returns notes about torn tails that the open found in the WAL or the manifest.
pub(super) fn notes_of(dir: &str, report: &OpenReport, read_only: bool) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(cut) = &report.cut {
        notes.push(cut_note(dir, cut, read_only));
    }
    if let Some(at) = report.manifest_torn_at {
        notes.push(format!(
            "the last change of the manifest before an unclean shutdown is incomplete: {dir} manifest byte {at}: it is \
             ignored"
        ));
    }
    notes
}

pub(super) fn finding(dir: &str, error: &Error) -> Finding {
    match error {
        Error::Corrupt { file, offset, what, .. } => {
            Finding { file: file.clone(), offset: *offset, what: what.to_string() }
        }
        Error::Unsupported { what, file } => Finding {
            file: file.clone(),
            offset: 0,
            what: format!("needs {what}, which this build does not have"),
        },
        other => Finding { file: dir.to_owned(), offset: 0, what: other.to_string() },
    }
}

/// Describes the WAL tail that this open truncated or, if `read_only`, that the next open will truncate.
pub(super) fn cut_note(dir: &str, cut: &Cut, read_only: bool) -> String {
    let Cut { at, bytes, records, .. } = cut;
    let done = match (read_only, *records) {
        (true, 0) => "the next open for writing removes them",
        (true, _) => "the next open for writing removes them: copy the directory first if they matter",
        (false, _) => "they were removed",
    };
    format!(
        "the last writes before an unclean shutdown are incomplete: {dir}/wal segment {} offset {}: {} and {} after the \
         last synced write are ignored; {done}",
        at.segment,
        at.offset,
        plural(*bytes, "byte"),
        plural(*records, "whole record"),
    )
}

#[cfg(test)]
mod tests {
    use nokv_db::Vfs;

    use nokv_core::vfs::IoError;
    use nokv_core::wal::Position;

    use super::*;
    use crate::store::db::is_database;

    #[test]
    fn torn_tail_note_advises_a_copy_only_if_whole_records_follow() {
        let cut = |records| Cut {
            at: Position { segment: 1, offset: 64 },
            broken_at: Position { segment: 1, offset: 64 },
            what: "a record",
            bytes: 1,
            records,
        };
        let note = cut_note("db", &cut(1), true);
        assert!(note.contains("1 byte and 1 whole record after"), "{note}");
        assert!(note.ends_with("removes them: copy the directory first if they matter"), "{note}");
        let note = cut_note("db", &cut(0), true);
        let end =
            "0 whole records after the last synced write are ignored; the next open for writing removes them";
        assert!(note.ends_with(end), "{note}");
        assert!(cut_note("db", &cut(2), false).ends_with("they were removed"));
    }

    #[test]
    fn lock_error_explains_how_to_query_the_serving_process() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path().to_str().expect("text");
        let _held = StdFs::new().lock(&join(dir, LOCK)).expect("a free lock");
        let said = || in_use(dir).map(|locked| failure(dir, &locked)).expect("it is in use");
        let id = std::process::id();
        assert_eq!(said().what, format!("process {id} has the database open"));
        assert!(said().next.starts_with("if it is a Redis server, ask it with redis-cli"), "{}", said().next);
        for (url, call) in [
            ("redis://127.0.0.1:6380", "use redis-cli -p 6380 get KEY,"),
            ("redis://0.0.0.0:6380", "use redis-cli -p 6380 get KEY,"),
            ("redis://[::1]:7", "use redis-cli -h ::1 -p 7 get KEY,"),
            ("rediss://10.0.0.1:7", "use redis-cli -h 10.0.0.1 -p 7 --tls get KEY,"),
            ("nokv://127.0.0.1:20160", "use --cluster 127.0.0.1:20160 instead of --workdir,"),
        ] {
            announce(dir, url);
            assert_eq!(is_running_node(dir), url.starts_with("nokv"));
            assert!(said().next.contains(call), "{url}: {}", said().next);
            assert!(said().next.contains(&format!("(kill {id})")), "{}", said().next);
        }
    }

    #[test]
    fn a_full_disk_is_not_blamed_on_this_process() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path().to_str().expect("text");
        let _held = StdFs::new().lock(&join(dir, LOCK)).expect("a free lock");
        for kind in [IoErrorKind::NoSpace, IoErrorKind::Other] {
            let said = failure(dir, &Error::io("write", "db/wal/1.wal", IoError::new(kind)));
            assert!(!said.next.contains("process"), "{said}");
            assert_eq!(said.what == "the disk is full", kind == IoErrorKind::NoSpace, "{said}");
        }
    }

    #[test]
    fn errors_for_cluster_directories_point_to_the_cluster() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let node = dir.path().join("node-1");
        assert!(node_failure(&node).next.starts_with("use --cluster with the address"));
        let file = r#"{"pd": ["127.0.0.1:20160", "127.0.0.1:20161"]}"#;
        std::fs::write(dir.path().join("cluster.json"), file).expect("a writable directory");
        let cluster = not_a_database(dir.path().to_str().expect("text")).expect("it is none");
        for said in [node_failure(&node), cluster] {
            assert!(said.next.starts_with("use --cluster 127.0.0.1:20160 instead of --workdir"), "{said}");
        }
    }

    #[test]
    #[cfg(feature = "cluster")]
    fn node_family_name_matches_the_raft_store() {
        assert_eq!(NODE_FAMILY, nokv_raftstore::rows::FAMILY_NAME);
    }

    #[test]
    fn a_database_is_recognized_by_its_file_names() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(!is_database(dir.path()) && !is_database(&dir.path().join("none")));
        std::fs::create_dir(dir.path().join("CURRENT")).expect("a writable directory");
        assert!(!is_database(dir.path()), "a directory of that name");
        std::fs::write(dir.path().join("MANIFEST-000001"), "x").expect("a writable directory");
        assert!(is_database(dir.path()));
        let file = dir.path().join("MANIFEST-000001");
        assert_eq!(text_of(&file).unwrap_err().what, "this is not a directory");
        assert!(text_of(&dir.path().join("none")).is_ok());
    }
}
