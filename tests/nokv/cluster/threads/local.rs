//! A client inside a node, which reaches the node's store without the network.

use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv::cluster::{Client, Node, NodeOptions};
use nokv_client::{BlockingNet, Bytes, Net, Unreachable, Wire, put};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Get, Request, Response, Status};

use super::patient;
use crate::fixture::{init, wait_until, with_network};

/// Starts a cluster of one node that advertises `decoy`, and its local client. Nothing answers at `decoy`.
fn start(options: NodeOptions, decoy: &TcpListener, network_threads: usize) -> (Node, Client, String) {
    let address = decoy.local_addr().expect("an address").to_string();
    let options = NodeOptions { address: address.clone(), ..options };
    let node =
        Node::start(NodeOptions { threads: with_network(network_threads), ..options }).expect("a node");
    let wire = |runtime| Wire::new(runtime).with_local(node.local_store());
    let client = Client::with_wire(&[&address], patient(), wire).expect("a client");
    init(&client, &[&address], Vec::new());
    (node, client, address)
}

fn call(client: &Client, address: &str, command: Command) -> Result<Response, Unreachable> {
    let (net, command) = (client.cluster().net(), Some(command));
    net.block_on(net.call(address, Request { timeout_ms: 60_000, command, ..Request::default() }))
}

#[test]
fn local_requests_need_no_connection_and_meet_the_limits_of_remote_ones() {
    let (dir, decoy) =
        (tempfile::tempdir().expect("a directory"), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let (node, client, address) = start(NodeOptions::new(1, dir.path()), &decoy, 0);
    client.wait(client.cluster().write(vec![put("\x01a", "1")])).expect("a write");
    assert_eq!(
        client.wait(client.cluster().get("\x01a".into())).expect("a read").expect("a value").value,
        "1"
    );
    let status = client.wait(client.cluster().status(&address)).expect("a status");
    let timed: Vec<String> =
        status.diagnostics.expect("statistics").timings.into_iter().map(|t| t.name).collect();
    assert!(timed.contains(&"read".to_owned()) && timed.contains(&"write".to_owned()), "{timed:?}");

    for (keys, words) in [
        (vec![Bytes::from(vec![1; 33 << 20])], "the limit is"),
        (vec![Bytes::new(); 700_000], "too many elements"),
    ] {
        let error = call(&client, &address, Command::Get(Get { keys, ..Get::default() })).expect_err(words);
        assert!(error.sent && error.why.contains(words), "{error:?}");
        call(&client, &address, Command::Status(Status {})).expect("a new stream");
    }
    decoy.set_nonblocking(true).expect("a mode");
    assert!(decoy.accept().is_err(), "a client has connected");
    node.stop().expect("a clean stop");
}

#[test]
fn a_local_stream_is_evicted_like_a_connection_and_blocks_nobody() {
    let (dir, decoy) =
        (tempfile::tempdir().expect("a directory"), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let options = NodeOptions { max_clients: Some(1), ..NodeOptions::new(1, dir.path()) };
    let (node, local, address) = start(options, &decoy, 2);
    let listening = node.address().to_string();
    let remote = Client::new(&[&listening], patient()).expect("a client");
    for _ in 0..3 {
        // Each takes the only place from the other, who may notice that first at its next request.
        for (client, address) in [(&remote, &listening), (&local, &address)] {
            wait_until("the client is served", || call(client, address, Command::Status(Status {})).is_ok());
        }
    }
}

#[test]
fn a_stopping_node_releases_its_local_callers() {
    for network_threads in [0, 2] {
        let dir = tempfile::tempdir().expect("a directory");
        let decoy = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (node, client, address) = start(NodeOptions::new(1, dir.path()), &decoy, network_threads);
        let (ask, answers) = (|| call(&client, &address, Command::Status(Status {})), AtomicUsize::new(0));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    while ask().is_ok() {
                        answers.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            wait_until("callers are served", || answers.load(Ordering::Relaxed) > 20);
            node.stop().expect("a clean stop");
        });
        wait_until("requests fail as unsent", || !ask().expect_err("no store").sent);
        // The client does not keep the directory locked.
        Node::start(NodeOptions::new(1, dir.path())).expect("a restart");
    }
}
