//! The log's space: how much is left, the segments that are prepared ahead, and those that are released.

use super::BatchLog;
use crate::error::Result;
use crate::sync::Ordering;
use crate::vfs::Vfs;

impl<V: Vfs> BatchLog<V> {
    /// Is it time for [`BatchLog::prepare_next`]: is the active segment half full, and no next one there?
    pub fn wants_next(&self) -> bool {
        self.tail.wants_next()
    }

    /// Whether [`BatchLog::populate`] has work.
    pub(crate) fn wants_pages(&self) -> bool {
        let state = self.tail.state();
        state.active.segment.pages_due(state.active.end).is_some()
    }

    /// Background step: faults in the pages that the next appends will store to, without blocking them.
    pub(crate) fn populate(&self) {
        let active = self.tail.state().active.clone();
        active.segment.populate(active.end);
    }

    /// Bytes left in the active segment.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.tail.state().free_bytes()
    }

    /// Size of the next segment in bytes.
    pub(crate) fn next_bytes(&self) -> u64 {
        self.tail.bytes_after(self.tail.state().active.segment.capacity)
    }

    /// As [`BatchLog::next_bytes`], but 0 if that segment exists already.
    pub(crate) fn unallocated_next_bytes(&self) -> u64 {
        if self.tail.has_next() { 0 } else { self.next_bytes() }
    }

    /// The largest segment that the disk has space for.
    #[inline]
    pub(crate) fn size_limit(&self) -> u64 {
        self.tail.size_limit.load(Ordering::Relaxed)
    }

    pub(crate) fn set_size_limit(&self, bytes: u64) {
        self.tail.set_size_limit(bytes);
    }

    /// The size of all files, including preallocated and spare ones.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.tail.file_bytes()
    }

    /// The space that the log takes on the disk.
    pub(crate) fn occupied_bytes(&self) -> u64 {
        let state = self.tail.state();
        if state.active.segment.is_sparse {
            return state.infos().map(|info| info.end).sum();
        }
        drop(state);
        self.file_bytes()
    }

    /// The size of the records that a recovery would write again; `None` if overwrites need no space.
    pub(crate) fn bytes_to_rewrite(&self) -> Option<u64> {
        let durable = self.durable();
        let state = self.tail.state();
        let open =
            state.rotated.iter().chain([&state.active]).filter(|s| s.segment.number >= durable.segment);
        let bytes = open.map(|s| s.end).sum::<u64>().saturating_sub(durable.offset);
        (!state.active.segment.overwrites_in_place()).then_some(bytes)
    }

    /// Deletes unused files and continues in a small segment, so that the large ones can be released.
    pub(crate) fn restart(&self, bytes_max: u64) -> Result<()> {
        let mut state = self.tail.state();
        let record_no = state.record_no;
        let restarted = self.tail.restart(&mut state, record_no, bytes_max);
        *self.end.lock() = state.end();
        restarted
    }

    /// Continues in a file that never held a record, and returns its segment number. No earlier file is
    /// recycled.
    pub(crate) fn continue_in_new_file(&self) -> Result<u32> {
        let _no_release = self.releasing.lock();
        let mut state = self.tail.state();
        let record_no = state.record_no;
        let continued = self.tail.continue_in_new_file(&mut state, record_no);
        *self.end.lock() = state.end();
        continued.map(|()| state.end().segment)
    }

    /// Whether the active segment is in its last quarter and no segment is preallocated.
    pub(crate) fn is_running_out(&self) -> bool {
        self.tail.is_running_out()
    }

    /// Whether the active segment is in its last eighth.
    pub(crate) fn is_in_last_eighth(&self) -> bool {
        self.tail.is_in_last_eighth()
    }

    /// Deletes the preallocated segment, if any.
    pub(crate) fn drop_next(&self) {
        self.tail.drop_next(&mut self.tail.state(), 0);
    }

    /// Deletes the released segments that were kept for reuse. Returns whether there were any.
    pub(crate) fn drop_spares(&self) -> Result<bool> {
        self.tail.drop_spares()
    }

    /// Preallocates the next segment, off the append path. Returns false if it already exists.
    ///
    /// # Errors
    /// I/O errors. The log stays usable after a full disk.
    pub fn prepare_next(&self) -> Result<bool> {
        self.tail.prepare_next()
    }

    /// As [`BatchLog::prepare_next`], if [`BatchLog::wants_next`] still holds.
    pub(crate) fn prepare_next_if_wanted(&self) -> Result<bool> {
        self.tail.prepare_next_if_wanted()
    }

    /// Deletes the segments before `segment`, except the active one. Returns their bytes. Syncs go on
    /// meanwhile, unless a segment was never synced. A log that syncs often keeps up to two of the files for
    /// reuse.
    ///
    /// # Errors
    /// I/O errors. Another call can delete the remaining segments.
    pub fn release_below(&self, segment: u32) -> Result<u64> {
        let _one_at_a_time = self.releasing.lock();
        let first = self.tail.state().first_number();
        let removed = self.tail.release_sealed_below(segment).and_then(|sealed| {
            let is_done = self.tail.state().first_number() >= segment.min(self.end().segment);
            Ok(sealed + if is_done { 0 } else { self.tail.release_below(segment)? })
        });
        // Some segments may have been deleted even on error. Their numbers are consecutive.
        let mut state = self.tail.state();
        let now_first = state.first_number();
        state.tally.forget_below(now_first);
        state.seqs.forget_below(now_first);
        drop(state);
        self.segments_removed.fetch_add(u64::from(now_first.saturating_sub(first)), Ordering::Relaxed);
        removed
    }

    /// Segments that were removed since the log was opened.
    pub fn segments_removed(&self) -> u64 {
        self.segments_removed.load(Ordering::Relaxed)
    }
}
