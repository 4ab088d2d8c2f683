//! Truncation and deletion of a standalone segment.
//!
//! Part of [`SegmentFile`]; see [`super::segment_file`] for the invariants.
//!
//! Truncation has three steps, each synced. First, mark the header active with the new write offset. Second,
//! zero the frame header there; from then on, recovery finds the new end and treats the rest as a torn tail.
//! Third, zero the rest.

use nokv_formats::walfs::{FLAG_ACTIVE, FRAME_HEAD_BYTES, Position, index_file_name};

use super::open::open_surveyed;
use super::segment_file::{SegmentFile, State, lock_path};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::wal::survey::{SegmentInfo, list_segments, survey_segment};
use crate::wal::tail::{Rotated, remove_segment};

impl<V: Vfs> SegmentFile<V> {
    /// Durably removes the records after `log_index`. A sealed segment that loses records becomes writable
    /// again.
    ///
    /// # Errors
    /// [`Error::IndexTruncated`] and [`Error::IndexNotYet`] if the segment has no such record,
    /// [`Error::ReadersBehind`]: these change nothing. A failed write or sync.
    pub fn truncate_to(&self, log_index: u64) -> Result<()> {
        let _one_at_a_time = self.flush.lock();
        let mut state = self.state.lock();
        state.check_usable()?;
        self.writable()?;

        let first = state.info.first_log_index;
        let entries = state.info.entries;
        let last = if first == 0 { 0 } else { first.saturating_add(entries).saturating_sub(1) };
        if first == 0 || entries == 0 || log_index > last {
            return Err(Error::IndexNotYet { index: log_index, last });
        }
        if log_index < first {
            return Err(Error::IndexTruncated { index: log_index, first });
        }
        let keep = log_index - first + 1;
        if keep == entries {
            return Ok(());
        }

        let index = if state.index.is_empty() { self.read_index(&state.info)? } else { state.index.clone() };
        let cut = usize::try_from(keep).ok().and_then(|keep| index.get(keep)).map(|e| e.offset);
        let Some(cut) = cut else { return Err(Error::IndexMissing { index: log_index }) };

        // ORDER: begin the epoch first, so that no reader advances past the cut after the check.
        self.readers.begin_epoch();
        if let Some((segment, readers)) = self.readers.behind(Position { segment: self.number, offset: cut })
        {
            return Err(Error::ReadersBehind { segment, readers });
        }

        let done = self.cut(&mut state, cut, keep);
        if let Err(e) = &done {
            state.dead = Some(e.clone());
            return done;
        }
        state.index = index;
        state.index.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        Ok(())
    }

    fn cut(&self, state: &mut State<V>, cut: u64, keep: u64) -> Result<()> {
        let mut open = match state.open.take() {
            Some(open) => open,
            None => self.reopen(&state.info)?,
        };
        let segment = &open.segment;
        segment.update_header(|h| (h.flags, h.write_offset, h.entry_count) = (FLAG_ACTIVE, cut, keep))?;
        segment.flush_header()?;
        // ORDER: see the module.
        segment.store(cut, &[0; FRAME_HEAD_BYTES])?;
        segment.sync_all(cut)?;
        segment.zero_from(cut)?;
        open.end = cut;
        open.entries = keep;
        state.info = open.info();
        state.header = open.segment.header();
        state.open = Some(open);
        state.sealed_in_memory = false;
        Ok(())
    }

    /// Reopens a sealed segment for writing.
    fn reopen(&self, info: &SegmentInfo) -> Result<Rotated<V>> {
        let index = join(&self.config.dir, &index_file_name(self.number, &self.config.ext));
        match self.fs.unlink(&index) {
            Err(e) if e.kind != IoErrorKind::NotFound => {
                return Err(Error::io(IoOp::Unlink.name(), index, e));
            }
            _ => {}
        }
        self.fs.sync_dir(&self.config.dir).at(IoOp::SyncLogDir.name(), &self.config.dir)?;
        let files = list_segments(&self.fs, &self.config.dir, &self.config.ext)?;
        let file = files.into_iter().find(|f| f.number == self.number);
        let file = file.ok_or_else(|| Error::missing(&self.path, "the file of a segment is missing"))?;
        let surveyed = survey_segment(&self.fs, &file, false)?;
        if surveyed.end != info.end || surveyed.damage.is_some() {
            return Err(Error::corrupt(
                &self.path,
                surveyed.end,
                "expected records up to the header's write offset",
            ));
        }
        open_surveyed(&self.fs, &self.config, &surveyed)
    }

    /// Removes the files once the last reader has left: now, if there is none. Returns whether they are gone.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn mark_for_deletion(&self) -> Result<bool> {
        self.writable()?;
        self.state.lock().delete_pending = true;
        self.remove_if_pending()
    }

    /// Removes the segment and its index, durably. Its readers keep their file.
    ///
    /// # Errors
    /// [`Error::ReadersBehind`] if it has readers; I/O errors.
    pub fn remove(&self) -> Result<()> {
        match self.readers.count() {
            0 => self.mark_for_deletion().map(|_| ()),
            readers => Err(Error::ReadersBehind { segment: self.number, readers }),
        }
    }

    pub(super) fn remove_if_pending(&self) -> Result<bool> {
        {
            let mut state = self.state.lock();
            if !state.delete_pending || state.removed || self.readers.count() != 0 {
                return Ok(state.removed);
            }
            state.removed = true;
            state.open = None;
        }
        let removed = remove_segment(&self.fs, &self.config.dir, &self.config.ext, self.number);
        if let Err(e) = removed {
            self.state.lock().removed = false;
            return Err(e);
        }
        if self.lock.lock().take().is_some() {
            // A leftover lock file is harmless.
            let _ = self.fs.unlink(&lock_path(&self.path));
        }
        Ok(true)
    }
}
