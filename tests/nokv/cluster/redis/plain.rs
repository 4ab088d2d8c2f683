//! Reading and overwriting Redis keys through the plain key-value interfaces.

use nokv::{CoreApi, IterOptions};
use nokv_client::{Mutation, put, unix_ms};
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{Context, GetRequest, KvGetRequest, KvScanRequest, RegionEpoch, ScanRequest};
use serde_json::{Value as Json, json};

use super::colocated::{RedisExt, numbers, too_long};
use crate::fixture::{World, key, leader, nokv, ok};

impl World {
    fn cli(&self, args: &[&str]) -> String {
        String::from_utf8(ok(&[args, &["--pd-addr", &self.addresses[0]]].concat())).expect("text")
    }
}

/// What a client of the Go original gets for "hash", and the keys of its scan.
fn read_as_0_7(world: &World) -> (String, Vec<nokv_client::Bytes>) {
    let (region, _) = leader(&world.client, &world.addresses, &key("hash"));
    let region_epoch = Some(RegionEpoch { conf_ver: region.members_version, version: region.version });
    let context = Some(Context { region_id: region.id, region_epoch, peer: None });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut store =
            TinyKvClient::connect(format!("http://{}", world.addresses[0])).await.expect("a store");
        let request = Some(GetRequest { key: "hash".into(), version: u64::MAX });
        let found = store.kv_get(KvGetRequest { context, request }).await.expect("an answer").into_inner();
        let request = Some(ScanRequest { limit: 2, ..ScanRequest::default() });
        let page = store.kv_scan(KvScanRequest { context, request }).await.expect("an answer").into_inner();
        let error = found.response.and_then(|found| found.error).expect("an error").abort;
        (error, page.response.expect("a page").kvs.into_iter().map(|pair| pair.key).collect())
    })
}

#[test]
fn the_header_of_a_collection_is_never_shown_as_a_value() {
    let world = &World::for_redis(1);
    let server = world.attaching_server();
    let begin = world.cli(&["cluster", "changes"]);
    let mut redis = server.connect();
    redis.all(
        "HSET h f v;RENAME h hash;RPUSH list a;SADD set a;ZADD zset 1 a;XADD stream * f v;BF.ADD bloom a",
    );
    redis.all("SET text plain;SELECT 1;SET other database");
    // Another program may use the meta byte of a hash.
    let own = Mutation { meta: 4, ..put(key("own"), "value") };
    world.client.wait(world.client.cluster().write(vec![own])).expect("a write");

    for name in ["hash", "list", "set", "zset", "stream", "bloom"] {
        let output = nokv(&["get", name, "--pd-addr", &world.addresses[0]]);
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(2), &b""[..]), "{name}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("of the Redis server"), "{name}");
        let read = world.client.get(name.as_bytes());
        assert!(matches!(read, Err(nokv::Error::RedisCollection { .. })), "{name}");
    }
    let plain = "own\tvalue\ntext\tplain\n";
    assert_eq!(world.cli(&["scan"]), plain);
    assert_eq!(world.cli(&["scan", "--reverse", "--limit", "1"]), "text\tplain\n");
    let export = ["export", "--format", "tsv", "--pd-addr", &world.addresses[0]];
    let refused = nokv(&export);
    assert_eq!((refused.status.code(), &refused.stdout[..]), (Some(2), &b""[..]));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("6 keys of Redis types"));
    assert_eq!(nokv(&[&export[..], &["--accept-loss"]].concat()).stdout, plain.as_bytes());
    assert_eq!(world.client.iter(IterOptions::default()).expect("an iterator").count(), 2);
    let hash = "the key holds a hash of the Redis server".to_owned();
    assert_eq!(read_as_0_7(world), (hash, vec!["own".into(), "text".into()]));

    let changes =
        world.cli(&["cluster", "changes", "--since", begin.split('\t').next().expect("a position")]);
    let puts: Vec<&str> = changes.lines().filter_map(|line| Some(line.split_once("\tput\t")?.1)).collect();
    assert_eq!(puts, ["text\tplain", "own\tvalue"]);
    assert!(changes.contains("\tupdate\thash\n") && changes.contains("\tdelete\th\n"), "{changes}");
}

#[test]
fn set_del_and_import_leave_no_rows_of_the_old_value() {
    let world = &World::for_redis(1);
    let server = world.attaching_server();
    let before = world.rows();
    let mut redis = server.connect();
    redis.all(&format!(
        "ZADD z -1 {long}{};RENAME z a;HSET b f {long};EXPIRE b 9000;RPUSH c {long};SADD kept x",
        numbers(100),
        long = too_long()
    ));
    redis.all("MULTI;SET d 1 EX 9000;EXEC");
    let file = world.dir.path().join("records.tsv");
    std::fs::write(&file, "c\tnew\nd\tnew\n").expect("a file");
    world.cli(&["set", "a", "new"]);
    world.cli(&["del", "b"]);
    world.cli(&["import", "--format", "tsv", file.to_str().expect("text")]);
    assert_eq!(redis.all("MGET a b c d;TTL d;SMEMBERS kept;DEL a c d kept"), "[new nil new new] :-1 [x] :4");
    // The server writes hints in the background, and removes those without a row by itself.
    let left = world
        .rows()
        .into_iter()
        .filter(|row| !before.contains(row) && !nokv_proto::attached::is_index_entry(row));
    assert_eq!(left.collect::<Vec<_>>(), Vec::<nokv_client::Bytes>::new());
}

#[test]
fn ttl_keys_of_the_old_gateway_become_expiry_times() {
    let world = World::for_redis(1);
    world.split("a");
    let (client, server) = (&world.client, world.server());
    let mut redis = server.connect();
    let soon = unix_ms(client.wait(client.cluster().timestamps(1)).expect("a timestamp")) / 1000 + 9000;
    redis.all("MSET live 1 past 1 zero 1 odd 1 far 1;SET own 1 EXAT 9000000000;HSET hash f v");
    let times = [
        ("live", soon),
        ("past", 5),
        ("zero", 0),
        ("far", u64::MAX),
        ("own", 5),
        ("hash", 5),
        ("gone", soon),
    ];
    for (name, seconds) in times {
        client.set(format!("!redis:ttl!{name}").as_bytes(), &seconds.to_be_bytes()).expect("a write");
    }
    client.set(b"!redis:ttl!odd", b"text").expect("a write");
    for (converted, expired, unused) in [(2, 1, 4), (0, 0, 0)] {
        let report: Json =
            serde_json::from_str(&world.cli(&["cluster", "convert-ttl", "--json"])).expect("JSON");
        assert_eq!(
            report,
            json!({"converted": converted, "expired": expired, "unused": unused, "malformed": 1})
        );
        assert_eq!(redis.all("MGET live past far;TTL zero;TTL odd;HGET hash f"), "[1 nil 1] :-1 :-1 v");
        assert_eq!(redis.all("EXPIRETIME live;EXPIRETIME own"), format!(":{soon} :9000000000"));
        assert_eq!(redis.all("KEYS !*"), "[!redis:ttl!odd]");
    }
}

#[test]
fn the_feed_fails_after_database_0_was_swapped() {
    let world = &World::for_redis(1);
    let server = world.attaching_server();
    let begin = world.cli(&["cluster", "changes"]);
    server.connect().all("SWAPDB 0 1;SELECT 1;SET key other");
    let since = begin.split('\t').next().expect("a position");
    let feed = nokv(&["cluster", "changes", "--since", since, "--pd-addr", &world.addresses[0]]);
    assert_eq!((feed.status.code(), &feed.stdout[..]), (Some(2), &b""[..]));
    assert!(String::from_utf8_lossy(&feed.stderr).contains("SWAPDB"));
}
