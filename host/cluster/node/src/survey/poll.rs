//! Finds the nodes of a cluster and asks them for their state, all at once.
//!
//! Every request is sent once, to one address, with a timeout. An address that has failed is not asked again
//! during the same survey, so a node that hangs delays it only once.

use std::collections::BTreeSet;
use std::pin::pin;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use nokv_client::{Bytes, Cluster, ClusterError, Net, Result, StatusAnswer};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Locate, Overview, Post, Refusal, Region, Request, Status};
use parking_lot::Mutex;

use super::Survey;
use super::facts::{Answered, Facts};

/// The pauses between rounds, in milliseconds. Together they are the time that a replica has to catch up.
const PAUSES_MS: [u64; 5] = [20, 80, 200, 300, 400];
/// The timeout is divided by this for a node whose heartbeats no other node receives.
const UNHEARD_DIVISOR: u64 = 4;
/// Maximum number of addresses that one round asks.
const ADDRESSES_MAX: usize = 4096;
/// Maximum number of regions that one survey looks up in the cluster map.
const LOOKUPS_MAX: usize = 1024;

/// What the last survey that reached the cluster has found.
#[derive(Clone)]
struct KnownCluster {
    id: u64,
    addresses: Vec<String>,
}

/// Takes surveys of one cluster. It remembers the nodes, and so keeps working after those it began with are
/// gone.
pub struct Surveyor<N: Net> {
    client: Cluster<N>,
    timeout_ms: u64,
    known: Mutex<KnownCluster>,
}

impl<N: Net> Surveyor<N> {
    /// Starts from the addresses and the cluster id of `client`. A node that takes longer than `timeout_ms`
    /// to answer counts as down.
    pub fn new(client: Cluster<N>, timeout_ms: u64) -> Self {
        Self {
            known: Mutex::new(KnownCluster { id: client.id(), addresses: Vec::new() }),
            client,
            timeout_ms,
        }
    }

    /// Takes a survey.
    pub async fn survey(&self) -> Survey {
        self.survey_until(Vec::new(), |_| false).await
    }

    /// Takes a survey that also asks the addresses `hints`, and ends as soon as `is_enough` holds. It may
    /// then count replicas as behind that another round would have found caught up.
    pub async fn survey_until(
        &self,
        hints: Vec<String>,
        is_enough: impl Fn(&Survey) -> bool + Send,
    ) -> Survey {
        let KnownCluster { id: cluster, addresses: known } = self.known.lock().clone();
        let mut facts = Facts { cluster, ..Facts::default() };
        let mut seeds = [self.client.store_addresses(), hints, known].concat();
        let mut pauses = PAUSES_MS.into_iter();

        loop {
            let is_undecided = facts.cluster == 0;
            self.ask_nodes(&mut facts, seeds.clone()).await;
            // The first seed to answer decides the cluster. Start again if most seeds belong to another one.
            if is_undecided && let Some(cluster) = other_majority(&facts, &seeds) {
                facts = Facts { cluster, ..Facts::default() };
                self.ask_nodes(&mut facts, seeds).await;
            }

            let mut survey = Survey::of(&facts);
            for view in &survey.regions {
                if let Some(committed) = view.committed {
                    facts.targets.entry(view.region.id).or_insert(committed);
                }
            }

            let learned =
                [self.ask_scheduler(&mut facts, &survey).await, self.fill_gaps(&mut facts, &survey).await];
            if learned.contains(&true) {
                survey = Survey::of(&facts);
            }

            let misses_overview = facts.overview.is_none() && survey.control_leader().is_some();
            let is_done = is_enough(&survey) || survey.is_settled() && !misses_overview;
            let pause = if is_done { None } else { pauses.next() };
            let Some(pause) = pause else {
                self.remember(&survey);
                return survey;
            };

            seeds = facts.nodes.values().map(|node| node.address.clone()).collect();
            self.client.net().sleep(pause).await;
        }
    }

    fn remember(&self, survey: &Survey) {
        if survey.cluster != 0 {
            let addresses = survey.stores.iter().filter(|store| !store.is_retired());
            let addresses = addresses.map(|store| store.info.address.clone());
            let mut known = self.known.lock();
            // Without the control region, the list may come from a node that left long ago.
            let kept = if survey.control_leader().is_some() {
                Vec::new()
            } else {
                std::mem::take(&mut known.addresses)
            };
            let all: BTreeSet<String> = addresses.chain(kept).collect();
            *known =
                KnownCluster { id: survey.cluster, addresses: all.into_iter().take(ADDRESSES_MAX).collect() };
        }
    }

    /// Returns `None` if `work` takes longer than `ms` milliseconds.
    async fn within<T>(&self, ms: u64, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), pin!(self.client.net().sleep(ms))).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    async fn call(&self, address: &str, request: Request) -> Result<Answer> {
        let request = Request { timeout_ms: u32::try_from(self.timeout_ms).unwrap_or(u32::MAX), ..request };
        let response = self.within(self.timeout_ms, self.client.net().call(address, request)).await;
        let response = response.ok_or_else(|| timed_out(address, self.timeout_ms))?;
        let address = address.to_owned();
        match response.map(|response| response.answer) {
            Ok(Some(Answer::Refusal(Refusal { why: Some(Why::Denied(why)) }))) => {
                Err(ClusterError::Denied { address, why })
            }
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(ClusterError::Protocol { address, what: "unknown response type" }),
            Err(error) => Err(ClusterError::Unreachable { address, why: error.why }),
        }
    }

    async fn locate(&self, address: &str, cluster: u64, key: Bytes) -> Result<Answer> {
        let command = Some(Command::Locate(Locate { key }));
        self.call(address, Request { cluster, command, ..Request::default() }).await
    }

    /// Returns a node's status.
    async fn ask_node(&self, address: &str) -> Result<StatusAnswer> {
        let command = Some(Command::Status(Status {}));
        let answer =
            self.call(address, Request { with_details: true, command, ..Request::default() }).await?;
        let address = address.to_owned();
        match answer {
            // The details name at least the node itself.
            Answer::StatusAnswer(status) if status.members.is_empty() => {
                Err(ClusterError::Protocol { address, what: "the status has no details: upgrade the node" })
            }
            Answer::StatusAnswer(status) => Ok(status),
            Answer::Refusal(Refusal { why: Some(Why::Failed(why)) }) => {
                Err(ClusterError::Failed { address, why })
            }
            _ => Err(ClusterError::Busy(address)),
        }
    }

    /// One round: asks the `seeds`, and every store that an answer names.
    async fn ask_nodes(&self, facts: &mut Facts, seeds: Vec<String>) {
        let net = self.client.net();
        facts.nodes.clear();
        let mut asked: BTreeSet<String> = facts.errors.keys().cloned().collect();
        let mut waiting = BTreeSet::new();
        let mut calls = FuturesUnordered::new();
        let mut found = seeds.clone();
        let mut last_sent_ms = 0;

        loop {
            for address in found {
                if asked.len() < ADDRESSES_MAX && asked.insert(address.clone()) {
                    waiting.insert(address.clone());
                    last_sent_ms = net.now_ms();
                    calls.push(async move {
                        let answer = self.ask_node(&address).await;
                        (address, answer)
                    });
                }
            }

            // Wait for the whole timeout only if a pending node is likely to answer.
            let short_ms = self.timeout_ms / UNHEARD_DIVISOR;
            let next = if waiting.iter().any(|address| is_expected(facts, address)) {
                calls.next().await
            } else {
                let left_ms = (last_sent_ms + short_ms).saturating_sub(net.now_ms());
                self.within(left_ms, calls.next()).await.flatten()
            };

            let Some((address, answer)) = next else {
                facts.errors.extend(waiting.into_iter().map(|at| (at.clone(), timed_out(&at, short_ms))));
                return;
            };

            waiting.remove(&address);
            let is_seed = seeds.contains(&address);
            if let Err(error) = answer.and_then(|status| accept(facts, &address, status, is_seed)) {
                facts.errors.insert(address, error);
            }

            let missing = facts.mentioned().filter(|store| !facts.nodes.contains_key(&store.id));
            found = missing.map(|store| &store.address).filter(|at| !asked.contains(*at)).cloned().collect();
        }
    }

    /// Fetches the scheduler's view, which adds clock offsets. Returns whether it is new.
    async fn ask_scheduler(&self, facts: &mut Facts, survey: &Survey) -> bool {
        let leader = survey.control_leader().and_then(|store| facts.nodes.get(&store));
        let (Some(leader), Some(view)) = (leader, survey.control()) else { return false };
        if facts.overview.is_some() {
            return false;
        }
        let request = request_to(facts.cluster, &view.region, Command::Overview(Overview {}));
        // A new leader refuses for a moment. The survey is complete enough without its answer.
        let Ok(Answer::OverviewAnswer(overview)) = self.call(&leader.address, request).await else {
            return false;
        };
        facts.overview = Some(overview);
        // An empty post returns the cluster version. It is refused to a token that may not write all keys.
        let request = request_to(facts.cluster, &view.region, Command::Post(Post::default()));
        if let Ok(Answer::Heard(heard)) = self.call(&leader.address, request).await {
            facts.cluster_version = Some(heard.level).filter(|version| *version != 0);
        }
        true
    }

    /// Looks up in the cluster map the regions whose replicas are all down. Returns whether it has found any.
    async fn fill_gaps(&self, facts: &mut Facts, survey: &Survey) -> bool {
        let holders = survey.control().map_or(&[][..], |view| &view.replicas);
        let Some(node) = holders.iter().find_map(|replica| facts.nodes.get(&replica.store)) else {
            return false;
        };

        let address = node.address.clone();
        let before = facts.located.len();

        for (mut key, end) in survey.gaps() {
            while facts.located.len() < LOOKUPS_MAX {
                // A gap that the map cannot fill stays in the survey, and is reported as such.
                let Ok(Answer::Location(found)) = self.locate(&address, facts.cluster, key.clone()).await
                else {
                    return facts.located.len() > before;
                };
                let is_next =
                    |region: &Region| region.start == key && (region.end.is_empty() || region.end > key);
                let Some(region) = found.region.filter(is_next) else { break };
                key = region.end.clone();
                facts.located.push(region);
                if key.is_empty() || !end.is_empty() && key >= end {
                    break;
                }
            }
        }
        facts.located.len() > before
    }
}

/// Returns the cluster that most of the `seeds` belong to, if the first answer came from a different one.
fn other_majority(facts: &Facts, seeds: &[String]) -> Option<u64> {
    let seeds: BTreeSet<&String> = seeds.iter().collect();
    let others: Vec<u64> = seeds
        .iter()
        .filter_map(|seed| match facts.errors.get(*seed) {
            Some(ClusterError::OtherCluster { found, .. }) if *found != 0 => Some(*found),
            _ => None,
        })
        .collect();
    others.iter().copied().find(|one| others.iter().filter(|other| *other == one).count() * 2 > seeds.len())
}

fn timed_out(address: &str, ms: u64) -> ClusterError {
    ClusterError::Unreachable { address: address.to_owned(), why: format!("no answer within {ms} ms") }
}

fn request_to(cluster: u64, region: &Region, command: Command) -> Request {
    let region_version = region.version;
    let region = region.id;
    Request { cluster, region, region_version, command: Some(command), ..Request::default() }
}

/// Whether a node at `address` is worth the whole timeout: no member has answered yet, or one that has may
/// hear it.
fn is_expected(facts: &Facts, address: &str) -> bool {
    let hears =
        |node: &Answered| node.members().any(|(info, member)| member.heard && info.address == address);
    facts.cluster == 0 || facts.nodes.is_empty() || facts.nodes.values().any(hears)
}

/// Records a node's answer, unless the node belongs to another cluster. Only a seed can decide the cluster
/// id, because the addresses that a new node names are mere hints.
fn accept(facts: &mut Facts, address: &str, status: StatusAnswer, is_seed: bool) -> Result<()> {
    // The first member decides the cluster, so the nodes that answered before it must be checked again.
    if facts.cluster == 0 && status.cluster != 0 && is_seed {
        facts.cluster = status.cluster;
        for (id, earlier) in std::mem::take(&mut facts.nodes) {
            match check_cluster(facts.cluster, &earlier.address, &earlier.status) {
                Ok(()) => drop(facts.nodes.insert(id, earlier)),
                Err(error) => drop(facts.errors.insert(earlier.address, error)),
            }
        }
    }

    check_cluster(facts.cluster, address, &status)?;
    let address = address.to_owned();
    let Some(id) = status.store.as_ref().map(|store| store.id) else {
        return Err(ClusterError::Protocol { address, what: "expected a node id" });
    };

    facts.nodes.insert(id, Answered { address, status });
    Ok(())
}

fn check_cluster(expected: u64, address: &str, status: &StatusAnswer) -> Result<()> {
    match status.cluster {
        found if expected == 0 || found == expected => Ok(()),
        0 => Err(ClusterError::NoCluster(address.to_owned())),
        found => Err(ClusterError::OtherCluster { address: address.to_owned(), expected, found }),
    }
}
