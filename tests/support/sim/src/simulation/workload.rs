//! Custom workloads: clients from other packages that run under fault injection and check their own results.
//!
//! A custom workload replaces most of the built-in clients. It must not touch their keys, which are those
//! below `m` in the column family `default`.

use std::sync::Arc;

use nokv_client::BoxedTask;
use nokv_raftstore::group::coprocessor::Evaluator;

use super::recorder::Recorder;
use super::{Failure, Part, Plan, Report, Simulation, options};
use crate::clients::SimNet;

/// The longest pause, in milliseconds, between operations of the built-in client that runs beside a custom
/// workload.
const PAUSE_MS: u64 = 400;

/// A custom workload for [`Plan::run_with`].
pub trait Workload {
    /// Returns the coprocessor that the stores use for this workload's requests.
    fn evaluator(&self) -> Arc<dyn Evaluator>;

    /// Returns the workload's main task. That task and all tasks it spawns must end within a simulated minute
    /// after [`WorkloadContext::is_over`] becomes true. They may leave only locks that a scan resolves.
    fn work(&self, context: WorkloadContext) -> BoxedTask;
}

/// A custom workload's interface to the simulation run.
#[derive(Clone)]
pub struct WorkloadContext {
    /// The simulated network, clock and RNG.
    pub net: SimNet,
    /// The addresses of all stores.
    pub addresses: Vec<String>,
    recorder: Recorder,
}

impl WorkloadContext {
    /// Returns whether fault injection has ended.
    pub fn is_over(&self) -> bool {
        self.recorder.is_over()
    }

    /// Advances the logical clock and returns it. Use the result as a time in a history, or as a unique
    /// value.
    pub fn tick(&self) -> u64 {
        self.recorder.observed().tick()
    }

    /// Counts one successful operation towards [`Plan::operations`].
    pub fn count_operation(&self) {
        self.recorder.observed().answered += 1;
    }

    /// Adds `count` to the counter named `what` in the run's statistics.
    pub fn count(&self, what: &str, count: u64) {
        self.recorder.observed().stats.add(what, count);
    }

    /// Marks a backup as running or finished. The statistics count the faults that begin during a backup.
    pub fn set_backing_up(&self, is_backing_up: bool) {
        self.recorder.observed().is_backing_up = is_backing_up;
    }

    /// Fails the simulation run with this symptom. Only the first failure is reported.
    pub fn fail(&self, symptom: &'static str, details: String) {
        self.recorder.fail(symptom, details);
    }
}

impl Plan {
    /// Runs the simulation with a custom workload, plus one built-in administrator and one built-in client.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_with(&self, workload: &dyn Workload) -> Result<Report, Failure> {
        let mut plan = self.clone();
        // The stores run the custom workload's coprocessor, so the built-in coprocessor requests would not
        // work.
        plan.parts.retain(|part| *part != Part::Programs);
        plan.execute(Some(workload))
    }
}

impl Simulation {
    pub(super) fn start_workload(&mut self, workload: &dyn Workload) {
        let client = self.client(0, options());
        let operator = self.client(0, options());
        let addresses = self.clients.world.stores().into_iter().map(|store| store.address).collect();
        let context =
            WorkloadContext { net: client.cluster.net().clone(), addresses, recorder: self.recorder.clone() };
        self.clients.spawn(workload.work(context));
        self.clients.spawn(client.work(PAUSE_MS));
        self.clients.spawn(operator.operate(self.stores));
    }
}
