//! Requests that miss the page cache: their disk reads overlap, and they run once.

use nokv_db::{CfId, Options};
use nokv_testkit::resp::{Client, Reply};
use nokv_testkit::{ColdFs, open_db};
use nokv_vfs_mem::MemFs;

use super::harness::Server;

const KEYS: usize = 60;

fn options() -> Options {
    Options { block_cache_bytes: 0, background_threads: false, ..Options::new("db") }
}

/// A server with strings, values in the value log, hashes and sorted sets on disk, each in blocks of its own.
fn server() -> (Server, ColdFs<MemFs>) {
    let fs = ColdFs::new(MemFs::new());
    let server = Server::start_on(fs.clone(), "", options());
    let fill = "local function noise(n) local t = {} for i = 1, n do t[i] = string.char(math.random(97, 122)) end \
                return table.concat(t) end \
                for k = 1, 60 do \
                for i = 1, 8 do redis.call('SET', 's' .. k .. ':' .. i, noise(600)) end \
                redis.call('SET', 'v' .. k, noise(8000)) \
                for i = 1, 20 do redis.call('HSET', 'h' .. k, i, noise(200)) end \
                for i = 1, 40 do redis.call('ZADD', 'z' .. k, i, noise(80)) end \
                end";
    server.store_cold(&[&format!("EVAL \"{fill}\" 0")]);
    // Only a blocking read opens a file.
    server.contents();
    (server, fs)
}

fn each(pattern: &str) -> Vec<String> {
    (1..=KEYS).map(|n| pattern.replace('#', &n.to_string())).collect()
}

/// Sends all requests in one write, and returns the replies.
fn pipeline(client: &mut Client, requests: &[String]) -> Vec<String> {
    let mut bytes = String::new();
    for request in requests {
        bytes += &format!("*{}\r\n", request.split(' ').count());
        request.split(' ').for_each(|word| bytes += &format!("${}\r\n{word}\r\n", word.len()));
    }
    client.send_raw(bytes.as_bytes()).expect("a write");
    requests.iter().map(|_| client.reply()).collect()
}

#[test]
fn reading_sixty_cold_keys_waits_for_the_disk_at_most_four_times_in_a_row() {
    let (server, fs) = server();
    let one = |name: &str, pattern| vec![format!("{name} {}", each(pattern).join(" "))];
    let multi = |pattern| [vec!["MULTI".to_owned()], each(pattern), vec!["EXEC".to_owned()]].concat();
    let script = "EVAL for\t_,k\tin\tipairs(KEYS)do\tredis.call('GET',k)end 60";
    let mut client = server.client();
    for requests in [
        one("MGET", "s#:4"),
        one("MGET", "v#"),
        one("EXISTS", "s#:4"),
        one(script, "v#"),
        each("GET s#:4"),
        each("HGET h# 7"),
        each("HGETALL h#"),
        each("ZREVRANGE z# 0 9"),
        multi("GET v#"),
        multi("HMGET h# 1 20"),
    ] {
        let mut cold = Vec::new();
        let waits = fs.waits_of(|| cold = pipeline(&mut client, &requests));
        assert!((1..=4).contains(&waits), "{waits} waits for {:.40}", requests[requests.len() / 2]);
        assert!(!cold.iter().any(|reply| reply.starts_with('-')), "{cold:?}");
        assert_eq!(cold, pipeline(&mut client, &requests));
    }
}

#[test]
fn cold_writes_in_a_pipeline_and_in_a_transaction_take_effect_once() {
    let (server, fs) = server();
    let mut client = server.client();
    let waits = fs.waits_of(|| assert_eq!(pipeline(&mut client, &each("APPEND s#:1 x")), ["601"; KEYS]));
    assert!((1..=4).contains(&waits), "{waits}");
    client.ask("WATCH s1:1");
    let multi = [vec!["MULTI".to_owned()], each("APPEND s#:5 x"), vec!["EXEC".to_owned()]].concat();
    fs.waits_of(|| assert_eq!(pipeline(&mut client, &multi)[KEYS + 1], ["601"; KEYS].join(" ")));
    assert_eq!(
        pipeline(&mut client, &[each("STRLEN s#:1"), each("STRLEN s#:5")].concat()),
        ["601"; 2 * KEYS]
    );
    assert!(server.ask("INFO commandstats").contains(&format!("cmdstat_append:calls={},", 2 * KEYS)));
}

#[test]
fn pipelined_trims_of_cold_collections_overlap_their_reads_and_take_effect_once() {
    let cases = [
        ("ZADD z# 99 new", "ZREMRANGEBYRANK z# 0 -41", "ZCARD z#", ["1", "1", "40"]),
        ("ZADD z# 99 new", "ZREMRANGEBYSCORE z# 0 2", "ZCARD z#", ["1", "2", "39"]),
        ("HSET h# new 1", "HEXPIRE h# 0 FIELDS 1 1", "HLEN h#", ["1", "2", "20"]),
    ];
    for (add, trim, count, expected) in cases.into_iter().take(nokv_testkit::sampled(1, cases.len())) {
        let (server, fs) = server();
        let mut client = server.client();
        let requests: Vec<_> = each(add).into_iter().zip(each(trim)).flat_map(<[_; 2]>::from).collect();
        let waits = fs.waits_of(|| assert_eq!(pipeline(&mut client, &requests), expected[..2].repeat(KEYS)));
        assert!((1..=6).contains(&waits), "{waits} waits for {trim}");
        assert_eq!(pipeline(&mut client, &each(count)), [expected[2]; KEYS]);
    }
}

#[test]
fn discarded_writes_behind_a_cold_read_change_neither_storage_nor_usage_counters() {
    let fs = ColdFs::new(MemFs::new());
    // With small batches, copying the set takes several commits.
    let options = Options { max_batch_count: 400, ..options() };
    let server = Server::start_on(fs.clone(), "maxmemory-policy allkeys-lfu\nlfu-decay-time 0", options);
    server.store_cold(&["SET cold value"]);
    (0..10).for_each(|n| server.store(&[&format!("SADD set {}", each(&format!("m{n}:#")).join(" "))]));
    server.contents();
    let mut client = server.client();
    let Ok(Reply::Bulk(dump)) = client.call("DUMP set") else { panic!("no dump") };
    let state = || (server.db.published_seq(), server.ask("OBJECT FREQ set"));
    let before = state();
    for write in ["MOVE set 1", "RESTORE set 0 PAYLOAD REPLACE FREQ 200"] {
        for request in ["GET cold", "MULTI", write, "DISCARD"] {
            let arg = |word: &str| if word == "PAYLOAD" { dump.clone() } else { word.into() };
            client.push(&request.split(' ').map(arg).collect::<Vec<_>>());
        }
        let waits = fs.waits_of(|| {
            client.flush().expect("a write");
            assert_eq!([(); 4].map(|()| client.reply()), ["value", "OK", "QUEUED", "OK"]);
        });
        assert!(waits > 0);
        assert_eq!(state(), before, "{write}");
    }
    assert_eq!(client.ask("MOVE set 1"), "1");
}

#[test]
fn a_cold_exec_fails_if_a_watched_key_has_changed() {
    let (server, fs) = server();
    let mut client = server.client();
    client.ask("WATCH s1:1 s2:1");
    server.store_cold(&["SET s2:1 changed"]);
    server.ask("GET s2:1");
    client.ask("MULTI");
    client.ask("SET s3:1 lost");
    assert!(fs.waits_of(|| assert_eq!(client.ask("EXEC"), "nil")) > 0);
    assert_eq!(client.ask("STRLEN s3:1"), "600");
}

#[test]
fn multi_get_of_cold_values_waits_for_the_disk_twice_in_a_row() {
    let fs = ColdFs::new(MemFs::new());
    let db = open_db(fs.clone(), options()).expect("a database");
    let key = |n: usize| format!("{n:04}").into_bytes();
    let value = |n: usize| vec![n as u8; if n.is_multiple_of(50) { 8000 } else { 100 }];
    (0..3000).for_each(|n| db.set(key(n), value(n)).expect("a write"));
    db.flush().expect("a flush");
    let keys: Vec<_> = (0..3000).step_by(50).map(key).collect();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let read = || {
        let found = db.multi_get(CfId::DEFAULT, &keys).expect("a read");
        assert!(
            found
                .iter()
                .map(|found| found.as_deref().map(<[u8]>::to_vec))
                .eq((0..3000).step_by(50).map(value).map(Some))
        );
    };
    read();
    assert_eq!(fs.waits_of(read), 2);
}
