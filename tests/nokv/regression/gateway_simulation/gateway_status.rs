//! What a gateway tells clients and proxies about itself and about their writes.

use nokv_client::{Net, Position, Span};
use nokv_proto::v1::Post;

use super::gateway::{Failed, Reply};
use super::lab::{Lab, Shared};
use super::workload::key;

fn line(lab: &mut Lab, redis: &Shared, command: &'static str) -> String {
    let redis = redis.clone();
    lab.wait(async move { redis.lock().await.ask_for_line(command).await }).expect("a reply")
}

fn shows(lab: &mut Lab, redis: &Shared, command: &str, part: &str) -> bool {
    format!("{:?}", lab.ask(redis, command)).contains(part)
}

#[test]
fn a_cut_off_gateway_disconnects_clients_and_refuses_commands_until_the_cluster_is_back() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    [1, 2].into_iter().for_each(|store| lab.clients.world.pause(store));
    lab.clients.run(10_000);
    assert!(lab.ask(&redis, "ECHO closed").is_err());
    let redis = lab.connect();
    for command in
        ["PING", "GET first", "INCR first", "WATCH first", "EVAL return 0", "SUBSCRIBE news", "WAIT 1 0"]
    {
        assert!(line(&mut lab, &redis, command).starts_with("-CLUSTERDOWN"), "{command}");
    }
    assert_eq!(lab.pipeline(&redis, &["MULTI", "INCR first", "EXEC"]).0[2], Err(Failed::Refused));
    let signs = [("INFO replication", "role:master"), ("ROLE", "master"), ("CLUSTER INFO", "state:ok")];
    assert!(!signs.iter().any(|(command, part)| shows(&mut lab, &redis, command, part)));
    assert!(shows(&mut lab, &redis, "CLUSTER INFO", "cluster_state:fail"));
    [1, 2].into_iter().for_each(|store| lab.clients.world.resume(store));
    lab.clients.run(6_000);
    assert!(signs.iter().all(|(command, part)| shows(&mut lab, &redis, command, part)));
    assert_eq!(lab.number(&redis, "GET first"), 1);
}

#[test]
fn a_running_command_is_answered_before_a_cut_off_gateway_disconnects() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    [1, 2].into_iter().for_each(|store| lab.clients.world.pause(store));
    // The gateway is cut off within the three seconds that the command may take.
    lab.clients.run(4_700);
    let reply = line(&mut lab, &redis, "GET first");
    assert!(reply.starts_with("-CLUSTERDOWN") && reply.contains(": "), "{reply}");
}

#[test]
fn an_election_after_a_silent_failure_cuts_no_gateway_off() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    for phase_ms in (0..1000).step_by(nokv_testkit::sampled(500, 100)) {
        lab.place_leaders(1);
        lab.clients.run(2_000 + phase_ms);
        lab.clients.world.pause(1);
        lab.clients.run(10_000);
        assert_eq!(line(&mut lab, &redis, "PING"), "+PONG");
        lab.clients.world.resume(1);
        lab.clients.run(3_000);
    }
}

#[test]
fn wait_counts_only_the_followers_that_have_the_writes() {
    let mut lab = Lab::with_regions(3);
    let (_, redis) = lab.gateway();
    assert_eq!(lab.number(&redis, "WAIT 2 0"), 2);
    lab.clients.world.kill(3);
    lab.clients.run(8_000);
    for write in ["SET b 1", "MSET a 1 d 1"] {
        let (answers, _) = lab.pipeline(&redis, &[write, "WAIT 1 0", "WAITAOF 1 1 0"]);
        let one = || Reply::Word("1".to_owned());
        assert_eq!(answers[1..], [Ok(one()), Ok(Reply::Many(vec![one(), one()]))]);
    }
    let mut waiting = lab.start(&redis, &["WAIT 2 0"]);
    lab.clients.run(3_000);
    assert!(waiting.try_recv().is_err());
    lab.clients.world.start(3);
    assert_eq!(lab.wait(waiting).expect("a reply").0, [Ok(Reply::Word("2".to_owned()))]);
}

#[test]
fn the_change_feed_marks_writes_to_a_collection_but_not_its_deletion() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    let (cluster, since) = (lab.cluster.clone(), lab.version("first"));
    for command in ["HSET h f 1", "HSET h f 2", "HDEL h f", "SET h 1", "DEL h"] {
        lab.ask(&redis, command).expect("a write");
    }
    let span = Span { start: key("h"), end: key("i"), ..Span::default() };
    let changes =
        lab.wait(async move { cluster.changes_since(&span, Position::after(since)).await?.next().await });
    let seen =
        Vec::from_iter(changes.expect("a feed").iter().map(|change| (change.deleted, change.collection)));
    assert_eq!(seen, [(false, true), (false, true), (true, false), (false, false), (true, false)]);
}

#[test]
fn a_gateway_refuses_commands_only_while_another_one_reaches_more_data() {
    let mut lab = Lab::new();
    lab.place_leaders(2);
    let ((other, at_other), (own, _)) = (lab.gateway(), lab.gateway());
    for (lost, reply) in [([2, 0], "-CLUSTERDOWN"), ([2, 2], "+PONG"), ([3, 0], "+PONG")] {
        own.lose_store(lost[0]);
        other.lose_store(lost[1]);
        // The attempts of these gateways time out before an idle bus answers.
        let cluster = lab.cluster.clone();
        lab.wait(async move {
            let mut board = 0;
            for _ in 0..24 {
                board = cluster
                    .post(Post { board, notices: vec![Default::default()] })
                    .await
                    .expect("a bus")
                    .board;
                cluster.net().sleep(500).await;
            }
        });
        let redis = lab.connect();
        assert!(line(&mut lab, &redis, "PING").starts_with(reply), "{lost:?}");
        assert!(line(&mut lab, &at_other, "PING").starts_with("+PONG"));
    }
}

#[test]
fn tracking_takes_the_slow_route_only_for_cached_keys() {
    let mut lab = Lab::new();
    let (_, redis) = lab.gateway();
    let steps = [
        ("CLIENT TRACKING ON OPTIN", 0),
        ("INCR n", 0),
        ("GET n", 0),
        ("CLIENT CACHING yes;GET n", 1),
        ("INCR m", 1),
        ("INCR n", 2),
        ("INCR n", 2),
        ("CLIENT TRACKING OFF;CLIENT TRACKING ON BCAST PREFIX n;GET m", 2),
        ("GET n", 3),
    ];
    for (command, count) in steps {
        assert!(lab.pipeline(&redis, &Vec::from_iter(command.split(';'))).0.iter().all(Result::is_ok));
        assert!(
            shows(&mut lab, &redis, "INFO stats", &format!("commands_in_gateway_tracking:{count}")),
            "{command}"
        );
    }
}
