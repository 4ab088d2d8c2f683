use std::sync::Arc;

use nokv_core::formats::CfId;
use nokv_core::formats::redis::Kind;
use nokv_core::write::WriteBatch;
use nokv_vfs_mem::MemFs;

use super::*;
use crate::store::effects::Notice;
use crate::store::embedded::Embedded;
use crate::testing::{database, database_with, keyspace, keyspace_with};
use nokv_db::Options;

/// Sets `key` in database 0 at `now`, as a command that writes.
fn set(keys: &mut Keyspace, now: u64, key: &str, expires_at: u64) {
    keys.begin(now);
    keys.starts(true);
    let slot = keys.slot(0, key.as_bytes()).expect("a slot");
    keys.put(slot, b"v".to_vec(), expires_at).expect("a put");
    keys.commit().expect("a commit");
}

/// Takes out what is due at `now`; gives the number, and events.
fn expire(keys: &mut Keyspace, now: u64) -> (usize, Vec<String>) {
    keys.begin(now);
    keys.effects().listened = Class(u32::MAX);
    let taken = keys.expire_due(usize::MAX).expect("keys that expire");
    keys.commit().expect("a commit");
    let told = |notice: &Notice| match notice {
        Notice::Event(event) => Some(format!("{} {}", event.name, String::from_utf8_lossy(&event.key))),
        Notice::Message { .. } => None,
    };
    (taken, keys.effects().notices.iter().filter_map(told).collect())
}

/// Keys of database 0, as soon as they are counted.
fn count(keys: &mut Keyspace) -> i64 {
    loop {
        match keys.counts().of(0).expect("a count") {
            Some(count) => return count,
            None => std::thread::yield_now(),
        }
    }
}

fn live(keys: &mut Keyspace, now: u64) -> i64 {
    keys.begin(now);
    let mut cursor = keys.keys(0, b"").expect("a scan");
    std::iter::from_fn(|| cursor.advance().expect("a key").then_some(1)).sum()
}

#[test]
fn a_transaction_reads_as_of_its_own_time_not_the_systems() {
    let mut keys = keyspace(&MemFs::new());
    // By the system's clock both are long over.
    set(&mut keys, 1_000, "k", 2_000);
    for (now, is_there) in [(1_000, true), (1_999, true), (2_000, false), (1_500, true)] {
        keys.begin(now);
        assert_eq!(keys.find(0, b"k").expect("a lookup").is_some(), is_there, "{now}");
        assert_eq!(keys.holds(0, b"k").expect("a lookup"), is_there, "{now}");
        assert_eq!(live(&mut keys, now), i64::from(is_there), "{now}");
    }
}

#[test]
fn expired_keys_are_subtracted_once_after_a_kill() {
    for (is_merged, is_down_long) in [(false, true), (true, true), (false, false), (true, false)] {
        let fs = MemFs::new();
        let mut keys = keyspace(&fs);
        (0..50).for_each(|i| set(&mut keys, 1_000, &format!("plain{i}"), 0));
        (0..200).for_each(|i| set(&mut keys, 1_000, &format!("timed{i}"), 2_000));
        let fs = fs.kill_clone();
        if is_merged {
            // By the system's clock they are over, and nobody holds the merge back.
            let db = database(&fs);
            db.flush().expect("a flush");
            db.compact_range(CfId::DEFAULT, None, None).expect("a merge");
            assert!(db.get_stored(CfId::DEFAULT, b"timed1").expect("a read").is_none());
        }
        let mut keys = keyspace(&fs);
        assert_eq!(count(&mut keys), 250);
        if !is_down_long {
            // Set again before the server gets to them: rows of merged ones cannot be found by their keys.
            set(&mut keys, 3_000, "timed7", 0);
            assert_eq!(count(&mut keys), 250 + i64::from(is_merged));
        }
        let (taken, told) = expire(&mut keys, 3_000);
        let is_again = i64::from(!is_down_long);
        assert_eq!(taken, 200 - usize::from(!is_down_long && !is_merged));
        assert_eq!(told.len(), 200 - usize::from(!is_down_long));
        assert!(is_down_long || !told.contains(&"expired timed7".to_owned()));
        assert_eq!(count(&mut keys), 50 + is_again);
        assert_eq!(live(&mut keys, 3_000), 50 + is_again);
        // Counted anew, it is the same.
        assert_eq!(count(&mut keyspace(&fs.kill_clone())), 50 + is_again);
    }
}

#[test]
fn compaction_keeps_expired_keys_until_expiry_deletes_them() {
    let fs = MemFs::new();
    let db = database(&fs);
    let backend = Arc::new(Embedded::new(db.clone()).expect("the families"));
    let mut keys = Keyspace::open(backend, 1_000).expect("the keys");
    set(&mut keys, 1_000, "k", 2_000);
    expire(&mut keys, 1_500);
    let merge = || {
        db.flush().expect("a flush");
        db.compact_range(CfId::DEFAULT, None, None).expect("a merge");
    };
    merge();
    keys.begin(1_999);
    assert!(keys.find(0, b"k").expect("a lookup").is_some());
    // Later ones go on being kept when the first is out.
    set(&mut keys, 1_999, "l", 3_000);
    assert_eq!(expire(&mut keys, 2_000), (1, vec!["expired k".to_owned()]));
    merge();
    keys.begin(2_999);
    assert!(keys.find(0, b"l").expect("a lookup").is_some());
}

#[test]
fn key_created_and_deleted_in_one_transaction_leaves_no_tombstone() {
    let mut keys = keyspace(&MemFs::new());
    set(&mut keys, 1_000, "old", 0);
    for (name, leaves_nothing) in [("new", true), ("old", false)] {
        keys.begin(1_000);
        keys.starts(true);
        for _ in 0..2 {
            let slot = keys.slot(0, name.as_bytes()).expect("a slot");
            keys.put(slot, b"w".to_vec(), 0).expect("a put");
            let slot = keys.slot(0, name.as_bytes()).expect("a slot");
            assert!(keys.remove(&slot).expect("a removal"));
            assert!(!keys.holds(0, name.as_bytes()).expect("a lookup"));
        }
        assert_eq!(keys.txn_ref().changes().is_empty(), leaves_nothing, "{name}");
        keys.commit().expect("a commit");
        assert_eq!(count(&mut keys), i64::from(leaves_nothing));
        assert_eq!(live(&mut keys, 1_000), i64::from(leaves_nothing));
    }
}

#[test]
fn compaction_before_the_keyspace_opens_keeps_expired_keys() {
    let fs = MemFs::new();
    let mut keys = keyspace(&fs);
    set(&mut keys, 1_000, "k", 2_000);
    for keep_expired in [true, false] {
        let db = database_with(&fs.kill_clone(), Options { keep_expired, ..Options::new("db") });
        db.flush().expect("a flush");
        db.compact_range(CfId::DEFAULT, None, None).expect("a merge");
        let mut keys = keyspace_with(db);
        keys.begin(1_999);
        assert_eq!(keys.find(0, b"k").expect("a lookup").is_some(), keep_expired);
    }
}

#[test]
fn a_key_of_another_program_counts_from_the_first_write_of_a_client() {
    let fs = MemFs::new();
    // A server has used the database, and then a library that did not keep its rows.
    let db = database(&fs);
    let mut server = keyspace_with(db.clone());
    set(&mut server, 1_000, "a", 0);
    let mut batch = WriteBatch::new();
    for key in [b"a", b"b", b"c"] {
        batch.put_expiring(CfId::DEFAULT, key, b"v", 2_000).expect("a put");
    }
    db.engine().write(&batch).expect("a write");
    let mut keys = keyspace(&fs.kill_clone());
    assert_eq!((count(&mut keys), live(&mut keys, 1_000)), (0, 3));
    set(&mut keys, 1_000, "a", 1_500);
    assert_eq!(count(&mut keys), 1);
    keys.begin(1_000);
    keys.starts(true);
    let slot = keys.slot(0, b"b").expect("a slot");
    assert!(keys.remove(&slot).expect("a removal"));
    keys.commit().expect("a commit");
    assert_eq!(count(&mut keys), 1);
    set(&mut keys, 3_000, "c", 0);
    assert_eq!(expire(&mut keys, 3_000).0, 1);
    assert_eq!((count(&mut keys), live(&mut keys, 3_000)), (1, 1));
}

#[test]
fn two_servers_of_one_store_never_give_two_collections_one_number() {
    let backend: Arc<dyn Backend> = Arc::new(Embedded::new(database(&MemFs::new())).expect("families"));
    let mut servers = [1, 2].map(|_| Keyspace::open(backend.clone(), 1_000).expect("a keyspace"));
    let mut numbers = std::collections::BTreeSet::new();
    for n in 0..3_000 {
        let keys = &mut servers[n % 2];
        keys.set_packing(false);
        keys.begin(1_000);
        let name = format!("set{n}");
        let mut set = keys.new_collection(0, name.as_bytes(), Kind::Set);
        assert!(numbers.insert(set.head.collection), "{} was taken", set.head.collection);
        set.head.count = 1;
        keys.save(&set).expect("a head");
        keys.commit().expect("a commit");
    }
}

#[test]
fn a_cleanup_deletes_the_expired_keys_of_an_abandoned_attempt() {
    let mut keys = keyspace(&MemFs::new());
    set(&mut keys, 1_000, "brief", 2_000);
    assert_eq!(expire(&mut keys, 1_500).0, 0);
    keys.begin(3_000);
    // The attempt fails in space 1, after it has passed the key in space 0.
    keys.txn().set(Table::Expiries, &nokv_core::formats::redis::expiry_key(1, 2_500, b"damaged"), Vec::new());
    keys.expect_expiry(1, 2_500);
    keys.expire_due(10).expect_err("a damaged row");
    assert_eq!(keys.next_due(), 2_000);

    let snapshot = keys.txn().backend().snapshot().expect("no error").expect("a snapshot");
    let mut fork = keys.fork_for_cleanup(snapshot, 3_000);
    assert_eq!(fork.expire_due(10).expect("keys that expire"), 1);
    fork.commit().expect("a commit");
    keys.absorb(&mut fork);
    assert_eq!((count(&mut keys), keys.next_due()), (0, u64::MAX));
}

#[test]
fn a_cleanup_that_does_not_commit_leaves_the_expiry_scan_where_it_was() {
    let mut keys = keyspace(&MemFs::new());
    set(&mut keys, 1_000, "brief", 2_000);
    assert_eq!(expire(&mut keys, 1_500).0, 0);
    let snapshot = keys.txn().backend().snapshot().expect("no error").expect("a snapshot");
    let mut fork = keys.fork_for_cleanup(snapshot, 3_000);
    assert_eq!(fork.expire_due(10).expect("keys that expire"), 1);
    keys.absorb(&mut fork);
    assert_eq!(keys.next_due(), 2_000);
    assert_eq!(expire(&mut keys, 3_000).0, 1);
}
