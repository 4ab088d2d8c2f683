//! The asynchronous Rust client, with the examples of the guide.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join_all;
use nokv::cluster::AsyncClient;
use nokv::{CfId, CoreApi, Expiry, IterOptions};

use super::program::{follow, lock, transfer};
use super::*;
use crate::fixture::{client_options, until};

const CF: CfId = CfId::DEFAULT;

#[test]
fn the_guide_shows_the_examples_that_run() {
    let (_header, program) = include_str!("program.rs").split_once("\n\n").expect("code");
    assert!(include_str!("../../../../docs/programs.md").contains(program));
}

#[test]
fn the_examples_of_the_guide_work_in_tasks() {
    let world = two_regions(1);
    block_on(async {
        let db = AsyncClient::new(&world.addresses, client_options(30_000)).expect("a client");
        db.set(CF, "ada", 10_i64.to_be_bytes()).await.expect("a write");
        let spawn = |db: AsyncClient| tokio::spawn(async move { transfer(&db, "ada", "zoe", 3).await });
        let moved = join_all((0..6).map(|_| spawn(db.clone()))).await;
        assert_eq!(moved.into_iter().filter(|moved| matches!(moved, Ok(Ok(true)))).count(), 3);
        assert_eq!(db.get(CF, "zoe").await.expect("a read").expect("a value").value[..], 9_i64.to_be_bytes());

        let spawn = |db: AsyncClient| tokio::spawn(async move { lock(&db, "leader").await });
        let tokens = join_all((0..4).map(|_| spawn(db.clone()))).await;
        let tokens = Vec::from_iter(
            tokens.into_iter().filter_map(|token| token.expect("no panic").expect("an answer")),
        );
        let held = db.get(CF, "leader").await.expect("a read").expect("the lock");
        assert!(tokens == [held.seq] && held.expires_at.is_some());

        db.set(CF, "config/old", "1").await.expect("a write");
        let cache = Arc::new(Mutex::default());
        let (reader, filled) = (db.clone(), cache.clone());
        tokio::spawn(async move { follow(&reader, &filled).await });
        let has = async |key: &str| {
            while !cache.lock().expect("no panic").keys().eq([key.as_bytes()]) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        has("config/old").await;
        db.set(CF, "config/new", "2").await.expect("a write");
        db.del(CF, "config/old").await.expect("a write");
        has("config/new").await;
    });
}

#[test]
fn a_blocking_transaction_sets_a_ttl_on_a_directory_and_on_a_cluster() {
    let world = two_regions(1);
    let db = nokv::Db::open(nokv::Options::new(world.dir.path().join("embedded"))).expect("a database");
    for db in [&db as &dyn CoreApi, &world.client] {
        let mut tx = db.begin().expect("a transaction");
        tx.set_with_ttl(CF, b"lease", b"me", Expiry::In(Duration::from_secs(600))).expect("a write");
        tx.set_with_ttl(CF, b"past", b"me", Expiry::At(1)).expect("a write");
        assert_eq!(tx.iter(IterOptions::default()).expect("an iterator").count(), 1);
        assert!(tx.get(CF, b"past").expect("a read").is_none());
        tx.commit().expect("a commit");
        assert!(db.get(b"lease").expect("a read").expect("the lease").expires_at.is_some());
    }
}

#[test]
fn the_default_family_is_refused_while_swapdb_has_replaced_it() {
    let world = World::for_redis(3);
    let server = world.server();
    let mut redis = server.connect();
    let other = world.client.family("other").expect("a family");
    let is_refused =
        |error: Option<nokv::Error>| error.is_some_and(|error| error.to_string().contains("SWAPDB"));

    // Each operation is the first after a swap, so it must learn of that by itself.
    let db = &world.client;
    let mut batch = nokv::WriteBatch::new();
    batch.put(CF, b"k", b"lost").expect("a small batch");
    let operations: [&dyn Fn() -> nokv::Result<()>; 8] = [
        &|| db.set(b"k", b"lost"),
        &|| db.del(b"k"),
        &|| db.write_batch(batch.clone()).map(drop),
        &|| db.get(b"k").map(drop),
        &|| db.iter(IterOptions::default()).map(drop),
        &|| db.snapshot()?.get(CF, b"k").map(drop),
        &|| db.transaction(&mut |tx| tx.set(CF, b"k", b"lost")),
        &|| db.begin()?.iter(IterOptions::default()).map(drop),
    ];
    for (nth, operation) in operations.into_iter().enumerate() {
        db.set(b"k", b"kept").expect("a write");
        assert_eq!(redis.ask("SWAPDB 0 1"), "+OK");
        assert!(is_refused(operation().err()), "operation {nth}");
        db.set_cf(other, b"k", b"v").expect("a write to another family");
        assert_eq!(redis.ask("SWAPDB 0 1"), "+OK");
        assert_eq!(db.get(b"k").expect("a read").expect("a value").value[..], *b"kept");
    }

    block_on(async {
        let db = AsyncClient::new(&world.addresses, client_options(30_000)).expect("a client");
        let from = db.begin().await.expect("a snapshot").position();
        let mut watch = db.watch(&IterOptions::default(), from).await.expect("a watch");
        assert_eq!(redis.pipeline("SWAPDB 0 1\nSELECT 1\nSET k of-database-1"), ["+OK"; 3]);
        assert!(is_refused(watch.next().await.err()));
        assert!(is_refused(db.set(CF, "k", "lost").await.err()));
        assert!(is_refused(db.get(CF, "k").await.err()));
        assert!(is_refused(db.transaction(async |mut tx| tx.del(CF, "k")).await.err()));
    });
}

#[test]
fn a_client_that_only_reads_a_quiet_region_learns_of_swapdb() {
    let world = World::for_redis(3);
    world.split("k");
    world.split("l");
    let reader = nokv_client::Client::new(&world.addresses, client_options(30_000)).expect("a client");
    world.client.set(b"k", b"v").expect("a write");
    // The gateway is gone before the reads go on, so it cannot bring the news to the region later.
    let server = world.server();
    let mut redis = server.connect();
    let quiet_from = Instant::now() + Duration::from_millis(600);
    while Instant::now() < quiet_from {
        assert!(reader.get(b"k").expect("a read").is_some());
    }

    assert_eq!(redis.ask("SWAPDB 0 1"), "+OK");
    drop(server);
    let error = until("the refusal", || reader.get(b"k").err());
    assert!(error.to_string().contains("SWAPDB"), "{error}");
}
