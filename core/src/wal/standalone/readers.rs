//! Registry of reader positions, consulted by truncation and retention.
//!
//! [`super::reader`] updates its own slot; [`super::truncate`], [`super::retention`] and [`super::backup`]
//! use the whole registry. Invariants:
//! 1. A reader advances only under its slot's lock, and only if the epoch is unchanged ([`Slot::move_to`]). A
//!    truncation that advances the epoch and then scans the slots therefore sees every reader's final
//!    position.
//! 2. The list lock serializes starting a reader with raising the floor, so no reader starts below the floor.
//!    Moving the floor also requires the log's state lock, so it never passes the active segment.
//! 3. The epoch only increases. A reader's cached state is valid for one epoch.

use alloc::collections::BTreeMap;

use nokv_formats::walfs::Position;

use crate::sync::{Arc, AtomicU32, AtomicU64, Mutex, Ordering};

#[derive(Default)]
pub(crate) struct Readers {
    epoch: AtomicU64,
    /// The segment below which all are deleted or being deleted. Changes only under the list lock.
    floor: AtomicU32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    slots: BTreeMap<u64, Arc<Mutex<Position>>>,
}

/// A reader's registered position. Unregister it with [`Readers::leave`].
pub(crate) struct Slot {
    id: u64,
    at: Arc<Mutex<Position>>,
}

impl Readers {
    /// The current epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Invalidates all readers' cached state.
    pub fn begin_epoch(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// Registers a reader at `at`; [`Position::NIL`] if it has not started.
    pub fn enter(&self, at: Position) -> Slot {
        let at = Arc::new(Mutex::new(at));
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.slots.insert(id, Arc::clone(&at));
        Slot { id, at }
    }

    pub fn leave(&self, slot: &Slot) {
        self.state.lock().slots.remove(&slot.id);
    }

    /// Finds the readers positioned past `end`. Returns the newest segment that one is in and their count, or
    /// `None` if there are none.
    pub fn behind(&self, end: Position) -> Option<(u32, usize)> {
        let state = self.state.lock();
        let positions = state.slots.values().map(|slot| *slot.lock()).filter(|at| *at > end);
        positions.fold(None, |seen, at| {
            let (segment, count) = seen.unwrap_or((0, 0));
            Some((at.segment.max(segment), count + 1))
        })
    }

    /// The oldest segment with a reader.
    pub fn oldest(&self) -> Option<u32> {
        let state = self.state.lock();
        state.slots.values().map(|slot| slot.lock().segment).filter(|n| *n != 0).min()
    }

    /// Segments before this one are deleted or being deleted.
    pub fn floor(&self) -> u32 {
        self.floor.load(Ordering::SeqCst)
    }

    /// Marks the segments before `floor` as being deleted.
    pub fn raise_floor(&self, floor: u32) {
        let _list = self.state.lock();
        self.floor.fetch_max(floor, Ordering::SeqCst);
    }

    /// Like [`Readers::raise_floor`], but returns false instead if a reader is before `floor`.
    pub fn claim_below(&self, floor: u32) -> bool {
        let state = self.state.lock();
        let is_read = state.slots.values().any(|slot| (1..floor).contains(&slot.lock().segment));
        if !is_read {
            self.floor.fetch_max(floor, Ordering::SeqCst);
        }
        !is_read
    }

    /// Lowers the floor to `first` after a truncation or a failed deletion.
    pub fn lower_floor(&self, first: u32) {
        let _list = self.state.lock();
        self.floor.fetch_min(first, Ordering::SeqCst);
    }

    /// How many readers there are.
    pub fn count(&self) -> usize {
        self.state.lock().slots.len()
    }
}

impl Slot {
    /// Moves the reader back to an earlier position.
    pub fn step_back(&self, to: Position) {
        *self.at.lock() = to;
    }

    /// Positions the reader at segment `first` or the floor, whichever is later. `None` if `epoch` is stale.
    pub fn start(&self, readers: &Readers, epoch: u64, first: u32) -> Option<Position> {
        let _list = readers.state.lock();
        let start = Position::start_of(first.max(readers.floor()));
        self.move_to(readers, epoch, start).then_some(start)
    }

    /// Moves the reader. Returns false if `epoch` is stale, in which case it must retry.
    pub fn move_to(&self, readers: &Readers, epoch: u64, to: Position) -> bool {
        let mut at = self.at.lock();
        let is_current = readers.epoch() == epoch;
        if is_current {
            *at = to;
        }
        is_current
    }
}
