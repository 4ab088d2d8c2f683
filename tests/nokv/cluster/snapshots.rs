//! Raft snapshots over connections that break, and across restarts.

use std::io::Read;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv::cluster::{Client, ClusterOptions, Node, NodeOptions, StoreInfo};
use nokv::{Db, Options};
use nokv_client::{Bytes, put};
use nokv_proto::tonic::Code;
use nokv_proto::v1::SnapshotPiece;
use nokv_proto::v1::store_client::StoreClient;
use nokv_raftstore::server::{Server, ServerOptions};

use crate::fixture::{init, wait_until, with_network};

const MIB: u64 = 1 << 20;

/// Makes a cluster of the one store at `address`.
fn cluster_of(address: SocketAddr) -> Client {
    let options = ClusterOptions { deadline_ms: 60_000, ..ClusterOptions::default() };
    let client = Client::new(&[address.to_string()], options).expect("a client");
    init(&client, &[address], Vec::new());
    client
}

/// Passes connections on to `to`, and cuts each one after so many bytes.
fn proxy(listener: TcpListener, to: SocketAddr, bytes: u64) {
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(to) else { return };
            let copy = |socket: &TcpStream| socket.try_clone().expect("a socket");
            for (from, mut to) in [(copy(&near), copy(&far)), (far, near)] {
                std::thread::spawn(move || {
                    let _ = to.set_nodelay(true);
                    let _ = std::io::copy(&mut (&from).take(bytes), &mut to);
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
}

#[test]
fn a_snapshot_arrives_within_its_rate_though_no_connection_carries_half_of_it() {
    const RATE: u64 = 8 * MIB;
    let dir = tempfile::tempdir().expect("a directory");
    let sender = NodeOptions { snapshot_rate: Some(RATE), ..NodeOptions::new(1, dir.path().join("1")) };
    let sender = Node::start(NodeOptions { threads: with_network(2), ..sender }).expect("a node");
    let client = cluster_of(sender.address());
    let pairs: Vec<(Bytes, Bytes)> =
        (0..16).map(|n| (vec![1, n].into(), vec![n; MIB as usize].into())).collect();
    for (key, value) in pairs.clone() {
        client.wait(client.cluster().write(vec![put(key, value)])).expect("a write");
    }

    let begun = Instant::now();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let receiver = Node::start(NodeOptions {
        address: listener.local_addr().expect("an address").to_string(),
        others: vec![StoreInfo { id: 1, address: sender.address().to_string(), ..StoreInfo::default() }],
        ..NodeOptions::new(2, dir.path().join("2"))
    })
    .expect("a node");
    proxy(listener, receiver.address(), 7 * MIB);
    let (sent, received) = (sender.snapshots(), receiver.snapshots());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("the replica moves", || client.wait(client.cluster().move_replica(2, 1, 2)).is_ok())
        });
        // A slow machine only sends less.
        let mut idle_at = begun;
        wait_until("the data arrives", || {
            let (now, bytes) = (Instant::now(), sent.sent_bytes());
            if bytes == 0 {
                idle_at = now;
            }
            assert!(bytes <= MIB + RATE * idle_at.elapsed().as_millis() as u64 / 1000, "above the rate");
            received.received_bytes() >= 16 * MIB
        });
    });
    println!("sender {sent:?}, receiver {received:?}");
    assert!(sent.resumed() >= 2 && sent.sent_bytes() >= 16 * MIB, "{sent:?}");
    for (key, value) in pairs {
        assert!(client.wait(client.cluster().get(key)).expect("a read").expect("the key").value == value);
    }
}

#[test]
fn a_snapshot_continues_after_a_restart_of_either_side() {
    const PAIRS: u8 = 24;
    for restarted in [1, 2] {
        let dir = tempfile::tempdir().expect("a directory");
        let start = |id: u64, listen: Option<SocketAddr>, others| {
            let options = NodeOptions::new(id, dir.path().join(id.to_string()));
            let listen = listen.unwrap_or(options.listen);
            Node::start(NodeOptions { listen, others, snapshot_rate: Some(4 * MIB), ..options })
                .expect("a node")
        };
        let sender = start(1, None, Vec::new());
        let client = cluster_of(sender.address());
        let write = |key: u8, byte: u8| {
            let mutation = put(vec![1, key], vec![byte; MIB as usize]);
            client.wait(client.cluster().write(vec![mutation])).expect("a write");
        };
        (0..PAIRS).for_each(|key| write(key, key));

        let first = StoreInfo { id: 1, address: sender.address().to_string(), ..StoreInfo::default() };
        let receiver = start(2, None, vec![first]);
        let mut nodes = vec![sender, receiver];
        let has_moved = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                wait_until("the replica moves", || {
                    client.wait(client.cluster().move_replica(2, 1, 2)).is_ok()
                });
                has_moved.store(true, Ordering::Relaxed);
            });
            wait_until("a part has arrived", || nodes[1].snapshots().received_bytes() >= 10 * MIB);
            write(0, u8::MAX);
            let old = nodes.remove(restarted - 1);
            let address = old.address();
            drop(old);
            assert!(!has_moved.load(Ordering::Relaxed));
            nodes.insert(restarted - 1, start(restarted as u64, Some(address), Vec::new()));
        });

        assert!(nodes[0].snapshots().resumed() >= 1, "node {restarted}");
        let counters = nodes[restarted - 1].snapshots();
        assert!(counters.sent_bytes() + counters.received_bytes() < u64::from(PAIRS) * MIB, "{counters:?}");
        for key in 0..PAIRS {
            let found =
                client.wait(client.cluster().get(vec![1, key].into())).expect("a read").expect("the key");
            assert!(found.value == vec![if key == 0 { u8::MAX } else { key }; MIB as usize], "key {key}");
        }
    }
}

/// Starts a store. Returns a function that sends it pieces of a numbered file, each with its offset.
fn start_receiver(dir: PathBuf, snapshot_patience: Duration) -> impl Fn(u64, &[(u64, &'static str)]) -> Code {
    let options = ServerOptions::new(1, ([127, 0, 0, 1], 0).into(), 1);
    let options = ServerOptions { snapshot_patience, ..options };
    let server =
        Server::start(Db::open(Options::new(dir.as_path())).expect("a database"), options, |_, _, _| {
            Vec::new()
        })
        .expect("a store");
    let client = cluster_of(server.address());
    let cluster =
        client.wait(client.cluster().status(&server.address().to_string())).expect("a status").cluster;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    // An empty piece is the last one.
    move |file, pieces: &[(u64, &'static str)]| {
        let piece = |&(offset, text): &(u64, &'static str)| SnapshotPiece {
            cluster,
            to_peer: 77,
            file,
            offset,
            bytes: text.into(),
            last: text.is_empty(),
            ..SnapshotPiece::default()
        };
        let pieces = futures_util::stream::iter(pieces.iter().map(piece).collect::<Vec<_>>());
        runtime.block_on(async {
            let mut store =
                StoreClient::connect(format!("http://{}", server.address())).await.expect("a store");
            let acknowledged = async {
                let mut acks = store.transfer(pieces).await?.into_inner();
                while acks.message().await?.is_some() {}
                Ok(())
            };
            acknowledged.await.map_or_else(|status: nokv_proto::tonic::Status| status.code(), |()| Code::Ok)
        })
    }
}

#[test]
fn pieces_are_written_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let send = start_receiver(dir.path().to_owned(), Duration::from_secs(600));
    let file = |name: &str| std::fs::read_to_string(dir.path().join("snapshots").join(name)).ok();

    assert_eq!(send(1, &[(0, "ab"), (2, "cd")]), Code::DataLoss);
    assert_eq!(send(1, &[(2, "cd"), (4, "ef"), (6, "")]), Code::Ok);
    assert_eq!(send(1, &[(4, "ef"), (6, "")]), Code::Ok, "the last acknowledgements were lost");
    assert_eq!(file("77-1.snapshot").as_deref(), Some("abcdef"));

    assert_eq!(send(2, &[(0, "ab"), (3, "d")]), Code::FailedPrecondition, "a gap");
    assert_eq!(send(2, &[(0, "ab"), (1, "")]), Code::FailedPrecondition, "an early end");
    assert_eq!((file("77-2.snapshot"), file("77-2.snapshot.part")), (None, None));

    assert_eq!((send(3, &[(0, "ab")]), send(4, &[(0, "xy")])), (Code::DataLoss, Code::DataLoss));
    assert_eq!((file("77-3.snapshot.part"), file("77-4.snapshot.part")), (None, Some("xy".to_owned())));
}

#[test]
fn an_abandoned_part_is_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let send = start_receiver(dir.path().to_owned(), Duration::from_secs(2));
    let part = dir.path().join("snapshots/77-4.snapshot.part");
    // A loaded machine may miss the part's short life.
    wait_until("a part is left", || send(4, &[(0, "xy")]) == Code::DataLoss && part.exists());
    wait_until("the part goes", || !part.exists());
    assert_eq!(send(4, &[(2, "z")]), Code::FailedPrecondition, "its start is gone");
}
