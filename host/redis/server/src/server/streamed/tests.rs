//! Large replies are the same in steps, and others come between.

use crate::resp::reply::Protocol;
use crate::testing::{Bench, replies};

/// Elements of each collection.
const COUNT: usize = 10_000;

fn fill(bench: &mut Bench) {
    for from in (0..COUNT).step_by(1000) {
        let words = |word: fn(usize) -> String| (from..from + 1000).map(word).collect::<Vec<_>>().join(" ");
        bench.run(&format!("rpush l {}", words(|i| format!("{i:05}"))));
        bench.run(&format!("sadd s {}", words(|i| format!("{i:05}"))));
        bench.run(&format!("zadd z {}", words(|i| format!("{i} {i:05}"))));
        bench.run(&format!("mset {}", words(|i| format!("k{i} v"))));
        bench.run(&format!("hset h {}", words(|i| format!("{i:05} v{i}"))));
    }
}

#[test]
fn streamed_reply_reads_one_snapshot() {
    let mut bench = Bench::new();
    fill(&mut bench);
    for protocol in [Protocol::V2, Protocol::V3] {
        bench.speak(protocol);
        for command in [
            "lrange l 0 -1",
            "lrange l 1 -2",
            "smembers s",
            "hgetall h",
            "hkeys h",
            "hvals h",
            "keys *",
            "keys k*3",
            "zrange z 0 -1",
            "zrange z 0 -1 withscores",
            "zrevrangebyscore z 9990 (10 withscores",
        ] {
            // A transaction gives it at once.
            bench.run("multi");
            bench.run(command);
            let whole = bench.run("exec");
            let client = bench.connect();
            client.borrow_mut().protocol = protocol;
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            bench.server.request(&client, &args);
            assert!(client.borrow().output.rest.is_some(), "{command}");
            bench.server.go_on(&client);
            // Others write between two steps.
            bench.run("multi");
            for change in
                ["lset l 9999 x", "srem s 09999", "hset h 09999 x", "set knew3 v", "zadd z 1 a 10000 b"]
            {
                bench.run(change);
            }
            bench.run("exec");
            while bench.server.go_on(&client) {}
            assert_eq!(format!("[{}]", replies(&client)), whole, "{command}");
            for undo in ["lset l 9999 09999", "sadd s 09999", "hset h 09999 v9999", "del knew3", "zrem z a b"]
            {
                bench.run(undo);
            }
        }
    }
}

#[test]
fn pushes_wait_for_the_end_of_a_streamed_reply() {
    let mut bench = Bench::new();
    fill(&mut bench);
    let client = bench.connect();
    client.borrow_mut().protocol = Protocol::V3;
    bench.run_as(&client, "subscribe c");
    bench.server.request(&client, &[b"smembers", b"s"]);
    assert_eq!(bench.run("publish c m"), ":1");
    while bench.server.go_on(&client) {}
    let told = replies(&client);
    assert!(told.starts_with("~[00000 00001 ") && told.ends_with(" 09999] >[message c m]"));
    assert_eq!(bench.run_as(&client, "ping"), "+PONG");
}

#[test]
fn streaming_step_of_large_elements_is_bounded() {
    let mut bench = Bench::new();
    bench.run("eval \"for i = 1, 4096 do redis.call('rpush', 'l', ('x'):rep(4096)) end\" 0");
    let client = bench.client.clone();
    bench.server.request(&client, &[b"lrange", b"l", b"0", b"-1"]);
    assert!(
        client.borrow().output.rest.is_some()
            && client.borrow().output.buffer.len() < nokv_redis_data::steps::STEP_BYTES + 8192
    );
}

#[test]
fn buffered_streamed_reply_obeys_output_limits() {
    let mut bench = Bench::new();
    bench.run("eval \"for i = 1, 100 do redis.call('set', ('x'):rep(60000) .. i, 1) end\" 0");
    bench.run("config set client-output-buffer-limit 'normal 2mb 0 0'");
    assert!(bench.run("keys *").starts_with("-ERR the reply would exceed client-output-buffer-limit"));
    assert_eq!(bench.run("ping"), "+PONG");
}
