//! Runs units on the connection thread, but in a fork. A gateway does that for small commands, whose rows it
//! has fetched, and for server commands.

use super::{Task, execute_all};
use crate::executor::borrowed;
use crate::fail::{Answer, Fail};
use crate::server::attempt::{Attempt, Pace, Ran, Response};
use crate::server::busy::Busy;
use crate::server::clients::client::ClientRef;
use crate::server::pending::Pending;
use crate::store::keyspace::Keyspace;

/// The error of an attempt of `WATCH` that has only deleted expired keys. The deletions commit, and `WATCH`
/// runs again.
const WATCH_AGAIN: Fail = Fail::of("TRYAGAIN a watched key has expired");

impl Task {
    /// Runs `units` from the start of the fork's transaction. `None` if the client was killed during a script.
    pub(crate) async fn run_in_fork(
        &self,
        client: &ClientRef,
        mut keys: Keyspace,
        units: Vec<Pending>,
    ) -> Option<Ran> {
        self.until_resumed(false).await;
        let first = &units[0];
        let (mut attempt, mut answers) = {
            let state = &mut self.server().state;
            keys.begin(0);
            let pace = if first.needs_server { Pace::Whole } else { Pace::Tentative };
            let mut attempt = Attempt::begin_in_fork(state, &mut keys, client, pace);
            // On a replica, only the master expires keys.
            let expires_first = first.is_watch() && !state.is_replica();
            let expired = if expires_first { expire_watched(&mut keys, first) } else { Ok(()) };
            let answers = expired
                .and_then(|()| {
                    attempt.run(state, &mut keys, client, |executor| execute_all(executor, &units))
                })
                .and_then(|answers| Ok(keys.check_numbers().map(|()| answers)?));
            (attempt, answers)
        };

        if self.server().state.scripts.paused.is_some() {
            let mut busy = Busy::new(client, first.request(&borrowed(&first.unit.args)), first.db, attempt);
            while self.server().state.scripts.paused.is_some() {
                self.server().state.busy = Some(busy);
                tokio::task::yield_now().await;
                let state = &mut self.server().state;
                busy = state.busy.take_if(|busy| busy.is_of(client))?;
                answers =
                    busy.attempt.run(state, &mut keys, client, |executor| execute_all(executor, &units));
            }
            attempt = busy.attempt;
            self.scheduler.resumed.notify_waiters();
        }

        let state = &mut self.server().state;
        match answers {
            Ok(_) => attempt.set_aside(state),
            Err(_) => attempt.abandon(state, client),
        }
        let responses = answers.map(|all| all.into_iter().map(Response::Answer).collect());
        Some(Ran { keys, units, attempt, responses })
    }
}

fn expire_watched(keys: &mut Keyspace, unit: &Pending) -> Answer<()> {
    crate::server::background::expiry::expire_watched(keys, unit.db, &borrowed(&unit.unit.args))?;
    if keys.txn().changes().is_empty() { Ok(()) } else { Err(WATCH_AGAIN) }
}
