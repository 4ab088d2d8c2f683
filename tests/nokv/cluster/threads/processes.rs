//! `nokv serve` with network threads, and with a gateway.

use std::fs;
use std::net::SocketAddr;

use crate::fixture::{Redis, until};
use crate::serving::{Server, free, run};

fn threads_named(server: &Server, name: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("its threads").flatten();
    threads
        .filter(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim() == name))
        .count()
}

/// Returns whether any established TCP connection leads to `address`.
fn has_clients(address: &str) -> bool {
    let Ok(SocketAddr::V4(address)) = address.parse() else { panic!("{address}") };
    let peer = format!("{:08X}:{:04X} 01 ", u32::from_ne_bytes(address.ip().octets()), address.port());
    fs::read_to_string("/proc/net/tcp").expect("the connections").contains(&peer)
}

#[test]
fn a_gateway_opens_no_connection_to_its_own_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let line = "serve --workdir n --addr 127.0.72.1:0 --redis-addr 127.0.72.1:0 --network-threads 0";
    let mut node = Server::start(dir.path(), line);
    let (address, gateway) = (node.address(), node.address());
    run(dir.path(), &address, "cluster init").expect("a cluster");
    let mut redis = Redis::new(&gateway);
    assert_eq!(redis.pipeline("SET a 1\nINCR a\nGET a"), ["+OK", ":2", "2"]);
    assert_eq!((has_clients(&gateway), has_clients(&address)), (true, false));
    assert_eq!((threads_named(&node, "nokv-store"), threads_named(&node, "nokv-net")), (1, 0));
    redis.send("BLPOP list 0");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn nodes_with_different_thread_counts_serve_one_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dir, addresses) = (dir.path(), ["127.0.72.2", "127.0.72.3", "127.0.72.4"].map(free));
    let refused = run(dir, "", "serve --workdir n --raft-workers 0").expect_err("no worker");
    assert!(refused.contains("--raft-workers"), "{refused}");
    fs::write(dir.join("node.toml"), "network_threads = 3\nraft_workers = 2\n").expect("a file");
    let peers = addresses.join(",");
    let start = |(address, flags): (&String, &str)| {
        let line =
            format!("serve --workdir {address} --addr {address} --peer {peers} --redis-addr 127.0.72.2:0");
        let mut node = Server::start(dir, &format!("{line} {flags}"));
        let (_, gateway) = (node.address(), node.address());
        (node, Redis::new(&gateway))
    };
    let flags = ["--config node.toml", "--network-threads 1", "--network-threads 0"];
    let mut nodes: Vec<_> = addresses.iter().zip(flags).map(start).collect();
    until("the threads start", || (threads_named(&nodes[0].0, "nokv-net") >= 3).then_some(()));
    run(dir, &addresses[0], "cluster init").expect("a cluster");
    for (count, (_, redis)) in (1..).zip(&mut nodes) {
        assert_eq!(redis.ask("INCR a"), format!(":{count}"));
    }
    assert_eq!(nodes.remove(0).0.stop(), Some(0));
    for (count, (_, redis)) in (4..).zip(&mut nodes) {
        assert_eq!(redis.ask("INCR a"), format!(":{count}"));
    }
}
