//! Atomic, durable truncation of a log's suffix.
//!
//! Implements [`Log::truncate_after`]. Opening completes an interrupted truncation ([`finish`],
//! [`apply_in_memory`]).
//!
//! Order of the steps; each is durable before the next:
//! a. what stays is synced; the truncation point is checked to be a boundary     nothing changed
//! b. `walfs.truncate` gets its name: temporary file, sync, rename, sync of the directory
//! c. segments after the cut are removed, the newest first
//! d. the segment of the cut: index file removed, header active again, zeros after the cut
//! e. `walfs.truncate` is removed
//!
//! | crash after | the next open finds |
//! |---|---|
//! | a, or inside b | the old log; or the new one, if the rename reached the disk |
//! | b, c, d | `walfs.truncate`: repeats c to e, which are idempotent; readers see the new log |
//! | e | the new log, or as after d |
//!
//! The append lock is held from b to e. A failure before b changes nothing; a later one poisons the log until
//! it is reopened.

use alloc::vec::Vec;
use core::cell::Cell;

use nokv_formats::walfs::{
    FLAG_ACTIVE, HEADER_BYTES, Position, Scanner, TRUNCATION_FILE_NAME, Truncation, index_file_name,
};
use nokv_formats::walfs::{Found, SegmentHeader};

use super::log::Log;
use super::open::{fresh, open_surveyed};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::planted::{self, Bug};
use crate::sync::Ordering;
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::wal::survey::{SegmentInfo, Surveyed, list_segments, read_segment, survey_segment};
use crate::wal::tail::{Config, Rotated, State, Tail, remove_segment, write_temporary};

impl<V: Vfs> Log<V> {
    /// Durably removes everything after the newest record with an index of at most `log_index`, and returns
    /// the new end. 0 empties the log and restarts at segment 1.
    ///
    /// Nothing is removed if no record has a higher index. After a crash the log is the old or the new one,
    /// whole.
    ///
    /// # Errors
    /// [`Error::IndexTruncated`] if the records up to `log_index` were already removed, and
    /// [`Error::ReadersBehind`] if a reader is past the new end; neither changes anything. An I/O error may
    /// poison the log until it is reopened.
    pub fn truncate_after(&self, log_index: u64) -> Result<Position> {
        let tail = self.tail()?;
        let last_kept = Cell::new(Position::NIL);
        tail.truncate(
            |state| {
                let truncation = self.plan(state, log_index, &last_kept)?;
                if let Some(truncation) = &truncation {
                    // From here on, a reader must revalidate before advancing, which blocks on the state
                    // lock.
                    self.readers.begin_epoch();
                    let end = new_end(truncation);
                    if let Some((segment, readers)) = self.readers.behind(end) {
                        return Err(Error::ReadersBehind { segment, readers });
                    }
                }
                Ok(truncation)
            },
            |end| self.invalidate_after(log_index, end, last_kept.get()),
        )
    }

    /// Finds the truncation point, if any, and stores the fallback commit position in `last_kept`.
    fn plan(
        &self,
        state: &State<V>,
        log_index: u64,
        last_kept: &Cell<Position>,
    ) -> Result<Option<Truncation>> {
        if log_index == 0 {
            return Ok(Some(Truncation::Reset));
        }

        let spans = super::lookup::spans(state.infos());
        let Some((first, last)) = super::lookup::bounds_of(&spans) else { return Ok(None) };
        let holds_last = spans.last().map_or(0, |span| span.info.number);
        let nothing_behind = || state.infos().all(|info| info.number <= holds_last || info.entries == 0);
        if log_index > last || (log_index == last && nothing_behind()) {
            return Ok(None);
        }
        if log_index.saturating_add(1) < first {
            return Err(Error::IndexTruncated { index: log_index, first });
        }

        let Some(span) = spans.iter().rev().find(|span| span.first <= log_index) else {
            // Remove all indexed records, including superseded ones.
            let first = state.infos().find(|info| info.first_log_index != 0 && info.entries != 0);
            let segment = first.map_or(1, |info| info.number);
            return Ok(Some(Truncation::Cut { end: Position::start_of(segment), entries: 0 }));
        };

        // An index in a gap keeps all of the segment before the gap.
        let entries = (log_index.min(span.last) - span.info.first_log_index).saturating_add(1);
        let end = self.end_of_record(&span.info, entries)?;
        if self.committed() >= end {
            last_kept.set(self.end_of_record(&span.info, entries - 1)?);
        }
        Ok(Some(Truncation::Cut { end, entries }))
    }

    /// Where the first `entries` records of a segment end.
    fn end_of_record(&self, info: &SegmentInfo, entries: u64) -> Result<Position> {
        if entries == 0 {
            return Ok(Position::start_of(info.number));
        }
        if entries == info.entries {
            return Ok(Position { segment: info.number, offset: info.end });
        }
        let offset = self
            .index_entries_of(info)?
            .get(usize::try_from(entries).unwrap_or(usize::MAX))
            .map(|e| e.offset);
        offset.map(|offset| Position { segment: info.number, offset }).ok_or_else(|| {
            Error::corrupt(
                self.segment_path(info.number),
                info.end,
                "the segment has fewer records than expected",
            )
        })
    }

    /// Invalidates cached state for records after `end`.
    fn invalidate_after(&self, log_index: u64, end: Position, last_kept: Position) {
        if log_index == 0 {
            self.positions.clear();
        } else {
            self.positions.delete_range(log_index.saturating_add(1), u64::MAX);
        }
        *self.last_read.lock() = None;
        *self.last_index.lock() = None;
        self.queue.lock().retain(|segment| *segment < end.segment);
        self.announced.store(end.segment, Ordering::Release);
        // The truncated segment is active again, and later segment numbers will be reused.
        self.cleared_to.fetch_min(end.segment.saturating_sub(1), Ordering::AcqRel);
        self.readers.lower_floor(end.segment);
        let mut committed = self.committed.lock();
        if *committed >= end {
            *committed = last_kept;
        }
    }
}

fn new_end(truncation: &Truncation) -> Position {
    match truncation {
        Truncation::Reset => Position::start_of(1),
        Truncation::Cut { end, .. } => *end,
    }
}

impl<V: Vfs> Tail<V> {
    /// Runs `plan` and applies its truncation with appends and syncs blocked. Calls `done` with the new end
    /// before appends resume.
    pub fn truncate(
        &self,
        plan: impl FnOnce(&State<V>) -> Result<Option<Truncation>>,
        done: impl FnOnce(Position),
    ) -> Result<Position> {
        let _one_at_a_time = self.flush.lock();
        // Appends can rotate during the flush, so repeat until no unsealed segment is left before the active
        // one.
        let mut state = loop {
            self.flush_to_end(false)?;
            let state = self.state.lock();
            state.check_usable()?;
            if state.rotated.is_empty() {
                break state;
            }
        };

        let Some(truncation) = plan(&state)? else { return Ok(state.end()) };
        check(&self.fs, &self.config, &truncation)?;

        let mut next = self.next.lock();
        decide(&self.fs, &self.config.dir, &truncation).map_err(|failed| match failed {
            MarkerFailure::Unchanged(e) => e,
            MarkerFailure::Unknown(e) => {
                state.kill(&e);
                e
            }
        })?;

        // The preallocated segments lie after the cut, so `finish` removes their files.
        next.clear();
        let active = finish(&self.fs, &self.config, &truncation).inspect_err(|e| state.kill(e))?;

        let number = active.segment.number;
        self.active_number.store(number, Ordering::Release);
        match truncation {
            Truncation::Reset => state.settled.clear(),
            Truncation::Cut { .. } => state.settled.retain(|info| info.number < number),
        }
        state.active = active;
        let end = state.end();
        *self.durable.lock() = end;
        done(end);
        Ok(end)
    }
}

/// The outcome of a failure in step b.
enum MarkerFailure {
    /// The temporary file was not made: the log is as it was.
    Unchanged(Error),
    /// The next open may find the truncation.
    Unknown(Error),
}

/// Checks that the truncation point is a record boundary.
fn check<V: Vfs>(fs: &V, config: &Config, truncation: &Truncation) -> Result<()> {
    let Truncation::Cut { end, entries } = truncation else { return Ok(()) };
    let path = join(&config.dir, &nokv_formats::walfs::segment_file_name(end.segment, &config.ext));
    let mut bytes = Vec::new();
    read_segment(fs, &path, &mut bytes)?;
    let mut scanner = Scanner::new(&bytes);
    let mut count = 0;
    while (scanner.offset() as u64) < end.offset {
        match scanner.step() {
            Found::Record(_) => count += 1,
            _ => {
                return Err(Error::corrupt(
                    path,
                    scanner.offset() as u64,
                    "expected a record before the truncation point",
                ));
            }
        }
    }
    if scanner.offset() as u64 != end.offset || count != *entries {
        return Err(Error::corrupt(path, end.offset, "expected a record boundary at the truncation point"));
    }
    Ok(())
}

/// Step b: persists the truncation intent.
fn decide<V: Vfs>(fs: &V, dir: &str, truncation: &Truncation) -> core::result::Result<(), MarkerFailure> {
    if planted::is(Bug::CutNotDecided) {
        return Ok(());
    }
    let path = join(dir, TRUNCATION_FILE_NAME);
    let temporary = write_temporary(fs, &path, &truncation.to_bytes()).map_err(MarkerFailure::Unchanged)?;
    let named = fs.rename(&temporary, &path).at(IoOp::Rename.name(), &path);
    named.and_then(|()| fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)).map_err(MarkerFailure::Unknown)
}

/// Reads the intent of an interrupted truncation, if any.
pub(crate) fn pending<V: Vfs>(fs: &V, dir: &str) -> Result<Option<Truncation>> {
    let path = join(dir, TRUNCATION_FILE_NAME);
    let mut bytes = Vec::new();
    match read_segment(fs, &path, &mut bytes) {
        Ok(()) => {}
        Err(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    }
    Truncation::decode(&bytes).map(Some).map_err(|m| Error::malformed(path, 0, m))
}

/// Completes a truncation with steps c to e. Idempotent. Returns the active segment.
pub(crate) fn finish<V: Vfs>(fs: &V, config: &Config, truncation: &Truncation) -> Result<Rotated<V>> {
    let keep = match truncation {
        Truncation::Reset => 0,
        Truncation::Cut { end, .. } => {
            check(fs, config, truncation)?;
            end.segment
        }
    };

    let mut found = list_segments(fs, &config.dir, &config.ext)?;
    // ORDER: delete newest first, each durably, so that a prefix of the log always remains.
    while let Some(last) = found.pop_if(|f| f.number > keep) {
        remove_segment(fs, &config.dir, &config.ext, last.number)?;
    }

    let active = match truncation {
        Truncation::Reset => fresh(config.create_segment(fs, 1, 0)?),
        Truncation::Cut { end, .. } => {
            let file = found.pop().filter(|f| f.number == end.segment).ok_or_else(|| {
                let path = join(&config.dir, TRUNCATION_FILE_NAME);
                Error::missing(path, alloc::format!("segment {} is missing", end.segment))
            })?;
            let index = join(&config.dir, &index_file_name(end.segment, &config.ext));
            match fs.unlink(&index) {
                Err(e) if e.kind != IoErrorKind::NotFound => {
                    return Err(Error::io(IoOp::Unlink.name(), index, e));
                }
                _ => {}
            }
            let mut surveyed = survey_segment(fs, &file, false)?;
            cut_view(&mut surveyed, truncation);
            open_surveyed(fs, config, &surveyed)?
        }
    };

    let path = join(&config.dir, TRUNCATION_FILE_NAME);
    match fs.unlink(&path) {
        Err(e) if e.kind != IoErrorKind::NotFound => return Err(Error::io(IoOp::Unlink.name(), path, e)),
        _ => {}
    }
    fs.sync_dir(&config.dir).at(IoOp::SyncLogDir.name(), &config.dir)?;
    Ok(active)
}

/// Makes `surveyed` look as if the truncation were finished.
pub(crate) fn apply_in_memory(surveyed: &mut Vec<Surveyed>, truncation: &Truncation) {
    match truncation {
        Truncation::Reset => surveyed.clear(),
        Truncation::Cut { end, .. } => {
            surveyed.retain(|s| s.number <= end.segment);
            if let Some(last) = surveyed.last_mut().filter(|s| s.number == end.segment) {
                cut_view(last, truncation);
            }
        }
    }
}

fn cut_view(s: &mut Surveyed, truncation: &Truncation) {
    let Truncation::Cut { end, entries } = truncation else { return };
    // A segment that ends earlier is corrupt and must still be reported.
    if s.end >= end.offset {
        s.end = end.offset;
        s.entries = *entries;
        s.damage = None;
        s.header = s.header.map(|h| SegmentHeader {
            flags: FLAG_ACTIVE,
            write_offset: end.offset.max(HEADER_BYTES as u64),
            entry_count: *entries,
            ..h
        });
    }
}
