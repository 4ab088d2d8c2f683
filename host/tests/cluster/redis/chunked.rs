//! Chunked strings of database 0, as other programs see them, and the promotion of chunked strings.

use nokv::cluster::backup::{BackupError, promote};
use nokv::core::formats::redis::{
    FAMILY_ELEMENTS, FAMILY_SYSTEM, Kind, SYSTEM_CHUNKS, chunked, expiry_value,
};
use nokv::{CfId, CoreApi, Db, IterOptions, Options};
use nokv_client::internal::Chunks;
use nokv_client::space::front::{ELEMENTS, EXPIRIES};

use super::colocated::RedisExt;
use crate::fixture::{Server, World, key, ok};

/// Writes a chunked string under another name, renames it to `s`, and returns its value.
fn write_chunked(server: &Server) -> String {
    let text = "x".repeat(20_000);
    let commands =
        format!("CONFIG SET nokv-chunk-all-databases yes;SET old {text};APPEND old end;RENAME old s");
    assert_eq!(server.connect().all(&commands), "+OK +OK :20003 +OK");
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
    let stored = client.wait(client.cluster().get(key("s"))).expect("a read").expect("a key");
    assert!(Chunks::of(&key("s"), &stored).is_some());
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
fn a_new_database_chunks_database_0_after_restarts_and_an_older_one_does_not() {
    for (is_older, setting, chunks) in [(false, "yes", 1), (true, "no", 0)] {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().to_str().expect("text");
        let run = |commands: &str| Server::start("--workdir", dir).connect().all(commands);
        assert_eq!(run("SET small 1"), "+OK");
        if is_older {
            let db = Db::open(Options::new(dir)).expect("the database");
            db.del_cf(db.cf(FAMILY_SYSTEM).expect("a family"), SYSTEM_CHUNKS).expect("a write");
            db.close().expect("a close");
        }

        let replies = run("SETRANGE s 20000 x;CONFIG GET nokv-chunk-all-databases");
        assert!(
            replies.starts_with(":20001") && replies.contains(&format!("databases {setting}")),
            "{replies}"
        );
        let db = Db::open(Options { read_only: true, ..Options::new(dir) }).expect("the database");
        assert_eq!(count_rows(&db, FAMILY_ELEMENTS), chunks);
        assert_library_joins(&db, b"s", 20_001);
    }
}

#[test]
fn promotion_stores_the_strings_that_were_chunked_by_default_whole() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().to_str().expect("text");
    let commands =
        "SETRANGE s 20000 x;SETRANGE expiring 20000 y;EXPIRE expiring 9000;SELECT 1;SETRANGE other 20000 z";
    assert_eq!(Server::start("--workdir", dir).connect().all(commands), ":20001 :20001 :1 +OK :20001");
    promote(&Options::new(dir), &mut |_| {}).expect("a promotion");

    let node = Db::open(Options { read_only: true, ..Options::new(dir) }).expect("the node");
    let mut rows = node.iter_stored(IterOptions::default()).expect("an iterator");
    rows.rewind().expect("a read");
    let (mut strings, mut chunks, mut heads) = (0, 0, 0);
    while let (Some(key), Some(entry)) = (rows.key(), rows.entry().expect("a read")) {
        strings += usize::from(entry.value.len() > 20_000 && entry.meta == 0);
        heads += usize::from(entry.meta == chunked::KIND as u8);
        chunks += usize::from(ELEMENTS.strip(key).is_some());
        if EXPIRIES.strip(key).is_some() {
            assert!(entry.value.ends_with(&expiry_value(Kind::String, 0)), "{entry:?}");
        }
        rows.next_entry().expect("a read");
    }
    assert_eq!((strings, heads, chunks), (2, 1, 1));
}
