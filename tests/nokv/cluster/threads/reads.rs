//! Where point reads run.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use nokv::Options;
use nokv_client::{BlockingNet, Bytes, Client, Net, Span, put};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Request};
use nokv_raftstore::limits::{CLIENT_BYTES, CLIENT_BYTES_MIN, CLIENT_BYTES_PER_READ, READS_AT_ONCE};
use nokv_raftstore::server::{Server, ServerOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

use super::cluster_of;
use crate::fixture::{wait_until, with_network};

fn key(n: usize) -> Bytes {
    format!("\x01{n}").into()
}

fn start(fs: FaultFs<MemFs>, network_threads: usize, client_bytes: usize) -> (TestDb, Server) {
    let options = Options { mem_table_bytes: 32 << 20, wal_segment_bytes: 4 << 20, ..Options::new("db") };
    let db = open_db(fs, options).expect("a database");
    let options =
        ServerOptions { split_load: 0, client_bytes, ..ServerOptions::new(1, ([127, 0, 0, 1], 0).into(), 1) };
    let threads = with_network(network_threads);
    let server = Server::start(db.clone(), ServerOptions { threads, ..options }, |_, _, _| Vec::new());
    (db, server.expect("a store"))
}

#[test]
fn cold_reads_delay_neither_a_cached_read_nor_a_write_of_the_same_client() {
    // More than a stream may run at once.
    const COLD: usize = READS_AT_ONCE + 4;
    for network_threads in [0, 1] {
        let fs = FaultFs::new(MemFs::new());
        let (db, server) = start(fs.clone(), network_threads, CLIENT_BYTES);
        let client = cluster_of(server.address());
        let cluster = client.cluster();
        // These values are long enough for the value log.
        let large = |n: usize| Bytes::from(vec![n as u8; 8000]);
        client.wait(cluster.write((0..COLD).map(|n| put(key(n), large(n))).collect())).expect("a write");
        db.flush().expect("a flush");
        client.wait(cluster.write(vec![put("\x01cached", "1")])).expect("a write");
        client.wait(cluster.get("\x01cached".into())).expect("a read");

        let (disk, readers) = (Arc::new(RwLock::new(())), Arc::new(Mutex::new(Vec::new())));
        let (waits, notes) = (disk.clone(), readers.clone());
        fs.observe(move |op, path| {
            if op == Op::Read && path.ends_with(".vlog") {
                notes.lock().expect("a lock").push(std::thread::current().name().map(str::to_owned));
                drop(waits.read());
            }
        });
        std::thread::scope(|scope| {
            let held = disk.write().expect("a lock");
            let cold = scope
                .spawn(|| client.wait(async { Ok(join_all((0..COLD).map(|n| cluster.get(key(n)))).await) }));
            wait_until("the reads reach the disk", || readers.lock().expect("a lock").len() == READS_AT_ONCE);
            client.wait(cluster.write(vec![put("\x01cached", "2")])).expect("a write");
            let cached = client.wait(cluster.get_many(&vec!["\x01cached".into(); 50])).expect("a read");
            assert!(
                cached.len() == 50
                    && cached.iter().all(|found| found.as_ref().is_some_and(|v| v.value == "2"))
            );
            assert!(!cold.is_finished());
            drop(held);
            for (n, found) in cold.join().expect("no panic").expect("a client").into_iter().enumerate() {
                assert!(found.expect("a read").expect("a value").value == large(n));
            }
        });
        let readers = readers.lock().expect("a lock").clone();
        assert!(readers.iter().all(|name| name.as_deref() == Some("nokv-read")), "{readers:?}");
        server.stop().expect("a clean stop");
    }
}

#[test]
fn a_burst_of_reads_on_one_connection_gets_the_right_values_from_several_threads() {
    const KEYS: usize = 300;
    let (_db, server) = start(FaultFs::new(MemFs::new()), 3, CLIENT_BYTES);
    let client = cluster_of(server.address());
    let cluster = client.cluster();
    // Some values need the read pool, and a few fill a batch of responses alone.
    let value = |n: usize| Bytes::from(vec![n as u8; [10, 3000, 5000, 10, 3000, 10, 200_000][n % 7]]);
    for first in (0..KEYS).step_by(50) {
        let pairs = (first..first + 50).map(|n| put(key(n), value(n)));
        client.wait(cluster.write(pairs.collect())).expect("a write");
    }
    let found = client.wait(async { Ok(join_all((0..4 * KEYS).map(|n| cluster.get(key(n % KEYS)))).await) });
    for (n, found) in found.expect("a client").into_iter().enumerate() {
        assert!(found.expect("a read").expect("a value").value == value(n % KEYS), "{n}");
    }
}

/// The threads of the smallest read pool.
const THREADS: usize = CLIENT_BYTES_MIN / CLIENT_BYTES_PER_READ;
/// More reads than a stream may run at once.
const MANY: usize = READS_AT_ONCE + THREADS;

/// A store with the smallest read pool, whose keys up to `MANY` have their values on disk.
struct SlowDisk {
    client: Client,
    server: Server,
    /// The first reads of values wait while this is locked.
    gate: Arc<RwLock<()>>,
    reads: Arc<AtomicUsize>,
}

impl SlowDisk {
    fn new(slow_reads: usize) -> Self {
        let fs = FaultFs::new(MemFs::new());
        let (db, server) = start(fs.clone(), 0, CLIENT_BYTES_MIN);
        let client = cluster_of(server.address());
        let pairs = (0..=MANY).map(|n| put(key(n), vec![n as u8; 8000]));
        client.wait(client.cluster().write(pairs.collect())).expect("a write");
        db.flush().expect("a flush");
        let (gate, reads) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
        let (waits, count) = (gate.clone(), reads.clone());
        fs.observe(move |op, path| {
            // Background scans of the store read values too.
            let is_counted = op == Op::Read
                && path.ends_with(".vlog")
                && std::thread::current().name() == Some("nokv-read");
            if is_counted && count.fetch_add(1, Ordering::Relaxed) < slow_reads {
                drop(waits.read());
            }
        });
        Self { client, server, gate, reads }
    }

    fn reads(&self) -> usize {
        self.reads.load(Ordering::Relaxed)
    }
}

#[test]
fn cold_reads_that_nobody_waits_for_any_more_do_not_reach_the_disk() {
    const TIMEOUT_MS: u32 = 200;
    let disk = SlowDisk::new(THREADS);
    let (cluster, address) = (disk.client.cluster(), disk.server.address().to_string());
    let (net, region) = (cluster.net(), cluster.known_region(&key(0)).expect("a region"));
    let at = disk.client.wait(cluster.timestamps(1)).expect("a timestamp");
    let get = |n, timeout_ms| {
        let command = Some(Command::Get(Get { keys: vec![key(n)], at, ..Get::default() }));
        let (cluster, region, region_version) = (cluster.id(), region.id, region.version);
        net.call(
            &address,
            Request { cluster, region, region_version, timeout_ms, command, ..Request::default() },
        )
    };
    let held = disk.gate.write().expect("a lock");
    let mut patient = pin!(join_all((0..THREADS).map(|n| get(n, 60_000))));
    net.block_on(async { assert!(patient.as_mut().now_or_never().is_none()) });
    wait_until("the reads take all threads", || disk.reads() == THREADS);

    // Some of these wait for a thread, and the others in the stream's queue.
    let mut late = pin!(join_all((THREADS..MANY).map(|n| get(n, TIMEOUT_MS))));
    net.block_on(async { assert!(late.as_mut().now_or_never().is_none()) });
    // The store takes a stream's requests in order, so all deadlines are set after this.
    disk.client.wait(cluster.write(vec![put("\x01other", "1")])).expect("a write");
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS.into());
    wait_until("the deadlines pass", || Instant::now() > deadline);
    drop(held);

    for response in net.block_on(patient) {
        assert!(matches!(response.expect("a response").answer, Some(Answer::Values(_))));
    }
    for response in net.block_on(late) {
        let answer = response.expect("a response").answer;
        assert!(matches!(answer, Some(Answer::Refusal(refusal)) if refusal.why == Some(Why::Deadline(true))));
    }
    assert_eq!(disk.reads(), THREADS);
}

#[test]
fn scans_that_wait_for_the_disk_do_not_delay_a_cold_point_read() {
    let disk = SlowDisk::new(THREADS - 1);
    let (cluster, span) = (disk.client.cluster(), Span { start: key(0), end: key(1), ..Span::default() });
    std::thread::scope(|scope| {
        let held = disk.gate.write().expect("a lock");
        let scans =
            scope.spawn(|| cluster.net().block_on(join_all((0..MANY).map(|_| cluster.scan(0, &span, 1)))));
        wait_until("the scans reach the disk", || disk.reads() >= THREADS - 1);
        let found = disk.client.wait(cluster.get(key(MANY))).expect("a read").expect("a value");
        assert!(found.value == vec![MANY as u8; 8000]);
        assert_eq!(disk.reads(), THREADS, "the other scans have left a thread free");
        drop(held);
        for page in scans.join().expect("no panic") {
            assert_eq!(page.expect("a page").pairs.len(), 1);
        }
    });
}
