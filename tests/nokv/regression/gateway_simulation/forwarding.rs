//! Batches that a program sends to leaders itself, without a Redis server.

use std::borrow::Cow;

use futures_util::FutureExt;
use nokv::cluster::redis::Gateway;
use nokv_client::{BlockingNet, Net};
use nokv_redis::internal::{Audience, Caller, Settings, Unit, UnitBatch};
use nokv_redis::resp::reply::Protocol;
use nokv_redis::store::effects::Class;
use nokv_redis_cluster::internal::{Router, Target};

use super::lab::Lab;
use super::process::Process;
use super::workload::key;

fn append(letter: &str) -> UnitBatch<Cow<'static, Unit>> {
    let caller = Caller {
        db: 0,
        spaces: std::array::from_fn(|space| space as u8),
        protocol: Protocol::V2,
        settings: Settings::for_leader(512 << 20, 3000, 100),
        events: Class::default(),
        user: None,
        code: Vec::new(),
        audience: Audience::default(),
    };
    let unit =
        Unit { args: ["APPEND", "log", letter].map(|arg| Vec::from(arg).into()).into(), ..Unit::default() };
    UnitBatch {
        caller,
        units: vec![Cow::Owned(unit)],
        writes: true,
        reports_writes: false,
        reply_bytes_max: 0,
    }
}

/// Runs `main` with a gateway and the region of the key `log`. Returns the value of that key a second later.
fn log_after(main: impl FnOnce(&Gateway<Process>, &Process, u64) + Send + 'static) -> String {
    Lab::new().program(|client| {
        let (cluster, gateway) = (client.cluster(), Gateway::new(client.clone()));
        let read = || client.wait(cluster.get(key("log"))).expect("a read");
        assert!(read().is_none());
        main(&gateway, cluster.net(), gateway.locate(0, b"log").expect("a known region").region);
        cluster.net().block_on(cluster.net().sleep(1000));
        String::from_utf8(read().expect("a value").value.into()).expect("text")
    })
}

#[test]
fn a_kept_future_of_the_connection_thread_stalls_no_other_batch() {
    let log = log_after(|gateway, net, region| {
        let evaluate = |letter| {
            let (version, deadline_ms) = (gateway.shared_version(), net.now_ms() + 3000);
            let target =
                Target { region, key: (0, b"log"), needs_time: true, version, deadline_ms, client: None };
            gateway.evaluate(target, append(letter))
        };
        let mut kept = evaluate("a");
        assert!((&mut kept).now_or_never().is_none());
        for letter in ["b", "c", "d"] {
            net.block_on(evaluate(letter)).expect("a report");
        }
    });
    assert_eq!(log, "abcd");
}
