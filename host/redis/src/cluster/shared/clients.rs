//! What the shared state means for connections: who a new client is, refusals from a stale cache, and changed users.
//!
//! A gateway synchronizes for all waiting clients at once, with one timestamp. So clients cannot make it send more than
//! one such request at a time, whether they are authenticated or not.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

use crate::acl::{DEFAULT, User};
use crate::cluster::route::FRESH_WAIT_MS;
use crate::config::TlsClients;
use crate::server::client::{ClientRef, Close};
use crate::server::dispatch::Flight;
use crate::server::state::State;

impl State {
    /// Holds back the requests of a new client until it is known whether the default user needs a password.
    pub(crate) fn greet(&self, client: &ClientRef) {
        self.synchronize_for(client, Self::log_in_by_default);
    }

    /// Holds back a client's requests until the shared state is current, or the cluster is known to be slow. Then calls
    /// `then` with which of the two it was.
    pub(crate) fn synchronize_for(&self, client: &ClientRef, then: fn(&mut Self, &ClientRef, bool)) {
        let Some(scheduler) = &self.scheduler else { return };
        let Some(router) = scheduler.router.clone() else { return };
        let (client, flight) = (client.clone(), Flight::start(client, &[]));
        scheduler.spawn(|task| async move {
            let is_current = task.update_shared_state(&*router, FRESH_WAIT_MS).await;
            then(&mut task.server().state, &client, is_current);
            flight.end(&task, Some(()));
        });
    }

    fn log_in_by_default(&mut self, client: &ClientRef, is_current: bool) {
        let mut client = client.borrow_mut();
        client.user = self.acl.at_start();
        // Protected mode has admitted the client by the cached state.
        let is_known = client.is_tls && self.config.tls.clients == TlsClients::Yes;
        let peer = client.peer.parse::<SocketAddr>().ok();
        if let Some(refusal) = peer.and_then(|peer| self.refusal(peer.ip(), is_known)) {
            self.counters.refused += 1;
            client.out.extend_from_slice(refusal);
            client.end(Close::AfterReplies);
        }
        if let Some(shared) = self.shared_state().filter(|_| !is_current && client.user.is_some()) {
            shared.unverified_from = Some(shared.unverified_from.map_or(client.id, |id| id.min(client.id)));
        }
    }

    /// Returns whether the cached rules of the client's user, or the cached role, refuse a request.
    pub(crate) fn lacks_permission(&self, client: &ClientRef, args: &[&[u8]]) -> bool {
        self.may_refuse_by_role(args)
            || client.borrow().user.as_ref().is_some_and(|user| {
                !user.is_unrestricted()
                    && self.table.resolve(args).is_ok_and(|entry| user.check(entry, args).is_err())
            })
    }

    /// Rolls back an `AUTH` inside a transaction that did not commit. `user` is the client's previous user.
    pub(in crate::cluster) fn restore_login(&self, client: &ClientRef, user: Option<&Rc<User>>) {
        let mut client = client.borrow_mut();
        if let Some(name) = user.filter(|_| client.close.is_none()).map(|user| &user.name) {
            client.user = Some(self.acl.get(name).cloned().unwrap_or_else(|| Rc::new(User::nothing(name))));
        }
    }

    /// Gives clients the new rules of their users. Disconnects those whose user was deleted, even if `recreated`, and
    /// subscribers that have lost a channel. `was_open`: the default user needed no password before.
    pub(super) fn update_clients(&mut self, recreated: &BTreeSet<String>, was_open: bool) {
        let is_closed_now = was_open && self.acl.at_start().is_none();
        let unverified_from =
            self.shared_state().and_then(|shared| shared.unverified_from).filter(|_| is_closed_now);
        for client in self.clients.values() {
            let mut client = client.borrow_mut();
            let Some(old) = client.user.clone() else { continue };
            let lacks_password = old.name == DEFAULT && unverified_from.is_some_and(|id| client.id >= id);
            let new = self.acl.get(&old.name).filter(|_| !lacks_password && !recreated.contains(&old.name));
            if !new.is_some_and(|new| new.may_keep(&client)) {
                // A unit in flight may have committed, and may be the one that made this change.
                let close = if client.in_flight { Close::AfterReplies } else { Close::Now };
                client.end(close);
            }
            // Units in flight are checked against this user. Without one they would not be checked.
            client.user = Some(new.cloned().unwrap_or_else(|| Rc::new(User::nothing(&old.name))));
        }
    }
}
