//! Cluster bootstrap. Stores that list each other as peers form exactly one cluster, even if several clients
//! run `init` at once.
//!
//! ```text
//! discover   query the seed stores, then their peers, transitively
//! name       give ids to the stores that have none, and discover again
//! vote       every responding store votes for one founder, the founder first
//! init       the founder creates the cluster; the other stores join when it contacts them
//! ```
//! 1. A majority of the discovered stores must respond, and all that respond must vote for the founder. Any
//!    two majorities overlap.
//! 2. A store founds a cluster only while it votes for itself. After voting for another store, it never votes
//!    for itself again.
//! 3. A vote moves away from a candidate only after that candidate was seen voting for another store. An
//!    unreachable candidate therefore blocks the bootstrap: it may already have founded the cluster.
//! 4. Votes are durable. A new attempt completes an interrupted one, because it adopts the candidate with the
//!    lowest id.
//! 5. Stores without an id get the lowest unused ids in the order of their addresses. Attempts that discover
//!    the same stores therefore choose the same ids. A store that only an unsuccessful attempt discovered may
//!    be left with the id of a member, and gives it up when it joins.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Form, FormAnswer, Init, StoreInfo};

use super::Cluster;
use super::routing::send::{protocol, run_all};
use crate::backoff::Backoff;
use crate::error::{ClusterError, NextStep, Result};
use crate::net::Net;
use crate::options::STORES_MAX;

/// Minimum delay between bootstrap attempts, in milliseconds.
const RETRY_MS: u64 = 50;
/// A cluster with at least this many stores uses this number as its default replication factor.
const LARGE: u32 = 5;

/// A store that responded during discovery.
struct Voter {
    info: StoreInfo,
    /// The address at which the store was reached.
    address: String,
    /// The id of the store that this store votes for as cluster founder, or 0 if it has not voted.
    vote: u64,
}

#[derive(Default)]
struct Discovery {
    /// The responding stores, in discovery order.
    voters: Vec<Voter>,
    /// The responding stores that have no id yet, by advertised address. Each has the address at which it was
    /// reached, and the id under which other stores list it (0 = none).
    unnamed: BTreeMap<String, (String, u64)>,
    /// Listed peers that did not respond, by store id (0 = unknown) and address.
    missing: BTreeMap<(u64, String), ClusterError>,
}

impl Discovery {
    fn voter(&self, id: u64) -> Option<&Voter> {
        self.voters.iter().find(|voter| voter.info.id == id)
    }

    /// Builds the error for an unreachable store that blocks the bootstrap: store `id`, or any missing store
    /// if `None`.
    fn waits_for(&self, id: Option<u64>, reason: &str) -> ClusterError {
        let mut missing = self.missing.iter();
        match missing.find(|((store, _), _)| id.is_none_or(|id| id == *store)) {
            Some(((_, address), error)) => {
                let why = match error {
                    ClusterError::Unreachable { why, .. } => why.clone(),
                    other => other.to_string(),
                };
                ClusterError::Unreachable { address: address.clone(), why: format!("{why}; {reason}") }
            }
            None => ClusterError::Unreachable {
                address: format!("node {}", id.unwrap_or_default()),
                why: reason.to_owned(),
            },
        }
    }

    /// Returns the number of distinct stores, among the discovered peers with a known id, that did not
    /// respond.
    fn missing_count(&self) -> usize {
        self.missing.keys().map(|(id, _)| *id).filter(|id| *id != 0).collect::<BTreeSet<_>>().len()
    }

    /// Returns an unreachable address whose store id is unknown, if there is one.
    fn unidentified(&self) -> Option<&String> {
        // Skip an unreachable address if another peer list gives its store id.
        let is_counted = |address: &String| self.missing.keys().any(|(id, at)| *id != 0 && at == address);
        self.missing.keys().find(|(id, address)| *id == 0 && !is_counted(address)).map(|(_, address)| address)
    }

    /// Chooses an id for each store that has none. Returns it with the address at which the store was
    /// reached.
    fn choose_ids(&self) -> Vec<(&str, StoreInfo)> {
        let named = self.voters.iter().map(|voter| voter.info.id);
        let mut taken: BTreeSet<u64> =
            named.chain(self.missing.keys().map(|(id, _)| *id)).chain([0]).collect();
        let listed: Vec<Option<u64>> =
            self.unnamed.values().map(|(_, id)| taken.insert(*id).then_some(*id)).collect();
        let mut unused = (1..).filter(|id| !taken.contains(id));
        let stores = self.unnamed.iter().zip(listed).map(|((address, (reached_at, _)), listed)| {
            let id = listed.or_else(|| unused.next()).unwrap_or_default();
            (&reached_at[..], StoreInfo { id, address: address.clone(), ..StoreInfo::default() })
        });
        stores.collect()
    }

    /// Fails unless enough stores have responded to bootstrap a cluster.
    fn check_quorum(&self) -> Result<()> {
        // Fail if an unreachable store's id is unknown. Without the id, the new cluster cannot make that
        // store join later, and the store might bootstrap a second cluster.
        if let Some(address) = self.unidentified() {
            let why = "no answer; another node lists it in --peer or --join, so it must be running for init"
                .to_owned();
            return Err(ClusterError::Unreachable { address: address.clone(), why });
        }
        if self.voters.len() + self.unnamed.len() <= self.missing_count() {
            return Err(
                self.waits_for(None, "init needs a majority of the nodes that list each other in --join")
            );
        }
        Ok(())
    }

    /// Chooses the founder, the store that will create the cluster.
    fn founder(&self) -> Result<&Voter> {
        let mut votes = self.voters.iter().map(|voter| voter.vote);
        if let Some(absent) = votes.find(|vote| *vote != 0 && self.voter(*vote).is_none()) {
            return Err(self.waits_for(Some(absent), "an earlier init chose it to found the cluster"));
        }
        let candidates = self.voters.iter().filter(|voter| voter.vote == voter.info.id);
        let mut with_data = self.voters.iter().filter(|voter| !voter.info.no_data).peekable();
        if with_data.peek().is_none() {
            return Err(ClusterError::Invalid(
                "a cluster needs at least one node that holds data".to_owned(),
            ));
        }
        candidates
            .min_by_key(|voter| voter.info.id)
            .or_else(|| with_data.find(|voter| voter.vote == 0))
            .ok_or_else(|| ClusterError::Busy("another init".to_owned()))
    }
}

impl<N: Net> Cluster<N> {
    /// Initialises a cluster from the stores at `addresses`, which must respond, and from their reachable
    /// peers. Returns the ids of these stores. Peers that are down join when they start. For `replicas`, see
    /// [`Cluster::init_with`].
    ///
    /// # Errors
    /// See [`Cluster::init`].
    pub async fn form(&self, addresses: &[String], replicas: u32) -> Result<Vec<u64>> {
        let seeds: Vec<StoreInfo> = addresses
            .iter()
            .map(|address| StoreInfo { address: address.clone(), ..StoreInfo::default() })
            .collect();
        let members = |discovery: &Discovery, _: &Voter| {
            discovery.voters.iter().map(|voter| voter.info.clone()).collect()
        };
        let stores =
            self.form_with(&seeds, seeds.len(), Init { replicas, ..Init::default() }, members).await?;
        Ok(stores.iter().map(|store| store.id).collect())
    }

    /// Implements [`Cluster::init_with`].
    pub(super) async fn form_from(
        &self,
        stores: Vec<StoreInfo>,
        cuts: Vec<Bytes>,
        replicas: u32,
    ) -> Result<()> {
        let members = |discovery: &Discovery, founder: &Voter| {
            // Add the founder (the store that creates the cluster) to the initial stores even if the caller
            // did not list it, because a concurrent `init` may have chosen it.
            let is_listed =
                stores.iter().any(|store| store.id == founder.info.id || store.address == founder.address);
            // The cluster starts at the lowest version of the listed stores. It must also admit the unlisted
            // peers.
            let lowest = discovery.voters.iter().map(|voter| voter.info.level).min().unwrap_or(0);
            let with_version = |store: &StoreInfo| StoreInfo {
                level: discovery.voter(store.id).map_or(store.level, |_| lowest),
                ..store.clone()
            };
            stores.iter().chain((!is_listed).then_some(&founder.info)).map(with_version).collect()
        };
        self.form_with(&stores, 1, Init { cuts, replicas, ..Init::default() }, members).await.map(drop)
    }

    /// Retries discovery, vote and init until a cluster exists, and returns its stores. The first `required`
    /// seeds must respond.
    async fn form_with(
        &self,
        seeds: &[StoreInfo],
        required: usize,
        mut init: Init,
        members: impl Fn(&Discovery, &Voter) -> Vec<StoreInfo> + Sync,
    ) -> Result<Vec<StoreInfo>> {
        if seeds.is_empty() {
            return Err(ClusterError::Invalid("a cluster needs at least one node".to_owned()));
        }

        // Cluster id 0 means "no cluster".
        init.cluster = self.inner.net.random().max(1);

        let mut backoff = self.backoff();
        let replicas = init.replicas;
        let mut last_error = None;
        loop {
            let attempt = async {
                let discovery = self.discover_named(seeds, required, &backoff).await?;
                let founder = discovery.founder()?;
                self.vote(&discovery, founder.info.id, &backoff).await?;
                init.stores = members(&discovery, founder);

                // Stores that are down will join later, so they count towards the default replication factor.
                let with_data = init.stores.iter().filter(|store| !store.no_data).count();
                let is_large =
                    discovery.missing_count() > 0 && with_data + discovery.missing_count() >= LARGE as usize;
                init.replicas = if replicas == 0 && is_large { LARGE } else { replicas };

                // `Init` waits for several disk syncs, so it may need more than the usual attempt timeout.
                let backoff = backoff.clone().for_single_attempt();
                match self.ask(&founder.address, Command::Init(init.clone()), &backoff).await? {
                    Answer::Done(_) => Ok(()),
                    _ => Err(protocol(&founder.address, "expected a confirmation of init")),
                }
            };

            match attempt.await {
                Ok(()) => return Ok(init.stores),
                // An earlier attempt succeeded, but its response was lost.
                Err(ClusterError::OtherCluster { found, .. }) if found == init.cluster => {
                    return Ok(init.stores);
                }
                Err(error) if error.next_step() == NextStep::TryAgain => {
                    // An attempt that the deadline cut short blames whichever store it was asking, so report
                    // the previous error instead.
                    let is_cut_short = backoff.left_ms(&self.inner.net) == 0;
                    let error = match last_error.take() {
                        Some(previous) if is_cut_short => previous,
                        _ => error,
                    };
                    last_error = Some(error.clone());
                    backoff.wait(&self.inner.net, RETRY_MS, error).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Discovers a quorum of stores, and gives an id to each that has none.
    async fn discover_named(
        &self,
        seeds: &[StoreInfo],
        required: usize,
        backoff: &Backoff,
    ) -> Result<Discovery> {
        let mut discovery = self.discover(seeds, required, backoff).await?;
        discovery.check_quorum()?;
        if discovery.unnamed.is_empty() {
            return Ok(discovery);
        }
        let chosen = discovery.choose_ids();
        let named = discovery.voters.iter().map(|voter| &voter.info);
        let all: Vec<StoreInfo> = named.chain(chosen.iter().map(|(_, store)| store)).cloned().collect();
        let contended = || ClusterError::Busy("another init".to_owned());
        for (address, store) in chosen {
            if self.enlist(address, store.id, all.clone()).await? != store.id {
                return Err(contended());
            }
        }
        discovery = self.discover(seeds, required, backoff).await?;
        discovery.check_quorum()?;
        if discovery.unnamed.is_empty() { Ok(discovery) } else { Err(contended()) }
    }

    /// Makes all discovered stores vote for store `id`.
    async fn vote(&self, discovery: &Discovery, id: u64, backoff: &Backoff) -> Result<()> {
        let mut order: Vec<&Voter> = discovery.voters.iter().collect();
        // ORDER: first the chosen founder (the store that will create the cluster) votes for itself. Next,
        // other stores that voted for themselves switch to the founder. Only then do the remaining stores
        // switch.
        order.sort_by_key(|voter| (voter.info.id != id, voter.vote != voter.info.id, voter.info.id));
        for voter in order.into_iter().filter(|voter| voter.vote != id) {
            let form = Form { founder: id, previous: voter.vote };
            if self.ask_form(&voter.address, form, backoff).await?.founder != id {
                return Err(ClusterError::Busy("another init".to_owned()));
            }
        }
        Ok(())
    }

    /// Reads or changes a store's vote.
    async fn ask_form(&self, address: &str, form: Form, backoff: &Backoff) -> Result<FormAnswer> {
        match self.ask(address, Command::Form(form), backoff).await? {
            Answer::FormAnswer(answer) => Ok(answer),
            _ => Err(protocol(address, "expected a bootstrap vote")),
        }
    }

    /// Queries the store at `address` for its vote and its peers. `id` is the expected store id, or 0 for
    /// any.
    async fn inspect(&self, id: u64, address: &str, backoff: &Backoff) -> Result<(Voter, Vec<StoreInfo>)> {
        let Answer::StatusAnswer(status) =
            self.ask(address, Command::Status(Default::default()), backoff).await?
        else {
            return Err(protocol(address, "expected a node status"));
        };
        let info = status.store.unwrap_or_default();
        let address = address.to_owned();
        if id != 0 && ![0, id].contains(&info.id) {
            return Err(ClusterError::Unreachable {
                address,
                why: format!("it is node {}, not node {id}", info.id),
            });
        }
        if !status.empty {
            return Err(ClusterError::OtherCluster { address, expected: 0, found: status.cluster });
        }
        let answer = self.ask_form(&address, Form::default(), backoff).await?;
        Ok((Voter { info, address, vote: answer.founder }, answer.peers))
    }

    /// Queries the seed stores, then their peers, transitively. The first `required` seeds must respond.
    async fn discover(&self, seeds: &[StoreInfo], required: usize, backoff: &Backoff) -> Result<Discovery> {
        let mut discovery = Discovery::default();
        let mut round: Vec<(u64, String)> = seeds.iter().map(|seed| (0, seed.address.clone())).collect();
        let mut asked = BTreeSet::new();
        let mut are_seeds = true;
        while !round.is_empty() {
            let answers = round
                .iter()
                .enumerate()
                .map(|(at, (id, address))| async move { (at, self.inspect(*id, address, backoff).await) });
            let answers: BTreeMap<usize, _> = run_all(answers.collect()).await.into_iter().collect();

            let mut next = Vec::new();
            for (target, (at, answer)) in round.into_iter().zip(answers) {
                match answer {
                    Ok((voter, peers)) => {
                        next.extend(peers.into_iter().map(|peer| (peer.id, peer.address)));
                        match discovery.voter(voter.info.id) {
                            // A store without an id is known by its advertised address, so that it counts
                            // once however it was reached.
                            None if voter.info.id == 0 => {
                                let listed = if are_seeds { seeds[at].id } else { target.0 };
                                let known = discovery.unnamed.entry(voter.info.address);
                                let (_, id) = known.or_insert((voter.address, 0));
                                *id = listed.max(*id);
                            }
                            None => discovery.voters.push(voter),
                            Some(twin) if twin.info.address == voter.info.address => {}
                            Some(twin) => {
                                let one = &twin.address;
                                let other = voter.address;
                                let id = voter.info.id;
                                return Err(ClusterError::Invalid(format!(
                                    "{one} and {other} are both node {id}"
                                )));
                            }
                        }
                    }
                    Err(error @ ClusterError::OtherCluster { .. }) => return Err(error),
                    Err(error) if are_seeds && at < required => return Err(error),
                    // An unreachable seed address that is not required is ignored, unless another store lists
                    // it as a peer.
                    Err(_) if are_seeds => {}
                    Err(error) => drop(discovery.missing.insert(target, error)),
                }
            }

            next.retain(|target| discovery.voter(target.0).is_none() && asked.insert(target.clone()));
            if asked.len() > STORES_MAX {
                return Err(ClusterError::Invalid(format!("the nodes list more than {STORES_MAX} peers")));
            }
            round = next;
            are_seeds = false;
        }

        // A store that failed at one address may have responded at another.
        let voters = &discovery.voters;
        discovery.missing.retain(|(id, _), _| voters.iter().all(|voter| voter.info.id != *id));
        Ok(discovery)
    }
}
