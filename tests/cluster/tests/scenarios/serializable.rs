//! Random serializable transactions with range reads, under fault injection.
//!
//! A transaction that writes also writes a marker key, whose version tells whether and when it committed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_client::{BoxedTask, Bytes, Cluster, ClusterOptions, Net, NextStep, Pair, Result, Span, Txn};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};
use nokv_sim::history::serializable::{Commit, PREFIX, Pairs, Step, check, key};
use nokv_sim::simulation::{Plan, Workload, WorkloadContext};
use nokv_sim::{Rng, SimNet};
use nokv_testkit::sampled;

const NOT_SERIALIZABLE: &str = "the history is not serializable";

#[derive(Debug, Clone, Copy)]
struct Transactions {
    /// False plants phantoms: only keys are checked.
    checks_ranges: bool,
}

impl Evaluator for Transactions {
    fn run(&self, _: &Bytes, _: u64, _: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        None
    }
}

#[derive(Default)]
struct History {
    commits: Vec<Commit>,
    /// The steps of the transactions whose outcome is unknown, by marker.
    unknown: BTreeMap<Bytes, Vec<(Step, Pairs)>>,
}

#[derive(Clone)]
struct Client {
    workload: Transactions,
    context: WorkloadContext,
    cluster: Cluster<SimNet>,
    history: Arc<Mutex<History>>,
}

fn stored(key: &str) -> Bytes {
    format!("\x01{key}").into()
}

fn texts(pairs: Vec<Pair>) -> Pairs {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    pairs
        .into_iter()
        .map(|pair| (text(&pair.key[1..]), text(&pair.value.unwrap_or_default().value)))
        .collect()
}

async fn scan(txn: &mut Txn<SimNet>, span: Span, limit: usize) -> Result<Vec<Pair>> {
    let (mut rest, mut pairs) = (Some(span), Vec::new());
    while let Some(span) = rest.filter(|_| pairs.len() < limit) {
        let page = txn.scan(&span, u32::try_from(limit).unwrap_or(0)).await?;
        pairs.extend(page.pairs);
        rest = page.rest;
    }
    pairs.truncate(limit);
    Ok(pairs)
}

async fn run(txn: &mut Txn<SimNet>, step: &Step) -> Result<Vec<Pair>> {
    match step {
        Step::Get(key) => {
            let value = txn.get(stored(key)).await?;
            return Ok(value
                .into_iter()
                .map(|value| Pair { key: stored(key), value: Some(value) })
                .collect());
        }
        Step::Scan(keys, limit, reverse) => {
            let (start, end) = (stored(&keys.start), stored(&keys.end));
            return scan(txn, Span { start, end, reverse: *reverse, ..Span::default() }, *limit).await;
        }
        Step::Put(key, value) => txn.put(stored(key), value.clone().into()),
        Step::Delete(key) => txn.delete(stored(key)),
        Step::DeleteRange(_) => unreachable!("only batches delete ranges"),
    }
    Ok(Vec::new())
}

impl Client {
    async fn transaction(&self, rng: &mut Rng) -> Result<()> {
        let mut txn = if self.workload.checks_ranges {
            self.cluster.begin_serializable().await?
        } else {
            let mut txn = self.cluster.begin().await?;
            txn.check_reads();
            txn
        };
        let mut steps = Vec::new();
        for step in Step::random_transaction(rng) {
            let read = texts(run(&mut txn, &step).await?);
            steps.push((step, read));
        }
        let marker = stored(&format!("s{}", txn.start()));
        if steps.iter().any(|(step, _)| step.is_write()) {
            txn.put(marker.clone(), Bytes::new());
        }
        self.context.net.sleep(rng.below(40)).await;
        let result = txn.commit().await;
        let mut history = self.history.lock().expect("no panic");
        match &result {
            Ok(position) => history.commits.push(Commit { position: *position, steps }),
            Err(error) if error.next_step() == NextStep::Look => drop(history.unknown.insert(marker, steps)),
            Err(error) => self.context.count("conflicts", (error.next_step() == NextStep::BeginAgain).into()),
        }
        result.map(|_| self.context.count("commits", 1))
    }

    async fn work(self) {
        let mut rng = Rng::new(self.context.net.random());
        while !self.context.is_over() {
            self.context.net.sleep(rng.below(20)).await;
            let result = match rng.below(50) {
                0 => self.cluster.split_at(stored(&key(15 * rng.below(4)))).await.map(drop),
                _ => self.transaction(&mut rng).await,
            };
            if result.is_ok() {
                self.context.count_operation();
            }
        }
    }

    /// Returns the workload's keys and the markers.
    async fn last_state(&self) -> Result<[Vec<Pair>; 2]> {
        let mut txn = self.cluster.begin().await?;
        let span = |start, end| Span { start: stored(start), end: stored(end), ..Span::default() };
        let keys = scan(&mut txn, span(PREFIX, "s"), usize::MAX).await?;
        Ok([keys, scan(&mut txn, span("s", "t"), usize::MAX).await?])
    }

    async fn check(&self) {
        let [keys, markers] = match self.last_state().await {
            Ok(state) => state,
            Err(error) => return self.context.fail("the last scan failed", error.to_string()),
        };
        let History { mut commits, mut unknown } =
            std::mem::take(&mut *self.history.lock().expect("no panic"));
        commits.extend(markers.into_iter().filter_map(|marker| {
            Some(Commit { steps: unknown.remove(&marker.key)?, position: marker.value?.version })
        }));
        if let Err(details) = check(commits, &texts(keys)) {
            self.context.fail(NOT_SERIALIZABLE, details);
        }
    }
}

impl Workload for Transactions {
    fn evaluator(&self) -> Arc<dyn Evaluator> {
        Arc::new(*self)
    }

    fn work(&self, context: WorkloadContext) -> BoxedTask {
        let (workload, history) = (*self, Arc::<Mutex<History>>::default());
        let client = move || Client {
            workload,
            cluster: Cluster::new(context.net.clone(), &context.addresses, ClusterOptions::default()),
            context: context.clone(),
            history: history.clone(),
        };
        Box::pin(async move {
            let processes = [client(), client(), client()];
            futures_util::future::join_all(processes.iter().chain(&processes).cloned().map(Client::work))
                .await;
            client().check().await;
        })
    }
}

#[test]
fn random_transactions_are_serializable_under_faults() {
    let seeds = std::env::var("NOKV_SWARM").map_or(sampled(1, 4), |count| count.parse().expect("a number"));
    let run = |seed| Plan::from_seed(seed, sampled(100, 400)).run_with(&Transactions { checks_ranges: true });
    let reports: Vec<_> = (1..=seeds).map(|seed| run(seed).unwrap_or_else(|what| panic!("{what}"))).collect();
    for counter in ["commits", "conflicts"] {
        let count: u64 = reports.iter().map(|report| report.tally.get(counter)).sum();
        println!("{counter}: {count}");
        assert!(seeds == 1 || count > 100, "{count} {counter}");
    }
}

#[test]
fn the_checker_finds_phantoms_if_only_keys_are_checked() {
    let failure = Plan::from_seed(1, 400).run_with(&Transactions { checks_ranges: false }).err();
    let text = failure.expect("a phantom").to_string();
    assert!(text.contains(NOT_SERIALIZABLE) && text.contains("Scan("), "{text}");
}
