//! Serves blocked clients: their commands run again when one of their keys is written, or when the keys are
//! counted.
//!
//! A blocked command that has to leave the connection thread keeps its position in the wait queues. One task
//! per key retries that key's clients in order, and other writers of the key wait meanwhile. On a cluster,
//! readers wait too. Keys that share blocked clients are served one at a time, in write order.

use std::rc::Rc;

use super::{Flight, Mode, Scheduler, Task, Ticket};
use crate::commands::Call;
use crate::executor::{Request, borrowed};
use crate::resp::reply::Reply;
use crate::server::clients::client::ClientRef;
use crate::server::clients::wait_queues::{Key, Progress};
use crate::server::pending::{Deferral, Pending};
use crate::server::state::Server;

/// Bounds the search for keys that share blocked clients: the maximum clients per key, and keys per client.
const LINKS_MAX: usize = 16;

impl Server {
    /// Answers the clients that wait for the number of keys, if it is known by now.
    pub(crate) fn serve_counted(&mut self) {
        let waiting = &self.state.clients.common.waiting;
        if self.is_busy()
            || self.state.is_committing()
            || !waiting.is_for_count()
            || matches!(self.keys.counts().are_known(), Ok(false))
        {
            return;
        }
        for id in self.state.clients.common.waiting.take_for_count() {
            if let Some(client) = self.state.clients.by_id.get(&id).map(Rc::clone) {
                let _ = self.retry(&client, None, Mode::default());
            }
        }
    }

    /// Runs the commands again that are blocked on keys which were written: key by key in the order of the
    /// writes, and for each key in the order of arrival.
    pub(crate) fn serve_waiting(&mut self) {
        while !self.is_busy()
            && let Some(key) = self.state.clients.common.waiting.next_ready()
        {
            let Some(scheduler) = self.state.scheduler.clone() else {
                self.serve_inline(&key, Mode::default());
                continue;
            };

            if let Some(is_written) = scheduler.waking.borrow_mut().get_mut(&key) {
                *is_written = true;
                continue;
            }

            let mode = Mode { is_tentative: true, yields: true, ticket: None };
            let turn = (!scheduler.wake_order.is_empty()).then(|| self.wake_turn(&scheduler, &key));
            if !self.state.is_gateway()
                && turn.as_ref().is_none_or(Ticket::is_granted)
                && self.serve_inline(&key, mode)
            {
                continue;
            }

            let turn = turn.unwrap_or_else(|| self.wake_turn(&scheduler, &key));
            scheduler.waking.borrow_mut().insert(key.clone(), true);
            // Queue for the key before the task starts, so that no later unit overtakes the blocked clients.
            let ticket = scheduler.served.enqueue(&[(self.keys.space(key.0), key.1.clone())]);
            scheduler.spawn(|task| async move {
                task.serve(&key, turn).await;
                task.scheduler.waking.borrow_mut().remove(&key);
                drop(ticket);
                task.server().serve_waiting();
            });
        }
    }

    /// Queues `key` for serving, behind the other keys on which its first clients are blocked. Keys that
    /// share a client are thus served in write order.
    fn wake_turn(&self, scheduler: &Scheduler, key: &Key) -> Ticket {
        let space = self.keys.space(key.0);
        let mut progress = Progress::default();
        let mut keys = vec![(space, key.1.clone())];
        let ids = std::iter::from_fn(|| self.state.clients.common.waiting.next(key, &mut progress));
        for client in ids.take(LINKS_MAX).filter_map(|id| self.state.clients.by_id.get(&id)) {
            let client = client.borrow();
            for name in client.blocked.iter().flat_map(|blocked| &blocked.keys).take(LINKS_MAX) {
                if keys.iter().all(|(_, known)| known != name) {
                    keys.push((space, name.clone()));
                }
            }
        }
        scheduler.wake_order.enqueue(&keys)
    }

    /// Tries the clients of a key on this thread. Returns false if one of them cannot run here.
    fn serve_inline(&mut self, key: &Key, mode: Mode<'_>) -> bool {
        let mut progress = Progress::default();
        while let Some(client) = self.next_blocked(key, &mut progress) {
            if self.retry(&client, Some(&key.1), mode).is_err() {
                return false;
            }
            if client.borrow().blocked.is_some() {
                progress.found_nothing();
            }
        }
        true
    }

    /// The next blocked client to try for a key. A client whose command is in flight is skipped; it rechecks
    /// the key when that command returns.
    fn next_blocked(&self, key: &Key, progress: &mut Progress) -> Option<ClientRef> {
        let waiting = &self.state.clients.common.waiting;
        let mut clients = std::iter::from_fn(|| waiting.next(key, progress))
            .filter_map(|id| self.state.clients.by_id.get(&id));
        let is_free = |client: &&ClientRef| {
            if client.borrow().is_in_flight() {
                waiting.note_missed(key);
            }
            // The write may have overtaken the client's close.
            !client.borrow().is_in_flight() && !client.borrow().check_cancelled()
        };
        clients.find(is_free).cloned()
    }

    /// Runs a blocked command again, and answers it unless it stays blocked.
    fn retry(&mut self, client: &ClientRef, ready: Option<&[u8]>, mode: Mode<'_>) -> Result<(), Deferral> {
        let Some(owned) = client.borrow().blocked.as_ref().map(|blocked| blocked.args.clone()) else {
            return Ok(());
        };
        let args = borrowed(&owned);
        let Ok(entry) = self.state.table.resolve(&args) else { return Ok(()) };

        let request = Request { ready, is_retry: true, ..Request::command(entry, &args) };

        // The user's permission may have been revoked while the client was blocked.
        let answer = match self.state.check_access(client, entry, &args, false) {
            Ok(()) => self.run_inline(client, request, mode).into_answer()?,
            Err(fail) => {
                let spent = client.borrow_mut().stop_waiting().map(|blocked| blocked.spent);
                self.state.note_run(client, entry, &args, spent.unwrap_or_default(), true);
                Err(fail)
            }
        };

        let reply = answer.unwrap_or_else(|fail| self.failed(client, &fail));
        let mut client = client.borrow_mut();
        client.answer(&reply);
        if client.blocked.is_none() {
            client.wake.notify_one();
            // Enforce `maxmemory-clients` here: one write can answer many clients before any of their
            // connection tasks runs.
            self.state.note_bytes(&mut client);
            drop(client);
            self.state.shed_clients();
        }
        Ok(())
    }

    /// A blocked command as a unit for another route.
    fn defer_retry(&mut self, client: &ClientRef, key: &Key) -> Option<Pending> {
        let owned = client.borrow().blocked.as_ref()?.args.clone();
        let args = borrowed(&owned);
        let entry = self.state.table.resolve(&args).ok()?;
        let mut unit = self.defer(client, entry, (&args, None), Deferral::Turn);
        unit.wake(key);
        Some(unit)
    }
}

impl Task {
    /// Tries the clients of a key until it has not been written since they were last tried.
    async fn serve(&self, key: &Key, first_turn: Ticket) {
        let mut first_turn = Some(first_turn);
        let take_write = || self.scheduler.waking.borrow_mut().get_mut(key).is_some_and(std::mem::take);
        while take_write() {
            let turn = first_turn.take().unwrap_or_else(|| self.server().wake_turn(&self.scheduler, key));
            turn.granted().await;

            let may_yield = !self.server().state.take_overdue(key);
            let mut progress = Progress::default();
            let mut has_served_all = true;
            loop {
                // If every client so far has left the queue, this pass can also stand for the next one.
                if has_served_all && take_write() {
                    progress = Progress::default();
                }
                let Some(client) = self.server().next_blocked(key, &mut progress) else { break };
                let had_served_all = std::mem::take(&mut has_served_all);
                if may_yield && self.server().state.yields_to_peer(&client, key) {
                    progress.found_nothing();
                    continue;
                }

                let Some(unit) = self.server().defer_retry(&client, key) else { continue };
                client.borrow_mut().routing.clear_deadline();
                // Readers consume nothing, so they run concurrently and share round trips.
                if !unit.writes() {
                    self.scheduler.dispatch(&client, vec![unit]);
                    continue;
                }

                let flight = Flight::start(&client, std::slice::from_ref(&unit));
                let outcome = self.run(&client, vec![unit]).await;
                if client.borrow().blocked.is_some() && client.borrow().unblocked.is_none() {
                    progress.found_nothing();
                } else {
                    has_served_all = had_served_all;
                }
                flight.end(self, outcome);
            }
        }
    }
}

impl Call<'_> {
    /// Blocks the client until the server wakes it. Replies `otherwise` after `seconds` (0: no timeout), or
    /// at once inside a transaction and to a closing client.
    pub(crate) fn wait(&mut self, seconds: f64, otherwise: Reply) -> Reply {
        let args = self.args;
        let (reply, wait) = self.with_data(|call| {
            let reply = call.wait_as(args, &[], seconds, otherwise);
            (reply, call.session.wait.take())
        });
        let Some(wait) = wait else { return reply };
        if self.client.borrow().close.is_some() {
            return wait.otherwise;
        }
        self.state.block(self.client, self.db, wait);
        reply
    }
}
