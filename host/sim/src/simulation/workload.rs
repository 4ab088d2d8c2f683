//! Guests: programs of other packages that work in a storm, and judge their own results.
//!
//! They take the place of most of the storm's clients, and must leave its keys alone: those below `m` of the family `default`.

use std::sync::Arc;

use nokv_client::Job;
use nokv_raftstore::group::coprocessor::Evaluator;

use super::recorder::Recorder;
use super::{Failure, Part, Plan, Report, Simulation, options};
use crate::clients::SimNet;

/// The longest pause of the storm's own client.
const PAUSE_MS: u64 = 400;

/// See [`Plan::run_with`].
pub trait Workload {
    /// What runs their programs at leaders.
    fn evaluator(&self) -> Arc<dyn Evaluator>;

    /// All that they do. It must end within a minute after [`WorkloadContext::is_over`], with the jobs that it spawned, and leave no lock
    /// that scans do not remove.
    fn work(&self, context: WorkloadContext) -> Job;
}

/// What guests see of a storm.
#[derive(Clone)]
pub struct WorkloadContext {
    /// Connections, time and chance.
    pub net: SimNet,
    /// Those of all stores.
    pub addresses: Vec<String>,
    recorder: Recorder,
}

impl WorkloadContext {
    /// Has the last fault ended?
    pub fn is_over(&self) -> bool {
        self.recorder.is_over()
    }

    /// A number above all earlier ones: a moment in a history, or a unique value.
    pub fn tick(&self) -> u64 {
        self.recorder.observed().tick()
    }

    /// Counts towards [`Plan::operations`].
    pub fn count_operation(&self) {
        self.recorder.observed().answered += 1;
    }

    /// Adds to a line of the tally.
    pub fn count(&self, what: &str, count: u64) {
        self.recorder.observed().stats.add(what, count);
    }

    /// The tally counts the faults that begin while this is set.
    pub fn set_backing_up(&self, is_backing_up: bool) {
        self.recorder.observed().is_backing_up = is_backing_up;
    }

    /// Fails the storm.
    pub fn fail(&self, symptom: &'static str, details: String) {
        self.recorder.fail(symptom, details);
    }
}

impl Plan {
    /// Runs the storm with guests, one operator and one client of its own.
    ///
    /// # Errors
    /// What did not hold.
    pub fn run_with(&self, workload: &dyn Workload) -> Result<Report, Failure> {
        let mut plan = self.clone();
        // The stores have the guests' evaluator.
        plan.parts.retain(|part| *part != Part::Programs);
        plan.execute(Some(workload))
    }
}

impl Simulation {
    pub(super) fn start_workload(&mut self, workload: &dyn Workload) {
        let (client, operator) = (self.client(0, options()), self.client(0, options()));
        let addresses = self.clients.world.stores().into_iter().map(|store| store.address).collect();
        let context =
            WorkloadContext { net: client.cluster.net().clone(), addresses, recorder: self.recorder.clone() };
        self.clients.spawn(workload.work(context));
        self.clients.spawn(client.work(PAUSE_MS));
        self.clients.spawn(operator.operate(self.stores));
    }
}
