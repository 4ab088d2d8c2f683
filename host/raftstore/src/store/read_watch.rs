//! The watchdog for reads that run beside the event loop. A read that hangs on the loop itself silences the store.
//!
//! It counts the store's ticks, so a pause of the process is no hang.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::{Error, ErrorKind};

/// The ticks after which a read hangs: 4 s for the rows of a command, and 12 s for a page of a scan.
const SHORT_TICKS: u64 = 80;
const LONG_TICKS: u64 = 240;

#[derive(Default)]
struct State {
    tick: u64,
    /// The number of running reads, by the tick at which they are overdue.
    running: BTreeMap<u64, usize>,
    has_failed: bool,
    /// Corruption does not pass.
    is_corrupt: bool,
}

/// The reads of one store. Any thread may use a clone.
#[derive(Clone, Default)]
pub struct ReadWatch(Arc<Mutex<State>>);

/// A read runs until this is dropped.
pub struct WatchedRead {
    watch: ReadWatch,
    overdue_tick: u64,
}

impl ReadWatch {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it when a read has got its thread: time in a queue says nothing about the disk.
    pub fn begin(&self, is_long: bool) -> WatchedRead {
        let mut state = self.state();
        let overdue_tick = state.tick + if is_long { LONG_TICKS } else { SHORT_TICKS };
        *state.running.entry(overdue_tick).or_default() += 1;
        WatchedRead { watch: self.clone(), overdue_tick }
    }

    /// Records the error of a read, if another replica would not meet it.
    pub fn on_error(&self, error: &Error) {
        let mut state = self.state();
        state.has_failed |= error.kind() == ErrorKind::Io;
        state.is_corrupt |= error.kind() == ErrorKind::Corrupt;
    }

    /// Returns whether a read hangs, has failed since the last call, or has ever met corruption.
    pub(super) fn is_faulty_at(&self, tick: u64) -> bool {
        let mut state = self.state();
        state.tick = tick;
        std::mem::take(&mut state.has_failed)
            || state.is_corrupt
            || state.running.keys().next().is_some_and(|first| *first <= tick)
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

    #[test]
    fn corruption_is_a_fault_for_good_and_a_bad_argument_never() {
        let watch = ReadWatch::default();
        watch.on_error(&Error::InvalidArgument(String::new()));
        assert!(!watch.is_faulty_at(1));
        watch.on_error(&Error::corrupt("table", 0, "a block"));
        assert!(watch.is_faulty_at(2) && watch.is_faulty_at(3));
    }
}
