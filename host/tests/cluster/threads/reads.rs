//! Where point reads run.

use std::sync::{Arc, Mutex, RwLock};

use futures_util::future::join_all;
use nokv::{Db, Options};
use nokv_client::{Bytes, put};
use nokv_raftstore::limits::READS_AT_ONCE;
use nokv_raftstore::memory::RaftMemory;
use nokv_raftstore::server::{Server, ServerOptions};
use nokv_vfs_mem::{FaultFs, MemFs, Op};

use super::{cluster_of, with_network};
use crate::snapshots::until;

fn key(n: usize) -> Bytes {
    format!("\x01{n}").into()
}

fn start(fs: FaultFs<MemFs>, network_threads: usize) -> (Db<FaultFs<MemFs>>, Server) {
    let options = Options { mem_table_bytes: 32 << 20, wal_segment_bytes: 4 << 20, ..Options::new("db") };
    let db = Db::open_on(fs, options).expect("a database");
    let options = ServerOptions { split_load: 0, ..ServerOptions::new(1, ([127, 0, 0, 1], 0).into(), 1) };
    let threads = with_network(network_threads);
    let server = Server::start_on(db.clone(), options, RaftMemory::default(), threads, |_, _, _| Vec::new());
    (db, server.expect("a store"))
}

#[test]
fn cold_reads_delay_neither_a_cached_read_nor_a_write_of_the_same_client() {
    // More than a stream may run at once.
    const COLD: usize = READS_AT_ONCE + 4;
    for network_threads in [0, 1] {
        let fs = FaultFs::new(MemFs::new());
        let (db, server) = start(fs.clone(), network_threads);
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
            until("the reads reach the disk", || readers.lock().expect("a lock").len() == READS_AT_ONCE);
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
    let (_db, server) = start(FaultFs::new(MemFs::new()), 3);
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
