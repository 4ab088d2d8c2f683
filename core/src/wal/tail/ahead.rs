//! Segment sizes and preallocation.
//!
//! After a start, each segment is four times as large as the one before, up to `segment_bytes`: a database
//! that takes few writes needs little space, and one under load changes segments rarely. A size limit keeps
//! them smaller while the disk has little space.

use super::{State, Tail};
use crate::error::{Error, IoOp, Result};
use crate::limits::WAL_SEGMENT_BYTES_MIN;
use crate::sync::Ordering;
use crate::vfs::{IoErrorKind, Vfs};
use crate::wal::segment::Segment;

impl<V: Vfs> Tail<V> {
    /// The size of the segment that follows one of `previous` bytes.
    pub fn bytes_after(&self, previous: u64) -> u64 {
        let grown = previous.saturating_mul(4).max(self.config.first_segment_bytes);
        // A power of two changes rarely, so that spares keep fitting.
        let limit = 1 << self.size_limit.load(Ordering::Relaxed).ilog2();
        grown.min(self.config.segment_bytes).min(limit)
    }

    pub fn set_size_limit(&self, bytes: u64) {
        self.size_limit.store(bytes, Ordering::Relaxed);
    }

    /// Makes the successor of segment `number`, with `bytes` if they fit. The caller holds `next`.
    fn make_after(&self, number: u32, mut bytes: u64, first_log_index: u64) -> Result<Segment<V>> {
        let number = next_number(number)?;
        loop {
            match self.make_segment(number, bytes, first_log_index) {
                // The free space is unknown, or another file has just taken it.
                Err(e)
                    if IoOp::of(&e) == Some(IoOp::Allocate)
                        && e.is_no_space()
                        && bytes > self.config.segment_bytes_min =>
                {
                    self.size_limit
                        .fetch_min((bytes / 16).max(WAL_SEGMENT_BYTES_MIN as u64), Ordering::Relaxed);
                    bytes = self.bytes_after(bytes).min(bytes / 16 * 8);
                }
                made => return made,
            }
        }
    }

    /// Preallocates segments so that the next `count` rotations, at least one, cannot run out of space.
    /// Returns the size of the last of them. `first_log_index` is a guess for the first one.
    pub fn reserve(&self, state: &mut State<V>, count: usize, first_log_index: u64) -> Result<u64> {
        let mut next = self.next.lock();
        while next.len() < count {
            let last = next.back().unwrap_or(&state.active.segment);
            let made = self.make_after(last.number, self.bytes_after(last.capacity), first_log_index);
            next.push_back(made.inspect_err(|e| poison_unless_clean(state, e))?);
        }
        Ok(next[count - 1].capacity)
    }

    /// Deletes all unused files and continues in a small segment, as after a start, of at most `bytes_max`.
    pub fn restart(&self, state: &mut State<V>, first_log_index: u64, bytes_max: u64) -> Result<()> {
        state.check_usable()?;
        self.drop_spares()?;
        self.drop_next(state, 0);
        if state.active.segment.capacity <= self.config.first_segment_bytes.min(bytes_max) {
            return Ok(());
        }
        self.switch_to_small(state, first_log_index, bytes_max)
    }

    /// Like [`Tail::restart`], but always leaves the active segment, and no file up to it is ever recycled.
    /// The caller excludes removals.
    pub fn continue_in_new_file(&self, state: &mut State<V>, first_log_index: u64) -> Result<()> {
        state.check_usable()?;
        self.drop_spares()?;
        // ORDER: without spares, whatever is preallocated from now on is new.
        let mut next = self.next.lock();
        while let Some(segment) = next.pop_back() {
            if let Err(error) = self.fs.unlink(&segment.path) {
                let error = Error::io(IoOp::Unlink.name(), &segment.path, error);
                next.push_back(segment);
                return Err(error);
            }
        }
        drop(next);
        state.recycles_from = next_number(state.active.segment.number)?;
        self.switch_to_small(state, first_log_index, u64::MAX)
    }

    fn switch_to_small(&self, state: &mut State<V>, first_log_index: u64, bytes_max: u64) -> Result<()> {
        if state.active.entries == 0 {
            self.set_first_index(state, first_log_index)?;
        }
        let mut next = self.next.lock();
        if next.is_empty() {
            let made = self.make_after(
                state.active.segment.number,
                self.bytes_after(0).min(bytes_max),
                first_log_index,
            );
            next.push_back(made.inspect_err(|e| poison_unless_clean(state, e))?);
        }
        drop(next);
        self.switch_to_next(state, first_log_index)
    }

    /// The size of all files of the log.
    pub fn file_bytes(&self) -> u64 {
        let used: u64 = self.state.lock().infos().map(|info| info.file_bytes).sum();
        let ahead: u64 = self.next.try_lock().map_or(0, |next| next.iter().map(|s| s.capacity).sum());
        used + ahead + self.spares.lock().len() as u64 * self.bytes_after(u64::MAX)
    }

    /// Whether a segment is preallocated. One that is being made does not count, as in [`Tail::file_bytes`].
    pub fn has_next(&self) -> bool {
        self.next.try_lock().is_some_and(|next| !next.is_empty())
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

    /// Deletes all but `keep` preallocated segments, newest first. One that cannot be deleted stays
    /// preallocated. The caller blocks appends, because a multi-part batch relies on its reserved segments.
    pub fn drop_next(&self, _: &mut State<V>, keep: usize) {
        let mut next = self.next.lock();
        while next.len() > keep
            && let Some(segment) = next.pop_back()
        {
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
        self.state.lock().check_usable()?;
        self.prepare_after(None)
    }

    /// Like [`Tail::prepare_next`], but only if the active segment is half full. An append may have rotated
    /// since [`Tail::wants_next`] was true.
    pub fn prepare_next_if_wanted(&self) -> Result<bool> {
        let state = self.state.lock();
        state.check_usable()?;
        let half_full = is_half_full(&state).then_some(state.active.segment.number);
        drop(state);
        if half_full.is_none() { Ok(false) } else { self.prepare_after(half_full) }
    }

    /// Creates the next segment, unless it exists or the active segment is not `expected`.
    fn prepare_after(&self, expected: Option<u32>) -> Result<bool> {
        let previous = self.state.lock().active.segment.capacity;
        let mut next = self.next.lock();
        // Stable while `next` is held.
        let active = self.active_number.load(Ordering::Acquire);
        if !next.is_empty() || expected.is_some_and(|expected| expected != active) {
            return Ok(false);
        }
        match self.make_after(active, self.bytes_after(previous), 0) {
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

/// Poisons the writer after a failed write, rename or sync. Running out of space or file handles is
/// recoverable.
fn poison_unless_clean<V: Vfs>(state: &mut State<V>, e: &Error) {
    if let Error::Io { source, .. } = e
        && matches!(IoOp::of(e), Some(IoOp::Sync | IoOp::SyncLogDir | IoOp::Write | IoOp::Rename))
        && source.kind != IoErrorKind::NoSpace
        && !e.can_be_undone()
    {
        state.dead.get_or_insert_with(|| e.clone());
    }
}
