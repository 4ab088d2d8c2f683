//! The watchdog for reads that run beside the event loop. A read that hangs on the loop itself silences the
//! store.
//!
//! It counts the store's ticks, so a pause of the process is no hang.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The ticks after which a read hangs: 4 s for the rows of a command, and 12 s for a page of a scan.
const SHORT_TICKS: u64 = 80;
const LONG_TICKS: u64 = 240;

#[derive(Default)]
struct State {
    tick: u64,
    /// The number of running reads, by the tick at which they are overdue.
    running: BTreeMap<u64, usize>,
}

/// The reads of one store. Any thread may use a clone.
#[derive(Clone, Default)]
pub struct ReadWatch(Arc<Mutex<State>>);

/// A guard for a running read. The read counts as running until this is dropped.
pub struct WatchedRead {
    watch: ReadWatch,
    overdue_tick: u64,
}

impl ReadWatch {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a read with the watchdog. Call it when the read has got its thread: time in a queue says
    /// nothing about the disk.
    pub fn begin(&self, is_long: bool) -> WatchedRead {
        let mut state = self.state();
        let overdue_tick = state.tick + if is_long { LONG_TICKS } else { SHORT_TICKS };
        *state.running.entry(overdue_tick).or_default() += 1;
        WatchedRead { watch: self.clone(), overdue_tick }
    }

    /// Returns whether a read hangs.
    pub(in crate::store) fn is_faulty_at(&self, tick: u64) -> bool {
        let mut state = self.state();
        state.tick = tick;
        state.running.keys().next().is_some_and(|first| *first <= tick)
    }
}

impl Drop for WatchedRead {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.watch.state().running.entry(self.overdue_tick) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_a_fault_from_its_deadline_until_it_ends() {
        let watch = ReadWatch::default();
        let [first, second, _scan] = [false, false, true].map(|is_long| watch.begin(is_long));
        drop(first);
        assert!(!watch.is_faulty_at(SHORT_TICKS - 1) && watch.is_faulty_at(SHORT_TICKS));
        drop(second);
        assert!(!watch.is_faulty_at(LONG_TICKS - 1) && watch.is_faulty_at(LONG_TICKS));
    }
}
