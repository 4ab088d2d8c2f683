//! Begins transactions for many clients at once. All that wait share one timestamp request, and then one read
//! of their declared keys per region.
//!
//! 1. Each transaction gets a start timestamp of its own, and all read at one timestamp above those. A write
//!    between the two makes the commit conflict, so a transaction that commits has read the state at its
//!    start.
//! 2. The timestamps are requested after all transactions of the batch have arrived, so each sees every write
//!    that was acknowledged before it.
//! 3. Regions are read independently. If a shared read fails, is large, or is slow, as behind a lock whose
//!    primary is unavailable, each transaction repeats its own part, so that it waits only for its own keys.
//! 4. The next batch starts when the reads of this one have ended, or after [`PACE_MS`]. Otherwise batches
//!    shrink under load until every key has a request of its own.
//! 5. A transaction that begins alone asks for its timestamps and its keys in one request, if one store has
//!    both. After [`PACE_MS`] that request no longer delays the next batch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{join_all, select};
use nokv_client::internal::RowMeter;
use nokv_client::{Bytes, Cluster, ClusterError, Net, NextStep, Value};
use nokv_redis::internal::gateway::rows_up_to;
use nokv_redis::planted::{self, Bug};
use parking_lot::Mutex;
use tokio::sync::oneshot;

type Result<T> = std::result::Result<T, ClusterError>;

/// The timestamps of one transaction: two for itself, and the rest for new collections.
const TIMESTAMPS: u32 = 2 + 6;
/// The limits of one batch.
const WAITERS_MAX: usize = 1024;
const KEYS_MAX: usize = 8192;
/// How long the reads of one batch delay the next one, at most.
const PACE_MS: u64 = 10;
/// How long a shared request may take before each waiter's own deadline applies.
const SHARED_MS: u64 = 500;
/// The size limit of a shared read, whose rows are charged to their transactions only when all have arrived.
const SHARED_BYTES_MAX: usize = 8 << 20;

/// A new transaction.
pub(crate) struct Begun {
    pub(crate) start: u64,
    /// The monotonic time before `start` was requested.
    pub(crate) begun_ms: u64,
    /// The read timestamp.
    pub(crate) at: u64,
    /// Timestamps that it may use as the numbers of collections.
    pub(crate) numbers: Range<u64>,
    /// Its declared keys, with their stored versions.
    pub(crate) rows: Vec<(Bytes, Result<Value>)>,
    /// The memory meter that is charged for these rows, and for later ones.
    pub(crate) meter: Option<RowMeter>,
}

struct Waiter {
    keys: Vec<Bytes>,
    version: Option<u64>,
    deadline_ms: u64,
    meter: Option<RowMeter>,
    sender: oneshot::Sender<Result<Begun>>,
}

/// Collects the rows of one transaction, and sends them when the last read drops it.
struct Gather {
    deadline_ms: u64,
    meter: Option<RowMeter>,
    result: Mutex<Option<(Begun, oneshot::Sender<Result<Begun>>)>>,
}

impl Gather {
    fn add(&self, rows: impl Iterator<Item = (Bytes, Result<Value>)>) {
        if let Some((begun, _)) = &mut *self.result.lock() {
            begun.rows.extend(rows);
        }
    }
}

impl Drop for Gather {
    fn drop(&mut self) {
        if let Some((begun, sender)) = self.result.get_mut().take() {
            // The Redis server may have stopped.
            let _ = sender.send(Ok(begun));
        }
    }
}

/// The keys of one region that each transaction needs.
type Parts = Vec<(Arc<Gather>, Vec<Bytes>)>;

#[derive(Default)]
struct Queue {
    waiting: Vec<Waiter>,
    is_running: bool,
}

/// The queue of transactions that wait to begin. See the module.
pub(crate) struct Snapshots<N: Net> {
    cluster: Cluster<N>,
    queue: Mutex<Queue>,
}

impl<N: Net> Snapshots<N> {
    pub(crate) fn new(cluster: Cluster<N>) -> Arc<Self> {
        Arc::new(Self { cluster, queue: Mutex::default() })
    }

    /// Begins a transaction under a `version` of the shared state, if any.
    pub(crate) fn begin(
        self: &Arc<Self>,
        mut keys: Vec<Bytes>,
        version: Option<u64>,
        deadline_ms: u64,
        meter: Option<RowMeter>,
    ) -> impl Future<Output = Result<Begun>> + use<N> {
        let version = if planted::is(Bug::SnapshotsIgnoreSharedVersion) { None } else { version };
        keys.sort_unstable();
        keys.dedup();
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.queue.lock();
        queue.waiting.push(Waiter { keys, version, deadline_ms, meter, sender });
        if !std::mem::replace(&mut queue.is_running, true) {
            self.cluster.net().spawn(Box::pin(self.clone().run()));
        }
        async { receiver.await.unwrap_or(Err(ClusterError::Closed)) }
    }

    fn next_batch(&self) -> Option<Vec<Waiter>> {
        let queue = &mut *self.queue.lock();
        let mut keys = 0;
        let fits = queue.waiting.iter().take(WAITERS_MAX).take_while(|waiter| {
            let has_room = keys < KEYS_MAX;
            keys += waiter.keys.len();
            has_room
        });
        let count = fits.count();
        queue.is_running = count > 0;
        queue.is_running.then(|| queue.waiting.drain(..count).collect())
    }

    async fn run(self: Arc<Self>) {
        while let Some(mut waiters) = self.next_batch() {
            let begun_ms = self.cluster.net().now_ms();
            let (reading, ended) = oneshot::channel();

            let is_alone = waiters.len() == 1 && !planted::is(Bug::SnapshotsAreStale);
            if let Some(waiter) =
                waiters.pop_if(|waiter| is_alone && self.cluster.reads_with_timestamps(&waiter.keys))
            {
                self.cluster.net().spawn(Box::pin(self.clone().begin_alone(waiter, begun_ms, reading)));
                select(ended, pin!(self.cluster.net().sleep(PACE_MS))).await;
                continue;
            }

            let mut left = self.begin_together(waiters, SHARED_MS, reading).await;
            if left.is_empty() {
                select(ended, pin!(self.cluster.net().sleep(PACE_MS))).await;
                continue;
            }

            // The cluster may only be slow, so the rest retry until their own deadlines, concurrently with
            // the next batch.
            let own = self.clone();
            self.cluster.net().spawn(Box::pin(async move {
                while !left.is_empty() {
                    left = own.begin_together(left, u64::MAX, oneshot::channel().0).await;
                }
            }));
        }
    }

    /// Begins a batch of transactions with one timestamp request. Gives up after `ms`, or at the first
    /// deadline. Returns the waiters that have time for another attempt.
    async fn begin_together(
        &self,
        waiters: Vec<Waiter>,
        ms: u64,
        reading: oneshot::Sender<()>,
    ) -> Vec<Waiter> {
        let begun_ms = self.cluster.net().now_ms();
        let count = waiters.len() as u32 * TIMESTAMPS;
        let deadline_ms =
            waiters.iter().map(|waiter| waiter.deadline_ms).fold(begun_ms.saturating_add(ms), u64::min);

        match self.cluster.until(deadline_ms).timestamps(count + 1).await {
            Ok(first) => {
                self.read(waiters, first..first + u64::from(count), begun_ms, Arc::new(reading));
                Vec::new()
            }
            Err(error) => {
                let now_ms = self.cluster.net().now_ms().max(deadline_ms);
                let may_wait = |waiter: &Waiter| {
                    waiter.deadline_ms > now_ms
                        && error.next_step() == NextStep::TryAgain
                        && !waiter.sender.is_closed()
                };
                let (waiting, late): (Vec<_>, Vec<_>) = waiters.into_iter().partition(may_wait);
                for waiter in late {
                    drop(waiter.sender.send(Err(error.clone())));
                }
                waiting
            }
        }
    }

    async fn begin_alone(self: Arc<Self>, waiter: Waiter, begun_ms: u64, reading: oneshot::Sender<()>) {
        let cluster =
            waiter.version.map_or_else(|| self.cluster.clone(), |version| self.cluster.under(version));
        let (start, values) = match cluster
            .until(waiter.deadline_ms)
            .metered(waiter.meter.clone())
            .timestamps_and_rows(TIMESTAMPS + 1, &waiter.keys)
            .await
        {
            Ok(found) => found,
            Err(error) => return drop(waiter.sender.send(Err(error))),
        };

        let at = start + u64::from(TIMESTAMPS);
        let Some(values) = values else {
            return self.read(vec![waiter], start..at, begun_ms, Arc::new(reading));
        };

        let rows = waiter.keys.into_iter().zip(values.into_iter().map(Ok)).collect();
        drop(waiter.sender.send(Ok(Begun {
            start,
            begun_ms,
            at,
            numbers: start + 2..at,
            rows,
            meter: waiter.meter,
        })));
    }

    /// Hands out `timestamps`, and starts the reads at the one after them. The last read drops `reading`.
    fn read(
        &self,
        waiters: Vec<Waiter>,
        timestamps: Range<u64>,
        begun_ms: u64,
        reading: Arc<oneshot::Sender<()>>,
    ) {
        let at = timestamps.end;
        let current = self.cluster.shared_version();
        let at = if planted::is(Bug::SnapshotsAreStale) { at - (20 << 18) } else { at };

        let mut regions = BTreeMap::<(Option<u64>, u64), Parts>::new();
        for (waiter, start) in waiters.into_iter().zip(timestamps.step_by(TIMESTAMPS as usize)) {
            let Waiter { keys, version, deadline_ms, meter, sender } = waiter;
            if version.is_some_and(|version| version < current) {
                let _ = sender.send(Err(ClusterError::StaleState(current)));
                continue;
            }

            let numbers = start + 2..start + u64::from(TIMESTAMPS);
            let begun = Begun {
                start,
                begun_ms,
                at,
                numbers,
                rows: Vec::with_capacity(keys.len()),
                meter: meter.clone(),
            };
            let gather = Arc::new(Gather { deadline_ms, meter, result: Mutex::new(Some((begun, sender))) });

            for key in keys {
                let region = self.cluster.known_region(&key).map_or(0, |region| region.id);
                let parts = regions.entry((version, region)).or_default();
                match parts.last_mut().filter(|(of, _)| Arc::ptr_eq(of, &gather)) {
                    Some((_, keys)) => keys.push(key),
                    None => parts.push((gather.clone(), vec![key])),
                }
            }
        }

        for ((version, _), parts) in regions {
            let cluster = version.map_or_else(|| self.cluster.clone(), |version| self.cluster.under(version));
            let reading = reading.clone();
            self.cluster.net().spawn(Box::pin(async move {
                read_region(cluster, at, parts).await;
                drop(reading);
            }));
        }
    }
}

async fn read_region<N: Net>(cluster: Cluster<N>, at: u64, parts: Parts) {
    if parts.len() > 1 {
        let keys: Vec<Bytes> = parts.iter().flat_map(|(_, keys)| keys.iter().cloned()).collect();
        let shared =
            cluster.until(cluster.net().now_ms() + SHARED_MS).metered(Some(rows_up_to(SHARED_BYTES_MAX)));
        if let Ok(values) = shared.stored(at, &keys).await {
            let mut values = values.into_iter();
            for (gather, keys) in parts {
                let keep = |value: Value| {
                    let has_room = gather.meter.as_ref().is_none_or(|meter| meter(value.value.len()));
                    if has_room { Ok(value) } else { Err(ClusterError::RolledBack) }
                };
                gather.add(keys.into_iter().zip(values.by_ref().map(keep)));
            }
            return;
        }
    }

    // There is one transaction, or the shared read has failed. Each reads its own keys, with its own
    // deadline.
    let reads = parts.into_iter().map(async |(gather, keys): (Arc<Gather>, Vec<Bytes>)| {
        match cluster.until(gather.deadline_ms).metered(gather.meter.clone()).stored(at, &keys).await {
            Ok(values) => gather.add(keys.into_iter().zip(values.into_iter().map(Ok))),
            Err(error) => gather.add(keys.into_iter().map(|key| (key, Err(error.clone())))),
        }
    });
    join_all(reads).await;
}
