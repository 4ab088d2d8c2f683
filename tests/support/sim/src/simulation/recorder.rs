//! Records the operations and observations of all clients in a simulation run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_client::Bytes;

use super::{Stats, Violation};
use crate::history::{Op, leases, lists};

/// A get of the latest value, which has found one.
#[derive(Debug)]
pub(super) struct Get {
    pub key: Bytes,
    pub version: u64,
    /// A snapshot at this timestamp could be read before the get began.
    pub begun_after: u64,
}

#[derive(Default)]
pub(super) struct Observations {
    clock: u64,
    pub answered: u64,
    pub keys: BTreeMap<u64, Vec<Op>>,
    pub gets: Vec<Get>,
    pub lists: Vec<lists::Txn>,
    pub loads: super::loads::Loads,
    pub leases: BTreeMap<u64, leases::Lease>,
    /// For each client, the numbers of acknowledged transfers and of transfers with an unknown outcome.
    pub transfers: BTreeMap<u64, (u64, u64)>,
    /// The highest timestamp that any client has received.
    pub timestamp: u64,
    /// The values of acknowledged writes, by commit timestamp and key. The next field holds the same for the
    /// writes that the change feed delivered.
    pub written: BTreeMap<(u64, Bytes), u64>,
    pub feed_changes: BTreeMap<(u64, Bytes), u64>,
    /// The change feed has delivered all commits up to this timestamp.
    pub feed_resolved_ts: u64,
    pub is_backing_up: bool,
    pub violation: Option<Violation>,
    /// Fault injection has ended.
    pub is_over: bool,
    pub stats: Stats,
}

impl Observations {
    /// Advances the logical clock and returns it. The result also serves as a unique value to write.
    pub const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

#[derive(Clone, Default)]
pub(super) struct Recorder(Arc<Mutex<Observations>>);

impl Recorder {
    pub fn observed(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_over(&self) -> bool {
        self.observed().is_over
    }

    pub fn count(&self, what: &str) {
        self.observed().stats.add(what, 1);
    }

    pub fn fail(&self, symptom: &'static str, details: String) {
        self.observed().violation.get_or_insert((symptom, details));
    }
}
