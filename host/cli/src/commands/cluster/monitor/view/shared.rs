//! Lets concurrent requests share one run of an expensive job, such as a survey of all nodes.
//!
//! 1. A caller gets the result of a run that ended after its call. No result is cached for later callers.
//! 2. Runs do not overlap, and are at least [`PAUSE`] apart, however many callers there are.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The shortest time between two runs.
const PAUSE: Duration = Duration::from_millis(100);

/// The end and the result of the last run. It is locked during a run.
#[derive(Default)]
pub(super) struct Shared<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Shared<T> {
    /// Returns the result of the run in progress, or else runs `job`.
    pub(super) async fn get(&self, job: impl Future<Output = T>) -> T {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        if let Some((ended, result)) = &*last {
            if *ended > called {
                return result.clone();
            }
            let next = *ended + PAUSE;
            sleep_until(next).await;
        }
        let result = job.await;
        *last = Some((Instant::now(), result.clone()));
        result
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn concurrent_callers_share_a_run_and_later_ones_get_a_new_one() {
        let shared = Shared::default();
        let runs = Cell::new(0);
        let job = async || {
            // Every caller starts before the run ends, even if the timer is due at its first poll.
            tokio::task::yield_now().await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            runs.set(runs.get() + 1);
            runs.get()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            assert_eq!(shared.get(std::future::pending()).now_or_never(), None, "this caller gives up");
            for run in 1..=2 {
                assert_eq!(join_all((0..20).map(|_| shared.get(job()))).await, [run; 20]);
            }
        });
    }
}
