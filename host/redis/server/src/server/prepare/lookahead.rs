//! The results that an I/O thread has prepared for a connection, and the [`View`] for the next ones: a copy of
//! the client's database, protocol, user and settings.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use super::{Batch, Input, Prepared, View};
use crate::acl::User;
use crate::server::clients::client::ClientRef;
use crate::server::parsed::{Parsed, Requests};
use crate::server::state::Server;

/// With this many unused batches, a connection's input is no longer prepared: the connection is delayed, and
/// further results would go stale.
const BATCHES_MAX: usize = 2;

/// A view, and the user that it was made for.
struct UserView {
    view: Arc<View>,
    user: Rc<User>,
}

#[derive(Default)]
pub(in crate::server) struct Lookahead {
    /// The batches in input order. Each has at least one request.
    batches: VecDeque<Batch>,
    view: Option<UserView>,
    /// The position in the input at which the query buffer starts.
    origin: u64,
}

impl Lookahead {
    /// The view for the next input, if that should be prepared.
    pub(in crate::server) fn next_view(&self) -> Option<Arc<View>> {
        if self.batches.len() >= BATCHES_MAX {
            return None;
        }
        self.view.as_ref().map(|current| current.view.clone())
    }

    /// Brings the view up to date.
    pub(in crate::server) fn update_view(&mut self, server: &Server, client: &ClientRef) {
        let own = client.borrow();
        if own.blocked.is_some() || own.is_postponed {
            return self.clear();
        }
        let may_prepare = own.queue.is_none() && !server.keys.is_shared();
        let user = if may_prepare { own.user.as_ref() } else { None };
        let Some(user) = user else {
            self.view = None;
            return;
        };
        let settings = server.state.data_settings();
        if !self.view.as_ref().is_some_and(|current| {
            Rc::ptr_eq(&current.user, user) && current.view.holds(server, &own, &settings)
        }) {
            let view = View {
                caller: server.caller(client, &[]),
                user: (!user.is_unrestricted()).then(|| User { passwords: Vec::new(), ..(**user).clone() }),
            };
            self.view = Some(UserView { view: Arc::new(view), user: user.clone() });
        }
    }

    /// Drops all results and the view, which releases their memory credit. For a connection that may wait for
    /// long.
    pub(in crate::server) fn clear(&mut self) {
        self.batches.clear();
        self.view = None;
    }

    pub(in crate::server) fn take_from(&mut self, input: &mut Input) {
        if !input.batch.requests.list.is_empty() {
            self.batches.push_back(std::mem::take(&mut input.batch));
        }
    }

    /// The result for the request at `offset` of the query buffer. Drops those before it.
    pub(in crate::server) fn seek(&mut self, offset: usize) -> Option<&Prepared> {
        let position = self.origin + offset as u64;
        while self.batches.front().is_some_and(|batch| batch.start + batch.requests.end as u64 <= position) {
            self.batches.pop_front();
        }
        let results = &mut self.batches.front_mut()?.results;
        while results.front().is_some_and(|(at, _)| *at < position) {
            results.pop_front();
        }
        results.front().filter(|(at, _)| *at == position).map(|(_, prepared)| prepared)
    }

    /// The request at `offset` of the query buffer, if the I/O thread has parsed it.
    pub(in crate::server) fn parsed_at(&self, offset: usize) -> Option<(&Requests, &Parsed)> {
        self.batches.iter().find_map(|Batch { start, requests, .. }| {
            let at = requests
                .list
                .binary_search_by_key(&(self.origin + offset as u64), |request| start + request.start as u64);
            Some((requests, &requests.list[at.ok()?]))
        })
    }

    /// Records that `bytes` have left the front of the query buffer.
    pub(in crate::server) fn advance(&mut self, bytes: usize) {
        self.seek(bytes);
        self.origin += bytes as u64;
    }
}
