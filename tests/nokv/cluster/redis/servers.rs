//! Several servers on one cluster act as one.

use crate::fixture::{CONTROL, Redis, Server, World, key, leader, move_leader, until};

#[test]
fn messages_arrive_once_and_in_order_while_the_control_region_changes_its_leader() {
    let mut world = World::for_redis(3);
    let (one, two) = (world.server(), world.server());
    let (mut publisher, mut subscriber) = (one.connect(), two.connect());
    assert_eq!(subscriber.pipeline("SUBSCRIBE c\nSSUBSCRIBE s"), ["[subscribe c :1]", "[ssubscribe s :1]"]);
    let mut sent = 0;
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            move_leader(&world.client, &world.addresses, CONTROL);
            let (_, node) = leader(&world.client, &world.addresses, CONTROL);
            drop(world.nodes.remove(node));
            leader(&world.client, &world.addresses, CONTROL);
        });
        while !faults.is_finished() {
            // A gateway that is slow to find the new leader is not counted meanwhile.
            let count = publisher.ask(&format!("PUBLISH c {sent}"));
            assert!(count == ":1" || (sent > 0 && count == ":0"), "{count}");
            sent += 1;
        }
    });
    publisher.pipeline("MULTI\nSPUBLISH s end\nEXEC");
    (0..sent).for_each(|nth| assert_eq!(subscriber.reply(), format!("[message c {nth}]")));
    assert_eq!(subscriber.reply(), "[smessage s end]");
}

fn await_text(redis: &mut Redis, command: &str, text: &str) {
    until(text, || redis.ask(command).contains(text).then_some(()));
}

#[test]
fn blocked_clients_watches_and_counts_see_the_writes_of_another_server() {
    let world = World::for_redis(3);
    let servers = [world.server(), world.server()];
    let (mut one, mut two, mut blocked) = (servers[0].connect(), servers[1].connect(), servers[1].connect());
    let changes: [&dyn Fn(); 3] =
        [&|| move_leader(&world.client, &world.addresses, &key("l")), &|| world.split("m"), &|| {
            world.merge("m")
        }];
    for change in changes {
        blocked.send("BLPOP l 0");
        await_text(&mut two, "INFO clients", "blocked_clients:1");
        assert_eq!(two.ask("WATCH w"), "+OK");
        change();
        assert_eq!([one.ask("RPUSH l x"), one.ask("SET w 1")], [":1", "+OK"]);
        assert_eq!(blocked.reply(), "[l x]");
        assert_eq!(two.pipeline("MULTI\nSET a 1\nEXEC")[2], "nil");
        assert_eq!([one.ask("DBSIZE"), two.ask("DBSIZE")], [":1"; 2]);
    }
    let many = (0..2500).map(|nth| nokv_client::put(key(&format!("k{nth}")), "")).collect();
    world.client.wait(world.client.cluster().write(many)).expect("a write");
    assert_eq!(one.ask("DBSIZE"), ":2501");
    await_text(&mut two, "INFO keyspace", "db0:keys=2501,");
    assert_eq!(one.ask("SWAPDB 0 1"), "+OK");
    await_text(&mut two, "GET w", "nil");
    assert_eq!(two.pipeline("SELECT 9\nSET a 1"), ["+OK"; 2]);
    // `INFO` answers at once, so it shows the previous count while a new one takes long.
    await_text(&mut two, "INFO keyspace", "db9:keys=1,");
    let info = two.ask("INFO keyspace");
    assert!(
        info.contains("db1:keys=2501,") && info.contains("db9:keys=1,") && !info.contains("db0"),
        "{info}"
    );
}

#[test]
fn cursors_expiries_and_slots_outlive_their_server() {
    let world = World::for_redis(1);
    let survivor = world.server();
    let (mut two, mut events) = (survivor.connect(), survivor.connect());
    assert_eq!(two.ask("CONFIG SET notify-keyspace-events KA"), "+OK");
    events.ask("SUBSCRIBE __keyspace@0__:e");
    let doomed = world.server();
    let mut one = doomed.connect();
    await_text(&mut two, "CLUSTER NODES", &format!("{}@0 slave", doomed.address));
    let own = format!("[[:0 :8191 [{} {} []]", survivor.address.replace(':', " :"), two.ask("CLUSTER MYID"));
    assert!(two.ask("CLUSTER SLOTS").starts_with(&own));
    assert_eq!(two.pipeline("CLUSTER KEYSLOT 123456789\nCLUSTER KEYSLOT a{123456789}{b}"), [":12739"; 2]);

    let mut expect = |name: &str| assert_eq!(events.reply(), format!("[message __keyspace@0__:e {name}]"));
    assert_eq!(one.ask("SET e 1 PX 1"), "+OK");
    ["set", "expire", "expired"].into_iter().for_each(&mut expect);
    assert_eq!(one.ask("MSET a 1 b 1 c 1 d 1"), "+OK");
    let page = one.ask("SCAN 0 COUNT 2");
    let cursor = page[1..].strip_suffix(" [a b]]").expect("the first keys");
    // A paused server removes nothing.
    assert_eq!(one.pipeline("MULTI\nSET e 1 PX 1\nCLIENT PAUSE 100000\nEXEC")[3], "[+OK +OK]");
    ["set", "expire"].into_iter().for_each(&mut expect);
    drop(doomed);
    world.split("d");
    expect("expired");
    assert_eq!(two.ask(&format!("SCAN {cursor}")), "[0 [c d]]");
    assert_eq!(two.ask("SCAN 7"), "[0 [a b c d]]");
    await_text(&mut two, "CLUSTER INFO", "cluster_known_nodes:2\r");
}

#[test]
fn a_gateway_that_stops_while_it_deletes_expired_keys_loses_no_event() {
    const KEYS: usize = 2000;
    let world = World::for_redis(1);
    let survivor = world.server();
    let mut events = survivor.connect();
    assert_eq!(events.ask("CONFIG SET notify-keyspace-events Ex"), "+OK");
    events.ask("SUBSCRIBE __keyevent@0__:expired");
    let leaving = world.server();
    let mut writer = leaving.connect();
    await_text(&mut survivor.connect(), "CLUSTER INFO", "cluster_known_nodes:4\r");
    let writes = Vec::from_iter((0..KEYS).map(|nth| format!("SET k{nth} 1 PX 1000")));
    assert!(writer.pipeline(&writes.join("\n")).iter().all(|reply| reply == "+OK"));

    let mut heard = std::collections::BTreeSet::from([events.reply()]);
    writer.send("SHUTDOWN");
    while heard.len() < KEYS {
        assert!(heard.insert(events.reply()), "a key has two events");
    }
}

#[test]
fn cluster_slots_is_the_same_at_all_gateways() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server(), world.server()];
    let mut clients = servers.each_ref().map(Server::connect);
    for client in &mut clients {
        await_text(client, "CLUSTER INFO", "cluster_known_nodes:6\r");
    }
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        until("one topology", || {
            let [first, second, third] = clients.each_mut().map(|client| client.ask(command));
            (first == second && second == third).then_some(())
        });
    }
}

#[test]
fn a_library_of_another_server_is_not_overwritten() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let (mut one, mut two) = (servers[0].connect(), servers[1].connect());
    let load = |name: &str, value: u32| {
        format!(
            "FUNCTION LOAD \"#!lua name={name}\\nredis.register_function('f', function() return {value} end)\""
        )
    };
    assert_eq!(one.ask(&load("l", 1)), "l");
    for name in ["l", "other"] {
        let reply = two.ask(&load(name, 2));
        assert!(reply.contains("already exists"), "{reply}");
    }
    assert_eq!(two.ask("FCALL f 0"), ":1");
}

#[test]
fn scripts_and_transactions_get_their_cursors_from_another_gateway() {
    let world = World::for_redis(1);
    let servers = [world.server(), world.server()];
    let [mut one, mut two] = servers.each_ref().map(Server::connect);
    await_text(&mut two, "CLUSTER NODES", &servers[0].address);
    assert_eq!(one.ask("MSET a 1 b 1 c 1 d 1 e 1 f 1 z 1"), "+OK");
    let cursors = [1, 2, 3, 4, 5].map(|count| {
        let page = one.ask(&format!("SCAN 0 COUNT {count}"));
        page[1..].split(' ').next().expect("a cursor").to_owned()
    });
    // A search would not find these positions, and would start over at `a`.
    assert_eq!(one.ask("DEL b c d e f"), ":5");

    let [first, second, third, fourth, fifth] = cursors;
    assert_eq!(two.pipeline(&format!("MULTI\nSCAN {first}\nSCAN {second}\nEXEC"))[3], "[[0 [z]] [0 [z]]]");
    assert_eq!(two.ask(&format!("EVAL \"return redis.pcall('scan', ARGV[1])\" 0 {third}")), "[0 [z]]");
    let script = format!(
        "redis.call('incr', KEYS[1]) redis.call('scan', '{fourth}') return redis.call('scan', '{fifth}')"
    );
    assert_eq!(two.pipeline(&format!("EVAL \"{script}\" 1 a\nGET a")), ["[0 [z]]", "2"]);

    // Each attempt of this script has a new cursor, which nobody knows.
    let script = format!(
        "local now = redis.call('time') \
         return redis.call('scan', string.format('%d', {first} + 1 + now[1] % 100 * 1000000 + now[2]))"
    );
    assert_eq!(two.ask(&format!("EVAL \"{script}\" 0")), "[0 [a z]]");
}

#[test]
fn client_ids_and_cursors_of_a_gateway_survive_conversion_to_a_lua_number() {
    let world = World::for_redis(1);
    let server = world.server();
    let mut redis = server.connect();
    assert_eq!(redis.ask("MSET a 1 b 1 c 1"), "+OK");
    let (id, page) = (redis.ask("CLIENT ID"), redis.ask("SCAN 0 COUNT 2"));
    for number in [&id[1..], page[1..].strip_suffix(" [a b]]").expect("the first keys")] {
        assert_eq!(redis.ask(&format!("EVAL return(tostring(ARGV[1]+0)) 0 {number}")), number);
    }
}

#[test]
fn a_gateway_counts_its_changes_until_a_save() {
    let (world, dir) = (World::for_redis(1), tempfile::tempdir().expect("a directory"));
    let settings = ["--dir", dir.path().to_str().expect("UTF-8")];
    let server = Server::with_settings("--pd-addr", &world.addresses.join(","), &settings);
    let mut redis = server.connect();
    for (commands, changes) in [
        ("SET a 1\nGET a\nLPUSH a wrong\nHSET h f v", 2),
        ("MULTI\nINCR a\nGET a\nEXEC", 3),
        ("SAVE", 0),
        ("DEL a", 1),
    ] {
        redis.pipeline(commands);
        let info = redis.ask("INFO persistence");
        assert!(info.contains(&format!("rdb_changes_since_last_save:{changes}\r")), "{commands}: {info}");
    }
}

#[test]
fn cluster_enabled_no_at_the_start_makes_a_gateway_look_like_a_single_server() {
    let world = World::for_redis(1);
    let servers = [
        world.server(),
        Server::with_settings("--cluster", &world.addresses[0], &["--cluster-enabled", "no"]),
    ];
    let [mut usual, mut single] = servers.each_ref().map(Server::connect);
    usual.ask("CONFIG SET cluster-enabled no");
    assert!(usual.ask("INFO cluster").contains("cluster_enabled:1"));
    assert!(single.ask("INFO cluster").contains("cluster_enabled:0"));
    for command in ["CLUSTER INFO", "CLUSTER SLOTS", "READONLY"] {
        assert!(single.ask(command).ends_with("cluster support disabled"));
    }
}
