//! Cold reads without a worker for each command: a request that misses stays in its queue, and runs again on
//! the connection thread once its blocks are loaded.
//!
//! ```text
//! trial run  runs the request's parts and the requests behind it, and discards all but their misses
//! load       one worker reads the missed blocks of all clients together
//! ```
//! A trial run is only a hint. It commits nothing and changes no reply.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::read::fetch::Fetch;
use tokio::sync::{Semaphore, oneshot};

use super::{Flight, Scheduler, Work};
use crate::server::attempt::{Attempt, Pace};
use crate::server::clients::client::ClientRef;
use crate::server::prepare::Parts;
use crate::server::request::Pool;
use crate::server::state::Server;

/// The bounds of the loaded blocks that a client keeps for its retries.
const KEPT_BYTES_MIN: usize = 32 << 10;
const KEPT_BYTES_MAX: usize = 2 << 20;

impl Server {
    /// Finds the misses of `parts`. Returns whether there were none.
    pub(crate) fn trial_run(&mut self, client: &ClientRef, parts: &Parts<'_>) -> bool {
        if self.is_busy() || parts.all.is_empty() {
            return false;
        }
        let Some(user) = client.borrow().user.clone() else {
            return false;
        };
        let no_touch = std::mem::replace(&mut client.borrow_mut().profile.no_touch, true);
        let is_warm = self.without_blocking(|server| {
            server.begin();
            let mut attempt = Attempt::begin(&server.state, &mut server.keys, client, Pace::Tentative);
            attempt.run(&mut server.state, &mut server.keys, client, |executor| {
                parts.find_misses(executor, Some(&user))
            })
        });
        client.borrow_mut().profile.no_touch = no_touch;
        is_warm
    }
}

/// Loads the blocks that the connections of one thread have missed.
pub(in crate::server) struct Loader {
    queue: RefCell<Vec<(Fetch, oneshot::Sender<Fetch>)>>,
    workers: Arc<Semaphore>,
    pool: Arc<Pool>,
}

impl Loader {
    pub(in crate::server) fn new(workers: usize, pool: Arc<Pool>) -> Self {
        Self { queue: RefCell::default(), workers: Arc::new(Semaphore::new(workers)), pool }
    }

    /// Returns the fetch once its blocks are loaded. `start` runs work on another thread. The caller may stop
    /// waiting.
    pub(in crate::server) async fn load(&self, fetch: Fetch, start: impl FnOnce(Work)) -> Option<Fetch> {
        let (sender, mut loaded) = oneshot::channel();
        {
            let mut queue = self.queue.borrow_mut();
            if queue.len() == queue.capacity() {
                queue.retain(|(_, sender)| !sender.is_closed());
            }
            queue.push((fetch, sender));
        }

        // The first caller that gets a worker takes along the misses of all that are ready now.
        super::after_ready_tasks().await;
        let worker = tokio::select! {
            biased;
            fetch = &mut loaded => return fetch.ok(),
            worker = self.workers.clone().acquire_owned() => worker,
        };

        let (mut fetches, senders): (Vec<_>, Vec<_>) = self.queue.take().into_iter().unzip();
        let kept_bytes = self.pool.share().clamp(KEPT_BYTES_MIN, KEPT_BYTES_MAX);
        if fetches.is_empty() {
            drop(worker);
        } else {
            start(Box::new(move || {
                Fetch::load_while(&mut fetches, kept_bytes, &|at| !senders[at].is_closed());
                drop(worker);
                for (sender, fetch) in senders.into_iter().zip(fetches) {
                    drop(sender.send(fetch));
                }
            }));
        }
        loaded.await.ok()
    }
}

impl Scheduler {
    /// Returns the fetch once its blocks are loaded. The caller may stop waiting.
    pub(crate) async fn loaded(&self, fetch: Fetch) -> Option<Fetch> {
        self.loader.load(fetch, &self.start).await
    }

    /// Loads the blocks that `fetch` has missed, and then wakes the client.
    pub(in crate::server) fn load(self: &Rc<Self>, client: &ClientRef, fetch: Fetch) {
        let flight = Flight::start(client, &[]);
        let client = client.clone();
        self.spawn(|task| async move {
            let loaded = task.scheduler.loaded(fetch).await;
            flight.end(&task, loaded.map(|fetch| client.borrow_mut().fetch = fetch));
        });
    }
}
