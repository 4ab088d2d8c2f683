//! Work that goes on after its operation was answered: the last steps of commits, and locks that are over.
//!
//! Who may call it: the core. All of it may fail or never run: whoever meets a lock later does the same.
//!
//! 1. Its amount is bounded: see [`BACKGROUND_MAX`].

use futures_channel::oneshot;
use parking_lot::Mutex;

use super::Cluster;
use crate::net::{Net, within};
use crate::options::BACKGROUND_MAX;

#[derive(Default)]
pub(super) struct Background(Mutex<State>);

#[derive(Default)]
struct State {
    running: usize,
    /// Those who wait for the end of all.
    waiting: Vec<oneshot::Sender<()>>,
}

impl<N: Net> Cluster<N> {
    /// Runs `job` by itself, unless there is too much already: then it comes back.
    pub(super) fn try_spawn<J: Future<Output = ()> + Send + 'static>(&self, job: J) -> Result<(), J> {
        {
            let mut state = self.inner.background.0.lock();
            if state.running >= BACKGROUND_MAX {
                return Err(job);
            }
            state.running += 1;
        }
        // Made here, so that it counts even if the job never starts.
        let guard = JobGuard(self.clone());
        self.inner.net.spawn(Box::pin(async move {
            let _guard = guard;
            job.await;
        }));
        Ok(())
    }

    /// Waits until the last steps of earlier writes are done, for the time of one operation at most. A program that ends without
    /// it leaves locks behind, which the next reader removes.
    pub async fn settle(&self) {
        let done = {
            let mut state = self.inner.background.0.lock();
            if state.running == 0 {
                return;
            }
            let (sender, done) = oneshot::channel();
            state.waiting.push(sender);
            done
        };
        let _ = within(&self.inner.net, self.inner.options.deadline_ms, done).await;
    }
}

/// A job ends when this is dropped.
struct JobGuard<N: Net>(Cluster<N>);

impl<N: Net> Drop for JobGuard<N> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.0.inner.background.0.lock();
            state.running -= 1;
            if state.running == 0 { std::mem::take(&mut state.waiting) } else { Vec::new() }
        };
        for waiter in waiting {
            // One that is gone need not be told.
            let _ = waiter.send(());
        }
    }
}
