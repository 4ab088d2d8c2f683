//! The subscribers and clients of the other gateways. Subscriber counts are replicated; clients are queried
//! on demand.
//!
//! 1. A gateway broadcasts numbered requests, and each peer answers them in order. A command that has sent
//!    one replies after the answers, so its effect then holds at all gateways.
//! 2. A peer that misses [`PEER_WAIT_MS`] is not waited for until it has caught up.
//! 3. The bus may lose messages. A sender probes peers whose answers are missing, so they notice any gap in the
//!    numbers, and ask for all counts again.
//! 4. A gateway without peers sends nothing. One that has no number is no peer here.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use nokv_db::internal::within_budget;
use tokio::sync::Notify;

use self::caches::{Caches, DEPARTURE_MS};
use self::message::{Body, Message};
use self::mirror::{Mirror, bytes_of};
use super::Frontend;
use super::router::BusEvent;
use crate::commands::{Entry, Flags};
use crate::executor::borrowed;
use crate::server::remote::{Subscription, Topic, peer_query};
use crate::server::state::State;

mod caches;
mod message;
mod mirror;
mod waits;

/// How long a command waits for the other gateways.
pub(super) const PEER_WAIT_MS: u64 = 1000;
/// The interval between repairs after lost messages.
const REPAIR_MS: u64 = 1000;
/// A gateway's first messages may overtake its member info by this long.
const UNLISTED_MS: u64 = 2000;
/// The maximum number of peers. The bus admits no more members.
const PEERS_MAX: usize = 1024;
/// The memory limit for the counts of all peers, and that for the answers that are being gathered.
const HELD_BYTES_MAX: usize = 64 << 20;
/// The limit of a query and of a name, and the size at which a message of counts is closed.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// The limit of one answer, below that of an event on the bus.
const ANSWER_BYTES_MAX: usize = 7 << 20;

/// What a gateway knows of one peer.
#[derive(Default)]
struct Link {
    mirror: Mirror,
    created_ms: u64,
    /// The last request of this gateway that the peer has answered.
    answered: u64,
    /// The peer is not waited for until it has answered this request.
    overdue: u64,
    /// The peer's last request that said that its clients track keys, or 0.
    tracks_since: u64,
}

/// The time of a repair, and the last request before it.
#[derive(Default)]
struct LastRepair {
    at_ms: u64,
    last_request: u64,
}

#[derive(Default)]
pub(super) struct Peers {
    /// This gateway's number; 0 until it has joined.
    own: u64,
    links: BTreeMap<u64, Link>,
    last_request: u64,
    /// The answers so far to the queries that commands wait for, and their size.
    answers: BTreeMap<u64, Vec<String>>,
    answer_bytes: usize,
    /// Signalled when a wait may have ended.
    progress: Rc<Notify>,
    /// A peer has asked for all counts.
    must_resend: bool,
    repaired: LastRepair,
    caches: Caches,
}

/// Returns whether a command changes subscriptions, or needs the clients of other gateways.
pub(super) fn concerns_peers(entry: &Entry, args: &[&[u8]]) -> bool {
    let flags = entry.command.flags;
    (flags.has(Flags::PUBSUB) && flags.has(Flags::NO_SCRIPT)) || peer_query(entry, args).is_some()
}

fn with_count(state: &State, name: Subscription) -> (Subscription, u32) {
    let count = state.clients.own_subscribers(name.0).get(&name.1).map_or(0, BTreeSet::len);
    (name, u32::try_from(count).unwrap_or(u32::MAX))
}

impl Frontend {
    pub(super) fn has_peers(&self) -> bool {
        !self.peers.borrow().links.is_empty()
    }

    pub(super) fn last_request(&self) -> u64 {
        self.peers.borrow().last_request
    }

    fn send_to_peers(&self, request: u64, body: Body) {
        let message = Message { from: self.peers.borrow().own, request, body };
        self.router.bus().publish(BusEvent::Signal(message.encode()));
    }

    fn send_request(&self, body: Body) {
        self.peers.borrow_mut().last_request += 1;
        self.send_to_peers(self.last_request(), body);
    }

    /// Returns whether the query was sent.
    fn send_query(&self, query: &[&[u8]], acts: bool) -> bool {
        let sends =
            self.has_peers() && query.iter().map(|word| 16 + word.len()).sum::<usize>() <= REQUEST_BYTES_MAX;
        if sends {
            self.send_request(Body::Query { acts, words: query.iter().map(|word| word.to_vec()).collect() });
        }
        sends
    }

    /// Sends a query that changes state at the peers, without collecting the answers.
    pub(super) fn order_peers(&self, query: &[&[u8]]) {
        self.send_query(query, true);
    }

    fn send_counts(&self, all: impl Iterator<Item = (Subscription, u32)>) {
        let mut counts = Vec::new();
        let mut bytes = 0;
        for (name, count) in all.filter(|((_, name), _)| name.len() <= REQUEST_BYTES_MAX) {
            bytes += bytes_of(&name);
            counts.push((name, count));
            if bytes >= REQUEST_BYTES_MAX {
                self.send_request(Body::Counts(std::mem::take(&mut counts)));
                bytes = 0;
            }
        }
        if !counts.is_empty() {
            self.send_request(Body::Counts(counts));
        }
    }

    fn send_all_counts(&self, state: &State) {
        let since = self.last_request() + 1;
        let mut bytes = 0;
        let names = Topic::ALL.into_iter().flat_map(|topic| {
            state.clients.own_subscribers(topic).keys().map(move |name| (topic, name.clone()))
        });
        let all = names.map(|name| with_count(state, name)).chain(state.clients.take_wait_queues(true));
        self.send_counts(all.take_while(|(name, _)| {
            bytes += bytes_of(name);
            bytes <= HELD_BYTES_MAX
        }));
        self.repeat_tracking();
        self.send_request(Body::Complete { since });
    }

    pub(crate) fn peer_waits_longer(&self, queue: &Subscription, since_ms: u32) -> bool {
        // The times wrap around.
        self.peers
            .borrow()
            .links
            .values()
            .filter_map(|link| link.mirror.get(queue))
            .any(|other_ms| (since_ms.wrapping_sub(other_ms) as i32) > 0)
    }

    /// Sends the wait queues that have changed. These requests get no answers.
    pub(super) fn report_waiters(&self, state: &State) {
        if self.has_peers() {
            self.send_counts(state.clients.take_wait_queues(false).into_iter());
        }
    }

    /// Sends the subscriber counts that have changed.
    pub(super) fn report_subscriptions(&self, state: &mut State) {
        if let Some(names) = state.remote_status.unreported.as_mut().filter(|names| !names.is_empty()) {
            let names = std::mem::take(names);
            self.send_counts(names.into_iter().map(|name| with_count(state, name)));
        }
    }

    /// Adds those of these gateways that are new, and sends them all counts.
    fn link_peers(&self, state: &mut State, numbers: impl IntoIterator<Item = u64>) {
        let mut peers = self.peers.borrow_mut();
        let before = peers.links.len();
        let own = peers.own;
        for number in numbers.into_iter().filter(|number| own != 0 && *number != 0) {
            if peers.links.len() < PEERS_MAX {
                peers
                    .links
                    .entry(number)
                    .or_insert_with(|| Link { created_ms: self.router.now_ms(), ..Link::default() });
            }
        }
        if peers.links.len() > before {
            drop(peers);
            state.record_for_peers(true);
            self.send_all_counts(state);
        }
    }

    /// Follows the member list. While the bus is down, the last counts stay.
    pub(super) fn update_peers(&self, state: &mut State) {
        let Some(members) = &state.remote_status.peers else { return };
        let listed: BTreeSet<u64> = members.iter().map(|peer| peer.number).collect();
        let now_ms = self.router.now_ms();
        {
            let Peers { links, progress, caches, .. } = &mut *self.peers.borrow_mut();
            links.retain(|number, link| {
                let stays = listed.contains(number) || now_ms < link.created_ms + UNLISTED_MS;
                if !stays {
                    if link.tracks_since != 0 {
                        caches.departed_until_ms = now_ms + DEPARTURE_MS;
                    }
                    link.mirror.sweep(&mut state.remote_status.subscribers, u64::MAX);
                    progress.notify_waiters();
                }
                stays
            });
            if links.is_empty() {
                state.record_for_peers(false);
            }
        }
        self.link_peers(state, listed);
    }

    /// Recovers from lost messages: asks for missing counts, resends its own, and probes peers with missing
    /// answers.
    pub(super) fn repair_peers(&self, state: &State) {
        let mut peers = self.peers.borrow_mut();
        let now_ms = self.router.now_ms();
        if now_ms < peers.repaired.at_ms + REPAIR_MS || state.remote_status.peers.is_none() {
            return;
        }
        let is_unanswered = peers.links.values().any(|link| link.answered < peers.repaired.last_request);
        let incomplete = peers.links.iter().filter(|(_, link)| !link.mirror.is_complete);
        let incomplete: Vec<u64> = incomplete.map(|(number, _)| *number).collect();
        let must_resend = std::mem::take(&mut peers.must_resend);
        peers.repaired = LastRepair { at_ms: now_ms, last_request: peers.last_request };
        drop(peers);
        for to in incomplete {
            self.send_to_peers(0, Body::Resend { to });
        }
        if must_resend {
            self.send_all_counts(state);
        } else if is_unanswered {
            self.send_request(Body::Counts(Vec::new()));
        }
    }

    pub(super) fn receive_from_peer(&self, state: &mut State, bytes: &[u8]) {
        let Some(Message { from, request, body }) = Message::decode(bytes) else { return };
        self.link_peers(state, [from]);

        let mut guard = self.peers.borrow_mut();
        let peers = &mut *guard;
        let held: usize = peers.links.values().map(|link| link.mirror.bytes).sum();
        let Some(link) = peers.links.get_mut(&from) else { return };
        if !matches!(body, Body::Answer { .. } | Body::Resend { .. }) {
            link.mirror.note_request(request);
        }

        let mut query = None;
        match body {
            Body::Counts(counts) => {
                // Wait queues change often, and no command waits for them.
                let is_awaited = counts.first().is_none_or(|((topic, _), _)| *topic != Topic::Waiters);
                let bytes_max = within_budget(HELD_BYTES_MAX).saturating_sub(held - link.mirror.bytes);
                for (name, count) in counts {
                    if name.0 == Topic::Waiters {
                        state.note_peer_queue(&name.1);
                    }
                    link.mirror.set(&mut state.remote_status.subscribers, name, count, bytes_max);
                }
                if !is_awaited {
                    return;
                }
            }
            Body::Complete { since } => {
                link.mirror.sweep(&mut state.remote_status.subscribers, since);
                if link.tracks_since < since && link.mirror.is_complete {
                    link.tracks_since = 0;
                }
            }
            Body::Query { acts, words } => query = Some((words, acts)),
            Body::Answer { to, text } if to == peers.own => {
                link.answered = link.answered.max(request);
                if let Some(answers) = peers.answers.get_mut(&request)
                    && answers.len() < PEERS_MAX
                    && peers.answer_bytes + text.len() <= within_budget(HELD_BYTES_MAX)
                {
                    peers.answer_bytes += text.len();
                    answers.push(text);
                }
                return peers.progress.notify_waiters();
            }
            Body::Answer { .. } => return,
            Body::Resend { to } => {
                peers.must_resend |= to == peers.own;
                return;
            }
        }

        drop(guard);
        let mut text = query.map_or_else(String::new, |(words, acts)| {
            let words = borrowed(&words);
            self.answer_for_caches(state, from, request, &words)
                .unwrap_or_else(|| state.answer_peer(&words, acts))
        });

        // Truncate after a newline, which keeps the last line whole and is a UTF-8 boundary.
        if let Some(fitting) = text.as_bytes().get(..ANSWER_BYTES_MAX) {
            let end = fitting.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            text.truncate(end);
        }

        self.send_to_peers(request, Body::Answer { to: from, text });
    }
}
