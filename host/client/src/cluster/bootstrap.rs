//! Forms one cluster from stores that name each other, however many clients try it at once.
//!
//! ```text
//! survey   ask the given stores, the stores that they name, and so on
//! vote     every store that answers votes for one founder, the founder first
//! init     the founder creates the cluster; the others join when it writes to them
//! ```
//! 1. A majority of the surveyed stores must answer, and all that answer must vote for the founder. Two majorities share a store.
//! 2. A store founds a cluster only while it votes for itself. Once it has voted for another one, it never does again.
//! 3. A vote moves from one candidate to another only after the first was seen voting for another store. So a candidate that does
//!    not answer is waited for: it may have founded the cluster.
//! 4. Votes are durable. The next attempt completes an interrupted one, because it adopts the lowest candidate.
//!
//! Stores of earlier releases neither vote nor name others. They count as answering.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Form, FormAnswer, Init, StoreInfo};

use super::Cluster;
use super::send::{protocol, run_all};
use crate::backoff::Backoff;
use crate::error::{ClusterError, NextStep, Result};
use crate::net::Net;
use crate::options::STORES_MAX;

/// Between two attempts, at least.
const RETRY_MS: u64 = 50;
/// A cluster of so many stores or more has so many replicas by default.
const LARGE: u32 = 5;

/// A store that answered.
struct Voter {
    info: StoreInfo,
    /// Where it answered.
    address: String,
    /// Its vote, 0 if it has none; `None` for a store of an earlier release.
    vote: Option<u64>,
}

#[derive(Default)]
struct Discovery {
    /// In the order in which they were found.
    voters: Vec<Voter>,
    /// Stores that are named and do not answer, by id (0 = unknown) and address.
    missing: BTreeMap<(u64, String), ClusterError>,
}

impl Discovery {
    fn voter(&self, id: u64) -> Option<&Voter> {
        self.voters.iter().find(|voter| voter.info.id == id)
    }

    /// Why a store is waited for: that with this id, or any.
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
                address: format!("store {}", id.unwrap_or_default()),
                why: reason.to_owned(),
            },
        }
    }

    /// How many different stores are named and do not answer.
    fn missing_count(&self) -> usize {
        self.missing.keys().map(|(id, _)| *id).filter(|id| *id != 0).collect::<BTreeSet<_>>().len()
    }

    /// An address that does not answer, and whose store nobody knows the id of.
    fn unidentified(&self) -> Option<&String> {
        // An address without an id may be that of a store which is counted already.
        let is_counted = |address: &String| self.missing.keys().any(|(id, at)| *id != 0 && at == address);
        self.missing.keys().find(|(id, address)| *id == 0 && !is_counted(address)).map(|(_, address)| address)
    }

    /// The store that all are to vote for.
    fn founder(&self) -> Result<&Voter> {
        // Without its id the cluster could not call it in later, and it could found a second one.
        if let Some(address) = self.unidentified() {
            let why = "no answer; a node names it with --join, so it must run for init".to_owned();
            return Err(ClusterError::Unreachable { address: address.clone(), why });
        }
        if self.voters.len() <= self.missing_count() {
            return Err(
                self.waits_for(None, "a cluster is formed by a majority of the nodes that name each other")
            );
        }
        let mut votes = self.voters.iter().filter_map(|voter| voter.vote);
        if let Some(absent) = votes.find(|vote| *vote != 0 && self.voter(*vote).is_none()) {
            return Err(self.waits_for(Some(absent), "an earlier init chose it to found the cluster"));
        }
        let candidates = self.voters.iter().filter(|voter| voter.vote == Some(voter.info.id));
        let mut with_data = self.voters.iter().filter(|voter| !voter.info.no_data).peekable();
        if with_data.peek().is_none() {
            return Err(ClusterError::Invalid("a cluster needs a store that takes data".to_owned()));
        }
        candidates
            .min_by_key(|voter| voter.info.id)
            .or_else(|| with_data.find(|voter| voter.vote.unwrap_or(0) == 0))
            .ok_or_else(|| ClusterError::Busy("another init".to_owned()))
    }
}

impl<N: Net> Cluster<N> {
    /// Forms a cluster from the stores at `addresses`, which must answer, and from those that they name and that answer. Returns
    /// their ids. Stores that are named and down join when they start. `replicas` is as for [`Cluster::init_with`].
    ///
    /// # Errors
    /// As [`Cluster::init`].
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

    /// [`Cluster::init_with`].
    pub(super) async fn form_from(
        &self,
        stores: Vec<StoreInfo>,
        cuts: Vec<Bytes>,
        replicas: u32,
    ) -> Result<()> {
        let members = |_: &Discovery, founder: &Voter| {
            // A concurrent attempt may have chosen a store that this caller left out.
            let is_listed =
                stores.iter().any(|store| store.id == founder.info.id || store.address == founder.address);
            stores.iter().chain((!is_listed).then_some(&founder.info)).cloned().collect()
        };
        self.form_with(&stores, 1, Init { cuts, replicas, ..Init::default() }, members).await.map(drop)
    }

    /// Repeats the three steps until there is a cluster, and returns its stores. The first `required` of `seeds` must answer.
    async fn form_with(
        &self,
        seeds: &[StoreInfo],
        required: usize,
        mut init: Init,
        members: impl Fn(&Discovery, &Voter) -> Vec<StoreInfo> + Sync,
    ) -> Result<Vec<StoreInfo>> {
        if seeds.is_empty() {
            return Err(ClusterError::Invalid("a cluster without stores".to_owned()));
        }
        // 0 stands for none.
        init.cluster = self.inner.net.random().max(1);
        let (mut backoff, replicas) = (self.backoff(), init.replicas);
        loop {
            let attempt = async {
                let discovery = self.discover(seeds, required, &backoff).await?;
                let founder = discovery.founder()?;
                self.vote(&discovery, founder.info.id, &backoff).await?;
                init.stores = members(&discovery, founder);
                // The stores that are down will join, so they count for the default.
                let with_data = init.stores.iter().filter(|store| !store.no_data).count();
                let is_large =
                    discovery.missing_count() > 0 && with_data + discovery.missing_count() >= LARGE as usize;
                init.replicas = if replicas == 0 && is_large { LARGE } else { replicas };
                // It waits for several syncs.
                let backoff = backoff.clone().for_single_attempt();
                match self.ask(&founder.address, Command::Init(init.clone()), &backoff).await? {
                    Answer::Done(_) => Ok(()),
                    _ => Err(protocol(&founder.address, "no word on a new cluster")),
                }
            };
            match attempt.await {
                Ok(()) => return Ok(init.stores),
                // The answer to an earlier attempt was lost.
                Err(ClusterError::OtherCluster { found, .. }) if found == init.cluster => {
                    return Ok(init.stores);
                }
                Err(error) if error.next_step() == NextStep::TryAgain => {
                    backoff.wait(&self.inner.net, RETRY_MS, error).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Has all stores of the survey vote for store `id`.
    async fn vote(&self, discovery: &Discovery, id: u64, backoff: &Backoff) -> Result<()> {
        let mut order: Vec<&Voter> = discovery.voters.iter().collect();
        // ORDER: the founder stands before it gets votes, and other candidates give way before their votes move.
        order.sort_by_key(|voter| (voter.info.id != id, voter.vote != Some(voter.info.id), voter.info.id));
        for voter in order {
            let Some(previous) = voter.vote.filter(|vote| *vote != id) else { continue };
            let answer = self.ask_form(&voter.address, Form { founder: id, previous }, backoff).await?;
            if answer.is_none_or(|answer| answer.founder != id) {
                return Err(ClusterError::Busy("another init".to_owned()));
            }
        }
        Ok(())
    }

    /// `None`: the store is of an earlier release.
    async fn ask_form(&self, address: &str, form: Form, backoff: &Backoff) -> Result<Option<FormAnswer>> {
        match self.ask(address, Command::Form(form), backoff).await {
            Ok(Answer::FormAnswer(answer)) => Ok(Some(answer)),
            Ok(_) => Err(protocol(address, "no vote when asked for one")),
            // An earlier release refuses all that it does not know as meant for another cluster.
            Err(ClusterError::OtherCluster { found: 0, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The store at an address, and those that it names. `id` is the one that it must have, or 0.
    async fn inspect(&self, id: u64, address: &str, backoff: &Backoff) -> Result<(Voter, Vec<StoreInfo>)> {
        let Answer::StatusAnswer(status) =
            self.ask(address, Command::Status(Default::default()), backoff).await?
        else {
            return Err(protocol(address, "no status when asked for one"));
        };
        let (info, address) = (status.store.unwrap_or_default(), address.to_owned());
        if id != 0 && info.id != id {
            return Err(ClusterError::Unreachable {
                address,
                why: format!("it is store {}, not store {id}", info.id),
            });
        }
        if !status.empty {
            return Err(ClusterError::OtherCluster { address, expected: 0, found: status.cluster });
        }
        let answer = self.ask_form(&address, Form::default(), backoff).await?;
        let vote = answer.as_ref().map(|answer| answer.founder);
        Ok((Voter { info, address, vote }, answer.unwrap_or_default().peers))
    }

    async fn discover(&self, seeds: &[StoreInfo], required: usize, backoff: &Backoff) -> Result<Discovery> {
        let mut discovery = Discovery::default();
        let mut wave: Vec<(u64, String)> = seeds.iter().map(|seed| (0, seed.address.clone())).collect();
        let (mut asked, mut are_seeds) = (BTreeSet::new(), true);
        while !wave.is_empty() {
            let answers = wave
                .iter()
                .enumerate()
                .map(|(at, (id, address))| async move { (at, self.inspect(*id, address, backoff).await) });
            let answers: BTreeMap<usize, _> = run_all(answers.collect()).await.into_iter().collect();
            let mut next = Vec::new();
            for (target, (at, answer)) in wave.into_iter().zip(answers) {
                match answer {
                    Ok((voter, peers)) => {
                        next.extend(peers.into_iter().map(|peer| (peer.id, peer.address)));
                        match discovery.voter(voter.info.id) {
                            None => discovery.voters.push(voter),
                            Some(twin) if twin.info.address == voter.info.address => {}
                            Some(twin) => {
                                let (one, other, id) = (&twin.address, voter.address, voter.info.id);
                                return Err(ClusterError::Invalid(format!(
                                    "{one} and {other} are both store {id}"
                                )));
                            }
                        }
                    }
                    Err(error @ ClusterError::OtherCluster { .. }) => return Err(error),
                    Err(error) if are_seeds && at < required => return Err(error),
                    // It counts if a store names it.
                    Err(_) if are_seeds => {}
                    Err(error) => drop(discovery.missing.insert(target, error)),
                }
            }
            next.retain(|target| discovery.voter(target.0).is_none() && asked.insert(target.clone()));
            if asked.len() > STORES_MAX {
                return Err(ClusterError::Invalid(format!("the stores name more than {STORES_MAX} others")));
            }
            (wave, are_seeds) = (next, false);
        }
        let voters = &discovery.voters;
        discovery.missing.retain(|(id, _), _| voters.iter().all(|voter| voter.info.id != *id));
        Ok(discovery)
    }
}
