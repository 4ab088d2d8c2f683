//! Runs the disk reads of parked commands and of lagging followers on the read pool.

use tokio::runtime::Handle;

use super::input::{Input, Inputs, Pool};
use crate::group::ColdRead;

/// The most jobs that run at once: enough to keep an SSD busy.
pub(super) const JOBS_AT_ONCE: usize = 16;

/// The threads for [`ColdRead`] jobs.
pub(super) struct ReadPool {
    blocking: Handle,
    threads: Pool,
    inputs: Inputs,
}

impl ReadPool {
    pub fn new(blocking: Handle, inputs: Inputs) -> Self {
        Self { blocking, threads: Pool::new(JOBS_AT_ONCE), inputs }
    }

    /// Starts `jobs`, and reports the end of each to the event loop.
    pub fn start(&self, jobs: Vec<ColdRead>) {
        for job in jobs {
            let threads = self.threads.clone();
            let inputs = self.inputs.clone();
            let id = job.id();
            let blocking = self.blocking.clone();
            tokio::spawn(async move {
                let _thread = threads.take(1).await;
                let _watched = inputs.reads.begin(false);
                if let Err(error) = blocking.spawn_blocking(|| job.run()).await
                    && error.is_panic()
                {
                    tracing::error!(%error, "a job of the read pool failed");
                }
                inputs.send(Input::ColdReadEnded(id));
            });
        }
    }
}
