//! Attaches a server to a backend that offers only the former [`Cluster`] interface. Its units run on the
//! connection thread and block it. Only messages, wake-ups and expiries are shared with the other servers.

use std::cell::Cell;
use std::future::{pending, ready};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::formats::redis::SPACES;

use super::cluster::{Card, Cluster, Heard, News};
use crate::acl::User;
use crate::commands::{Call, Entry};
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::server::clients::client::ClientRef;
use crate::server::connection::Shared;
use crate::server::dispatch::Pending;
use crate::server::exec::Server;
use crate::server::remote::{Change, Event, Later, Peer, Remote, Statistics, Topology};
use crate::server::state::State;
use crate::store::backend::Backend;
use crate::store::effects::Listeners;

/// Events may be lost, so the keys of blocked clients and the expiry index are also polled.
const BLOCKED_POLL_MS: u64 = 1000;
const BLOCKED_POLL_KEYS: usize = 32;
const EXPIRY_POLL_MS: u64 = 60_000;

struct BlockingCluster {
    cluster: Arc<dyn Cluster>,
    host: String,
    blocked_due_ms: Cell<u64>,
    expiry_due_ms: Cell<u64>,
}

/// Does nothing unless `backend` has a [`Cluster`].
pub(crate) async fn attach(
    shared: &Rc<Shared>,
    backend: Arc<dyn Backend>,
    bound: Option<IpAddr>,
    timeout: impl Future<Output = ()>,
) {
    let Some(cluster) = backend.cluster() else { return };
    let remote = Rc::new(BlockingCluster {
        host: bound.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()).unwrap_or_default(),
        blocked_due_ms: Cell::new(0),
        expiry_due_ms: Cell::new(cluster.steady_ms() + EXPIRY_POLL_MS),
        cluster,
    });
    shared.server.borrow_mut().state.topology = Topology::LegacyPeer;
    shared.server.borrow_mut().state.remote = Some(remote.clone());
    shared.server.borrow_mut().state.notify_remote(Event::RequestEnded);

    tokio::select! {
        biased;
        update = remote.cluster.hear() => remote.receive(&mut shared.server.borrow_mut(), update),
        () = timeout => {}
    }

    let own = shared.clone();
    shared.spawn(async move {
        loop {
            let update = remote.cluster.hear().await;
            remote.receive(&mut own.server.borrow_mut(), update);
            tokio::task::yield_now().await;
        }
    });
}

impl BlockingCluster {
    fn receive(&self, server: &mut Server, update: Heard) {
        if server.state.set_peers(update.cards.map(|cards| cards.into_iter().map(Peer::from).collect())) {
            self.expiry_due_ms.set(0);
        }
        for event in update.news {
            match event {
                News::Message(to, channel, message) => drop(server.state.deliver(to, &channel, &message)),
                News::Written(db, key) => server.state.common.waiting.note_ready([(db, key)]),
                News::Swapped => self.blocked_due_ms.set(0),
            }
        }
        server.refresh_clock();
        server.serve_waiting();
    }
}

impl Remote for BlockingCluster {
    fn is_local(&self, _: &State, _: &Entry, _: &[&[u8]]) -> bool {
        true
    }

    fn run(&self, _: ClientRef, _: Vec<Pending>) -> Later<Option<()>> {
        Box::pin(ready(None))
    }

    fn change(&self, _: &mut Call<'_>, _: Change<'_>) -> Answer<()> {
        Err(Fail::of("ERR this backend keeps no state for its servers"))
    }

    fn publish(&self, to: Listeners, channel: &[u8], message: &[u8]) {
        self.cluster.tell(News::Message(to, channel.to_vec(), message.to_vec()));
    }

    fn notify(&self, state: &mut State, event: Event<'_>) {
        match event {
            Event::RequestEnded if state.update_own_peer(&self.host, state.config.notify) => {
                self.cluster.introduce(&state.remote_status.own.clone().into());
                self.blocked_due_ms.set(0);
            }
            Event::Committed(effects, _) if !effects.swapped.is_empty() => self.cluster.tell(News::Swapped),
            Event::Written(keys) => {
                for (db, key) in keys.iter() {
                    self.cluster.tell(News::Written(*db, key.clone()));
                }
            }
            _ => {}
        }
    }

    fn tick(&self, server: &mut Server) {
        if server.is_busy() {
            return;
        }
        self.cluster.rest();
        for (space, time) in self.cluster.new_expiries() {
            server.keys.expect_expiry(space, time);
        }
        let now_ms = self.cluster.steady_ms();
        if now_ms >= self.expiry_due_ms.get() {
            self.expiry_due_ms.set(now_ms + EXPIRY_POLL_MS);
            if server.state.config.active_expire {
                self.cluster.find_lost_expiries();
            }
            for space in 0..SPACES as u8 {
                server.keys.expect_expiry(space, 0);
            }
        }
        if now_ms >= self.blocked_due_ms.get() || server.state.remote_status.peers.is_none() {
            self.blocked_due_ms.set(now_ms + BLOCKED_POLL_MS);
            server.state.common.waiting.note_some_ready(BLOCKED_POLL_KEYS);
        }
    }

    fn clean_up(&self) -> Later<()> {
        Box::pin(ready(()))
    }

    fn follow(&self, _: Option<(String, u16)>) -> Later<Answer<Later<()>>> {
        Box::pin(ready(Ok(Box::pin(pending()) as _)))
    }

    fn own_configuration(&self, _: &State) -> Option<(Config, Vec<Rc<User>>)> {
        None
    }

    fn owner_of(&self, _: &str) -> &'static str {
        "files"
    }

    fn statistics(&self) -> Statistics {
        Statistics::default()
    }

    fn close(&self) {
        self.cluster.leave();
    }
}

impl From<Card> for Peer {
    fn from(Card { run_id, host, port, tls_port, events, blocks }: Card) -> Self {
        Self { run_id, host, port, tls_port, events, blocks, number: 0, is_behind: false }
    }
}

impl From<Peer> for Card {
    fn from(Peer { run_id, host, port, tls_port, events, blocks, .. }: Peer) -> Self {
        Self { run_id, host, port, tls_port, events, blocks }
    }
}
