//! How one store raises the cluster version on its disk.

use std::sync::{Arc, Mutex};

use nokv_db::{Db, Options, WriteBatch};
use nokv_proto::features::{NEWEST_VERSION, OLDEST_VERSION};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Init, RaftBatch, Request, StoreIdentity};
use nokv_raftstore::group::raft::RaftOptions;
use nokv_raftstore::rows;
use nokv_raftstore::store::{Event, Outbox, Store, StoreOptions};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

const CLUSTER: u64 = 77;
const OLD_VERSION: u32 = 5;

fn open(fs: &MemFs) -> Store<MemFs> {
    let engine = Options {
        mem_table_bytes: 64 << 10,
        wal_segment_bytes: 256 << 10,
        background_threads: false,
        ..Options::new("db")
    };
    let options = StoreOptions {
        id: 1,
        address: "store-1:1".to_owned(),
        others: Vec::new(),
        seed: 1,
        evaluator: None,
        raft: RaftOptions::of_node(),
        split_bytes: 1 << 20,
        history_ms: 60_000,
        zone: String::new(),
        no_data: false,
        level: NEWEST_VERSION,
        reserve_bytes: 0,
        split_load: 0,
    };
    Store::open(Db::open_on(fs.clone(), engine).expect("a database"), options).expect("a store")
}

fn step(store: &mut Store<MemFs>, event: Event) {
    store.step(Default::default(), event, &mut Outbox::default()).expect("a step");
}

fn identity(store: &Store<MemFs>) -> StoreIdentity {
    rows::identity(store.db()).expect("a read").expect("a member")
}

/// The disk of a cluster's only store, at `OLD_VERSION`.
fn old_disk() -> MemFs {
    let fs = MemFs::new();
    let mut store = open(&fs);
    let init = Init { cluster: CLUSTER, stores: vec![store.info()], ..Init::default() };
    step(&mut store, Event::Call(0, Request { command: Some(Command::Init(init)), ..Request::default() }));

    let mut batch = WriteBatch::new();
    rows::put_identity(&mut batch, &StoreIdentity { form: OLD_VERSION, ..identity(&store) }).expect("a row");
    store.db().apply(batch).expect("a write");
    store.db().flush().expect("a flush");
    fs.crash_clone(0, CrashMode::Posix, CrashImage::None)
}

#[test]
fn a_power_failure_at_any_call_of_the_raise_leaves_the_old_version_or_the_new() {
    let fs = old_disk();
    let mut store = open(&fs);
    let (before, replicas) = (identity(&store), store.groups().count());
    let images = Arc::new(Mutex::new(Vec::new()));
    let (taken, hooked) = (images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |seed, _, _| {
        let kept = [CrashImage::None, CrashImage::Random, CrashImage::All];
        taken
            .lock()
            .expect("no panic")
            .extend(kept.map(|kept| hooked.crash_clone(seed, CrashMode::Posix, kept)));
    }));
    store.raise_old_version().expect("a raise");
    fs.clear_call_hook();

    let mut found = std::collections::BTreeSet::new();
    for image in images.lock().expect("no panic").iter() {
        let mut store = open(image);
        found.insert(store.cluster_version());
        store.raise_old_version().expect("a raise");

        let store = open(&image.crash_clone(0, CrashMode::Posix, CrashImage::None));
        assert_eq!(identity(&store), StoreIdentity { form: OLDEST_VERSION, ..before });
        assert_eq!(store.groups().count(), replicas);
    }
    assert_eq!(Vec::from_iter(found), [OLD_VERSION, OLDEST_VERSION]);
}

#[test]
fn a_store_adopts_a_higher_version_from_a_batch_only_if_it_supports_it() {
    let mut store = open(&old_disk());
    for (level, expected) in
        [(NEWEST_VERSION + 1, OLD_VERSION), (NEWEST_VERSION, NEWEST_VERSION), (OLD_VERSION, NEWEST_VERSION)]
    {
        step(
            &mut store,
            Event::Raft(RaftBatch { cluster: CLUSTER, to_store: 1, level, ..RaftBatch::default() }),
        );
        assert_eq!([store.cluster_version(), identity(&store).form], [expected; 2], "a batch of {level}");
    }
}
