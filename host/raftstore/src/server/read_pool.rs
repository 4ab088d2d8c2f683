//! Runs the disk reads of parked commands on blocking threads.

use tokio::task::spawn_blocking;

use super::input::{Input, Inputs, Pool};
use crate::group::ColdRead;

/// The most jobs that run at once: enough to keep an SSD busy.
const JOBS_AT_ONCE: usize = 16;

/// The threads for [`ColdRead`] jobs.
pub(super) struct ReadPool {
    threads: Pool,
    inputs: Inputs,
}

impl ReadPool {
    pub fn new(inputs: Inputs) -> Self {
        Self { threads: Pool::new(JOBS_AT_ONCE), inputs }
    }

    /// Starts `jobs`, and reports the end of each to the event loop.
    pub fn start(&self, jobs: Vec<ColdRead>) {
        for job in jobs {
            let (threads, inputs, id) = (self.threads.clone(), self.inputs.clone(), job.id());
            tokio::spawn(async move {
                let _thread = threads.take(1).await;
                if let Err(error) = spawn_blocking(|| job.run()).await
                    && error.is_panic()
                {
                    tracing::error!(%error, "reading rows for a waiting command failed");
                }
                inputs.send(Input::ColdReadEnded(id));
            });
        }
    }
}
