//! Batches that a program sends to leaders itself, without a Redis server.

use futures_util::FutureExt;
use nokv::cluster::redis::Gateway;
use nokv_client::{BlockingNet, Net};
use nokv_redis::cluster::{Batch, Cluster, Later, Report};
use nokv_redis::internal::UnitBatch;
use nokv_redis::resp::reply::Protocol;
use nokv_redis::store::effects::Class;
use nokv_redis_cluster::internal::{Router, Target};

use super::lab::Lab;
use super::process::Process;
use super::workload::key;

fn append(letter: &str) -> Batch {
    Batch {
        commands: vec![["APPEND", "log", letter].map(Vec::from).into()],
        db: 0,
        space: 0,
        protocol: Protocol::V2,
        events: Class::default(),
        hll_sparse_bytes_max: 3000,
        stream_node_entries: 100,
    }
}

/// Runs `main` with a gateway and the region of the key `log`. Returns the value of that key a second later.
fn log_after(main: impl FnOnce(&Gateway<Process>, &Process, u64) + Send + 'static) -> String {
    Lab::new().program(|client| {
        let (cluster, gateway) = (client.cluster(), Gateway::new(client.clone()));
        let read = || client.wait(cluster.get(key("log"))).expect("a read");
        assert!(read().is_none());
        main(&gateway, cluster.net(), gateway.place(0, b"log").expect("a known region").region);
        cluster.net().block_on(cluster.net().sleep(1000));
        String::from_utf8(read().expect("a value").value.into()).expect("text")
    })
}

#[test]
fn forwarded_batches_run_in_the_order_of_their_calls_however_their_futures_are_polled() {
    let log = log_after(|gateway, net, region| {
        let forward = |letter| gateway.forward(region, b"log", true, append(letter));
        let length =
            |sent: Later<nokv::Result<Report>>| net.block_on(sent).expect("a report").replies.concat();
        let (first, second) = (forward("a"), forward("b"));
        assert_eq!([length(second), length(first)], [b":2\r\n", b":1\r\n"]);
        // Each time the gateway is idle before.
        for polls in [0, 1] {
            net.block_on(net.sleep(1000));
            let mut kept = forward("c");
            (0..polls).for_each(|_| assert!((&mut kept).now_or_never().is_none()));
            length(forward("d"));
        }
        drop(forward("e"));
    });
    assert_eq!(log, "abcdcde");
}

#[test]
fn a_kept_future_of_the_connection_thread_stalls_no_other_batch() {
    let log = log_after(|gateway, net, region| {
        let evaluate = |letter| {
            let (version, deadline_ms) = (gateway.shared_version(), net.now_ms() + 3000);
            let target =
                Target { region, key: (0, b"log"), needs_time: true, version, deadline_ms, client: None };
            let UnitBatch { caller, units, reports_writes, .. } = append(letter).into();
            let units = units.into_iter().map(std::borrow::Cow::Owned).collect();
            gateway.evaluate(
                target,
                UnitBatch { caller, units, writes: true, reports_writes, reply_bytes_max: 0 },
            )
        };
        let mut kept = evaluate("a");
        assert!((&mut kept).now_or_never().is_none());
        for letter in ["b", "c", "d"] {
            net.block_on(evaluate(letter)).expect("a report");
        }
    });
    assert_eq!(log, "abcd");
}
