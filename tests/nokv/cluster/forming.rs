//! Forming, growing and restarting a cluster of nodes that were started by hand.

use std::net::TcpStream;

use crate::fixture::{Nodes, Server, Supervisor, nokv, until, wait_until};

const PEERS: &str = "--peer 1=@1 --peer 2=@2 --peer 3=@3";

#[test]
fn members_start_in_any_order_whatever_their_hints() {
    let mut nodes = Nodes::new("127.0.0.81");
    (1..=3).for_each(|id| nodes.start(id, PEERS));
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    nodes.ok("set --pd-addr @1 hello world");
    nodes.await_roles("@1", &[1, 2, 3], &[]);
    // Another cluster, whose node has the id of one of ours.
    nodes.start_with(9, "--store-id 1 --addr @9");
    nodes.ok("cluster init --pd-addr @9");
    for (order, hints) in [
        ([3, 1, 2], "--join @1,@2,@3"),
        ([2, 3, 1], ""),
        ([1, 2, 3], "--join @8,no-port --peer 1=@8 --peer 2=@8 --peer 3=@8"),
        ([3, 2, 1], "--join @9 --peer 1=@9 --peer 2=@3 --peer 3=@2"),
    ] {
        (1..=3).for_each(|id| nodes.kill(id));
        order.into_iter().for_each(|id| nodes.start(id, hints));
        nodes.ok("cluster status --wait --pd-addr @2");
        assert_eq!(nodes.ok("get --pd-addr @3 hello"), "world\n", "{hints}");
    }
    assert_eq!(nodes.json("cluster status --wait --pd-addr @9")["stores"], 1);

    // All of them move, and one address is all that they are told.
    nodes.kill_all();
    for id in [3, 2, 1] {
        nodes.start_with(id, &format!("--addr @{} --join @4", id + 3));
    }
    nodes.ok("cluster status --wait --pd-addr @4,@5,@6");
    nodes.ok("set --pd-addr @5 hello again");
    assert_eq!(nodes.ok("get --pd-addr @6 hello"), "again\n");
}

#[test]
fn a_node_restarts_with_the_id_and_address_stored_in_its_directory() {
    let mut nodes = Nodes::new("127.0.0.82");
    let legacy = format!("serve --pd-addr @2 --workdir {}", nodes.workdir(1).display());
    let refusal = nodes.run(&legacy).expect_err("it is new");
    assert!(refusal.contains("--store-id"), "{refusal}");
    (1..=3).for_each(|id| nodes.start(id, PEERS));
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    nodes.kill_all();
    for id in [2, 3, 1] {
        assert_eq!(nodes.start_with(id, ""), nodes.expand(&format!("@{id}")));
    }
    nodes.await_roles("@1", &[1, 2, 3], &[]);
}

#[test]
fn init_on_each_node_at_once_forms_one_cluster() {
    for hints in [PEERS, "--join @1,@2,@3"] {
        let mut nodes = Nodes::new("127.0.0.83");
        (1..=3).for_each(|id| nodes.spawn(id, &format!("--store-id {id} --addr @{id} {hints}")));
        for id in 1..=3 {
            until("it listens", || TcpStream::connect(nodes.expand(&format!("@{id}"))).ok());
        }
        let results = std::thread::scope(|scope| {
            let nodes = &nodes;
            let inits =
                [1, 2, 3].map(|id| scope.spawn(move || nodes.run(&format!("cluster init --pd-addr @{id}"))));
            inits.map(|init| init.join().expect("no panic"))
        });
        let refusals = results.iter().filter_map(|result| result.as_ref().err());
        assert_eq!(
            refusals.filter(|said| said.contains("part of a cluster already")).count(),
            2,
            "{results:?}"
        );
        assert!(results.contains(&Ok("a cluster of 3 nodes\n".to_owned())), "{results:?}");
        nodes.await_roles("@2", &[1, 2, 3], &[]);
    }
}

#[test]
fn init_needs_a_majority_of_the_nodes_that_name_each_other() {
    let mut nodes = Nodes::new("127.0.0.84");
    nodes.start(1, PEERS);
    let refusal = nodes.times_out("cluster init --pd-addr @1", 3, "@2");
    assert!(refusal.contains("majority"), "{refusal}");
    nodes.start(2, PEERS);
    assert_eq!(nodes.ok("cluster init --pd-addr @1"), "a cluster of 2 nodes\n");
    nodes.start(3, PEERS);
    let refusal = nodes.run("cluster init --pd-addr @3").expect_err("there is one");
    assert!(refusal.contains("part of a cluster already"), "{refusal}");
    nodes.await_roles("@1", &[1, 2, 3], &[]);
}

#[test]
fn status_says_why_a_minority_with_a_leader_waits_after_an_outage() {
    let mut nodes = Nodes::new("127.0.0.247");
    let join = "--join @1,@2,@3,@4,@5";
    (1..=5).for_each(|id| nodes.start(id, join));
    nodes.ok("cluster init --replicas 3 --pd-addr @1,@2,@3,@4,@5");
    nodes.ok("set --pd-addr @1 hello world");
    nodes.await_roles("@1", &[1, 2, 3], &[]);
    (1..=5).for_each(|id| nodes.kill(id));

    (1..=2).for_each(|id| nodes.start(id, join));
    wait_until("the status names the clocks", || {
        let status = nokv(&["cluster", "status", "--pd-addr", &nodes.expand("@1,@2")]);
        String::from_utf8_lossy(&status.stdout).contains("too few clocks agree")
    });
    nodes.start(5, join);
    nodes.ok("set --pd-addr @1 hello again");
}

#[test]
fn a_second_node_is_a_learner_and_can_be_lost() {
    let mut nodes = Nodes::new("127.0.0.85");
    nodes.start(1, "");
    nodes.ok("cluster init --pd-addr @1");
    nodes.start(2, "--join @1");
    nodes.await_roles("@1", &[1], &[2]);
    let status = nodes.ok("cluster status --pd-addr @1");
    assert!(status.contains("with 1 replica each") && status.contains("depends on node 1"), "{status}");
    nodes.kill(2);
    nodes.ok("set --pd-addr @1 hello world");
    nodes.ok("cluster remove 2 --wait --pd-addr @1");
    (3..=4).for_each(|id| nodes.start(id, "--join @1"));
    nodes.await_roles("@1", &[1, 3, 4], &[]);
    nodes.kill(1);
    assert_eq!(nodes.ok("get --pd-addr @3,@4 hello"), "world\n");
}

#[test]
fn a_redis_server_waits_for_its_cluster_for_longer_than_any_request() {
    let mut nodes = Nodes::new("127.0.0.86");
    let topology = nodes.dir.path().join("topology.json");
    // One try: requests give up after six seconds.
    let file = r#"{"max_retries": 1, "pd": {"addr": "@1"}, "stores": [{"store_id": 1, "addr": "@1"}]}"#;
    std::fs::write(&topology, nodes.expand(file)).expect("a file");
    let server =
        std::thread::spawn(move || Server::start("--raft-config", topology.to_str().expect("UTF-8")));
    nodes.start(1, "");
    nodes.run("cluster status --wait --timeout 8s --pd-addr @1").expect_err("there is no cluster yet");
    nodes.ok("cluster init --pd-addr @1");
    assert_eq!(server.join().expect("it serves").connect().ask("SET a 1"), "+OK");
}

#[test]
fn a_local_cluster_keeps_its_nodes_when_its_file_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    Supervisor::start_with(dir.path(), &["--nodes", "1"], 4).stop();
    std::fs::write(dir.path().join("cluster.json"), "").expect("a file");
    assert_eq!(Supervisor::start(dir.path()).nodes().len(), 1);
}

#[test]
fn init_waits_for_a_node_that_is_named_only_by_its_address() {
    let mut nodes = Nodes::new("127.0.0.89");
    for id in 2..=3 {
        nodes.spawn(id, &format!("--store-id {id} --addr @{id} --join @1"));
        until("it listens", || TcpStream::connect(nodes.expand(&format!("@{id}"))).ok());
    }
    let refusal = nodes.times_out("cluster init --pd-addr @2,@3", 3, "@1");
    assert!(refusal.contains("--join"), "{refusal}");
    nodes.start(1, "");
    assert_eq!(nodes.ok("cluster init --pd-addr @2,@3"), "a cluster of 3 nodes\n");
}
