//! The sync thread, which implements `appendfsync`. One sync serves all waiting clients.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;

use crate::config::SyncPolicy;
use crate::store::backend::Backend;

/// The interval of `everysec`.
const EVERY: Duration = Duration::from_secs(1);

/// How far writes are durable.
#[derive(Debug, Clone, Default)]
pub struct Durable {
    /// All writes up to this seq are durable.
    pub seq: u64,
    /// When the last sync ended, in seconds since the Unix epoch; 0: there was none.
    pub at_unix: u64,
    /// The number of completed syncs.
    pub syncs: u64,
    /// The error of a failed sync. No later write becomes durable.
    pub failure: Option<String>,
}

impl Durable {
    /// The error for a client whose reply depends on a write that did not become durable.
    pub(in crate::server) fn failure_line(&self) -> String {
        let cause = self.failure.as_deref().unwrap_or("the server is stopping");
        format!(
            "MISCONF a sync failed, so the last writes may be lost; check the disk and restart the server: {cause}"
        )
    }
}

/// A request to the sync thread.
enum Request {
    /// Sync now.
    Now,
    /// Sync by this policy from now on.
    Policy(SyncPolicy),
    /// Stop the thread.
    End,
}

/// A handle for requesting syncs and observing durability.
#[derive(Clone)]
pub struct SyncHandle {
    requests: Sender<Request>,
    durable: watch::Receiver<Durable>,
}

impl SyncHandle {
    /// A handle without a sync thread, for a store whose commits are all durable.
    pub(in crate::server) fn needless() -> Self {
        Self {
            requests: channel().0,
            durable: watch::channel(Durable { seq: u64::MAX, ..Durable::default() }).1,
        }
    }

    /// Asks for a sync.
    pub fn now(&self) {
        // The thread exits only at shutdown, which syncs anyway.
        let _ = self.requests.send(Request::Now);
    }

    /// Changes the sync policy.
    pub fn follow(&self, policy: SyncPolicy) {
        // The send fails only at shutdown, when the thread has exited and the policy no longer matters.
        let _ = self.requests.send(Request::Policy(policy));
    }

    pub(in crate::server) fn has_failed(&self) -> bool {
        self.durable.borrow().failure.is_some()
    }

    /// Subscribes to durability updates.
    pub(in crate::server) fn watch(&self) -> watch::Receiver<Durable> {
        self.durable.clone()
    }

    /// How far writes are durable.
    pub fn durable(&self) -> Durable {
        self.durable.borrow().clone()
    }
}

/// Owns the sync thread.
pub(in crate::server) struct Syncer {
    handle: SyncHandle,
    thread: Option<JoinHandle<()>>,
}

impl Syncer {
    pub(in crate::server) fn start(
        backend: Arc<dyn Backend>,
        mut policy: SyncPolicy,
    ) -> std::io::Result<Self> {
        let (requests, incoming) = channel();
        let (progress, durable) = watch::channel(Durable::default());
        // If a later sync fails, the recovered data is known to be durable.
        let mut synced = if policy == SyncPolicy::Always { sync(&*backend, 0, &progress) } else { 0 };

        let run = move || {
            loop {
                let wait = if policy == SyncPolicy::EverySecond { EVERY } else { Duration::MAX };
                // Coalesce all queued requests into one sync.
                let mut is_asked = policy != SyncPolicy::No;
                let mut next = incoming.recv_timeout(wait);
                loop {
                    match next {
                        Ok(Request::Now) => is_asked = true,
                        Ok(Request::Policy(new)) => {
                            policy = new;
                            is_asked = true;
                        }
                        Ok(Request::End) | Err(RecvTimeoutError::Disconnected) => return,
                        Err(RecvTimeoutError::Timeout) => break,
                    }
                    next = incoming.recv_timeout(Duration::ZERO);
                }

                if is_asked && progress.borrow().failure.is_none() {
                    synced = sync(&*backend, synced, &progress);
                }
            }
        };

        let thread = std::thread::Builder::new().name("nokv-redis-sync".to_owned()).spawn(run)?;
        Ok(Self { handle: SyncHandle { requests, durable }, thread: Some(thread) })
    }

    pub(in crate::server) fn handle(&self) -> SyncHandle {
        self.handle.clone()
    }
}

fn sync(backend: &dyn Backend, synced: u64, progress: &watch::Sender<Durable>) -> u64 {
    let at_unix = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    if backend.seq() == synced {
        progress.send_modify(|durable| durable.seq = durable.seq.max(synced));
        return synced;
    }
    match backend.sync() {
        Ok(seq) => {
            progress.send_modify(|durable| {
                durable.seq = seq;
                durable.syncs += 1;
                durable.at_unix = at_unix();
            });
            seq
        }
        Err(error) => {
            tracing::error!(%error, "a sync failed; the database takes no more writes");
            progress.send_modify(|durable| durable.failure = Some(error.to_string()));
            synced
        }
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        let _ = self.handle.requests.send(Request::End);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
