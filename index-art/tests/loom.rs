//! All schedules of writers and a reader on the radix tree, and all orders that the memory may show.
//! `RUSTFLAGS="--cfg loom" cargo test --release -p nokv-index-art --test loom`; other builds have none of it.
#![cfg(loom)]
#![allow(missing_docs)]

use std::sync::Arc;

use loom::thread;
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::{Cursor, MemIndex};
use nokv_index_art::Art;

/// At most so many threads are set aside while they could go on: the schedules without this bound are too
/// many.
fn model(preemptions: usize, run: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 50_000;
    builder.check(run);
}

fn entry(seq: u64, value: &[u8]) -> EntryRef<'_> {
    EntryRef { version: Version(7), seq: Seq(seq), kind: Kind::Put, meta: 0, expires_at: 0, value }
}

fn put(index: &Art, key: &[u8], seq: u64) {
    index.insert(KeyRef::new(CfId(0), key), &entry(seq, key));
}

/// The seqs at a key, newest first.
fn seqs(index: &Art, key: &[u8]) -> Vec<u64> {
    let entries = index.entries(KeyRef::new(CfId(0), key));
    entries.inspect(|entry| assert_eq!(entry.value, key)).map(|entry| entry.seq.0).collect()
}

/// All keys, in the order of a walk.
fn walk(index: &Arc<Art>) -> Vec<Vec<u8>> {
    let mut cursor = index.cursor();
    cursor.seek_first().unwrap();
    let mut keys = Vec::new();
    while cursor.valid() {
        let key = cursor.key().user_key.to_vec();
        assert_eq!(cursor.entry().unwrap().value, key);
        keys.push(key);
        cursor.next_key().unwrap();
    }
    keys
}

fn is_sorted(keys: &[Vec<u8>]) -> bool {
    keys.windows(2).all(|pair| pair[0] < pair[1])
}

#[test]
fn two_writers_of_one_key_make_one_node_and_a_reader_sees_whole_entries() {
    model(3, || {
        let index = Arc::new(Art::new(&(), 0));
        let writers: Vec<_> = (1..3)
            .map(|seq| {
                let index = index.clone();
                thread::spawn(move || put(&index, b"key", seq))
            })
            .collect();
        let early = seqs(&index, b"key");
        assert!(early.windows(2).all(|pair| pair[0] > pair[1]), "{early:?}");
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        assert_eq!(seqs(&index, b"key"), [2, 1]);
        assert_eq!(walk(&index), [b"key"]);
    });
}

#[test]
fn concurrent_writers_lose_no_key_and_a_walk_is_in_order() {
    model(3, || {
        let index = Arc::new(Art::new(&(), 0));
        put(&index, b"m", 1);
        let writers: Vec<_> = [b"a", b"b"]
            .map(|key| {
                let index = index.clone();
                thread::spawn(move || put(&index, key, 2))
            })
            .into_iter()
            .collect();
        let early = walk(&index);
        assert!(is_sorted(&early) && early.contains(&b"m".to_vec()), "{early:?}");
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        assert_eq!(walk(&index), [b"a", b"b", b"m"]);
    });
}

#[test]
fn a_growing_node_keeps_concurrent_inserts_below_it() {
    model(2, || {
        let index = Arc::new(Art::new(&(), 0));
        [b"aa", b"ba", b"ca", b"da"].into_iter().for_each(|key| put(&index, key, 1));
        let writers: Vec<_> = [b"ea", b"ab"]
            .map(|key| {
                let index = index.clone();
                thread::spawn(move || put(&index, key, 2))
            })
            .into_iter()
            .collect();
        let early = walk(&index);
        assert!(is_sorted(&early) && early.len() >= 4, "{early:?}");
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        assert_eq!(walk(&index), [b"aa", b"ab", b"ba", b"ca", b"da", b"ea"]);
    });
}

fn delete(index: &Art, key: &[u8], seq: u64) {
    let entry = EntryRef { version: Version::MAX, kind: Kind::Delete, ..entry(seq, key) };
    index.insert(KeyRef::new(CfId(0), key), &entry);
}

/// Puts a key whose entries are all of version MAX.
fn put_again(index: &Art, key: &[u8], seq: u64) {
    index.insert(KeyRef::new(CfId(0), key), &EntryRef { version: Version::MAX, ..entry(seq, key) });
}

/// Does a walk at `seq`, which leaves out what is deleted, come by this key?
fn comes_by(index: &Arc<Art>, key: &[u8], seq: u64) -> bool {
    let mut cursor = index.cursor();
    cursor.seek_first().unwrap();
    while cursor.valid() {
        if cursor.key().user_key == key {
            return true;
        }
        cursor.next_living(Seq(seq), None).unwrap();
    }
    false
}

#[test]
fn a_reinserted_key_is_seen_by_every_walk_that_begins_later() {
    model(3, || {
        let index = Arc::new(Art::new(&(), 0));
        for key in [b"a", b"b"] {
            delete(&index, key, 1);
        }
        for key in [b"ba", b"bb"] {
            delete(&index, key, 1);
        }
        let writer = {
            let index = index.clone();
            thread::spawn(move || put_again(&index, b"bb", 2))
        };
        // This one may mark what the writer is about to change.
        comes_by(&index, b"none", 1);
        writer.join().unwrap();
        assert!(comes_by(&index, b"bb", 2));
        assert!(comes_by(&index, b"bb", 2));
    });
}

#[test]
fn a_key_reinserted_below_two_deleted_marks_is_seen() {
    model(3, || {
        let index = Arc::new(Art::new(&(), 0));
        for key in [&b"a"[..], b"ba", b"bba", b"bbb"] {
            delete(&index, key, 1);
        }
        // It keeps the mark from the node above, and not from the one with the two keys.
        put_again(&index, b"bc", 1);
        comes_by(&index, b"none", 1);
        delete(&index, b"bc", 2);
        let writer = {
            let index = index.clone();
            thread::spawn(move || put_again(&index, b"bba", 3))
        };
        // This one may mark the node above, for the mark below it.
        comes_by(&index, b"none", 2);
        writer.join().unwrap();
        assert!(comes_by(&index, b"bba", 3));
    });
}
