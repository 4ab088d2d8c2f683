//! Guests: programs of other packages that work in a storm, and judge their own results.
//!
//! They take the place of most of the storm's clients, and must leave its keys alone: those below `m` of the family `default`.

use std::sync::Arc;

use nokv_client::Job;
use nokv_raftstore::group::run::Evaluator;

use super::notes::Notes;
use super::{Failure, Part, Plan, Report, Storm, options};
use crate::clients::SimNet;

/// The longest pause of the storm's own client.
const PAUSE_MS: u64 = 400;

/// See [`Plan::run_with`].
pub trait Guests {
    /// What runs their programs at leaders.
    fn evaluator(&self) -> Arc<dyn Evaluator>;

    /// All that they do. It must end within a minute after [`Visit::is_over`], with the jobs that it spawned, and leave no lock
    /// that scans do not remove.
    fn work(&self, visit: Visit) -> Job;
}

/// What guests see of a storm.
#[derive(Clone)]
pub struct Visit {
    /// Connections, time and chance.
    pub net: SimNet,
    /// Those of all stores.
    pub addresses: Vec<String>,
    notes: Notes,
}

impl Visit {
    /// Has the last fault ended?
    pub fn is_over(&self) -> bool {
        self.notes.is_over()
    }

    /// A number above all earlier ones: a moment in a history, or a unique value.
    pub fn tick(&self) -> u64 {
        self.notes.seen().tick()
    }

    /// Counts towards [`Plan::operations`].
    pub fn answered(&self) {
        self.notes.seen().answered += 1;
    }

    /// Adds to a line of the tally.
    pub fn count(&self, what: &str, count: u64) {
        self.notes.seen().tally.add(what, count);
    }

    /// The tally counts the faults that begin while this is set.
    pub fn set_backing_up(&self, is_backing_up: bool) {
        self.notes.seen().is_backing_up = is_backing_up;
    }

    /// Fails the storm.
    pub fn wrong(&self, symptom: &'static str, details: String) {
        self.notes.wrong(symptom, details);
    }
}

impl Plan {
    /// Runs the storm with guests, one operator and one client of its own.
    ///
    /// # Errors
    /// What did not hold.
    pub fn run_with(&self, guests: &dyn Guests) -> Result<Report, Failure> {
        let mut plan = self.clone();
        // The stores have the guests' evaluator.
        plan.parts.retain(|part| *part != Part::Programs);
        plan.host(Some(guests))
    }
}

impl Storm {
    pub(super) fn start_guests(&mut self, guests: &dyn Guests) {
        let (client, operator) = (self.client(0, options()), self.client(0, options()));
        let addresses = self.clients.world.stores().into_iter().map(|store| store.address).collect();
        let visit = Visit { net: client.cluster.net().clone(), addresses, notes: self.notes.clone() };
        self.clients.spawn(guests.work(visit));
        self.clients.spawn(client.work(PAUSE_MS));
        self.clients.spawn(operator.operate(self.stores));
    }
}
