//! What the shared state means for connections: who a new client is, refusals from a stale cache, and changed
//! users.
//!
//! A gateway synchronizes for all waiting clients at once, with one timestamp. So clients cannot make it send
//! more than one such request at a time, whether they are authenticated or not.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

use crate::acl::{DEFAULT, User};
use crate::config::TlsClients;
use crate::server::clients::client::{ClientRef, Close};
use crate::server::dispatch::Flight;
use crate::server::gateway::Frontend;
use crate::server::gateway::route::FRESH_WAIT_MS;
use crate::server::state::State;

impl Frontend {
    /// Holds back a client's requests until the shared state is current, or the cluster is known to be slow.
    /// A new client is then logged in if the default user needs no password.
    pub(crate) fn synchronize_for(&self, client: &ClientRef, is_new: bool) {
        if is_new {
            client.borrow_mut().user = None;
        }
        let client = client.clone();
        let flight = Flight::start(&client, &[]);
        self.spawn(|task| async move {
            let is_current = task.update_shared_state(FRESH_WAIT_MS).await;
            if is_new {
                task.log_in_by_default(&mut task.server().state, &client, is_current);
            }
            flight.end(&task.host, Some(()));
        });
    }

    fn log_in_by_default(&self, state: &mut State, client: &ClientRef, is_current: bool) {
        let mut client = client.borrow_mut();
        state.log_in_by_default(&mut client);
        // Protected mode has admitted the client by the cached state.
        let is_known = client.link.is_tls && state.config.tls.clients == TlsClients::Yes;
        let peer = client.link.peer.parse::<SocketAddr>().ok();
        if let Some(refusal) = peer.and_then(|peer| state.refusal(peer.ip(), is_known)) {
            state.diagnostics.counters.totals.refused += 1;
            client.output.buffer.extend_from_slice(refusal);
            client.end(Close::AfterReplies);
        }
        if !is_current && client.user.is_some() {
            let shared = &mut *self.shared.borrow_mut();
            shared.unverified_from = Some(shared.unverified_from.map_or(client.id, |id| id.min(client.id)));
        }
    }

    /// Gives clients the new rules of their users. Disconnects those whose user was deleted, even if
    /// `recreated`, and subscribers that have lost a channel. `was_open` says that the default user needed no
    /// password before.
    pub(super) fn update_clients(&self, state: &mut State, recreated: &BTreeSet<String>, was_open: bool) {
        let is_closed_now = was_open && state.access.acl.at_start().is_none();
        let unverified_from = if is_closed_now { self.shared.borrow().unverified_from } else { None };
        for client in state.clients.by_id.values() {
            let mut client = client.borrow_mut();
            let Some(old) = client.user.clone() else { continue };
            let lacks_password = old.name == DEFAULT && unverified_from.is_some_and(|id| client.id >= id);
            let new = if !lacks_password && !recreated.contains(&old.name) {
                state.access.acl.get(&old.name)
            } else {
                None
            };
            if !new.is_some_and(|new| new.may_keep(&client)) {
                // A unit in flight may have committed, and may be the one that made this change.
                let close = if client.is_in_flight() { Close::AfterReplies } else { Close::Now };
                client.end(close);
            }
            // Units in flight are checked against this user. Without one they would not be checked.
            client.user = Some(new.cloned().unwrap_or_else(|| Rc::new(User::nothing(&old.name))));
        }
    }
}
