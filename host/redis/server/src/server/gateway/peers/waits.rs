//! The steps that wait for the answers of other gateways.

use super::PEER_WAIT_MS;
use crate::executor::borrowed;
use crate::server::clients::client::ClientRef;
use crate::server::gateway::Task;
use crate::server::gateway::route::FRESH_WAIT_MS;
use crate::server::pending::Pending;
use crate::server::remote::peer_query;

/// A client id is its gateway's number modulo this prime, then 32 bits of a counter. So it has at most 14
/// digits, which is as many as Lua prints.
const ID_RANGES: u64 = 23_279;
const _: () = assert!(ID_RANGES << 32 < 10_u64.pow(14));
/// The number of different queries of one transaction that go to the peers.
const QUERIES_MAX: usize = 16;

impl Task {
    /// Takes a timestamp as this gateway's number, and exchanges subscriber counts with the others. Call it
    /// before serving clients, and before another task receives from the bus.
    pub(in crate::server::gateway) async fn meet_peers(&self) {
        {
            let state = &mut self.server().state;
            let mut own = self.router.newest_timestamp().max(1);
            while state.remote_status.peers().iter().any(|peer| own % ID_RANGES == peer.number % ID_RANGES) {
                own += 1;
            }
            self.peers.borrow_mut().own = own;
            state.remote_status.own.number = own;
            state.clients.number_clients_from((own % ID_RANGES) << 32);
            self.router.bus().register(&state.remote_status.own);
            self.update_peers(state);
        }

        // A peer sends its counts before its first answer.
        let request = self.last_request();
        let exchange = async {
            while self.is_awaited(request) {
                let update = self.router.bus().receive().await;
                self.receive(&mut self.server(), update);
            }
        };
        if self.has_peers() {
            self.router.within(PEER_WAIT_MS, exchange).await;
        }
    }

    fn is_awaited(&self, request: u64) -> bool {
        self.peers.borrow().links.values().any(|link| (link.overdue..request).contains(&link.answered))
    }

    /// Waits until the peers have answered a request, for at most `wait_ms`.
    pub(in crate::server::gateway) async fn await_peers(&self, request: u64, wait_ms: u64) {
        let progress = self.peers.borrow().progress.clone();
        let answers = async {
            while self.is_awaited(request) {
                progress.notified().await;
            }
        };
        if self.router.within(wait_ms, answers).await.is_none() && wait_ms >= PEER_WAIT_MS {
            let peers = &mut *self.peers.borrow_mut();
            for link in peers.links.values_mut().filter(|link| link.answered < request) {
                link.overdue = peers.last_request;
            }
            progress.notify_waiters();
        }
    }

    /// Gathers what the commands of a unit need to know of the peers' clients.
    pub(in crate::server::gateway) async fn query_peers(&self, client: &ClientRef, unit: &Pending) {
        let table = self.server().state.table;
        for args in unit.unit.commands() {
            let args = borrowed(args);
            let Ok(entry) = table.resolve(&args) else { continue };
            let Some(query) = peer_query(entry, &args) else { continue };
            let words: Vec<Vec<u8>> = query.iter().map(|word| word.to_vec()).collect();
            let is_new = {
                let known = &client.borrow().routing.peer_answers;
                known.len() < QUERIES_MAX && !known.contains_key(&words)
            };
            // Health checks use `INFO`.
            let wait_ms = if entry.command.name == "info" { FRESH_WAIT_MS } else { PEER_WAIT_MS };
            if is_new && let Some(answers) = self.ask_peers(query, wait_ms).await {
                client.borrow_mut().routing.peer_answers.insert(words, answers);
            }
        }
    }

    /// Asks the peers for those of `cursors` that this gateway does not know. That is cheaper than the search
    /// for their positions, which follows if no peer answers.
    pub(in crate::server::gateway) async fn fetch_cursors(&self, cursors: Vec<u64>) {
        // A slow peer delays a request only this often. Its other cursors are searched for.
        let deadline_ms = self.router.now_ms() + QUERIES_MAX as u64 * FRESH_WAIT_MS;
        for cursor in cursors {
            let asks = self.has_peers()
                && !self.server().state.cursors.knows(cursor)
                && self.router.now_ms() < deadline_ms;
            let text = cursor.to_string();
            let answers =
                if asks { self.ask_peers(&[b"cursor", text.as_bytes()], FRESH_WAIT_MS).await } else { None };
            self.server().state.adopt_cursor(cursor, &answers.unwrap_or_default());
        }
    }

    /// Sends a query to the peers. Returns the answers that arrive within `wait_ms`, or `None` if the query
    /// was not sent.
    pub(super) async fn ask_peers(&self, query: &[&[u8]], wait_ms: u64) -> Option<Vec<String>> {
        if !self.send_query(query, false) {
            return None;
        }
        let request = self.last_request();
        self.peers.borrow_mut().answers.insert(request, Vec::new());
        self.await_peers(request, wait_ms).await;
        let peers = &mut *self.peers.borrow_mut();
        let answers = peers.answers.remove(&request).unwrap_or_default();
        peers.answer_bytes -= answers.iter().map(String::len).sum::<usize>();
        Some(answers)
    }
}
