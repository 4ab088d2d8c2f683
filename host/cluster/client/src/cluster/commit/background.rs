//! Background tasks that outlive their operation: committing secondary keys and cleaning up stale locks.
//!
//! These tasks are best-effort, because any client that finds a leftover lock resolves it. At most
//! [`BACKGROUND_MAX`] run at once.

use futures_channel::oneshot;
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::net::{Net, within};
use crate::options::BACKGROUND_MAX;

#[derive(Default)]
pub(in crate::cluster) struct Background(Mutex<State>);

#[derive(Default)]
struct State {
    running: usize,
    /// Callers of [`Cluster::settle`], woken when the last task ends.
    waiting: Vec<oneshot::Sender<()>>,
}

impl<N: Net> Cluster<N> {
    /// Spawns `job`, or returns it to the caller if [`BACKGROUND_MAX`] tasks are running.
    pub(super) fn try_spawn<J: Future<Output = ()> + Send + 'static>(&self, job: J) -> Result<(), J> {
        {
            let mut state = self.inner.background.0.lock();
            if state.running >= BACKGROUND_MAX {
                return Err(job);
            }
            state.running += 1;
        }
        // Create the guard outside the task, so that the count is decremented even if the task is never
        // polled.
        let guard = JobGuard(self.clone());
        self.inner.net.spawn(Box::pin(async move {
            let _guard = guard;
            job.await;
        }));
        Ok(())
    }

    /// Waits, for at most one operation deadline, until earlier writes have resolved their secondary locks. A
    /// process that exits without calling this may leave locks behind, which the next reader resolves.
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

/// Decrements the count of running background tasks when dropped.
struct JobGuard<N: Net>(Cluster<N>);

impl<N: Net> Drop for JobGuard<N> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.0.inner.background.0.lock();
            state.running -= 1;
            if state.running == 0 { std::mem::take(&mut state.waiting) } else { Vec::new() }
        };
        for waiter in waiting {
            // Ignore a send error: the waiter may have timed out and dropped its receiver.
            let _ = waiter.send(());
        }
    }
}
