//! The threads around a store, and the paths by which requests reach it.

use std::net::SocketAddr;

use nokv::cluster::{Client, ClusterOptions, NodeThreads};

use crate::fixture::init;

mod cold_commands;
mod local;
mod log;
#[cfg(target_os = "linux")]
mod processes;
mod reads;
mod wire;

/// No attempt times out, so a request that is held up makes its test fail.
fn patient() -> ClusterOptions {
    ClusterOptions { deadline_ms: 60_000, try_ms: 60_000, ..ClusterOptions::default() }
}

/// Makes a cluster of the one store at `address`.
fn cluster_of(address: SocketAddr) -> Client {
    let client = Client::new(&[address.to_string()], patient()).expect("a client");
    init(&client, &[address], Vec::new());
    client
}

#[test]
fn few_cores_share_one_thread() {
    let counts =
        [1, 3, 4, 8, 32].map(NodeThreads::for_cores).map(|all| (all.network_threads, all.raft_workers));
    assert_eq!(counts, [(0, 1), (0, 1), (2, 1), (4, 2), (16, 8)]);
}
