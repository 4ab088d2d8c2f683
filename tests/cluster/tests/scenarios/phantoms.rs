//! A random workload for range validation, leases and the shared-state version, under fault injection.
//!
//! Each transaction counts the keys of a range and inserts a key with that count, so the values must be 0, 1,
//! 2, ... in commit order. Other clients read and write one key under the version that they know.

use std::sync::{Arc, Mutex};

use nokv_client::{BoxedTask, Bytes, Cluster, ClusterOptions, Net, NextStep, Pair, Result, Span, put};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};
use nokv_sim::SimNet;
use nokv_sim::simulation::{Plan, Workload, WorkloadContext};
use nokv_testkit::sampled;

#[derive(Debug)]
struct Phantoms;

impl Evaluator for Phantoms {
    fn run(&self, _: &Bytes, _: u64, _: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        None
    }
}

#[derive(Default)]
struct History {
    /// Inserted keys, each with whether its commit succeeded. Unknown outcomes are left out.
    inserts: Vec<(Bytes, bool)>,
    /// The version and timestamp of each read of the register, and of each write.
    reads: Vec<(u64, u64)>,
    writes: Vec<(u64, u64)>,
}

#[derive(Clone)]
struct Client {
    context: WorkloadContext,
    cluster: Cluster<SimNet>,
    history: Arc<Mutex<History>>,
}

const REGISTER: Bytes = Bytes::from_static(b"\x01z");

fn range() -> Span {
    Span { start: "\x01p".into(), end: "\x01q".into(), ..Span::default() }
}

impl Client {
    fn random(&self, below: u64) -> u64 {
        self.context.net.random() % below
    }

    async fn scan(&self, at: u64) -> Result<Vec<Pair>> {
        let (mut rest, mut pairs) = (Some(range()), Vec::new());
        while let Some(span) = rest {
            let page = self.cluster.scan(at, &span, 0).await?;
            pairs.extend(page.pairs);
            rest = page.rest;
        }
        Ok(pairs)
    }

    async fn insert(&self, lease: u64) -> Result<()> {
        let mut txn = self.cluster.under(self.cluster.shared_version()).begin().await?;
        let key = Bytes::from(format!("\x01p{}-{}", self.random(10), self.context.tick()));
        txn.put(key.clone(), self.scan(txn.start()).await?.len().to_string().into());
        txn.check_range(Span { keys_only: true, ..range() });
        txn.use_lease(lease);
        let result = txn.commit().await;
        if !result.as_ref().is_err_and(|error| error.next_step() == NextStep::Look) {
            self.history.lock().expect("no panic").inserts.push((key, result.is_ok()));
        }
        result.map(|_| self.context.count("phantoms: inserts", 1))
    }

    async fn operation(&self) -> Result<()> {
        let version = self.cluster.shared_version();
        let cluster = self.cluster.under(version);
        match self.random(20) {
            0 => cluster.announce(version + 1).await?,
            1 => cluster.split_at(format!("\x01p{}", 3 * self.random(4)).into()).await?,
            2..6 => self.insert(0).await?,
            6..8 => {
                let id = cluster.timestamps(1).await?;
                cluster.lease_ranges(&[range()], id, 200).await?;
                let result = self.insert(id).await;
                cluster.release_ranges(&[range()], id);
                result?;
            }
            8..14 => {
                let at = cluster.timestamps(1).await?;
                cluster.get_many_at(at, &[REGISTER]).await?;
                self.history.lock().expect("no panic").reads.push((version, at));
            }
            _ => {
                let other = (self.random(2) == 0).then(|| put("\x01o", ""));
                let commit = cluster.write(other.into_iter().chain([put(REGISTER, "")]).collect()).await?;
                self.history.lock().expect("no panic").writes.push((version, commit));
            }
        }
        Ok(())
    }

    async fn work(self) {
        while !self.context.is_over() {
            self.context.net.sleep(self.random(60)).await;
            match self.operation().await {
                Ok(()) => self.context.count_operation(),
                Err(error) => self.context.count("phantoms: stale operations", error.is_stale_state().into()),
            }
        }
    }

    async fn check(&self) -> std::result::Result<(), String> {
        let at = self.cluster.timestamps(1).await.map_err(|error| error.to_string())?;
        let pairs = self.scan(at).await.map_err(|error| error.to_string())?;
        let mut values: Vec<_> = pairs.iter().filter_map(|pair| pair.value.as_ref()).collect();
        values.sort_by_key(|value| value.version);
        if let Some(wrong) = values.iter().enumerate().find(|(count, value)| value.value != count.to_string())
        {
            return Err(format!("a transaction missed a key: {wrong:?}"));
        }
        let history = self.history.lock().expect("no panic");
        let is_stored = |key: &Bytes| pairs.iter().any(|pair| pair.key == key);
        if let Some(wrong) = history.inserts.iter().find(|(key, committed)| is_stored(key) != *committed) {
            return Err(format!("a reported outcome is wrong: {wrong:?}"));
        }
        let is_late =
            |write: &&(u64, u64)| history.reads.iter().any(|read| read.0 > write.0 && read.1 < write.1);
        history.writes.iter().find(is_late).map_or(Ok(()), |write| Err(format!("a stale write: {write:?}")))
    }
}

impl Workload for Phantoms {
    fn evaluator(&self) -> Arc<dyn Evaluator> {
        Arc::new(Self)
    }

    fn work(&self, context: WorkloadContext) -> BoxedTask {
        let history = Arc::<Mutex<History>>::default();
        let client = move || Client {
            cluster: Cluster::new(context.net.clone(), &context.addresses, ClusterOptions::default()),
            context: context.clone(),
            history: history.clone(),
        };
        Box::pin(async move {
            let processes = [client(), client(), client()];
            futures_util::future::join_all(processes.iter().chain(&processes).cloned().map(Client::work))
                .await;
            let checker = client();
            if let Err(details) = checker.check().await {
                checker.context.fail("ranges or versions are not respected", details);
            }
        })
    }
}

#[test]
fn range_checks_and_shared_versions_hold_under_faults() {
    let seeds = std::env::var("NOKV_SWARM").map_or(sampled(1, 4), |count| count.parse().expect("a number"));
    let run = |seed| {
        Plan::from_seed(seed, sampled(100, 400)).run_with(&Phantoms).unwrap_or_else(|what| panic!("{what}"))
    };
    let reports: Vec<_> = (1..=seeds).map(run).collect();
    for counter in ["phantoms: inserts", "phantoms: stale operations"] {
        assert!(seeds == 1 || reports.iter().any(|report| report.tally.get(counter) > 0), "{counter}");
    }
}
