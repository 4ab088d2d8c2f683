//! Writers that have appended to the value log and not yet published their pointers.
//!
//! GC seals its victims, takes a barrier and waits until it has passed. From then on, the view shows every
//! reference to them.

use alloc::collections::BTreeSet;

use crate::sync::Mutex;

/// The registry of in-flight writers.
#[derive(Default)]
pub(crate) struct InFlight(Mutex<Writers>);

#[derive(Default)]
struct Writers {
    next: u64,
    running: BTreeSet<u64>,
}

impl InFlight {
    /// Registers a writer and returns its id.
    pub(crate) fn enter(&self) -> u64 {
        let mut writers = self.0.lock();
        let id = writers.next;
        writers.next += 1;
        writers.running.insert(id);
        id
    }

    pub(crate) fn leave(&self, id: u64) {
        let was_running = self.0.lock().running.remove(&id);
        debug_assert!(was_running, "a writer left twice");
    }

    /// Returns the next writer id. Writers that enter from now on have at least this id.
    pub(crate) fn barrier(&self) -> u64 {
        self.0.lock().next
    }

    /// Whether every writer below `barrier` has left.
    pub(crate) fn passed(&self, barrier: u64) -> bool {
        self.0.lock().running.first().is_none_or(|id| *id >= barrier)
    }
}
