//! Chunked strings of database 0, as other programs see them, and the promotion of chunked strings.

use nokv::cluster::backup::{BackupError, promote};
use nokv::cluster::space::family_span;
use nokv::core::formats::redis::FAMILY_ELEMENTS;
use nokv::{CfId, CoreApi, Db, IterOptions, Options};
use nokv_client::internal::Chunks;

use super::colocated::RedisExt;
use crate::fixture::{Server, World, key, ok};

/// Writes a chunked string under another name, renames it to `s`, and returns its value.
fn write_chunked(server: &Server) -> String {
    let text = "x".repeat(20_000);
    let commands = format!("SET old {text};APPEND old end;RENAME old s");
    assert_eq!(server.connect().all(&commands), "+OK :20003 +OK");
    text + "end"
}

fn assert_commands_join(flag: &str, store: &str, text: &str) {
    assert!(ok(&["get", "s", flag, store]) == format!("{text}\n").into_bytes());
    assert!(ok(&["scan", flag, store]) == format!("s\t{text}\n").into_bytes());
    assert!(String::from_utf8_lossy(&ok(&["export", "--format", "jsonl", flag, store])).contains(text));
}

#[test]
fn commands_on_a_directory_join_chunks_and_an_import_removes_them() {
    let root = tempfile::tempdir().expect("a directory");
    let [dir, file] = ["db", "new.tsv"].map(|name| root.path().join(name).display().to_string());
    let text = write_chunked(&Server::start("--workdir", &dir));
    let chunks = || {
        let db = Db::open(Options { read_only: true, ..Options::new(&dir) }).expect("the database");
        count_rows(&db, FAMILY_ELEMENTS)
    };
    assert_eq!(chunks(), 10);
    assert_commands_join("--workdir", &dir, &text);
    std::fs::write(&file, "s\tnew\n").expect("a file");
    ok(&["import", &file, "--workdir", &dir]);
    assert_eq!(chunks(), 0);
    assert_eq!(Server::start("--workdir", &dir).connect().all("GET s;DBSIZE"), "new :1");
}

#[test]
fn clients_of_a_cluster_join_chunks() {
    let world = World::for_redis(1);
    let (server, client) = (world.packing_server(), &world.client);
    let text = write_chunked(&server);
    let (cluster, keys) = (client.cluster(), [key("s")]);
    let stored = client.wait(cluster.stored(0, &keys)).expect("a read");
    assert!(Chunks::of(&keys[0], &stored[0]).is_some());

    let mut txn = client.wait(cluster.begin()).expect("a transaction");
    let all = family_span(CfId::DEFAULT, b"", b"", None).expect("a span");
    for value in [
        client.wait(cluster.get(key("s"))).expect("a read"),
        client.wait(cluster.get_many(&keys)).expect("a read").remove(0),
        client.wait(cluster.get_many_at(txn.start(), &keys)).expect("a read").remove(0),
        client.wait(cluster.scan(0, &all, 0)).expect("a read").pairs.remove(0).value,
        client.wait(txn.get(key("s"))).expect("a read"),
        client.wait(txn.scan(&all, 0)).expect("a read").pairs.remove(0).value,
    ] {
        assert!(value.is_some_and(|value| value.meta == 0 && value.value == text.as_bytes()));
    }

    assert_commands_join("--pd-addr", &world.addresses[0], &text);
    for value in [
        client.get(b"s").expect("a read").map(|entry| entry.value),
        client.snapshot().expect("a snapshot").get(CfId::DEFAULT, b"s").expect("a read"),
        client.begin().expect("a transaction").get(CfId::DEFAULT, b"s").expect("a read"),
        client.iter(IterOptions::default()).expect("an iterator").next().map(|pair| pair.expect("a read").1),
    ] {
        assert!(value.as_deref() == Some(text.as_bytes()));
    }
}

#[test]
fn promotion_refuses_an_oversized_chunked_string_and_starts_at_the_oldest_version() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().to_str().expect("text");
    let run = |commands: &str| Server::start("--workdir", dir).connect().all(commands);
    assert_eq!(run("SELECT 2;SETRANGE huge 9000000 x;SETRANGE fits 20000 x"), "+OK :9000001 :20001");
    let refused = promote(&Options::new(dir), &mut |_| {});
    assert!(matches!(&refused, Err(BackupError::Unfit(why)) if why.contains("huge")), "{refused:?}");
    assert_eq!(run("SELECT 2;DEL huge"), "+OK :1");
    promote(&Options::new(dir), &mut |_| {}).expect("a promotion");
    let node = Db::open(Options { read_only: true, ..Options::new(dir) }).expect("the node");
    assert_eq!(nokv_raftstore::rows::identity(&node).expect("a read").expect("an identity").form, 8);
}

fn count_rows(db: &Db, family: &str) -> usize {
    let cf = db.cf(family).expect("a family");
    db.iter(IterOptions { cf, ..IterOptions::default() }).expect("an iterator").count()
}

/// Every way to read the first key gives a plain string of `len` bytes.
fn assert_library_joins(db: &Db, key: &[u8], len: usize) {
    let entry = db.get_entry(CfId::DEFAULT, key).expect("a read").expect("the key");
    assert_eq!((entry.meta, entry.value.len()), (0, len));

    let mut iter = db.iter(IterOptions::default()).expect("an iterator");
    iter.rewind().expect("a read");
    assert_eq!((iter.meta(), iter.entry().expect("a read")), (Some(0), Some(entry.clone())));

    let snapshot = db.snapshot().expect("a snapshot");
    let mut versions = db.versions(&snapshot, CfId::DEFAULT, key, None).expect("an iterator");
    let version = versions.next().expect("a version").expect("a read");
    assert_eq!((version.meta, version.value), (0, entry.value));
}

#[test]
fn database_0_is_chunked_whatever_the_setting_says() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().to_str().expect("text");
    let commands = "CONFIG SET nokv-chunk-all-databases no;SETRANGE s 20000 x";
    assert_eq!(Server::start("--workdir", dir).connect().all(commands), "+OK :20001");

    let db = Db::open(Options { read_only: true, ..Options::new(dir) }).expect("the database");
    assert_eq!(count_rows(&db, FAMILY_ELEMENTS), 1);
    assert_library_joins(&db, b"s", 20_001);
}
