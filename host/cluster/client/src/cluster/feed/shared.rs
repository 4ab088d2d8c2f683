//! One feed for many watchers. It covers the smallest range that has all of theirs, and keeps a short log of
//! its changes. A watcher is a position in that log, so an idle one costs no request.
//!
//! 1. The log has exactly the changes of `covered` from the position `first` up to `last`.
//! 2. A watcher whose position is before the log catches up through a feed of its own. So the log never waits
//!    for a watcher, and a slow one holds nothing in it.
//! 3. A sleeping watcher has no change before `last`. It learns that position when it is woken.
//! 4. While the shared feed is stalled, each watcher uses a feed of its own. So a region that is down delays only
//!    its own watchers, and each gets only the errors of its range.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_channel::oneshot;
use futures_util::future::select;
use nokv_proto::Bytes;
use nokv_proto::v1::Change;
use parking_lot::Mutex;

use super::Feed;
use crate::cluster::{Cluster, Position, Span};
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};

/// The interval at which an idle watcher is told its position.
const PROGRESS_MS: u64 = 10_000;
/// The longest time between two rounds of an idle feed.
const IDLE_MS: u64 = 1000;
/// A round that takes this long is stalled. An election takes less.
const STALL_MS: u64 = 3000;
/// The pause after a failed round.
const RETRY_MS: u64 = 100;
/// The memory for the logs of all shared feeds of a client, apart from their newest rounds.
const LOGS_BYTES: usize = 8 << 20;
/// The size budget for the pages of one feed.
const PAGES_BYTES: usize = 4 << 20;
/// The memory of a change without its key and value.
const CHANGE_BYTES: usize = 128;

fn bytes_of(change: &Change) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.len()
}

/// A range of keys, which has an end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Keys {
    start: Bytes,
    end: Bytes,
}

impl Keys {
    fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    fn includes(&self, other: &Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    async fn feed<N: Net>(&self, cluster: &Cluster<N>, from: Position) -> Result<Feed<N>> {
        let span = Span { start: self.start.clone(), end: self.end.clone(), ..Span::default() };
        Ok(Feed { pages_bytes: PAGES_BYTES, ..cluster.changes_since(&span, from).await? })
    }
}

/// Tells a sleeping watcher a position before which it has no change, if one is known.
type Wake = Option<Position>;

struct Watcher {
    keys: Keys,
    sleeping: Option<oneshot::Sender<Wake>>,
}

impl Watcher {
    fn wake(&mut self, wake: impl FnOnce() -> Wake) {
        if let Some(sender) = self.sleeping.take() {
            // A watcher that has stopped waiting reads from its old position.
            let _ = sender.send(wake());
        }
    }
}

struct Log {
    covered: Keys,
    first: Position,
    last: Position,
    changes: VecDeque<Change>,
    bytes: usize,
}

#[derive(Default)]
struct State {
    watchers: BTreeMap<u64, Watcher>,
    last_id: u64,
    is_running: bool,
    /// `None` while the feed is not open.
    log: Option<Log>,
    /// Ends the feed's wait, when a watcher needs a wider range.
    interrupt: Option<oneshot::Sender<()>>,
    is_too_narrow: bool,
    /// Whether the last round has failed, or this one takes too long.
    is_stalled: bool,
}

impl State {
    /// The smallest range with those of all watchers; `None` if there are none.
    fn needed(&self) -> Option<Keys> {
        let all = || self.watchers.values().map(|watcher| &watcher.keys);
        let start = all().map(|keys| &keys.start).min()?.clone();
        Some(Keys { start, end: all().map(|keys| &keys.end).max()?.clone() })
    }

    fn wake_all(&mut self) {
        for watcher in self.watchers.values_mut() {
            let log = self.log.as_ref().filter(|log| log.covered.includes(&watcher.keys));
            watcher.wake(|| log.map(|log| log.last.clone()));
        }
    }

    fn stall(&mut self) {
        self.is_stalled = true;
        self.wake_all();
    }

    /// Adds the changes of a round, which end at `last`, and wakes the watchers that they concern.
    fn append(&mut self, changes: Vec<Change>, last: Position, bytes_max: usize) {
        let Some(log) = &mut self.log else { return };
        while log.bytes > bytes_max
            && let Some(oldest) = log.changes.pop_front()
        {
            log.bytes -= bytes_of(&oldest);
            log.first = Position::behind(&oldest);
        }

        let before = std::mem::replace(&mut log.last, last);
        if changes.is_empty() {
            return;
        }
        let mut keys: Vec<&Bytes> = changes.iter().map(|change| &change.key).collect();
        keys.sort_unstable();
        for watcher in self.watchers.values_mut().filter(|watcher| log.covered.includes(&watcher.keys)) {
            let lowest = keys.get(keys.partition_point(|key| **key < watcher.keys.start));
            if lowest.is_some_and(|key| watcher.keys.contains(key)) {
                watcher.wake(|| Some(before.clone()));
            }
        }

        log.bytes += changes.iter().map(bytes_of).sum::<usize>();
        log.changes.extend(changes);
    }
}

/// The shared feeds of a client: one for each column family, which runs while it has watchers.
pub(in crate::cluster) struct SharedFeeds<N: Net> {
    cluster: Cluster<N>,
    by_space: Mutex<BTreeMap<u8, Arc<Mutex<State>>>>,
    running: AtomicUsize,
}

impl<N: Net> SharedFeeds<N> {
    pub fn new(cluster: Cluster<N>) -> Arc<Self> {
        Arc::new(Self { cluster, by_space: Mutex::default(), running: AtomicUsize::new(0) })
    }

    /// Starts to watch `span`, which must lie within one column family, and must not be empty.
    ///
    /// # Errors
    /// As [`Cluster::changes_since`].
    pub async fn watch(self: &Arc<Self>, span: &Span, from: Position) -> Result<Watch<N>> {
        let keys = Keys { start: span.start.clone(), end: span.end.clone() };
        // The log cannot tell whether a position is from this cluster.
        drop(keys.feed(&self.cluster, from.clone()).await?);

        let shared = self.by_space.lock().entry(keys.start[0]).or_default().clone();
        let mut state = shared.lock();
        state.last_id += 1;
        let id = state.last_id;
        if state.log.as_ref().is_none_or(|log| !log.covered.includes(&keys)) {
            state.is_too_narrow = true;
            state.interrupt = None;
        }
        state.watchers.insert(id, Watcher { keys: keys.clone(), sleeping: None });
        let must_start = !std::mem::replace(&mut state.is_running, true);
        drop(state);

        if must_start {
            self.cluster.net().spawn(Box::pin(self.clone().run(shared.clone())));
        }
        let cluster = self.cluster.clone();
        let returned_ms = cluster.net().now_ms();
        Ok(Watch { cluster, shared, id, keys, position: from, own: None, returned_ms })
    }

    /// Follows the changes until no watcher is left.
    async fn run(self: Arc<Self>, shared: Arc<Mutex<State>>) {
        let net = self.cluster.net();
        self.running.fetch_add(1, Ordering::Relaxed);
        loop {
            let result = self.follow(&shared).await;
            {
                let mut state = shared.lock();
                state.log = None;
                if state.watchers.is_empty() {
                    state.is_running = false;
                    break;
                }
                if result.is_err() {
                    state.stall();
                }
            }
            if result.is_err() {
                net.sleep(RETRY_MS).await;
            }
        }
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    /// Fills the log until a round fails, or no watcher is left.
    async fn follow(&self, shared: &Mutex<State>) -> Result<()> {
        let cluster = &self.cluster;
        let now = Position::after(cluster.timestamps(1).await?).in_cluster(cluster.id());
        let Some(mut feed) = self.open(shared, now).await? else { return Ok(()) };
        let mut progress_ms = cluster.net().now_ms() + PROGRESS_MS;

        loop {
            let changes = self.round(shared, &mut feed).await?;
            let is_progress_due = cluster.net().now_ms() >= progress_ms;
            let (interrupt, interrupted) = oneshot::channel();
            let must_reopen = {
                let mut state = shared.lock();
                // An idle feed gives up its log.
                let bytes_max =
                    if is_progress_due { 0 } else { LOGS_BYTES / self.running.load(Ordering::Relaxed) };
                state.append(changes, feed.position().clone(), bytes_max);
                state.is_stalled = false;
                state.interrupt = Some(interrupt);
                if is_progress_due {
                    state.wake_all();
                    progress_ms = cluster.net().now_ms() + PROGRESS_MS;
                }
                let is_too_wide =
                    is_progress_due && state.needed().as_ref() != state.log.as_ref().map(|log| &log.covered);
                state.is_too_narrow || is_too_wide || state.watchers.is_empty()
            };

            if !must_reopen {
                select(pin!(feed.wait(IDLE_MS)), interrupted).await;
            } else if let Some(reopened) = self.open(shared, feed.position().clone()).await? {
                feed = reopened;
            } else {
                return Ok(());
            }
        }
    }

    /// Returns the feed's next changes, and lets the watchers go on alone if that takes long.
    async fn round(&self, shared: &Mutex<State>, feed: &mut Feed<N>) -> Result<Vec<Change>> {
        let mut round = pin!(feed.next());
        if let Some(changes) = within(self.cluster.net(), STALL_MS, round.as_mut()).await {
            return changes;
        }
        shared.lock().stall();
        round.await
    }

    /// Opens a feed for the present watchers, and starts a new log at `from`. Returns `None` if there are none.
    async fn open(&self, shared: &Mutex<State>, from: Position) -> Result<Option<Feed<N>>> {
        let Some(covered) = shared.lock().needed() else { return Ok(None) };
        let feed = covered.feed(&self.cluster, from.clone()).await?;

        let mut state = shared.lock();
        state.is_too_narrow = state.watchers.values().any(|watcher| !covered.includes(&watcher.keys));
        // ORDER: the old log says what is known about each sleeping watcher. The new one says nothing about the
        // time before it, so only those that both cover may sleep on.
        let old = state.log.take();
        for watcher in state.watchers.values_mut() {
            if old.as_ref().is_none_or(|old| !old.covered.includes(&watcher.keys)) {
                watcher.wake(|| None);
            }
        }
        state.log =
            Some(Log { covered, first: from.clone(), last: from, changes: VecDeque::new(), bytes: 0 });
        Ok(Some(feed))
    }
}

/// What a watcher finds in the log.
enum Found {
    /// Its changes, and the position after them.
    Changes(Vec<Change>, Position),
    /// The log starts after its position.
    Gap,
    /// It has read the log, and the shared feed is stalled.
    Stall,
    Nothing(oneshot::Receiver<Wake>),
}

/// One watcher of a shared feed.
pub(in crate::cluster) struct Watch<N: Net> {
    cluster: Cluster<N>,
    shared: Arc<Mutex<State>>,
    id: u64,
    keys: Keys,
    position: Position,
    /// The feed with which it catches up. It is at `position`.
    own: Option<Feed<N>>,
    /// The time at which [`Watch::next`] last returned.
    returned_ms: u64,
}

impl<N: Net> Drop for Watch<N> {
    fn drop(&mut self) {
        self.shared.lock().watchers.remove(&self.id);
    }
}

impl<N: Net> Watch<N> {
    /// The position after the changes that were returned. It names no key outside the watcher's range, which
    /// might be another user's.
    pub fn position(&self) -> Position {
        let Position { after, key, .. } = &self.position;
        let position = if *key >= self.keys.end {
            Position::after(after + 1)
        } else if *key < self.keys.start {
            Position::after(*after)
        } else {
            self.position.clone()
        };
        position.in_cluster(self.cluster.id())
    }

    /// The memory of the changes that the watcher has fetched and not yet returned.
    pub fn buffered_bytes(&self) -> usize {
        self.own.iter().flat_map(|feed| feed.buffered.values()).map(bytes_of).sum()
    }

    /// Waits for the next changes. The result is empty if only the position has advanced.
    ///
    /// # Errors
    /// As [`Feed::next`].
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        let changes = loop {
            match self.find() {
                Found::Changes(changes, position) => {
                    self.own = None;
                    self.position = position;
                    break changes;
                }
                Found::Gap => break self.catch_up().await?,
                Found::Stall => {
                    if let Some(feed) = &mut self.own {
                        feed.wait(IDLE_MS).await;
                    }
                    let changes = self.catch_up().await?;
                    if !changes.is_empty() || self.is_progress_due() {
                        break changes;
                    }
                }
                Found::Nothing(woken) => {
                    self.own = None;
                    if let Some(position) = woken.await.map_err(|_| ClusterError::Closed)? {
                        self.position = position.max(self.position.clone());
                    }
                }
            }
        };
        self.returned_ms = self.cluster.net().now_ms();
        Ok(changes)
    }

    fn is_progress_due(&self) -> bool {
        self.cluster.net().now_ms() >= self.returned_ms + PROGRESS_MS / 2
    }

    fn find(&self) -> Found {
        let mut state = self.shared.lock();
        if let Some(log) = state.log.as_ref().filter(|log| log.covered.includes(&self.keys)) {
            if self.position < log.first {
                return Found::Gap;
            }
            let from = log.changes.partition_point(|change| Position::before(change) < self.position);
            let own = log.changes.range(from..).filter(|change| self.keys.contains(&change.key));
            let changes: Vec<Change> = own.cloned().collect();
            if !changes.is_empty() || (self.is_progress_due() && !state.is_stalled) {
                return Found::Changes(changes, (&log.last).max(&self.position).clone());
            }
        }

        if state.is_stalled {
            return Found::Stall;
        }

        let (sender, receiver) = oneshot::channel();
        state.watchers.entry(self.id).and_modify(|watcher| watcher.sleeping = Some(sender));
        Found::Nothing(receiver)
    }

    async fn catch_up(&mut self) -> Result<Vec<Change>> {
        let mut feed = match self.own.take() {
            Some(feed) => feed,
            None => self.keys.feed(&self.cluster, self.position.clone()).await?,
        };
        let changes = feed.next().await?;
        self.position = feed.position().clone();
        self.own = Some(feed);
        Ok(changes)
    }
}
