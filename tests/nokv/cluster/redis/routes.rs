//! Units that leave the usual route: they need more than a leader has, or their client is gone.

use crate::fixture::{World, until};

#[test]
fn the_requests_of_a_closed_connection_all_run() {
    let world = World::for_redis(1);
    let server = world.server();
    let (mut leaving, mut staying) = (server.connect(), server.connect());
    // `SELECT` ends a batch, so replies are written, and refused, while requests still wait.
    leaving.send(&["INCR n\nMULTI\nSELECT 0\nEXEC"; 50].join("\n"));
    drop(leaving);
    until("all increments", || (staying.ask("GET n") == "50").then_some(()));
}

#[test]
fn a_script_publishes_to_many_subscriptions() {
    let world = World::for_redis(1);
    let server = world.server();
    let (mut subscriber, mut publisher) = (server.connect(), server.connect());
    for nth in 0..200 {
        subscriber.ask(&format!("SUBSCRIBE channel:{nth}"));
    }
    // Each read depends on the previous one.
    let script =
        "for n = 1, 100 do redis.call('incr', 'k' .. n) end return redis.call('publish', 'channel:7', 'm')";
    assert_eq!(publisher.ask(&format!("EVAL \"{script}\" 1 k1")), ":1");
    assert_eq!(subscriber.reply(), "[message channel:7 m]");
    assert_eq!(publisher.ask("MGET k1 k100"), "[1 1]");
}

#[test]
fn a_transaction_with_a_server_command_creates_many_collections() {
    let world = World::for_redis(1);
    let server = world.server();
    let mut redis = server.connect();
    let script = "for n = 1, 100 do redis.call('sadd', 's' .. n, 'm') end return 7";
    let replies = redis.pipeline(&format!("MULTI\nCLIENT SETNAME a\nEVAL \"{script}\" 0\nEXEC"));
    assert_eq!(replies[3], "[+OK :7]");
    assert_eq!(redis.ask("DBSIZE"), ":100");
}

#[test]
fn a_flush_deletes_exactly_the_keys_that_its_transaction_has_counted() {
    const KEYS: u64 = 150;
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut writer, mut flusher) = (servers[0].connect(), servers[1].connect());
    let mut flush = || -> u64 {
        let reply = flusher.pipeline("MULTI\nDBSIZE\nFLUSHDB\nEXEC").remove(3);
        reply
            .strip_prefix("[:")
            .and_then(|rest| rest.strip_suffix(" +OK]"))
            .expect(&reply)
            .parse()
            .expect("a count")
    };
    let mut counted = 0;
    std::thread::scope(|scope| {
        let writes =
            scope.spawn(|| (0..KEYS).for_each(|nth| assert_eq!(writer.ask(&format!("SET k{nth} v")), "+OK")));
        while !writes.is_finished() {
            counted += flush();
        }
    });
    assert_eq!(counted + flush(), KEYS);
}

#[test]
fn a_blocking_group_read_that_times_out_creates_its_consumer() {
    let world = World::for_redis(1);
    let server = world.server();
    let mut redis = server.connect();
    redis.ask("XADD jobs 1-0 f v");
    assert_eq!(redis.ask("XGROUP CREATE jobs workers $"), "+OK");
    for nth in 0..20 {
        redis.ask(&format!("XREADGROUP GROUP workers w{nth} BLOCK 1 STREAMS jobs >"));
        assert_eq!(redis.ask(&format!("XGROUP CREATECONSUMER jobs workers w{nth}")), ":0", "w{nth}");
    }
}
