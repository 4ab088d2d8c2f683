//! The task of the gateway that measures the data and evicts. The size comes from the regions' counters.
//! If the token may not read those, it comes from one scan, and then from the differences in the change feed.
//!
//! It evicts only with a current size, which includes its earlier evictions. Each eviction is a
//! transaction under the version of the shared state, so none commits after a change of the settings.

use std::cell::RefCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

use nokv_core::Error;
use nokv_redis_data::unit::SpaceKey;
use tokio::sync::Notify;

use super::victims::{Poll, Victims};
use super::{MaxMemory, Size};
use crate::eviction::Policy;
use crate::fail::{Answer, Fail};
use crate::server::gateway::Task;
use crate::server::gateway::router::KeyFeed;
use crate::server::gateway::signals::Signal;
use crate::store::backend::CommitError;

/// A new evictor waits this long for an objection of the other gateways.
const ELECTION_MS: u64 = 200;
/// The pause between two measurements, unless a gateway asks for the size.
const PAUSE_MS: u64 = 250;
const RETRY_MS: u64 = 1000;
/// The pause before the regions' counters are requested again, after they were not available.
const COUNTERS_RETRY_MS: u64 = 10_000;
/// Eviction frees this fraction of `maxmemory` more than necessary, so that commands seldom wait for it.
const SLACK_PARTS: u64 = 32;
const SLACK_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of keys that the first transaction evicts. It doubles with each success, up to
/// `KEYS_MAX`.
const FIRST_KEYS: u64 = 16;
const KEYS_MAX: u64 = 512;
/// After this many transactions in a row whose keys could not be evicted, the data counts as full.
const MISSES_MAX: u32 = 8;
/// The feed does not show when garbage collection drops the expired key of another program. So the data is
/// scanned again after this time, or after [`RESCAN_FACTOR`] times the duration of the last scan if that is
/// longer.
const RESCAN_MS: u64 = 600_000;
const RESCAN_FACTOR: u64 = 1000;

pub(super) const WORKER_FAILED: Fail = Fail::of("ERR a worker ended early");

/// What the task shares with its gateway.
pub(super) struct Evictor {
    pub(super) id: u64,
    /// Wakes the task when a gateway wants the size, or when the task may have to end.
    pub(super) wake: Notify,
    pub(super) poll: RefCell<Poll>,
}

impl Evictor {
    pub(super) fn new(run_id: &str) -> Self {
        let id = BuildHasherDefault::<DefaultHasher>::default().hash_one(run_id);
        Self { id, wake: Notify::new(), poll: RefCell::new(Poll::new(id)) }
    }
}

/// The size of the data at a timestamp.
#[derive(Clone, Copy)]
struct Measurement {
    at: u64,
    bytes: u64,
}

/// The state of the task.
#[derive(Default)]
struct Progress {
    measured: Option<Measurement>,
    rescan_ms: u64,
    /// The counters were not available, and are not asked for until this time.
    counters_ms: u64,
    /// The feed of the changes after `measured`.
    feed: Option<Box<dyn KeyFeed>>,
    /// The limit was exceeded, and the slack is not free yet.
    is_evicting: bool,
    victims: Victims,
    /// The most keys for the next transaction, and the mean size of those of the last one.
    keys_max: u64,
    key_bytes: u64,
    /// The number of transactions in a row that could evict none of their keys.
    misses: u32,
}

/// The keys and bytes that a transaction has evicted.
type Evicted = (u64, u64);

impl Task {
    fn is_evictor(&self, evictor: &Rc<Evictor>) -> bool {
        self.with_memory(|memory| memory.evictor.as_ref().is_some_and(|own| Rc::ptr_eq(own, evictor)))
    }

    pub(super) async fn run_evictor(&self, evictor: &Rc<Evictor>) {
        if !self.server().state.remote_status.peers().is_empty() {
            self.router.sleep(ELECTION_MS).await;
        }

        let mut progress = Progress {
            measured: self.with_memory(|memory| {
                let Size { at, bytes, .. } = memory.size;
                (at != 0).then_some(Measurement { at, bytes })
            }),
            rescan_ms: self.router.now_ms() + RESCAN_MS,
            keys_max: FIRST_KEYS,
            ..Progress::default()
        };

        let mut has_warned = false;
        while self.is_evictor(evictor) {
            let result = self.evictor_step(evictor, &mut progress).await;
            match &result {
                Ok(true) => {}
                Ok(false) => drop(self.router.within(PAUSE_MS, evictor.wake.notified()).await),
                Err(fail) => {
                    if !has_warned {
                        tracing::warn!(error = %fail.line(), "maxmemory is not enforced for now");
                    }
                    self.router.sleep(RETRY_MS).await;
                }
            }
            has_warned = result.is_err();
        }
    }

    /// Returns a timestamp, the size at it, and whether later changes are waiting. `None` means to call
    /// again.
    async fn measure(
        &self,
        evictor: &Rc<Evictor>,
        progress: &mut Progress,
    ) -> Answer<Option<(u64, u64, bool)>> {
        let began_ms = self.router.now_ms();
        if began_ms >= progress.counters_ms {
            if let Some((at, totals)) = self.router.totals().await? {
                progress.measured = None;
                progress.feed = None;
                let bytes = totals.iter().fold(0_u64, |sum, totals| sum.saturating_add_signed(totals.bytes));
                return Ok(Some((at, bytes, false)));
            }
            progress.counters_ms = self.router.now_ms() + COUNTERS_RETRY_MS;
        }

        let recent = if began_ms < progress.rescan_ms { progress.measured } else { None };
        let Some(Measurement { at, bytes }) = recent else {
            // A scan can take long, so it is abandoned if this gateway stops being the evictor.
            let replaced = async {
                while self.is_evictor(evictor) {
                    evictor.wake.notified().await;
                }
            };
            tokio::select! {
                biased;
                () = replaced => {}
                measured = self.router.measure() => {
                    let (at, bytes) = measured?;
                    progress.measured = Some(Measurement { at, bytes });
                    progress.feed = None;
                }
            }
            progress.rescan_ms =
                self.router.now_ms() + RESCAN_MS.max((self.router.now_ms() - began_ms) * RESCAN_FACTOR);
            return Ok(None);
        };

        let read = async {
            let mut feed = match progress.feed.take() {
                Some(feed) => feed,
                None => self.router.changes(at, true).await?,
            };
            Ok::<_, Error>((feed.next().await?, feed))
        };
        let (changes, feed) = read.await.inspect_err(|error| {
            // The changes were garbage-collected.
            if *error == Error::Conflict {
                progress.measured = None;
            }
        })?;

        let at = changes.until;
        let bytes = bytes.saturating_add_signed(changes.growth);
        progress.measured = Some(Measurement { at, bytes });
        progress.feed = Some(feed);
        Ok(Some((at, bytes, !changes.is_caught_up)))
    }

    /// Measures, evicts, and publishes the size. Returns whether more work is waiting.
    async fn evictor_step(&self, evictor: &Rc<Evictor>, progress: &mut Progress) -> Answer<bool> {
        let Some((at, bytes, is_behind)) = self.measure(evictor, progress).await? else { return Ok(true) };
        self.catch_up(self.deadline()).await?;
        if !self.is_evictor(evictor) {
            return Ok(true);
        }

        let MaxMemory { limit, policy } = self.with_memory(|memory| memory.settings);
        let excess = bytes.saturating_sub(limit - (limit / SLACK_PARTS).min(SLACK_BYTES_MAX));
        // Eviction starts above the limit, and continues until the slack is free too.
        progress.is_evicting = bytes > limit || (progress.is_evicting && excess > 0);
        let mut size = Size { evictor: evictor.id, at, bytes, limit, is_behind, ..Size::default() };
        let mut has_work = is_behind;
        if policy == Policy::NoEviction {
            size.is_full = bytes > limit;
            progress.is_evicting = false;
        } else if progress.is_evicting && !is_behind && self.server().may_evict() {
            let evicted = self.evict(evictor, progress, excess).await?;
            (size.evicted, size.freed) = evicted.unwrap_or_default();
            size.is_full = evicted.is_none() && bytes > limit;
            has_work = evicted.is_some();
            progress.is_evicting = has_work;
        }

        self.with_memory(|memory| memory.adopt(size, self.router.now_ms()));
        self.signal(&Signal::Size(size));
        Ok(has_work)
    }

    /// Evicts up to about `excess` bytes. Returns `None` if no key may be evicted.
    async fn evict(
        &self,
        evictor: &Evictor,
        progress: &mut Progress,
        excess: u64,
    ) -> Answer<Option<Evicted>> {
        let (version, eviction) = {
            let state = &self.server().state;
            (state.remote_status.version, state.config.eviction)
        };

        let wanted = excess.div_ceil(progress.key_bytes.max(1)).clamp(1, progress.keys_max);
        let keys = self.choose_victims(evictor, &mut progress.victims, eviction, wanted as usize).await?;
        if keys.is_empty() {
            return Ok(None);
        }

        match self.evict_keys(keys, version, eviction.policy, excess).await {
            Ok((0, _)) => progress.misses = progress.misses.saturating_add(1),
            Ok((keys, bytes)) => {
                progress.misses = 0;
                progress.key_bytes = bytes / keys;
                progress.keys_max = KEYS_MAX.min(2 * progress.keys_max);
                return Ok(Some((keys, bytes)));
            }
            // A client has written one of the keys. Fewer keys are less likely to conflict.
            Err(Fail::Store(Error::Conflict | Error::BatchTooLarge { .. })) => {
                progress.keys_max = wanted.div_ceil(2);
            }
            Err(fail) => return Err(fail),
        }

        Ok((progress.misses < MISSES_MAX).then_some((0, 0)))
    }

    async fn evict_keys(
        &self,
        victims: Vec<SpaceKey>,
        version: u64,
        policy: Policy,
        excess: u64,
    ) -> Answer<Evicted> {
        let transaction = self.router.begin(victims.clone(), Some(version), self.deadline(), None).await?;
        transaction.allow_blocking();
        self.host.until_resumed(false).await;

        let mut keys = {
            let server = &mut *self.server();
            if !server.may_evict() {
                return Err(Error::Conflict.into());
            }
            let mut keys = server.keys.fork(transaction, Vec::new(), 0);
            server.state.prepare_fork(&mut keys);
            keys
        };

        let work = move || {
            let committed = keys.evict_keys(&victims, policy, excess).and_then(|bytes| match keys.commit() {
                Ok(commit) => Ok((commit, bytes)),
                Err(CommitError::Conflict) => Err(Error::Conflict.into()),
                Err(CommitError::Store(error)) => Err(error.into()),
            });
            (keys, committed)
        };
        let worker = self.scheduler.worker(false).await.ok_or(WORKER_FAILED)?;
        let (mut keys, committed) = worker.run(work).await.ok_or(WORKER_FAILED)?;

        self.host.until_resumed(false).await;
        let server = &mut *self.server();
        server.keys.absorb(&mut keys);
        let (commit, bytes) = committed?;
        let count = keys.effects().evicted;
        server.state.publish_effects(keys.effects(), commit, None);
        server.serve_waiting();
        Ok((count, bytes))
    }
}
