//! Carries events (such as Pub/Sub messages) between Redis gateways, through the message bus at the leader of
//! the control region. On the wire the bus is called `board`, and is identified by the leader's term.
//!
//! 1. A gateway numbers its events. A receiver accepts each number once and in order.
//! 2. The bus is lost when the leader changes. A gateway therefore keeps sent events for [`REPOST_MS`], and
//!    resends them to the next bus.
//! 3. Nothing is stored on disk. Events are lost if a receiver falls far behind, or if more than
//!    [`OUTBOX_BYTES_MAX`] are queued.
//! 4. A gateway co-locates rows once the bus has answered it, and the fence of such rows is stored.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{Either, select};
use nokv_client::internal::Reach;
use nokv_client::{Bytes, Cluster, ClusterError, Net};
use nokv_db::internal::within_budget;
use nokv_proto::v1::{self, Listen, Member, Notice, Post};
use nokv_redis::internal::Later;
use nokv_redis::internal::gateway::{Bus, BusEvent, BusUpdate, ClusterVersion, Peer};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use crate::layout::Layout;
use crate::messages;
use crate::version::VersionWatch;

/// An event that has been on a live bus for this long is assumed to have reached all receivers.
const REPOST_MS: u64 = 3000;
/// The memory limit for a gateway's outgoing events. Each event counts as its body plus `NOTICE_BYTES`.
const OUTBOX_BYTES_MAX: usize = 64 << 20;
const NOTICE_BYTES: usize = 64;
/// A batch of outgoing events is closed once it reaches this size.
const POST_BYTES: usize = 1 << 20;
/// The maximum size of one event. Larger events are dropped.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The maximum number of bus responses queued for the Redis server's thread.
const ANSWERS_MAX: usize = 16;
/// The time that gateways have to register with the new bus after a leader change.
const GATHER_MS: u64 = 3000;
/// How long the last sequence number of a silent sender is remembered.
const SENDER_MS: u64 = 600_000;
/// The backoff after a failed request, and the minimum interval between two warnings.
const PAUSE_MS: u64 = 1000;
/// How long a gateway that stops waits for its last events to leave.
const DRAIN_MS: u64 = 1000;
/// The timeout of one attempt to enable co-located rows in the cluster.
const ALLOW_MS: u64 = 2000;

#[derive(Default)]
struct Outbox {
    /// The term of the newest known bus.
    board: u64,
    /// Events that the current bus has accepted, each with the time of acceptance. `waiting` holds the unsent
    /// events.
    posted: VecDeque<(u64, Notice)>,
    waiting: VecDeque<Notice>,
    bytes: usize,
    /// The sequence number of the last queued event.
    number: u64,
    is_posting: bool,
    /// No warning about a dropped event is logged before this time.
    quiet_until_ms: u64,
}

impl Outbox {
    /// Handles a response from the bus of term `board`: requeues the sent events if that bus is new, and
    /// drops events older than `REPOST_MS`.
    fn follow(&mut self, board: u64, now_ms: u64) {
        if board > self.board {
            self.board = board;
            for (_, notice) in self.posted.drain(..).rev() {
                self.waiting.push_front(notice);
            }
        }
        while self.posted.front().is_some_and(|(at_ms, _)| at_ms + REPOST_MS <= now_ms) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        self.bytes -= self.posted.pop_front().map_or(0, |(_, notice)| NOTICE_BYTES + notice.body.len());
    }

    /// Returns the next batch of events to send. `None` tells the sending task to exit.
    fn next_post(&mut self) -> Option<Post> {
        self.is_posting = !self.waiting.is_empty();
        let mut bytes = 0;
        let fit = self.waiting.iter().take_while(|notice| {
            let has_room = bytes < POST_BYTES;
            bytes += NOTICE_BYTES + notice.body.len();
            has_room
        });
        self.is_posting.then(|| Post { board: self.board, notices: fit.cloned().collect() })
    }
}

/// State shared by the Redis server and the tasks that send and receive events.
struct Shared<N: Net> {
    cluster: Cluster<N>,
    id: u64,
    layout: Arc<Layout>,
    outbox: Mutex<Outbox>,
    member_info: Mutex<Bytes>,
    /// The last member info for which the bus has answered.
    confirmed_info: Mutex<Bytes>,
    member_info_changed: Notify,
    reach: Mutex<Reach>,
    /// The last request to the bus has succeeded.
    is_joined: AtomicBool,
    version: VersionWatch,
    /// Passes bus responses to the Redis server. The background tasks exit when this channel closes.
    answers: mpsc::Sender<BusUpdate>,
}

/// A gateway's connection to the cluster's message bus.
pub(crate) struct EventBus<N: Net> {
    shared: Arc<Shared<N>>,
    answers: Arc<tokio::sync::Mutex<mpsc::Receiver<BusUpdate>>>,
}

impl<N: Net> EventBus<N> {
    pub(crate) fn new(cluster: Cluster<N>, layout: Arc<Layout>) -> Self {
        let id = cluster.net().random();
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        let (outbox, member_info, member_info_changed, is_joined) = Default::default();
        let shared = Arc::new(Shared {
            cluster,
            id,
            layout,
            outbox,
            member_info,
            confirmed_info: Mutex::default(),
            member_info_changed,
            is_joined,
            reach: Mutex::default(),
            version: VersionWatch::default(),
            answers,
        });
        Self { shared, answers: Arc::new(receiver.into()) }
    }

    fn enqueue(&self, body: Bytes) {
        let bytes = NOTICE_BYTES + body.len();
        let outbox = &mut *self.shared.outbox.lock();
        let bytes_max = within_budget(OUTBOX_BYTES_MAX).max(2 * BODY_BYTES_MAX);
        while body.len() <= BODY_BYTES_MAX && outbox.bytes + bytes > bytes_max && !outbox.posted.is_empty() {
            outbox.forget_oldest();
        }
        if body.len() > BODY_BYTES_MAX || outbox.bytes + bytes > bytes_max {
            let now_ms = self.shared.cluster.net().now_ms();
            if outbox.quiet_until_ms <= now_ms {
                outbox.quiet_until_ms = now_ms + PAUSE_MS;
                tracing::warn!(
                    bytes,
                    "dropped an event for other Redis servers: it is too large, or the outgoing queue is full"
                );
            }
            return;
        }
        outbox.bytes += bytes;
        outbox.number += 1;
        outbox.waiting.push_back(Notice { sender: self.shared.id, number: outbox.number, body });
        self.shared.start_posting(outbox);
    }

    /// Waits briefly until the bus has the queued events and the last member info.
    pub(crate) async fn drain(&self) {
        let Shared { cluster, outbox, member_info, confirmed_info, .. } = &*self.shared;
        let is_pending = || outbox.lock().is_posting || *member_info.lock() != *confirmed_info.lock();
        let net = cluster.net();
        let end_ms = net.now_ms() + DRAIN_MS;
        while is_pending() && net.now_ms() < end_ms {
            net.sleep(5).await;
        }
    }
}

impl<N: Net> Bus for EventBus<N> {
    fn register(&self, own: &Peer) {
        let old = std::mem::replace(&mut *self.shared.member_info.lock(), messages::write_member_info(own));
        if old.is_empty() {
            self.shared.cluster.net().spawn(Box::pin(self.shared.clone().listen()));
        } else {
            self.shared.member_info_changed.notify_one();
        }
    }

    fn publish(&self, event: BusEvent) {
        self.enqueue(messages::write_event(event));
    }

    fn receive(&self) -> Later<BusUpdate> {
        let answers = self.answers.clone();
        Box::pin(async move {
            match answers.lock().await.recv().await {
                Some(response) => response,
                None => std::future::pending().await,
            }
        })
    }

    fn is_joined(&self) -> bool {
        self.shared.is_joined.load(Ordering::Relaxed)
    }

    fn cluster_version(&self) -> Option<ClusterVersion> {
        self.shared.version.get()
    }
}

impl<N: Net> Shared<N> {
    fn member(&self, card: Bytes) -> Member {
        let Reach { leaders, is_behind, .. } = self.reach.lock().clone();
        Member { id: self.id, card, leaders, is_behind }
    }

    fn start_posting(self: &Arc<Self>, outbox: &mut Outbox) {
        if !outbox.waiting.is_empty() && !std::mem::replace(&mut outbox.is_posting, true) {
            self.cluster.net().spawn(Box::pin(self.clone().post()));
        }
    }

    async fn post(self: Arc<Self>) {
        loop {
            let Some(post) = self.outbox.lock().next_post() else { return };
            let board = post.board;
            let count = post.notices.len();

            match self.cluster.post(post).await {
                Ok(response) => {
                    let now_ms = self.cluster.net().now_ms();
                    let outbox = &mut *self.outbox.lock();
                    // If the bus has changed, the events stay queued, and the next post sends them to the new
                    // one.
                    if response.board == board && outbox.board == board {
                        outbox.posted.extend(outbox.waiting.drain(..count).map(|notice| (now_ms, notice)));
                    }
                    outbox.follow(response.board, now_ms);
                }
                Err(_) if self.answers.is_closed() => return,
                Err(error) => {
                    // Drop the events if retrying cannot help: a token may lack access to it.
                    if matches!(error, ClusterError::Invalid(_) | ClusterError::Denied { .. }) {
                        let outbox = &mut *self.outbox.lock();
                        outbox.posted = Default::default();
                        outbox.waiting = Default::default();
                        outbox.bytes = 0;
                    }
                    self.cluster.net().sleep(PAUSE_MS).await;
                }
            }
        }
    }

    async fn listen(self: Arc<Self>) {
        let mut has_counted = false;
        let mut inbox = Inbox::default();
        let mut asks_at_ms = 0;

        while !self.answers.is_closed() {
            let card = self.member_info.lock().clone();
            let member = Some(self.member(card.clone()));
            let listening = pin!(self.cluster.listen(Listen { member, ..inbox.position.clone() }));
            // A change of the member info ends the wait, so that the next request announces it at once.
            let Either::Left((answer, _)) =
                select(listening, pin!(self.member_info_changed.notified())).await
            else {
                continue;
            };

            let Ok(response) = answer else {
                self.is_joined.store(false, Ordering::Relaxed);
                let _ = self.answers.send(BusUpdate::default()).await;
                self.cluster.net().sleep(PAUSE_MS).await;
                continue;
            };
            *self.confirmed_info.lock() = card;

            let now_ms = self.cluster.net().now_ms();
            {
                let outbox = &mut *self.outbox.lock();
                outbox.follow(response.board, now_ms);
                self.start_posting(outbox);
            }

            let reach = self.cluster.compare_reach(&response.members);
            self.reach.lock().clone_from(&reach);
            self.version.update(&self.cluster, response.level);
            let response = inbox.take(response, now_ms);

            if !std::mem::replace(&mut has_counted, true) {
                // Regions keep counters from the first request on. If this one fails, the next `INFO` is the
                // first.
                let totals = crate::counts::totals(self.cluster.clone());
                self.cluster.net().spawn(Box::pin(async { drop(totals.await) }));
            }

            if !self.layout.colocates() && asks_at_ms <= now_ms {
                // Use a timeout, so that an unavailable region does not delay event delivery for long.
                let allow = pin!(self.cluster.allow_attached());
                match select(allow, pin!(self.cluster.net().sleep(ALLOW_MS))).await {
                    Either::Left((Ok(()), _)) => self.layout.set_colocates(true),
                    _ => asks_at_ms = now_ms + 2 * ALLOW_MS,
                }
            }
            self.is_joined.store(true, Ordering::Relaxed);

            if let Some(response) = response {
                let _ = self
                    .answers
                    .send(BusUpdate { missed_nodes: reach.missed, is_behind: reach.is_behind, ..response })
                    .await;
            }
        }
    }
}

/// The receiving side's state: its position on the bus, and the known senders and members.
#[derive(Default)]
struct Inbox {
    position: Listen,
    /// Whether the receiver has skipped all events that were sent before it subscribed.
    has_caught_up: bool,
    /// For each sender, the last sequence number and the time at which it arrived.
    senders: BTreeMap<u64, (u64, u64)>,
    /// The member info of each gateway.
    members: BTreeMap<u64, Peer>,
    /// The time until which gateways may still be registering with the current bus.
    gathers_until_ms: u64,
}

impl Inbox {
    /// Extracts the member list and the new events from a bus response. Returns `None` while still skipping
    /// old events.
    fn take(&mut self, response: v1::Heard, now_ms: u64) -> Option<BusUpdate> {
        let v1::Heard { board, next, more, notices, members_version, members, .. } = response;
        if board != self.position.board {
            self.gathers_until_ms = now_ms + GATHER_MS;
        }
        self.position = Listen { member: None, board, next, members_version };

        // A new bus may not list every gateway yet. Keep the known members until they have had time to
        // register.
        if self.gathers_until_ms <= now_ms {
            self.members.clear();
            self.senders.retain(|_, (_, at_ms)| *at_ms + SENDER_MS > now_ms);
        }

        self.members.extend(members.into_iter().filter_map(|m| {
            let peer = messages::read_member_info(m.card)?;
            Some((m.id, Peer { is_behind: m.is_behind, ..peer }))
        }));

        let mut events = Vec::new();
        for notice in notices {
            let last = self.senders.entry(notice.sender).or_default();
            if notice.number > last.0 {
                *last = (notice.number, now_ms);
                if self.has_caught_up {
                    events.extend(messages::read_event(notice.body));
                }
            }
        }

        self.has_caught_up |= !more;
        self.has_caught_up.then(|| BusUpdate {
            peers: Some(self.members.values().cloned().collect()),
            events,
            ..BusUpdate::default()
        })
    }
}
