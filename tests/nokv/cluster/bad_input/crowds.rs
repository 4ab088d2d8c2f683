//! Opens more connections and streams than a node's limits allow.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use nokv_proto::Bytes;
use nokv_proto::tonic::Code;

use super::garbage::{PREFACE, is_healthy};
use super::raw::{CALLS, RAFT, Raw};
use super::{Process, Site, run};

/// Of 1,024 descriptors, a quarter goes to the connections of the node's port.
const CONNECTIONS_MAX: usize = 256;

#[test]
fn too_many_clients_shut_out_neither_stores_nor_files() {
    let site = Site::start();
    let descriptors =
        || std::fs::read_dir(format!("/proc/{}/fd", site.node.child.id())).expect("a list").count();
    let before = descriptors();
    run(async {
        let store = Raw::connect(&site.address).await;
        assert_eq!(store.call(RAFT, Bytes::new()).await.0, Code::Ok);
        assert_eq!(store.requests.current_max_send_streams(), 256);
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 30 {
            let client = Raw::connect(&site.address).await;
            assert_eq!(client.call(CALLS, Bytes::new()).await.0, Code::Ok);
            clients.push(client);
        }
        let _silent: Vec<_> =
            (0..80).map(|_| TcpStream::connect(&site.address).expect("a connection")).collect();
        // The store was quiet for longest. Strangers have pushed out no client.
        assert_eq!(store.call(RAFT, Bytes::new()).await.0, Code::Ok);
        assert_eq!(clients[CONNECTIONS_MAX].call(CALLS, Bytes::new()).await.0, Code::Ok);
        assert!(clients[0].is_closed());
        site.check();
        assert!(descriptors() <= before + CONNECTIONS_MAX + 8);
        Process::start(&format!("serve --workdir n --store-id 2 --join {}", site.address))
            .address("listens at 127.0.0.1:");
    });
}

#[test]
fn silent_and_half_open_connections_are_closed() {
    let site = Site::start();
    let open = |address: &str, bytes: &[u8]| {
        let mut socket = TcpStream::connect(address).expect("a connection");
        socket.write_all(bytes).expect("it is open");
        socket
    };
    let metrics = site.node.metrics();
    let mut sockets: Vec<_> = (0..140).map(|_| open(&metrics, b"")).collect();
    sockets.extend([
        open(&metrics, b"GET /he"),
        open(&site.address, b""),
        open(&site.address, &PREFACE[..9]),
    ]);
    // One that answers no ping has half a minute.
    if super::generator::rounds(1) > 1 {
        sockets.push(open(&site.address, PREFACE));
    }
    assert!(is_healthy(&metrics));
    site.check();
    for mut socket in sockets {
        socket.set_read_timeout(Some(Duration::from_secs(120))).expect("a timeout");
        socket.read_to_end(&mut Vec::new()).expect("it is closed");
    }
}
