//! News between Redis servers, by way of the board at the leader of the control region.
//!
//! 1. A server numbers its notices, and a listener takes each number once and in order.
//! 2. A board ends with its leader. So a server keeps what it posted for [`REPOST_MS`], and posts it again on the next board.
//! 3. Nothing is stored on disk. News is lost for a server that falls far behind, and when more waits than [`OUTBOX_BYTES_MAX`].
//! 4. The board also tells when rows may be attached: while all stores and all running servers know them. A new board may
//!    lack servers of the last one, so the first such row waits until they have gathered.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use nokv_client::{Bytes, Cluster, ClusterError, Net};
use nokv_proto::attached;
use nokv_proto::v1::{self, Listen, Member, Notice, Post};
use nokv_redis::cluster::{Card, Heard, Later, News};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::layout::Layout;
use super::messages;

/// A notice that a live board has had for so long has reached all listeners.
const REPOST_MS: u64 = 3000;
/// Bytes of notices that a server keeps, and what each takes beside its body.
const OUTBOX_BYTES_MAX: usize = 64 << 20;
const NOTICE_BYTES: usize = 64;
/// A post takes no further notice from this size on.
const POST_BYTES: usize = 1 << 20;
/// The largest notice.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Answers of the board that wait for the server's thread.
const ANSWERS_MAX: usize = 16;
/// Members of the old board have so long to come to a new one.
const GATHER_MS: u64 = 3000;
/// A region begins in term 1 without a leader, so no board came before this one.
const FIRST_BUS_TERM: u64 = 2;
/// How long the last number of a sender that is gone is remembered.
const SENDER_MS: u64 = 600_000;
/// The pause after a failure, and between two warnings.
const PAUSE_MS: u64 = 1000;
/// How long one try to prepare the cluster for attached rows may take.
const ALLOW_MS: u64 = 2000;

#[derive(Default)]
struct Outbox {
    board: u64,
    /// What this board has, with the time when it took it; then what it does not have.
    posted: VecDeque<(u64, Notice)>,
    waiting: VecDeque<Notice>,
    bytes: usize,
    number: u64,
    is_posting: bool,
    quiet_until_ms: u64,
}

impl Outbox {
    /// `board` has answered.
    fn follow(&mut self, board: u64, now_ms: u64) {
        if board > self.board {
            self.board = board;
            self.posted.drain(..).rev().for_each(|(_, notice)| self.waiting.push_front(notice));
        }
        while self.posted.front().is_some_and(|(at_ms, _)| at_ms + REPOST_MS <= now_ms) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        self.bytes -= self.posted.pop_front().map_or(0, |(_, notice)| NOTICE_BYTES + notice.body.len());
    }

    /// The next post; `None` ends the task that asks.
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

/// What the server and the tasks that post and listen share.
struct Shared<N: Net> {
    cluster: Cluster<N>,
    id: u64,
    layout: Arc<Layout>,
    outbox: Mutex<Outbox>,
    member_info: Mutex<Bytes>,
    member_info_changed: Notify,
    /// Closed when the server is gone: the tasks end then.
    answers: mpsc::Sender<Heard>,
}

/// See the module.
pub(super) struct EventBus<N: Net> {
    shared: Arc<Shared<N>>,
    answers: Arc<tokio::sync::Mutex<mpsc::Receiver<Heard>>>,
}

impl<N: Net> EventBus<N> {
    pub(super) fn new(cluster: Cluster<N>, layout: Arc<Layout>) -> Self {
        let (id, (answers, receiver)) = (cluster.net().random(), mpsc::channel(ANSWERS_MAX));
        let (outbox, member_info, member_info_changed) = Default::default();
        let shared =
            Arc::new(Shared { cluster, id, layout, outbox, member_info, member_info_changed, answers });
        Self { shared, answers: Arc::new(receiver.into()) }
    }

    /// The first call begins to listen.
    pub(super) fn register(&self, card: &Card) {
        let old = std::mem::replace(&mut *self.shared.member_info.lock(), messages::write_member_info(card));
        if old.is_empty() {
            self.shared.cluster.net().spawn(Box::pin(self.shared.clone().listen()));
        } else {
            self.shared.member_info_changed.notify_one();
        }
    }

    pub(super) fn publish(&self, news: News) {
        let body = messages::write_event(news);
        let (bytes, outbox) = (NOTICE_BYTES + body.len(), &mut *self.shared.outbox.lock());
        while body.len() <= BODY_BYTES_MAX
            && outbox.bytes + bytes > OUTBOX_BYTES_MAX
            && !outbox.posted.is_empty()
        {
            outbox.forget_oldest();
        }
        if body.len() > BODY_BYTES_MAX || outbox.bytes + bytes > OUTBOX_BYTES_MAX {
            let now_ms = self.shared.cluster.net().now_ms();
            if outbox.quiet_until_ms <= now_ms {
                outbox.quiet_until_ms = now_ms + PAUSE_MS;
                tracing::warn!(
                    bytes,
                    "other Redis servers miss a message: it is too large, or too many wait"
                );
            }
            return;
        }
        outbox.bytes += bytes;
        outbox.number += 1;
        outbox.waiting.push_back(Notice { sender: self.shared.id, number: outbox.number, body });
        self.shared.start_posting(outbox);
    }

    pub(super) fn receive(&self) -> Later<Heard> {
        let answers = self.answers.clone();
        Box::pin(async move {
            match answers.lock().await.recv().await {
                Some(heard) => heard,
                None => std::future::pending().await,
            }
        })
    }
}

impl<N: Net> Shared<N> {
    fn start_posting(self: &Arc<Self>, outbox: &mut Outbox) {
        if !outbox.waiting.is_empty() && !std::mem::replace(&mut outbox.is_posting, true) {
            self.cluster.net().spawn(Box::pin(self.clone().post()));
        }
    }

    async fn post(self: Arc<Self>) {
        loop {
            let Some(post) = self.outbox.lock().next_post() else { return };
            let (board, count) = (post.board, post.notices.len());
            match self.cluster.post(post).await {
                Ok(heard) => {
                    let (now_ms, outbox) = (self.cluster.net().now_ms(), &mut *self.outbox.lock());
                    if heard.board == board && outbox.board == board {
                        outbox.posted.extend(outbox.waiting.drain(..count).map(|notice| (now_ms, notice)));
                    }
                    outbox.follow(heard.board, now_ms);
                }
                Err(_) if self.answers.is_closed() => return,
                Err(error) => {
                    // A store of an earlier release has no board, and a token may not reach it.
                    if matches!(error, ClusterError::Invalid(_) | ClusterError::Denied { .. }) {
                        let outbox = &mut *self.outbox.lock();
                        (outbox.posted, outbox.waiting, outbox.bytes) = Default::default();
                    }
                    self.cluster.net().sleep(PAUSE_MS).await;
                }
            }
        }
    }

    /// Does the fence exist? It is written only when all members are known.
    async fn allow(&self, has_gathered: bool) -> Result<bool, ClusterError> {
        if has_gathered {
            self.cluster.allow_attached().await.map(|()| true)
        } else {
            Ok(self.cluster.get(attached::FENCE.into()).await?.is_some())
        }
    }

    async fn listen(self: Arc<Self>) {
        let (mut inbox, mut is_allowed, mut asks_at_ms) = (Inbox::default(), false, 0);
        while !self.answers.is_closed() {
            let member = Some(Member { id: self.id, card: self.member_info.lock().clone() });
            let listening = pin!(self.cluster.listen(Listen { member, ..inbox.position.clone() }));
            let Either::Left((answer, _)) =
                select(listening, pin!(self.member_info_changed.notified())).await
            else {
                continue;
            };
            let Ok(heard) = answer else {
                let _ = self.answers.send(Heard::default()).await;
                self.cluster.net().sleep(PAUSE_MS).await;
                continue;
            };
            let now_ms = self.cluster.net().now_ms();
            {
                let outbox = &mut *self.outbox.lock();
                outbox.follow(heard.board, now_ms);
                self.start_posting(outbox);
            }
            let (level, heard) = (heard.level, inbox.take(heard, now_ms));
            let is_known = level >= attached::LEVEL && inbox.members.values().all(|(_, knows)| *knows);
            if is_known && !is_allowed && asks_at_ms <= now_ms {
                // News must not wait long for a region that is down.
                let (allow, pause) =
                    (pin!(self.allow(inbox.has_gathered(now_ms))), pin!(self.cluster.net().sleep(ALLOW_MS)));
                (is_allowed, asks_at_ms) = match select(allow, pause).await {
                    Either::Left((Ok(has_fence), _)) => (has_fence, inbox.gathers_until_ms),
                    _ => (false, now_ms + 2 * ALLOW_MS),
                };
            }
            self.layout.set_colocates(is_known && is_allowed);
            if let Some(heard) = heard {
                let _ = self.answers.send(heard).await;
            }
        }
    }
}

/// What a listener knows.
#[derive(Default)]
struct Inbox {
    position: Listen,
    /// It has passed what was posted before it came.
    has_caught_up: bool,
    /// The last number of each sender, and when that came.
    senders: BTreeMap<u64, (u64, u64)>,
    /// Each with whether it can read attached rows.
    members: BTreeMap<u64, (Card, bool)>,
    gathers_until_ms: u64,
}

impl Inbox {
    /// Have the members of earlier boards had time to come?
    const fn has_gathered(&self, now_ms: u64) -> bool {
        self.position.board == FIRST_BUS_TERM || self.gathers_until_ms <= now_ms
    }

    /// What is new in an answer; `None` while it catches up.
    fn take(&mut self, heard: v1::Heard, now_ms: u64) -> Option<Heard> {
        let v1::Heard { board, next, more, notices, members_version, members, .. } = heard;
        if board != self.position.board {
            self.gathers_until_ms = now_ms + GATHER_MS;
        }
        self.position = Listen { member: None, board, next, members_version };
        if self.gathers_until_ms <= now_ms {
            self.members.clear();
            self.senders.retain(|_, (_, at_ms)| *at_ms + SENDER_MS > now_ms);
        }
        self.members
            .extend(members.into_iter().filter_map(|m| Some((m.id, messages::read_member_info(m.card)?))));
        let mut news = Vec::new();
        for notice in notices {
            let last = self.senders.entry(notice.sender).or_default();
            if notice.number > last.0 {
                *last = (notice.number, now_ms);
                news.extend(messages::read_event(notice.body).filter(|_| self.has_caught_up));
            }
        }
        self.has_caught_up |= !more;
        self.has_caught_up.then(|| Heard {
            cards: Some(self.members.values().map(|(card, _)| card.clone()).collect()),
            news,
        })
    }
}
