//! Chooses the keys to evict on a cluster.
//!
//! The evictor takes `maxmemory-samples` keys from the [`Sampler`] for each victim. Every gateway records the
//! uses of its own clients, so the evictor asks all of them about its candidates. A key is as warm as at the
//! gateway that has used it most. Cold keys that were not needed stay in a pool, so that a stretch of warm
//! keys is passed over.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;

use nokv_redis_data::unit::SpaceKey;
use tokio::sync::Notify;

use super::evictor::{Evictor, WORKER_FAILED};
use crate::eviction::{Eviction, Policy};
use crate::fail::Answer;
use crate::server::gateway::signals::Signal;
use crate::server::gateway::{Frontend, Task};
use crate::server::state::Server;
use crate::store::keyspace::{SampleSpec, Sampler};
use crate::store::txn::Txn;

/// The limits of a sample and of the pool. Both together fit one message of the bus.
const SAMPLE_MIN: usize = 64;
const KEYS_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;
/// How long the evictor waits for the answers of the other gateways.
const POLL_MS: u64 = 500;

/// A key with its coldness: the higher, the sooner it is evicted.
type Candidate = (u64, SpaceKey);

/// The state of the walk.
#[derive(Default)]
pub(super) struct Victims {
    policy: Policy,
    sampler: Sampler,
    /// The candidates left over from earlier samples, coldest first.
    pool: Vec<Candidate>,
}

/// The pending coldness query to the other gateways.
pub(super) struct Poll {
    id: u64,
    coldness: Vec<u64>,
    answers: usize,
    answered: Rc<Notify>,
}

impl Poll {
    pub(super) fn new(id: u64) -> Self {
        Self { id, coldness: Vec::new(), answers: 0, answered: Rc::default() }
    }
}

/// Keeps the coldest candidates that fit the pool.
fn trim(pool: &mut Vec<Candidate>) {
    pool.sort_by_key(|(coldness, _)| Reverse(*coldness));
    let mut bytes = 0;
    let fit = pool.iter().take(KEYS_MAX).take_while(|(_, (_, key))| {
        bytes += key.len();
        bytes <= BYTES_MAX
    });
    pool.truncate(fit.count());
}

impl Frontend {
    pub(in crate::server::gateway) fn receive_coldness(&self, id: u64, coldness: &[u64]) {
        let Some(evictor) = self.cluster_memory().and_then(|memory| memory.evictor.clone()) else { return };
        let poll = &mut *evictor.poll.borrow_mut();
        if poll.id == id {
            for (least, new) in poll.coldness.iter_mut().zip(coldness) {
                *least = (*least).min(*new);
            }
            poll.answers += 1;
            poll.answered.notify_one();
        }
    }
}

/// How cold keys are for the clients of this gateway.
pub(in crate::server::gateway) fn coldness(server: &mut Server, keys: &[SpaceKey]) -> Vec<u64> {
    server.refresh_clock();
    let uses = server.keys.uses();
    let now_ms = server.clock.unix_ms();
    // A gateway with another policy records no uses, and must not make every key look warm.
    let is_recorded = uses.noted() != crate::store::uses::Noted::Nothing;
    keys.iter()
        .map(|(space, key)| if is_recorded { uses.coldness(*space, key, now_ms) } else { u64::MAX })
        .collect()
}

impl Task {
    /// Returns up to `wanted` keys, the best victim first. An empty result means that the policy allows no
    /// eviction.
    pub(super) async fn choose_victims(
        &self,
        evictor: &Evictor,
        victims: &mut Victims,
        Eviction { policy, samples, .. }: Eviction,
        wanted: usize,
    ) -> Answer<Vec<SpaceKey>> {
        if victims.policy != policy {
            *victims = Victims { policy, ..Victims::default() };
        }

        let goes_by_use = policy.is_lru() || policy.is_lfu();
        let count = match policy {
            Policy::VolatileTtl => wanted,
            _ if goes_by_use && victims.pool.is_empty() => KEYS_MAX,
            _ => (wanted * samples).clamp(SAMPLE_MIN, KEYS_MAX),
        };

        let transaction = self.begin_transaction(Vec::new(), self.deadline()).await?;
        transaction.allow_blocking();
        let mut sampler = victims.sampler.clone();
        let worker = self.scheduler.worker(false).await.ok_or(WORKER_FAILED)?;
        let sampled = worker.run(move || -> Answer<_> {
            let spaces = transaction.nonempty_spaces()?;
            let spec = SampleSpec { policy, keys: count, bytes: BYTES_MAX };
            Ok((sampler.sample(&Txn::new(transaction), spaces, spec)?, sampler))
        });
        let (mut keys, sampler) = sampled.await.ok_or(WORKER_FAILED)??;
        victims.sampler = sampler;

        if !goes_by_use {
            if policy != Policy::VolatileTtl {
                let random = RandomState::new();
                keys.sort_by_cached_key(|key| random.hash_one(key));
            }
            keys.truncate(wanted);
            return Ok(keys);
        }

        // Keys of the pool may have been used since, so the best ones are ranked again.
        let best = victims.pool.drain(..victims.pool.len().min(2 * wanted));
        let keys: BTreeSet<SpaceKey> = keys.into_iter().chain(best.map(|(_, key)| key)).collect();
        victims.pool.retain(|(_, key)| !keys.contains(key));
        let mut ranked = self.rank(evictor, keys.into_iter().collect()).await;

        ranked.sort_by_key(|(coldness, _)| Reverse(*coldness));
        victims.pool.extend(ranked.split_off(wanted.min(ranked.len())));
        trim(&mut victims.pool);
        Ok(ranked.into_iter().map(|(_, key)| key).collect())
    }

    /// Pairs each key with its lowest coldness among this gateway and the others that answer in time.
    async fn rank(&self, evictor: &Evictor, keys: Vec<SpaceKey>) -> Vec<Candidate> {
        let id = evictor.poll.borrow().id.wrapping_add(1);
        let poll = Poll { coldness: coldness(&mut self.server(), &keys), ..Poll::new(id) };
        let answered = poll.answered.clone();
        evictor.poll.replace(poll);
        let gateways = self.server().state.remote_status.peers().len();
        if gateways > 0 {
            self.signal(&Signal::AskColdness(id, keys.clone()));
            let all = async {
                while evictor.poll.borrow().answers < gateways {
                    answered.notified().await;
                }
            };
            self.router.within(POLL_MS, all).await;
        }
        let coldness = std::mem::take(&mut evictor.poll.borrow_mut().coldness);
        coldness.into_iter().zip(keys).collect()
    }
}
