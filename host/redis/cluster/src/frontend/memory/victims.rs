//! Chooses the keys to evict on a cluster.
//!
//! The evictor scans the keys cyclically, as an embedded server does, and samples `maxmemory-samples` keys
//! for each victim. Every gateway records the uses of its own clients, so the evictor asks all of them about
//! its candidates. A key is as warm as at the gateway that has used it most. Cold keys that were not needed
//! stay in a pool, so that a stretch of warm keys is passed over.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::formats::redis::split_expiry_key;
use nokv_redis::eviction::{Eviction, Policy};
use nokv_redis::fail::Answer;
use nokv_redis::server::exec::Server;
use nokv_redis::store::backend::Table;
use nokv_redis_data::unit::SpaceKey;
use tokio::sync::Notify;

use super::evictor::{Evictor, WORKER_FAILED};
use crate::frontend::signals::Signal;
use crate::frontend::{Frontend, Task};
use crate::services::Transaction;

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
    /// The space and the row at which the next sample begins.
    position: SpaceKey,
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

/// Reads up to `count` keys from `position` on, each with its expiry if the policy needs one. Returns the
/// next position too.
fn sample(
    transaction: &Arc<dyn Transaction>,
    policy: Policy,
    position: SpaceKey,
    count: usize,
) -> Answer<(Vec<(u64, SpaceKey)>, SpaceKey)> {
    let mut spaces = transaction.nonempty_spaces()?;
    // `volatile-ttl` needs the earliest expiries, so it does not continue the walk.
    let (first, from) = if policy == Policy::VolatileTtl { SpaceKey::default() } else { position };
    // Start at the position and wrap around, ending with the keys before it in the same space.
    spaces.sort_by_key(|space| space.wrapping_sub(first));
    let start = |space: u8| if space == first && !from.is_empty() { Some(&from[..]) } else { None };
    let ranges = spaces.iter().map(|space| (*space, start(*space), None));

    let mut seen = Vec::new();
    let mut bytes = 0;
    for (space, lower, upper) in ranges.chain(start(first).map(|from| (first, None, Some(from)))) {
        let mut cursor = if policy.is_volatile() {
            let (start, end) = ([space], [space + 1]);
            transaction.scan(Table::Expiries, lower.unwrap_or(&start), Some(upper.unwrap_or(&end)), false)?
        } else {
            transaction.scan_keys(Table::Keys(space), lower.unwrap_or_default(), upper)?
        };

        let before = seen.len();
        while cursor.advance()? {
            // A hash is not volatile because its fields are.
            if policy.is_volatile()
                && cursor.entry()?.value[..] == *nokv_redis::store::field_expiry::INDEX_VALUE
            {
                continue;
            }

            if policy == Policy::VolatileTtl {
                // The keys that expire next are the first ones of each space.
                if seen.len() - before == count {
                    break;
                }
            } else if seen.len() == count || bytes >= BYTES_MAX {
                return Ok((seen, (space, cursor.key().to_vec())));
            }

            let (time, key) =
                if policy.is_volatile() { split_expiry_key(cursor.key())? } else { (0, cursor.key()) };
            bytes += key.len();
            seen.push((time, (space, key.to_vec())));
        }
    }
    Ok((seen, (first, from)))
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
    pub(in crate::frontend) fn receive_coldness(&self, id: u64, coldness: &[u64]) {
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
pub(in crate::frontend) fn coldness(server: &mut Server, keys: &[SpaceKey]) -> Vec<u64> {
    server.refresh_clock();
    let uses = server.keys.uses();
    let now_ms = server.clock.unix_ms();
    // A gateway with another policy records no uses, and must not make every key look warm.
    let is_recorded = uses.noted() != nokv_redis::store::uses::Noted::Nothing;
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
        let position = victims.position.clone();
        let worker = self.scheduler.worker(false).await.ok_or(WORKER_FAILED)?;
        let sampled = worker.run(move || sample(&transaction, policy, position, count)).await;
        let (mut ranked, position) = sampled.ok_or(WORKER_FAILED)??;
        victims.position = position;

        if goes_by_use {
            // Keys of the pool may have been used since, so the best ones are ranked again.
            let best = victims.pool.drain(..victims.pool.len().min(2 * wanted));
            let keys: BTreeSet<SpaceKey> = ranked.into_iter().chain(best).map(|(_, key)| key).collect();
            victims.pool.retain(|(_, key)| !keys.contains(key));
            ranked = self.rank(evictor, keys.into_iter().collect()).await;
        } else {
            let random = RandomState::new();
            for (rank, key) in &mut ranked {
                *rank = if policy == Policy::VolatileTtl { u64::MAX - *rank } else { random.hash_one(key) };
            }
        }

        ranked.sort_by_key(|(coldness, _)| Reverse(*coldness));
        let rest = ranked.split_off(wanted.min(ranked.len()));
        if goes_by_use {
            victims.pool.extend(rest);
            trim(&mut victims.pool);
        }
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
