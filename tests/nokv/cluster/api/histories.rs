//! The simulation's clients of the API against real nodes, which are killed while regions split, merge and change
//! their leaders. `NOKV_KILLS` sets the number of kills.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use nokv::cluster::Wire;
use nokv_client::Net;
use nokv_sim::api_clients::{self, Nodes, Responses};

use super::*;
use crate::fixture::{Redis, Supervisor, leader, move_leader, until, wait_until};

#[derive(Default)]
struct Progress {
    is_over: AtomicBool,
    counts: Mutex<BTreeMap<String, u64>>,
}

impl Progress {
    fn operations(&self) -> u64 {
        self.counts.lock().expect("no panic").get("operations").copied().unwrap_or(0)
    }
}

struct RealNodes {
    net: Wire,
    addresses: Vec<String>,
    progress: Arc<Progress>,
}

impl RealNodes {
    /// A new connection for each call, because one does not outlive its node.
    async fn any(&self) -> Result<Kv, Status> {
        try_connect(&self.addresses[self.net.random() as usize % self.addresses.len()]).await
    }
}

impl Nodes for RealNodes {
    const LATE_MS: u64 = 3000;

    fn net(&self) -> &impl Net {
        &self.net
    }

    fn is_over(&self) -> bool {
        self.progress.is_over.load(Ordering::Relaxed)
    }

    fn count(&self, what: &str) {
        *self.progress.counts.lock().expect("no panic").entry(what.to_owned()).or_default() += 1;
    }

    async fn get(&self, request: GetRequest) -> Result<GetResponse, Status> {
        Ok(self.any().await?.get(request).await?.into_inner())
    }

    async fn scan(&self, request: ScanRequest) -> Result<ScanResponse, Status> {
        Ok(self.any().await?.scan(request).await?.into_inner())
    }

    async fn commit(&self, request: CommitRequest) -> Result<CommitResponse, Status> {
        // Some clients give up while the node commits.
        let mut request = nokv_proto::tonic::Request::new(request);
        if self.net.random().is_multiple_of(10) {
            request.set_timeout(Duration::from_millis(1 + self.net.random() % 8));
        }
        Ok(self.any().await?.commit(request).await?.into_inner())
    }

    async fn watch(&self, request: WatchRequest) -> Result<Responses, Status> {
        Ok(self.any().await?.watch(request).await?.into_inner().boxed())
    }
}

#[test]
fn histories_are_serializable_and_commits_happen_once_while_nodes_are_killed() {
    let kills = std::env::var("NOKV_KILLS").map_or(3, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Supervisor::start(dir.path());
    Redis::new(cluster.redis()).ask("PING");
    let addresses = Vec::from_iter(cluster.nodes().into_iter().map(|(address, _)| address));
    let progress = Arc::<Progress>::default();

    let clients = std::thread::spawn({
        let (addresses, progress) = (addresses.clone(), progress.clone());
        move || {
            block_on(async {
                let net = Wire::new(tokio::runtime::Handle::current());
                api_clients::run(RealNodes { net, addresses, progress }).await
            })
        }
    });
    let work = || {
        let before = progress.operations();
        // Clients that have found a fault end, and the join reports it.
        wait_until("the clients make progress", || {
            progress.operations() >= before + 40 || clients.is_finished()
        });
    };

    let admin = cluster.client();
    for round in 0..kills {
        let at = key(&format!("l{:02}", 1 + round * 4 % 9));
        work();
        until("a split", || admin.wait(admin.cluster().split_at(at.clone())).ok());
        work();
        move_leader(&admin, &addresses, &at);
        work();
        cluster.kill(leader(&admin, &addresses, if round % 2 == 0 { &at } else { &[0] }).1);
        work();
        until("all nodes answer", || {
            addresses.iter().try_for_each(|at| admin.wait(admin.cluster().status(at)).map(drop)).ok()
        });
        if round % 3 == 2 {
            until("a merge", || admin.wait(admin.cluster().merge(leader(&admin, &addresses, &at).0.id)).ok());
        }
    }
    progress.is_over.store(true, Ordering::Relaxed);
    clients.join().expect("no panic").unwrap_or_else(|what| panic!("{what}"));

    let counts = progress.counts.lock().expect("no panic");
    println!("{counts:?}");
    assert!(counts["commits that were repeated"] > 0 && counts["watches that changed their node"] > 0);
}
