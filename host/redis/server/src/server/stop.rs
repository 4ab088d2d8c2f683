//! Ends a server once [its shutdown](super::shutdown) is decided: its clients, its threads, and its last writes.

use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::clients::client::Close;
use super::listen::ServeError;
use super::state::{Server, Shared, State};
use crate::replication::kept;

/// How long clients may take to read their last replies when the server ends.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a gateway that stops waits for its requests to the cluster, in all.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits during a gateway's shutdown while `is_running` holds, at most until `until`. Does not wait if the
/// gateway is cut off from its cluster.
async fn finish_in_flight(shared: &Shared, until: Instant, is_running: fn(&State) -> bool) {
    let waits = || {
        let server = shared.server.borrow();
        server.state.is_gateway() && !server.state.is_cut_off() && is_running(&server.state)
    };
    while Instant::now() < until && waits() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn is_cleaning(state: &State) -> bool {
    state.scheduler.as_ref().is_some_and(|scheduler| scheduler.is_cleaning.get())
}

fn has_commands_in_flight(state: &State) -> bool {
    state.clients.by_id.values().any(|client| client.borrow().is_in_flight())
        || state.gateway.as_ref().is_some_and(|gateway| gateway.has_writes_in_flight())
}

/// Ends a server that accepts no more connections. Its replicas still need the stream from the offset
/// `needed_from`.
pub(super) async fn stop_serving(shared: &Rc<Shared>, needed_from: Option<u64>) -> Result<(), ServeError> {
    shared.server.borrow_mut().state.access.listeners.close();
    // Publishes that a gateway has no address any more.
    shared.server.borrow_mut().state.notify_remote(super::remote::Event::RequestEnded);

    // Only the gateway that has sent a deletion learns of it, and can publish the key's event.
    let in_flight_until = Instant::now() + IN_FLIGHT_TIMEOUT;
    finish_in_flight(shared, in_flight_until, is_cleaning).await;
    let clients: Vec<_> = shared.server.borrow().state.clients.by_id.values().cloned().collect();
    for client in &clients {
        client.borrow_mut().end(Close::AfterReplies);
    }
    // Likewise, only the reply to a write names its entries for the expiry index.
    finish_in_flight(shared, in_flight_until, has_commands_in_flight).await;

    // Give clients time to read their pending replies.
    let until = Instant::now() + SHUTDOWN_TIMEOUT;
    while Instant::now() < until && !shared.server.borrow().state.clients.by_id.is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop(shared.threads.take());
    if let Some(from) = needed_from {
        kept::save(shared, from).await;
    }

    let load_runs =
        |state: &State| state.persistence.loading.is_some() && state.failure.is_none() && !state.is_gateway();
    let is_loading = load_runs(&shared.server.borrow().state);
    shared.server.borrow_mut().stop_threads();
    while load_runs(&shared.server.borrow().state) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let server = &mut *shared.server.borrow_mut();
    match server.state.failure.take() {
        None => server.finish(),
        // Shutdown interrupted the load; the next start retries it.
        Some(_) if is_loading => {}
        Some(failure) => return Err(failure),
    }
    server
        .state
        .persistence
        .saver
        .failure_at_stop
        .take()
        .map_or(Ok(()), |why| Err(ServeError::Io(io::Error::other(why))))
}

impl Server {
    /// Stops the threads that use the database.
    fn stop_threads(&mut self) {
        if let Some(scheduler) = &self.state.scheduler {
            scheduler.abort_scripts(None);
        }
        self.state.persistence.saver.stop();
        self.state.persistence.eraser.stop();
        for replica in self.state.replication.replicas.values() {
            replica.stop();
        }
        self.state.replication.resync.retention.stop();
        if let Some(loading) = &self.state.persistence.loading {
            loading.stop.store(true, Ordering::Relaxed);
        }
    }

    /// Makes the last writes, such as the counts of keys for the next start.
    pub(crate) fn finish(&mut self) {
        if let Some(gateway) = &self.state.gateway {
            gateway.close();
        }
        // The counts do not include a commit whose effects are not published. So they are not stored then.
        if self.state.is_gateway() || self.state.is_committing() {
            return;
        }
        self.look_at_dump(true);
        if let Err(error) = self.store_position() {
            tracing::warn!(%error, "the replication position was not stored: the next start may need a full sync");
        }
        self.keys.close();
        if self.state.diagnostics.health.backup.is_some() {
            // The backup would not see what a compaction drops from now on.
            self.keys.txn().backend().keep_expired_from(0);
        }
    }
}
