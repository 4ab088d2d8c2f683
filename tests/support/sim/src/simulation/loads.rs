//! Runs in which a loader restores the cluster, or makes it follow a master, beside clients that stall.
//!
//! 1. Between the loader's announcement and its end, no other client's write commits.
//! 2. No read and no feed shows a part of a load: `client/loads.rs` checks that.

use std::ops::RangeInclusive;

use super::{Extra, Failure, Plan, Report, STALL_MS_MAX, Simulation, Violation, options};

/// The thousandths of all writes before which their client stalls.
const STALLS: u64 = 60;

/// What the loader has done so far.
#[derive(Default)]
pub(super) struct Loads {
    pub is_running: bool,
    /// The number of the last load that may have been declared whole.
    pub whole: u64,
    /// The periods in which only the loader may commit.
    pub closed: Vec<RangeInclusive<u64>>,
    /// The timestamps of acknowledged two-phase commits of other clients.
    pub commits: Vec<u64>,
}

impl Plan {
    /// Like [`Plan::run`], beside restores and full syncs, and with clients that stall before they commit.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_with_loads(&self) -> Result<Report, Failure> {
        self.execute_with(None, Extra::Loads)
    }
}

impl Simulation {
    pub(super) fn start_loads(&mut self) {
        self.clients.set_stalls(STALLS);
        self.recorder.observed().loads.is_running = true;

        let [loader, follower] = [(); 2].map(|()| self.client(0, options()));
        self.clients.spawn(loader.load_again_and_again());
        self.clients.spawn(follower.follow_loads());
        for _ in 0..3 {
            let [reader, writer] = [(); 2].map(|()| self.client(0, options()));
            self.clients.spawn(reader.read_loads());
            self.clients.spawn(writer.write_beside_loads());
        }
    }

    /// Waits until the loader has opened the cluster, and checks rule 1.
    pub(super) fn finish_loads(&mut self) -> Result<(), Violation> {
        self.clients.set_stalls(0);
        self.wait_until("a load does not end", STALL_MS_MAX, |simulation| {
            Ok(simulation.recorder.observed().loads.is_running.then(String::new))
        })?;

        let observed = self.recorder.observed();
        let commits = observed.written.keys().map(|(commit, _)| commit).chain(&observed.loads.commits);
        for commit in commits {
            if let Some(closed) = observed.loads.closed.iter().find(|closed| closed.contains(commit)) {
                return Err(("a write commits during a load", format!("at {commit}, within {closed:?}")));
            }
        }
        Ok(())
    }
}
