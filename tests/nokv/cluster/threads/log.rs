//! The log writer and the Raft workers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};

use futures_util::future::join_all;
use nokv::Options;
use nokv_client::{Bytes, put};
use nokv_raftstore::server::{Server, ServerOptions};
use nokv_testkit::open_db;
use nokv_vfs_mem::{FaultFs, MemFs, Op};

use super::cluster_of;
use crate::fixture::{wait_until, with_network};

fn start(fs: FaultFs<MemFs>, raft_workers: usize) -> Server {
    let options = Options { mem_table_bytes: 32 << 20, wal_segment_bytes: 1 << 20, ..Options::new("db") };
    let db = open_db(fs, options).expect("a database");
    let mut options = ServerOptions { split_load: 0, ..ServerOptions::new(1, ([127, 0, 0, 1], 0).into(), 1) };
    // Keeps the watchdog out of the test, however slow the machine is.
    options.raft.election_ticks = 2_000;
    let mut threads = with_network(0);
    threads.raft_workers = raft_workers;
    Server::start(db, ServerOptions { threads, ..options }, |_, _, _| Vec::new()).expect("a store")
}

#[test]
fn a_read_does_not_wait_for_the_sync_of_another_key() {
    let fs = FaultFs::new(MemFs::new());
    let server = start(fs.clone(), 1);
    let client = cluster_of(server.address());
    let cluster = client.cluster();
    client.wait(cluster.write(vec![put("\x01a", "1"), put("\x01b", "1")])).expect("a write");

    let (disk, is_syncing) = (Arc::new(RwLock::new(())), Arc::new(AtomicBool::new(false)));
    let (waits, notes) = (disk.clone(), is_syncing.clone());
    std::thread::scope(|scope| {
        let held = disk.write().expect("a lock");
        fs.observe(move |op, path| {
            if matches!(op, Op::Sync | Op::Flush) && path.contains(".wal") {
                notes.store(true, Ordering::Release);
                drop(waits.read());
            }
        });
        let write = scope.spawn(|| client.wait(cluster.write(vec![put("\x01a", "2")])));
        wait_until("the log writer reaches the disk", || is_syncing.load(Ordering::Acquire));
        let found = client.wait(cluster.get("\x01b".into())).expect("a read").expect("a value");
        assert!(found.value == "1" && !write.is_finished());
        drop(held);
        write.join().expect("no panic").expect("a write");
    });
    assert!(client.wait(cluster.get("\x01a".into())).expect("a read").expect("a value").value == "2");
    server.stop().expect("a clean stop");
}

#[test]
fn three_workers_serve_bursts_of_writes_and_reads_in_many_regions() {
    const REGIONS: u8 = 8;
    let server = start(FaultFs::new(MemFs::new()), 3);
    let client = cluster_of(server.address());
    let cluster = client.cluster();
    let key = |n: usize| Bytes::from(vec![1, (n % 256) as u8 % REGIONS, (n / 256) as u8, (n % 256) as u8]);
    for cut in 1..REGIONS {
        client.wait(cluster.split_at(vec![1, cut].into())).expect("a split");
    }
    let value = |n: usize| Bytes::from(vec![n as u8; [10, 5000][n % 2]]);
    let writes = (0..1000).map(|n| cluster.write(vec![put(key(n), value(n))]));
    client
        .wait(async { join_all(writes).await.into_iter().try_for_each(|written| written.map(drop)) })
        .expect("all writes");
    let found = client.wait(async { Ok(join_all((0..1000).map(|n| cluster.get(key(n)))).await) });
    for (n, found) in found.expect("a client").into_iter().enumerate() {
        assert!(found.expect("a read").expect("a value").value == value(n), "{n}");
    }
    server.stop().expect("a clean stop");
}
