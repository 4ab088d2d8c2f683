//! Runs every command that takes a database directory on every kind of directory.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use nokv_core::formats::redis::{FAMILY_SYSTEM, SYSTEM_LOAD};

/// Each kind of directory, and the words with which a command usually refuses it.
const KINDS: &[(&str, &str)] = &[
    ("missing", "there is no database here"),
    ("empty", "there is no database here"),
    ("file", "this is not a directory"),
    ("foreign", "other files and no database"),
    ("database", "a standalone database"),
    ("checkpoint", "a standalone database"),
    ("server", "the directory of a Redis server"),
    ("damaged", "damage"),
    ("restoring", "is not finished"),
    ("loading", "loaded only a part of dump.rdb"),
    ("node", "node"),
    ("cluster", "the directory of a cluster"),
    ("backup", "a backup of a database"),
    ("cluster-backup", "a backup of a cluster"),
];

const READABLE: &str = "database checkpoint server node";
/// Commands that return no records also take partial data.
const INSPECTABLE: &str = "database checkpoint server node loading";
const STANDALONE: &str = "database checkpoint server";
const WRITABLE: &str = "missing empty database checkpoint server";

const CLUSTER: &str = "cluster --nodes 1 --redis-addr 127.0.0.1:0 --workdir";

/// A command without its last argument, the kinds that it accepts, and its own words for a refusal.
const COMMANDS: &[(&str, &str, &[&str])] = &[
    ("get k --workdir", READABLE, &[]),
    ("scan --workdir", READABLE, &[]),
    ("export --format tsv --workdir", READABLE, &[]),
    ("stats --workdir", INSPECTABLE, &[]),
    ("top --once --workdir", INSPECTABLE, &[]),
    ("manifest --workdir", INSPECTABLE, &[]),
    ("vlog --workdir", INSPECTABLE, &[]),
    ("regions --workdir", INSPECTABLE, &[]),
    ("check --workdir", READABLE, &["finish the load first"]),
    ("compact --workdir", INSPECTABLE, &[]),
    ("checkpoint out --workdir", READABLE, &[]),
    ("repair --workdir", "database checkpoint server node loading damaged", &[]),
    ("take-over --workdir", "database checkpoint server node loading cluster", &[]),
    ("del k --workdir", STANDALONE, &[]),
    ("backup out --workdir", STANDALONE, &[]),
    ("flash build out --capacity 1MiB --ram 20KiB --write-size 4 --workdir", STANDALONE, &[]),
    ("cluster promote --workdir", STANDALONE, &[]),
    ("set k v --workdir", WRITABLE, &[]),
    ("import ../file --format tsv --workdir", WRITABLE, &[]),
    ("workload --ops 1 --workdir", WRITABLE, &[]),
    ("restore ../backup --workdir", "missing empty", &["into a new directory"]),
    (
        "restore --workdir out",
        "backup",
        &["no checkpoint or backup", "a database already", "list d", "cluster restore"],
    ),
    ("backups", "backup", &["no finished backup", "list d"]),
    ("wal verify", "", &["no log segments", "cannot list"]),
    ("redis --addr 127.0.0.1:0 --workdir", "missing empty database checkpoint server loading", &[]),
    ("redis --addr 127.0.0.1:0 --dir", "missing empty database checkpoint server loading foreign", &[]),
    ("serve --addr 127.0.0.1:0 --workdir", "missing empty node", &["a standalone database"]),
    ("pd --addr 127.0.0.1:0 --workdir", "missing empty", &["a standalone database"]),
    (CLUSTER, "missing empty foreign cluster", &["a single database or node", "File exists"]),
];

/// Runs a command, and returns its message if it fails. A server is stopped as soon as it has started.
fn run(dir: &Path, line: &str) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(line.split(' ')).current_dir(dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    let mut greeting = String::new();
    if line.contains("-addr ") {
        BufReader::new(child.stdout.as_mut().expect("a pipe")).read_line(&mut greeting).expect("text");
    }
    let has_started = !greeting.is_empty();
    if has_started {
        Command::new("kill").arg(child.id().to_string()).status().expect("kill runs");
    }
    let output = child.wait_with_output().expect("it ends");
    if has_started || output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Creates one directory of each kind in `root`.
fn create_kinds(root: &Path) {
    fs::create_dir(root.join("empty")).expect("a directory");
    for file in [
        "file",
        "foreign/notes",
        "server/notes",
        "restoring/RESTORING-1",
        "cluster-backup/backup-000001.manifest",
    ] {
        let path = root.join(file);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, "k\tv\n").expect("a file");
    }
    for line in [
        "set k v --workdir database",
        "set k v --workdir server/nokv",
        "set k v --workdir damaged",
        "set k v --workdir node",
        "cluster promote --workdir node",
        "checkpoint checkpoint --workdir database",
        "backup backup --workdir database",
    ] {
        run(root, line).expect(line);
    }
    run(root, &format!("{CLUSTER} cluster")).expect("a cluster");
    let db = nokv::Db::open(nokv::Options::new(root.join("loading"))).expect("a database");
    db.set(b"k", b"v").expect("a write");
    let system = db.create_cf(FAMILY_SYSTEM).expect("a family");
    db.set_cf(system, SYSTEM_LOAD, b"dump.rdb").and_then(|()| db.close()).expect("a write");
    // The manifest and `CURRENT` are lost; the tables and the log are in subdirectories.
    for entry in fs::read_dir(root.join("damaged")).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_file() {
            fs::remove_file(path).expect("a writable directory");
        }
    }
}

#[test]
fn every_command_accepts_a_directory_or_says_what_it_holds() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let root = root.path();
    create_kinds(root);
    let mut wrong = Vec::new();
    for &(command, accepted, own_words) in COMMANDS {
        for &(kind, words) in KINDS {
            let dir = tempfile::tempdir_in(root).expect("a temporary directory");
            if kind != "missing" {
                let copied =
                    Command::new("cp").arg("-R").arg(root.join(kind)).arg(dir.path().join("d")).status();
                assert!(copied.expect("cp runs").success());
            }
            if (command, kind) == (CLUSTER, "cluster") {
                run(dir.path(), "take-over --workdir d").expect("the copy replaces its original");
            }
            let is_accepted = accepted.split(' ').any(|name| name == kind);
            let result = run(dir.path(), &format!("{command} d"));
            let is_right = match &result {
                Ok(()) => is_accepted,
                Err(_) if is_accepted => false,
                Err(said) => said.contains(words) || own_words.iter().any(|own| said.contains(*own)),
            };
            let is_unrelated = matches!(kind, "foreign" | "server");
            let is_node = command.starts_with("serve ") || command.starts_with("pd ");
            if is_node && is_unrelated && dir.path().join("d/LOCK").exists() {
                wrong.push(format!("{command} {kind}: left a lock file"));
            }
            if !is_right {
                wrong.push(format!("{command} {kind}: {result:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Version 0.6.0 created servers and clusters inside backups.
#[test]
fn existing_data_beside_a_backup_is_served() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let root = root.path();
    create_kinds(root);
    for (command, kind) in [("redis --addr 127.0.0.1:0 --dir", "server"), (CLUSTER, "cluster")] {
        fs::write(root.join(kind).join("backup-000001.manifest"), "").expect("a file");
        run(root, &format!("{command} {kind}")).expect(command);
    }
}

#[test]
fn serve_names_the_subdirectory_of_a_promoted_server() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let root = root.path();
    fs::create_dir(root.join("d")).expect("a directory");
    run(root, "set k v --workdir d/nokv").expect("a database");
    run(root, "cluster promote --workdir d").expect("a node");
    let said = run(root, "serve --addr 127.0.0.1:0 --workdir d").expect_err("a refusal");
    assert!(said.contains("use --workdir d/nokv"), "{said}");
}

#[test]
fn a_command_for_one_database_says_what_to_do_for_a_cluster() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let root = root.path();
    create_kinds(root);
    for (command, kind, hint) in [
        ("stats", "cluster", "nokv cluster status"),
        ("compact", "cluster", "the directory of one node"),
        ("backup out", "cluster", "nokv cluster backup"),
        ("backup out", "node", "nokv cluster backup"),
        ("cluster promote", "cluster", "needs no promotion"),
    ] {
        for line in [format!("{command} --workdir {kind}"), format!("{command} --cluster 127.0.0.1:0")] {
            let said = run(root, &line).expect_err("a refusal");
            assert!(said.contains(hint), "{line}: {said}");
        }
    }
}
