//! A store's worker threads, simulated by running the steps of their jobs in a random order.

use nokv_raftstore::internal::{StageShare, Workers};

use crate::Rng;

/// The highest number of workers of a simulated store.
const WORKERS_MAX: u64 = 4;

pub(crate) struct SimWorkers {
    count: u64,
    /// A generator of its own, so that the order of jobs does not change the faults that a seed injects.
    rng: Rng,
}

impl SimWorkers {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        Self { count: 1 + rng.below(WORKERS_MAX), rng }
    }

    /// Decides a race between two threads.
    pub(crate) fn coin(&mut self) -> bool {
        self.rng.below(2) == 0
    }
}

impl Workers for SimWorkers {
    fn jobs_for(&mut self, _: usize) -> usize {
        1 + self.rng.below(self.count) as usize
    }

    fn run(&mut self, jobs: &mut [&mut dyn StageShare]) {
        let mut unfinished = jobs.len();
        while unfinished > 0 {
            let next = self.rng.below(unfinished as u64) as usize;
            if !jobs[next].step() {
                unfinished -= 1;
                jobs.swap(next, unfinished);
            }
        }
    }
}
