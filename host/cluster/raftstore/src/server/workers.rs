//! The threads on which the store runs its groups.

use rayon_core::{ThreadPool, ThreadPoolBuilder};

use crate::store::stages::workers::{StageShare, Workers};

/// The least work that is worth a thread of its own, in groups and inputs. Waking a thread costs about as
/// much.
const LOAD_PER_JOB: usize = 12;

/// The Raft worker threads. With one worker there is no pool, and the event loop runs the groups itself.
pub(super) struct WorkerPool(Option<ThreadPool>);

impl WorkerPool {
    pub fn start(workers: usize) -> std::io::Result<Self> {
        let builder = ThreadPoolBuilder::new().num_threads(workers);
        let builder = builder.thread_name(|index| format!("nokv-raft-{index}"));
        (workers > 1).then(|| builder.build()).transpose().map(Self).map_err(std::io::Error::other)
    }

    pub const fn has_threads(&self) -> bool {
        self.0.is_some()
    }
}

impl Workers for WorkerPool {
    fn jobs_for(&mut self, load: usize) -> usize {
        self.0.as_ref().map_or(1, |pool| pool.current_num_threads().min(load / LOAD_PER_JOB))
    }

    fn run(&mut self, jobs: &mut [&mut dyn StageShare]) {
        let finish = |job: &mut &mut dyn StageShare| while job.step() {};
        match &self.0 {
            Some(pool) => pool.in_place_scope(|scope| {
                for job in jobs {
                    scope.spawn(move |_| finish(job));
                }
            }),
            None => jobs.iter_mut().for_each(finish),
        }
    }
}
