//! Typed records: Raft and application records that share the WAL with write batches.
//!
//! Callable from any thread. A typed record is a section of a WAL record, with a kind, a group and an opaque
//! payload. Invariants:
//! 1. It is ordered with logged commits but consumes no seq. A record without operations carries a seq that
//!    is above those of earlier records, and not above those of later ones.
//! 2. A batch reaches a table only after the typed records that were logged with it or before it are durable.
//! 3. Retention follows the rules in `raft.rs`.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::envelope::{
    GROUP_MAX, SECTION_BATCH, SECTION_COPIES, SECTION_RAFT_ENTRIES, SECTION_RAFT_SNAPSHOT,
    SECTION_RAFT_STATE, SECTION_USER, Sections,
};
use nokv_formats::manifest::RaftPointer;

use crate::engine::state::is_transient;
use crate::engine::writes::check_seqs;
use crate::engine::{Appending, Commit, Engine, Member, Ticket, WAL_DIR};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::manifest::ManifestState;
use crate::vfs::Vfs;
use crate::wal::{
    Appended, BatchLogConfig, BatchLogRecord, Position, RecordCounts, RecoverFrom, Section, replay_read_only,
};
use crate::write::WriteBatch;

/// The kind of a typed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// Entries of a Raft group.
    RaftEntries,
    /// Hard state of a Raft group.
    RaftState,
    /// Snapshot mark of a Raft group.
    RaftSnapshot,
    /// A kind of the user's own, from 128 on.
    Other(u8),
}

impl RecordKind {
    /// Its number in the log.
    pub const fn tag(self) -> u8 {
        match self {
            Self::RaftEntries => SECTION_RAFT_ENTRIES,
            Self::RaftState => SECTION_RAFT_STATE,
            Self::RaftSnapshot => SECTION_RAFT_SNAPSHOT,
            Self::Other(tag) => tag,
        }
    }

    /// The kind with this number; `None` for the engine's own sections.
    pub const fn of(tag: u8) -> Option<Self> {
        match tag {
            SECTION_RAFT_ENTRIES => Some(Self::RaftEntries),
            SECTION_RAFT_STATE => Some(Self::RaftState),
            SECTION_RAFT_SNAPSHOT => Some(Self::RaftSnapshot),
            SECTION_USER.. => Some(Self::Other(tag)),
            _ => None,
        }
    }
}

/// A memtable is sealed when the log has this many segments since its first batch.
const MEMTABLE_WAL_SEGMENTS_MAX: u32 = 4;

/// A typed record to append.
#[derive(Debug, Clone, Copy)]
pub struct TypedSection<'a> {
    /// The kind of a typed record.
    pub kind: RecordKind,
    /// The group id, below 2^56.
    pub group: u64,
    /// Its bytes.
    pub bytes: &'a [u8],
}

/// A segment of the log, with what it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalSegment {
    /// Its number.
    pub number: u32,
    /// Bytes of its header and records.
    pub bytes: u64,
    /// Bytes of its file.
    pub file_bytes: u64,
    /// Is it sealed?
    pub sealed: bool,
    /// Record counts. Zero for a segment that was below the floor at open.
    pub counts: RecordCounts,
}

/// Visitor for one group's typed records: kind, WAL record position, payload.
pub type TypedVisit<'v> = &'v mut dyn FnMut(RecordKind, Position, &[u8]) -> Result<()>;

/// Visitor for all typed records: group, kind, WAL record position, payload.
pub type GroupsVisit<'v> = &'v mut dyn FnMut(u64, RecordKind, Position, &[u8]) -> Result<()>;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Appends `sections` as one atomic WAL record. It survives a process crash on return, and a power
    /// failure after [`Engine::sync_log_to`] its end.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an invalid kind or group; [`Error::BatchTooLarge`]; a disk-full error,
    /// which has no effect; otherwise [`Error::OutcomeUnknown`], and the database becomes read-only.
    pub fn append_typed(&self, sections: &[TypedSection<'_>]) -> Result<Appended> {
        self.check_sections(sections, 0)?;
        if sections.is_empty() {
            return Err(Error::InvalidArgument("a log record without sections".to_string()));
        }
        let pieces: Vec<_> = sections.iter().map(|s| [s.bytes]).collect();
        self.health.check_writable()?;
        self.prepare_segment_for(sections)?;
        let appending = self.appending.lock();
        self.health.check_writable()?;
        let appended = self.append_sections(&appending, &to_sections(sections, &pieces))?;
        drop(appending);
        self.bound_log(&mut self.commit.lock(), appended.end.segment)?;
        Ok(appended)
    }

    /// Creates the next segment of the log if `sections` may need it. That takes syncs, for which other
    /// writers to the log would wait if it happened during the append.
    fn prepare_segment_for(&self, sections: &[TypedSection<'_>]) -> Result<()> {
        /// More than the framing of a record, or of one of its sections.
        const FRAMING_BYTES: u64 = 64;
        let bytes = sections.iter().fold(FRAMING_BYTES, |sum, s| sum + FRAMING_BYTES + s.bytes.len() as u64);
        let Some(batch_log) = self.wal.log().filter(|log| log.free_bytes() < bytes) else {
            return Ok(());
        };
        match batch_log.prepare_next() {
            // The append reports a full disk, if it does need the segment.
            Err(error) if !is_transient(&error) => {
                self.health.poison(&error);
                Err(Error::OutcomeUnknown(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Seals a slowly filling memtable so that it does not pin an unbounded number of WAL segments.
    fn bound_log(&self, commit: &mut Commit<I>, end: u32) -> Result<()> {
        let is_untouched = commit.next_seq == commit.active.first_seq();
        if is_untouched || end.saturating_sub(commit.active.wal_segment()) < MEMTABLE_WAL_SEGMENTS_MAX {
            return Ok(());
        }
        match self.rotate_locked(commit) {
            Ok(()) => self.signals.work_ready(),
            // The flush queue is full. A later append retries.
            Err(Error::Busy(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// [`Engine::log`] for one batch, with `sections` in the same log record: all of it is there after a
    /// crash, or nothing. Returns where the record starts.
    ///
    /// # Errors
    /// As [`Engine::log`] and [`Engine::append_typed`]; nothing was logged then.
    pub fn log_with_sections(
        &self,
        batch: &WriteBatch,
        sections: &[TypedSection<'_>],
    ) -> Result<(Ticket<I>, Position)> {
        self.check_sections(sections, batch.bytes())?;
        let pieces: Vec<_> = sections.iter().map(|s| [s.bytes]).collect();
        let mut member = Member { batch, disable_wal: false, outcome: None };
        let logged = {
            let _appending = self.appending.lock();
            let mut commit = self.commit.lock();
            let group = core::slice::from_mut(&mut member);
            self.log_locked(&mut commit, group, &to_sections(sections, &pieces))?
        };
        match (member.outcome, logged) {
            (Some(Ok(ticket)), Some(logged)) => Ok((ticket, logged.start)),
            (Some(Err(error)), _) => Err(error),
            _ => Err(Error::Busy("the write was not accepted")),
        }
    }

    fn check_sections(&self, sections: &[TypedSection<'_>], other_bytes: usize) -> Result<()> {
        for section in sections {
            if section.group > GROUP_MAX {
                return Err(Error::InvalidArgument("a group id must be below 2^56".to_string()));
            }
            if RecordKind::of(section.kind.tag()).is_none() {
                return Err(Error::InvalidArgument("a custom record kind must be 128 to 255".to_string()));
            }
        }
        let bytes = sections.iter().fold(other_bytes, |sum, s| sum.saturating_add(s.bytes.len()));
        if bytes > self.options.memtable_bytes {
            return Err(Error::BatchTooLarge {
                bytes: bytes as u64,
                count: sections.len() as u64,
                limit: self.options.memtable_bytes as u64,
            });
        }
        Ok(())
    }

    /// Appends a record without operations. Writes that bypass the WAL go on meanwhile.
    pub(in crate::engine) fn append_sections(
        &self,
        _: &Appending,
        sections: &[Section<'_>],
    ) -> Result<Appended> {
        let batch_log = self.wal.log().ok_or(Error::Closed)?;
        let next_seq = self.commit.lock().next_seq;
        check_seqs(next_seq)?;
        let appended = self.retry_with_reserve(|| batch_log.append(next_seq, sections));
        appended.inspect(|appended| self.note_appended(batch_log, *appended)).map_err(|error| {
            if is_transient(&error) {
                self.note_write_error(&error, 0);
                return error;
            }
            self.health.poison(&error);
            Error::OutcomeUnknown(error.to_string())
        })
    }

    /// Syncs the WAL up to `end`, and the values it points to.
    ///
    /// # Errors
    /// As [`Engine::sync`].
    pub fn sync_log_to(&self, end: Position) -> Result<()> {
        self.health.check_writable()?;
        match self.wal.log() {
            Some(batch_log) if batch_log.durable() < end => self.sync_log(),
            _ => Ok(()),
        }
    }

    /// Syncs typed records before a table is installed. Otherwise a power failure could keep a batch but lose
    /// the typed records logged with or before it.
    pub(crate) fn sync_typed(&self) -> Result<()> {
        match self.wal.log() {
            Some(batch_log) if batch_log.has_groups() => self.sync_log(),
            _ => Ok(()),
        }
    }

    /// Visits the retained records of `group` in order.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for a corrupt WAL; errors from `visit`; I/O errors.
    pub fn replay_group(&self, group: u64, visit: TypedVisit<'_>) -> Result<()> {
        self.replay_typed(Some(group), &mut |_, kind, at, bytes| visit(kind, at, bytes))
    }

    /// Like [`Engine::replay_group`] for all groups, in a single pass in WAL order.
    ///
    /// # Errors
    /// As [`Engine::replay_group`].
    pub fn replay_groups(&self, visit: GroupsVisit<'_>) -> Result<()> {
        self.replay_typed(None, visit)
    }

    /// Visits the typed records in a part of one segment: from the WAL record at `from` to the one at offset
    /// `last`. It takes no lock, and ignores Raft pointers.
    ///
    /// # Errors
    /// [`Error::Corrupt`] or an I/O error if the segment is damaged or released; errors from `visit`.
    pub fn read_typed(&self, from: Position, last: u64, visit: GroupsVisit<'_>) -> Result<()> {
        self.wal.log().ok_or(Error::Closed)?.visit_bodies(from, last, &mut |at, body| {
            Sections::new(body).try_for_each(|section| {
                let section = section.map_err(|m| Error::malformed("log record", at.offset, m))?;
                RecordKind::of(section.kind)
                    .map_or(Ok(()), |kind| visit(section.group, kind, at, section.bytes))
            })
        })
    }

    fn replay_typed(&self, only: Option<u64>, visit: GroupsVisit<'_>) -> Result<()> {
        self.health.check_open()?;
        // The lock prevents segment deletion until the snapshot has opened the files.
        let install = self.install.lock();
        let state = install.manifest.state();
        let kept = RetainedRecords::of(state, only);

        if let Some(batch_log) = self.wal.log() {
            let snapshot = batch_log.snapshot(kept.from.segment)?;
            drop(install);
            return snapshot.visit(kept.from, &mut |record| kept.visit(record, visit));
        }

        // A read-only database has no open log, so its files are read directly.
        let floor = state.wal_floor;
        drop(install);
        if floor == 0 {
            return Ok(());
        }
        let config = BatchLogConfig {
            segment_bytes: self.options.wal_segment_bytes / 8 * 8,
            db_id: self.database_id(),
        };
        let recover_from = RecoverFrom { floor_segment: floor, clean_end: None, end_before: None };
        let mut each = |record: BatchLogRecord<'_>| kept.visit(&record, visit);
        replay_read_only(self.fs(), &self.directory.path(WAL_DIR), config, recover_from, &mut each)
            .map(|_| ())
    }

    /// The segments of the log, oldest first, with what they hold. When read-only, those that were replayed;
    /// of all but the last, `bytes` is what the file has.
    pub fn wal_segments(&self) -> Vec<WalSegment> {
        self.wal.segments(&self.directory)
    }

    /// Record counts of the WAL.
    pub fn record_counts(&self) -> RecordCounts {
        self.wal.record_counts()
    }
}

fn to_sections<'a>(sections: &[TypedSection<'a>], pieces: &'a [[&'a [u8]; 1]]) -> Vec<Section<'a>> {
    let both = sections.iter().zip(pieces);
    both.map(|(s, parts)| Section { kind: s.kind.tag(), group: s.group, parts }).collect()
}

/// Selects the typed records that are retained according to the manifest.
pub(in crate::engine) struct RetainedRecords {
    /// Only this group counts.
    only: Option<u64>,
    /// No record before this position is retained.
    pub(in crate::engine) from: Position,
    /// Pointer positions by group.
    pointers: BTreeMap<u64, Position>,
    /// Removal positions, used for groups without a pointer.
    removed: BTreeMap<u64, Position>,
}

impl RetainedRecords {
    /// Selects the retained records of the group `only`, or of all groups.
    pub(in crate::engine) fn of(state: &ManifestState, only: Option<u64>) -> Self {
        let floor = Position::start_of(state.wal_floor);
        let mut kept = Self { only, from: floor, pointers: BTreeMap::new(), removed: BTreeMap::new() };
        let Some(group) = only else {
            let pointers = state.raft.iter();
            kept.pointers = pointers.filter_map(|(group, p)| Some((*group, p.position()?))).collect();
            kept.removed.clone_from(&state.raft_removed);
            return kept;
        };
        let pointer = state.raft.get(&group).and_then(RaftPointer::position);
        let removed = state.raft_removed.get(&group).copied();
        kept.pointers.extend(pointer.map(|at| (group, at)));
        kept.removed.extend(removed.map(|at| (group, at)));
        kept.from = pointer.or(removed).unwrap_or(floor).max(floor);
        kept
    }

    /// Visits the retained typed records of one WAL record.
    ///
    /// Copies are skipped unless the group's pointer references them, since their rewrite never committed.
    /// Hard states are the exception: a copy was the latest state when it was made.
    pub(in crate::engine) fn visit(&self, record: &BatchLogRecord<'_>, visit: GroupsVisit<'_>) -> Result<()> {
        let mut uncounted = None;
        for section in record.sections() {
            let section = section.map_err(|m| Error::malformed("log record", record.start.offset, m))?;
            let group = section.group;
            if section.kind == SECTION_BATCH || self.only.is_some_and(|only| only != group) {
                continue;
            }

            let pointer = self.pointers.get(&group).copied();
            let from = pointer.or_else(|| self.removed.get(&group).copied());
            if from.is_some_and(|from| record.start < from) {
                continue;
            }

            if section.kind == SECTION_COPIES && pointer != Some(record.start) {
                uncounted = Some(group);
            }
            if uncounted == Some(group) && section.kind != SECTION_RAFT_STATE {
                continue;
            }
            if let Some(kind) = RecordKind::of(section.kind) {
                visit(group, kind, record.start, section.bytes)?;
            }
        }
        Ok(())
    }
}
