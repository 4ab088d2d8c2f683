//! Messaging between the gateways of a cluster: member info, Pub/Sub and wake-ups.
//!
//! 1. Bus events only reduce the latency of wake-ups, swaps and expiry. The store is authoritative and is
//!    also polled, because a gateway may crash between a commit and its event.
//! 2. A gateway expires the keys whose TTL it set, and any others that it finds meanwhile. When a gateway
//!    leaves, all others rescan.
//! 3. A gateway without requests or blocked clients reads the store once per [`EXPIRIES_EVERY`].

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nokv_core::formats::redis::SPACES;
use nokv_redis_data::router::Router;

use super::census::Census;
use super::memory::Memory;
use super::route::Detours;
use super::shared::SharedState;
use super::tracking::ChangeLog;
use super::{Card, Cluster, Heard, News, topology};
use crate::fail::Answer;
use crate::server::connection::Shared;
use crate::server::exec::Server;
use crate::server::state::State;
use crate::store::effects::{Class, Listeners};

/// Polling intervals for the keys of blocked clients, with and without a working message bus.
const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_WITHOUT_NEWS: Duration = Duration::from_millis(90);
/// Keys of blocked clients that are read at a time.
const WAITING_AT_ONCE: usize = 32;
/// The interval between scans for expiries set by any gateway.
const EXPIRIES_EVERY: Duration = Duration::from_secs(60);

/// A gateway's cluster-related state.
pub(crate) struct Others {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) census: Census,
    pub(super) shared: SharedState,
    pub(super) detours: Detours,
    /// The address of the gateway that follows the cluster's master.
    pub(crate) follower: Option<String>,
    pub(super) memory: Memory,
    /// Set while clients track keys.
    pub(super) change_log: Option<ChangeLog>,
    /// When the cluster last answered.
    pub(super) contact_ms: u64,
    /// The first address that it listens at.
    bound: Option<IpAddr>,
    own: Card,
    /// The member info of the other gateways; `None` while the message bus is down.
    cards: Option<Vec<Card>>,
    /// When blocked keys and expiries were last polled. `None` forces a poll.
    waiting_asked: Option<u64>,
    expiries_asked: Option<u64>,
}

/// Returns whether the interval has elapsed, and restarts it if so.
fn is_due(last: &mut Option<u64>, now_ms: u64, every: Duration) -> bool {
    let is_due = last.is_none_or(|last| Duration::from_millis(now_ms - last) >= every);
    if is_due {
        *last = Some(now_ms);
    }
    is_due
}

impl Others {
    /// The member info of the other gateways.
    pub(super) fn cards(&self) -> &[Card] {
        self.cards.as_deref().unwrap_or_default()
    }

    /// Where clients reach this server. The host is empty if it does not know.
    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.own.host, if self.own.port == 0 { self.own.tls_port } else { self.own.port })
    }

    pub(super) const fn has_bus(&self) -> bool {
        self.cards.is_some()
    }

    const fn period(&self) -> Duration {
        if self.cards.is_some() { ASK_EVERY } else { ASK_WITHOUT_NEWS }
    }

    fn block(&self) -> bool {
        self.cards().iter().any(|card| card.blocks)
    }
}

/// Joins the message bus and spawns its receiver. Waits for the member list until `timeout` completes, then
/// loads the shared state, which is required before serving clients.
pub(crate) async fn join(
    shared: Rc<Shared>,
    cluster: Arc<dyn Cluster>,
    bound: Option<IpAddr>,
    timeout: impl Future<Output = ()>,
) -> Answer<()> {
    let now = Some(cluster.steady_ms());
    let shared_state = SharedState::new(&shared.server.borrow().state);
    shared.server.borrow_mut().state.others = Some(Others {
        cluster: cluster.clone(),
        census: Census::default(),
        follower: None,
        bound,
        own: Card::default(),
        cards: None,
        shared: shared_state,
        detours: Detours::default(),
        memory: Memory::default(),
        change_log: None,
        contact_ms: cluster.steady_ms(),
        waiting_asked: now,
        expiries_asked: now,
    });
    shared.server.borrow_mut().state.introduce();
    tokio::select! {
        biased;
        heard = cluster.hear() => shared.server.borrow_mut().hear(heard),
        () = timeout => {}
    }
    let task = shared.server.borrow().state.scheduler.as_ref().and_then(|scheduler| scheduler.task());
    if let Some(task) = task {
        task.load_shared_state().await?;
    }
    shared.clone().spawn(async move {
        loop {
            let heard = cluster.hear().await;
            shared.server.borrow_mut().hear(heard);
            // Let subscriber connections flush their messages.
            tokio::task::yield_now().await;
        }
    });
    Ok(())
}

impl State {
    /// Publishes this gateway's member info if it has changed.
    pub(crate) fn introduce(&mut self) {
        let Some(others) = &mut self.others else { return };
        let bound = others.bound.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
        let card = Card {
            run_id: self.run_id.clone(),
            host: topology::announced_host(&self.config).or(bound).unwrap_or_default(),
            port: topology::announced_port(&self.config, false).unwrap_or(self.tcp_port),
            tls_port: topology::announced_port(&self.config, true).unwrap_or(self.config.tls.port),
            events: if others.shared.follows_events { Class::default() } else { self.config.notify },
            blocks: others.own.blocks || !self.common.waiting.is_empty(),
        };
        if card != others.own {
            others.cluster.introduce(&card);
            // Poll now: other gateways report no writes until they receive this member info.
            (others.own, others.waiting_asked) = (card, None);
        }
    }

    /// The keyspace events that any server asks for.
    pub(crate) fn listened(&self) -> Class {
        let cards = self.others.iter().flat_map(Others::cards);
        let stored = self.others.as_ref().map_or(0, |others| others.shared.events.0);
        cards.fold(Class(self.config.notify.0 | stored), |all, card| Class(all.0 | card.events.0))
    }

    /// Returns whether any gateway may have a blocked client.
    pub(crate) fn has_blocked(&self) -> bool {
        !self.common.waiting.is_empty() || self.others.as_ref().is_some_and(Others::block)
    }

    /// Returns whether any gateway may have a blocked client by the time a write sent now commits.
    pub(crate) fn may_have_blocked(&self) -> bool {
        self.has_blocked() || self.others.as_ref().is_some_and(|others| others.own.blocks)
    }

    /// Returns whether units go to a cluster without blocking this thread.
    pub(crate) fn is_routed(&self) -> bool {
        self.scheduler.as_ref().is_some_and(|scheduler| scheduler.router.is_some())
    }

    pub(super) fn router(&self) -> Option<&Arc<dyn Router>> {
        self.scheduler.as_ref()?.router.as_ref()
    }

    /// For how long the cluster has not answered; 0 without one.
    pub(crate) fn silence_ms(&self) -> u64 {
        let others = self.others.as_ref().filter(|_| self.is_routed());
        others.map_or(0, |others| others.cluster.steady_ms().saturating_sub(others.contact_ms))
    }

    /// The cluster has answered.
    pub(super) fn note_contact(&mut self) {
        if let Some(others) = &mut self.others {
            others.contact_ms = others.cluster.steady_ms();
        }
    }

    /// The version of the shared state that this server has loaded.
    pub(crate) fn shared_version(&self) -> u64 {
        self.others.as_ref().map_or(0, |others| others.shared.version)
    }

    /// Publishes a message on all gateways. Returns the number of local subscribers.
    pub(crate) fn publish(&self, to: Listeners, channel: &[u8], message: &[u8]) -> usize {
        if let Some(others) = &self.others {
            others.cluster.tell(News::Message(to, channel.to_vec(), message.to_vec()));
        }
        self.deliver(to, channel, message)
    }

    /// Wakes the clients blocked on these keys, on all gateways.
    pub(crate) fn wake(&self, keys: Vec<(u8, Vec<u8>)>) {
        if let Some(others) = self.others.as_ref().filter(|others| others.block()) {
            keys.iter().for_each(|(db, key)| others.cluster.tell(News::Written(*db, key.clone())));
        }
        if !self.common.waiting.is_empty() {
            self.common.waiting.note_ready(keys);
        }
    }
}

impl Server {
    fn hear(&mut self, heard: Heard) {
        if let (Some(cards), Some(others)) = (&heard.cards, &self.state.others) {
            self.state.announce_departures(&others.own.clone(), cards);
            self.state.note_contact();
        }
        self.take_signals();
        for news in &heard.news {
            if let News::Message(to, channel, message) = news {
                self.state.deliver(*to, channel, message);
            }
        }
        let State { others: Some(others), common, .. } = &mut self.state else { return };
        let stays = |old: &Card| heard.cards.iter().flatten().any(|card| card.run_id == old.run_id);
        if !others.cards().iter().all(stays) {
            others.expiries_asked = None;
            // It may have died between a change and its event.
            others.shared.invalidate();
        }
        if others.cards.is_none() && heard.cards.is_some() {
            others.shared.invalidate();
        }
        others.cards = heard.cards;
        let mut written = Vec::new();
        for news in heard.news {
            match news {
                News::Written(db, key) if !common.waiting.is_empty() => written.push((db, key)),
                News::Written(..) | News::Message(..) => {}
                News::Swapped => {
                    others.waiting_asked = None;
                    others.shared.invalidate();
                    others.census.invalidate();
                }
            }
        }
        if !written.is_empty() {
            written.sort();
            written.dedup();
            common.waiting.note_ready(written);
            self.look_at_clock();
            self.serve_waiting();
        }
        self.state.poll_shared_state();
    }

    /// Periodic cluster work: polls the store for changes whose events may have been lost.
    pub(crate) fn look_at_others(&mut self) {
        let is_busy = self.is_busy();
        self.state.poll_shared_state();
        self.look_at_size();
        self.state.leave_if_cut_off();
        self.state.invalidate_expired(self.clock.unix_ms());
        let Some(others) = self.state.others.as_mut().filter(|_| !is_busy) else { return };
        others.cluster.rest();
        others
            .cluster
            .new_expiries()
            .into_iter()
            .for_each(|(space, time)| self.keys.expect_expiry(space, time));
        if is_due(&mut others.expiries_asked, others.cluster.steady_ms(), EXPIRIES_EVERY) {
            if self.state.config.active_expire {
                others.cluster.find_lost_expiries();
            }
            (0..SPACES as u8).for_each(|space| self.keys.expect_expiry(space, 0));
        }
        let (waiting, period) = (&self.state.common.waiting, others.period());
        let asks =
            !waiting.is_empty() && is_due(&mut others.waiting_asked, others.cluster.steady_ms(), period);
        if asks {
            waiting.note_some_ready(WAITING_AT_ONCE);
        }
    }
}
