//! Segment preallocation.

use super::{State, Tail};
use crate::error::{Error, Result};
use crate::sync::Ordering;
use crate::vfs::{IoErrorKind, Vfs};

impl<V: Vfs> Tail<V> {
    /// Preallocates segments so that the next `count` rotations cannot run out of space. `first_log_index` is a
    /// guess for the first one.
    pub fn reserve(&self, state: &mut State<V>, count: usize, first_log_index: u64) -> Result<()> {
        let mut next = self.next.lock();
        while next.len() < count {
            let made = next_number(next.back().map_or(state.active.segment.number, |s| s.number))
                .and_then(|number| self.make_segment(number, first_log_index));
            next.push_back(made.inspect_err(|e| poison_unless_clean(state, e))?);
        }
        Ok(())
    }

    /// Whether the active segment is half full and no segment is preallocated.
    pub fn wants_next(&self) -> bool {
        let half_full = {
            let state = self.state.lock();
            state.dead.is_none() && !state.closed && is_half_full(&state)
        };
        half_full && self.next.try_lock().is_some_and(|next| next.is_empty())
    }

    /// Whether the active segment is in its last quarter and no segment is preallocated.
    pub fn is_running_out(&self) -> bool {
        let state = self.state.lock();
        let is_last_quarter = state.free_bytes() < state.active.segment.capacity / 4;
        drop(state);
        is_last_quarter && self.next.try_lock().is_some_and(|next| next.is_empty())
    }

    /// Whether the active segment is in its last eighth.
    pub fn is_in_last_eighth(&self) -> bool {
        let state = self.state.lock();
        state.free_bytes() < state.active.segment.capacity / 8
    }

    /// Deletes preallocated segments, newest first. One that cannot be deleted is empty, and a later preallocation
    /// or open finds it.
    pub fn drop_next(&self) {
        // Block appends: a multi-part batch relies on its reserved segments.
        let _no_append = self.state.lock();
        let mut next = self.next.lock();
        while let Some(segment) = next.pop_back() {
            if let Err(error) = self.fs.unlink(&segment.path) {
                if error.kind != IoErrorKind::NotFound {
                    next.push_back(segment);
                }
                return;
            }
        }
    }

    /// Preallocates the next segment, off the append path. Returns false if it already exists.
    pub fn prepare_next(&self) -> Result<bool> {
        self.state.lock().alive()?;
        self.prepare_after(None)
    }

    /// Like [`Tail::prepare_next`], but only if the active segment is half full. An append may have rotated since
    /// [`Tail::wants_next`] was true.
    pub fn prepare_next_if_wanted(&self) -> Result<bool> {
        let state = self.state.lock();
        state.alive()?;
        let half_full = is_half_full(&state).then_some(state.active.segment.number);
        drop(state);
        if half_full.is_none() { Ok(false) } else { self.prepare_after(half_full) }
    }

    /// Creates the next segment, unless it exists or the active segment is not `expected`.
    fn prepare_after(&self, expected: Option<u32>) -> Result<bool> {
        let mut next = self.next.lock();
        // Stable while `next` is held.
        let active = self.active_number.load(Ordering::Acquire);
        if !next.is_empty() || expected.is_some_and(|expected| expected != active) {
            return Ok(false);
        }
        let number = next_number(active)?;
        match self.make_segment(number, 0) {
            Ok(segment) => {
                next.push_back(segment);
                Ok(true)
            }
            Err(e) => {
                drop(next);
                poison_unless_clean(&mut self.state.lock(), &e);
                Err(e)
            }
        }
    }
}

fn is_half_full<V: Vfs>(state: &State<V>) -> bool {
    state.free_bytes() < state.active.segment.capacity / 2
}

fn next_number(number: u32) -> Result<u32> {
    number.checked_add(1).ok_or_else(|| Error::InvalidArgument("the log is out of segment numbers".into()))
}

/// Poisons the writer after a failed write, rename or sync. Running out of space or file handles is recoverable.
fn poison_unless_clean<V: Vfs>(state: &mut State<V>, e: &Error) {
    if let Error::Io { op: "sync" | "sync_dir" | "write" | "rename", source, .. } = e
        && source.kind != IoErrorKind::NoSpace
    {
        state.dead.get_or_insert_with(|| e.clone());
    }
}
