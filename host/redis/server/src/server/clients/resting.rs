//! Keeps idle connections out of the tick. A client with nothing in progress *rests*: the tick visits it only
//! once a second, until its connection runs again.

use super::client::{Client, ClientRef};
use crate::server::state::{Clients, State};

/// Every client is visited once in this many ticks.
const SWEEP_TICKS: u8 = 10;

impl Clients {
    /// Registers a new client.
    pub fn insert(&mut self, client: &ClientRef) {
        let id = client.borrow().id;
        self.by_id.insert(id, client.clone());
        self.awake.insert(id, client.clone());
    }

    /// Makes the next ticks visit a client.
    #[inline]
    pub(in crate::server) fn awaken(&mut self, client: &ClientRef) {
        let mut own = client.borrow_mut();
        if own.link.is_resting {
            own.link.is_resting = false;
            self.awake.insert(own.id, client.clone());
        }
    }
}

impl Client {
    /// Returns whether no tick before the next sweep could have work for this client.
    fn may_rest(&self, timeout_s: u64) -> bool {
        let is_far_from_timeout = timeout_s == 0 || self.link.active.elapsed().as_secs() + 2 < timeout_s;
        self.is_between_requests() && self.link.closing.is_none() && !self.is_fed() && is_far_from_timeout
    }
}

impl State {
    /// Chooses the clients that the next tick visits. Call it at the end of a tick.
    pub(in crate::server) fn rest_idle_clients(&mut self) {
        // Idle clients give their buffers up when memory is short.
        let lacks_memory = self.pool.is_short() || !self.has_memory_for_client();
        let clients = &mut self.clients;
        clients.ticks_since_sweep += 1;
        if clients.ticks_since_sweep == SWEEP_TICKS || lacks_memory {
            clients.ticks_since_sweep = 0;
            clients.awake.clone_from(&clients.by_id);
            return;
        }

        clients.awake.retain(|_, client| {
            let mut client = client.borrow_mut();
            client.link.is_resting = client.may_rest(self.config.timeout);
            !client.link.is_resting
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn ticks_visit_an_idle_client_once_a_second_and_a_blocked_one_always() {
        for count in [10, 100] {
            let mut bench = Bench::new();
            let clients = Vec::from_iter((1..count).map(|_| bench.connect()));
            bench.server.request(&clients[0], &[b"BLPOP", b"q", b"0"]);

            let state = &mut bench.server.state;
            let mut visits = 0;
            for _ in 0..SWEEP_TICKS {
                state.rest_idle_clients();
                visits += state.clients.awake.len();
            }
            assert_eq!(visits, count + usize::from(SWEEP_TICKS) - 1);

            state.rest_idle_clients();
            state.clients.awaken(&clients[1]);
            assert_eq!(state.clients.awake.len(), 2);
        }
    }
}
