//! `Get` and `Scan` show what the command line shows.

use nokv::CoreApi;
use nokv::cluster::backup::export;

use super::*;

#[test]
fn keys_are_plain_and_expired_ones_are_gone() {
    let world = two_regions(1);
    world.client.set(b"greeting", b"world").expect("a write");
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let lease = Put { ttl_ms: 300, ..put("leader", "worker-1") };
        let version =
            commit(kv, puts([put("order", "paid"), put("ключ", ""), put("", "empty"), lease])).await.version;

        let found =
            get(kv, GetRequest { snapshot: version, ..keys(&["order", "none", "greeting", "leader", ""]) })
                .await;
        let values = Vec::from_iter(found.rows.iter().map(|row| &row.value[..]));
        assert_eq!(values, [&b"paid"[..], b"", b"world", b"worker-1", b"empty"]);
        assert_eq!(
            (found.rows[0].version, found.rows[1].version, &found.rows[1].key[..]),
            (version, 0, &b"none"[..])
        );
        let now_ms = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis() as u64;
        assert!(found.rows[3].expires_at_ms.abs_diff(now_ms) < 60_000 && found.rows[0].expires_at_ms == 0);

        until_expired(kv, "leader").await;
        assert_eq!(scan_all(kv, ScanRequest::default()).await.0, ["", "greeting", "order", "ключ"]);
        refused(
            kv.get(GetRequest { snapshot: version << 1, ..keys(&["a"]) }).await,
            Code::InvalidArgument,
            "ahead",
        );
    });
    assert_eq!(&world.client.get("ключ".as_bytes()).expect("a read").expect("the key").value[..], b"");
}

#[test]
fn pages_keep_their_snapshot_in_both_directions_and_stay_small() {
    let world = two_regions(1);
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let names = Vec::from_iter(('h'..='r').map(|letter| Bytes::from(letter.to_string())));
        commit(kv, puts(names.iter().map(|name| put(name.clone(), vec![7; 400 << 10])))).await;

        for (reverse, limit, keys_only, pages) in
            [(false, 0, false, 6), (true, 0, false, 6), (false, 4, true, 3), (true, 4, true, 3)]
        {
            let (mut found, count) =
                scan_all(kv, ScanRequest { reverse, limit, keys_only, ..ScanRequest::default() }).await;
            if reverse {
                found.reverse();
            }
            assert_eq!((&found, count), (&names, pages), "{reverse} {limit}");
        }

        let range = Some(Range { start: "i".into(), end: "p".into(), ..Range::default() });
        let request = ScanRequest { range, limit: 1, keys_only: true, ..ScanRequest::default() };
        let first = kv.scan(request.clone()).await.expect("a page").into_inner();
        commit(kv, puts([put("k2", "later")])).await;
        let rest = ScanRequest { page_token: first.next_page_token, ..request.clone() };
        assert_eq!(scan_all(kv, rest).await.0, names[2..8]);
        refused(
            kv.scan(ScanRequest { page_token: "x".into(), ..request }).await,
            Code::InvalidArgument,
            "token",
        );
    });
}

#[test]
fn redis_strings_are_whole_and_collections_are_not_values() {
    let world = World::for_redis(1);
    let server = world.server();
    let mut redis = server.connect();
    let long = "x".repeat(10_000);
    for command in
        [&format!("SET log {long}"), "APPEND log y", "HSET hash field 1", "SETBIT sparse 60000000 1"]
    {
        assert!(!redis.ask(command).starts_with('-'), "{command:.20}");
    }
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        assert_eq!(get(kv, keys(&["log"])).await.rows[0].value, long.clone() + "y");
        refused(kv.get(keys(&["hash"])).await, Code::FailedPrecondition, "holds a hash");
        refused(kv.get(keys(&["sparse"; 10])).await, Code::ResourceExhausted, "64 MiB");
        assert_ne!(get(kv, GetRequest { keys_only: true, ..keys(&["hash"]) }).await.rows[0].version, 0);

        let page = kv.scan(ScanRequest::default()).await.expect("a page").into_inner();
        assert_eq!(Vec::from_iter(page.rows.iter().map(|row| row.value.len())), [10_001]);
        assert_eq!(
            scan_all(kv, ScanRequest { keys_only: true, ..ScanRequest::default() }).await.0,
            ["hash", "log", "sparse"]
        );

        assert_eq!(redis.ask("SWAPDB 0 1"), "+OK");
        refused(kv.commit(puts([put("k", "v")])).await, Code::FailedPrecondition, "SWAPDB");
        refused(kv.get(keys(&["log"])).await, Code::FailedPrecondition, "SWAPDB");
        assert_eq!(redis.ask("SWAPDB 0 1"), "+OK");
        assert_eq!(get(kv, keys(&["log", "k"])).await.rows[1].version, 0);
    });
}

#[test]
fn a_named_family_is_the_same_at_every_node_and_in_an_export() {
    let world = two_regions(3);
    world.client.set_cf(nokv::CfId(100), b"k", b"by number").expect("a write");
    let in_family = |family: &str| GetRequest { family: family.to_owned(), ..keys(&["k"]) };
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        assert_eq!(get(kv, in_family("users")).await.rows[0].version, 0);
        refused(kv.get(in_family("redis.keys")).await, Code::InvalidArgument, "family's name");

        let create = async |(node, family): (usize, &str)| {
            let put = Put { family: family.to_owned(), ..put("k", family.to_owned()) };
            commit(&mut connect(&world.addresses[node]).await, puts([put])).await
        };
        futures_util::future::join_all([(0, "users"), (1, "users"), (2, "orders")].map(create)).await;
        for (family, value) in
            [("users", "users"), ("orders", "orders"), ("family-100", "by number"), ("", "")]
        {
            let row = get(kv, in_family(family)).await.rows.remove(0);
            assert_eq!((&*row.family, &row.value[..]), (family, value.as_bytes()));
        }
    });

    let dir = world.dir.path().join("export");
    export(&world.client, &Default::default(), &dir, &mut |_| {}).expect("an export");
    let db = nokv::Db::open(nokv::Options::new(&dir)).expect("a database");
    let users = db.cf("users").expect("the family");
    assert_eq!(Ok(users), world.client.family("users"));
    assert_eq!(db.get_cf(users, b"k").expect("a read").expect("the key"), "users");
}

#[test]
fn a_promoted_family_keeps_a_name_that_looks_like_another_ones_number() {
    let mut nodes = crate::fixture::Nodes::new("127.0.0.221");
    let db = nokv::Db::open(nokv::Options::new(nodes.workdir(1))).expect("a database");
    for name in ["family-1", "users"] {
        db.set_cf(db.family(name).expect("a family").id(), "k", name).expect("a write");
    }
    db.close().expect("a close");
    nodes.ok(&format!("cluster promote --workdir {}", nodes.workdir(1).display()));
    nodes.start(1, "");
    nodes.ok("cluster status --wait --pd-addr @1");
    block_on(async {
        let kv = &mut connect(&nodes.expand("@1")).await;
        for (family, value) in [("family-1", "family-1"), ("users", "users"), ("family-4", "users")] {
            assert_eq!(
                get(kv, GetRequest { family: family.to_owned(), ..keys(&["k"]) }).await.rows[0].value,
                value
            );
        }
    });
}
