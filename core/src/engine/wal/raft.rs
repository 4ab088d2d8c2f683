//! Raft log pointers and WAL retention for Raft groups.
//!
//! Called by the host. Invariants:
//! 1. The WAL retains a group's records from its pointer on. Without a pointer, it retains all unreleased
//!    records. For a removed group, it retains none from before the removal.
//! 2. A pointer becomes durable only after the WAL position it references and the writes it marks as applied.
//!    Writes that bypassed the WAL are flushed first, also before a group is removed.
//! 3. A group's latest hard state, which holds its vote, is retained wherever the pointer moves.
//!
//! | step of setting a pointer | crash after it leaves |
//! |---|---|
//! | a. log synced; memtables flushed, if they hold writes without a log record | the old pointer; records before the new one are still there |
//! | b. latest hard state appended again if it precedes the pointer; log synced | the same, and that state twice |
//! | c. manifest edit {pointer, log floor} | the new pointer |
//! | d. log segments below the floor unlinked | the same |
//!
//! Rewriting a group's records forward, so that a group that lags does not pin the log:
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. live records appended as one batch, marked as copies | the old pointer; replay skips unreferenced copies |
//! | b. log synced | the same |
//! | c. manifest edit {pointer to the copies, log floor} | the new pointer |
//! | d. log segments below the floor unlinked | the same |
//!
//! Releasing all groups' typed records before a position ([`Engine::release_typed_before`]), for a store that
//! tracks retention itself:
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. records marked as released in memory | all records |
//! | b. manifest edit {log floor}, if a segment is free | records of the segments from the floor on |
//! | c. log segments below the floor unlinked, or left to the watchdog | the same |

use alloc::vec::Vec;

use nokv_formats::envelope::{SECTION_COPIES, SECTION_RAFT_STATE, Sections};
use nokv_formats::manifest::{Edit, RaftPointer};

use crate::engine::wal::typed::RetainedRecords;
use crate::engine::{Engine, Install, RecordKind};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::manifest::ManifestState;
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::sync::Arc;
use crate::vfs::Vfs;
use crate::wal::{Position, Section};

/// Most bytes that [`Engine::rewrite_forward`] copies at once. A group with more takes a snapshot instead.
pub const REWRITE_BYTES_MAX: usize = 64 << 20;
/// Maximum attempts of a rewrite that races with appends to the group.
const REWRITE_TRIES: usize = 4;

/// A group's pointer position, and the position of its last removal.
type GroupPositions = (Option<Position>, Option<Position>);

fn positions_of(state: &ManifestState, group: u64) -> GroupPositions {
    (state.raft.get(&group).and_then(RaftPointer::position), state.raft_removed.get(&group).copied())
}

/// The live records of a group.
#[derive(Default)]
struct Live {
    records: Vec<(RecordKind, Vec<u8>)>,
    bytes: usize,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The pointers of all Raft groups, by group.
    pub fn raft_pointers(&self) -> Vec<RaftPointer> {
        self.catalog.raft_pointers()
    }

    /// Durably sets a Raft group's pointer. First syncs the WAL and, unless only the commit index changed,
    /// flushes writes that bypassed it. The group's latest hard state is always retained.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the pointer moves back or its position is not in the WAL;
    /// [`Error::Busy`] if another thread is flushing; sync, flush and manifest errors.
    pub fn set_raft_pointer(&self, pointer: RaftPointer) -> Result<()> {
        self.health.check_writable()?;
        // ORDER: the referenced records and the applied writes are durable before the pointer.
        self.sync_log()?;
        let old = self.catalog.raft_pointer(pointer.group);
        let old = old.unwrap_or(RaftPointer { group: pointer.group, ..RaftPointer::default() });
        if (RaftPointer { committed: pointer.committed, ..old }) != pointer {
            self.flush_unlogged()?;
        }
        let mut install = self.install.lock();
        self.wal.check_position(install.manifest.state(), &pointer)?;
        let edits = Vec::from([Edit::RaftPointer(pointer)]);
        if let Some(at) = pointer.position() {
            self.reappend_hard_state(&install, &edits, pointer.group, at)?;
        }
        self.record_group(&mut install, edits)
    }

    /// Flushes, on the calling thread, all writes without a log record that were made before the call.
    fn flush_unlogged(&self) -> Result<()> {
        let last = self.watermarks.unlogged();
        if self.flushed_seq() >= last {
            return Ok(());
        }
        match self.flush_all() {
            // Another thread has flushed them.
            Err(Error::Busy(_)) if self.flushed_seq() >= last => Ok(()),
            flushed => flushed,
        }
    }

    /// Durably appends the group's latest hard state again if it precedes `at`, up to which `edits` release
    /// the WAL.
    fn reappend_hard_state(
        &self,
        install: &Install<V>,
        edits: &[Edit],
        group: u64,
        at: Position,
    ) -> Result<()> {
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };
        let Some(from) = batch_log.newest_state(group).filter(|from| *from < at) else { return Ok(()) };
        self.check_edits(install, edits)?;

        let body = batch_log.body_at(from)?;
        let mut state = None;
        for section in Sections::new(&body) {
            let section = section.map_err(|m| Error::malformed("log record", from.offset, m))?;
            if (section.kind, section.group) == (SECTION_RAFT_STATE, group) {
                state = Some(section.bytes);
            }
        }
        let Some(state) = state else { return Ok(()) };

        let appending = self.appending.lock();
        // A hard state appended in the meantime is newer and already follows `at`.
        if batch_log.newest_state(group) == Some(from) {
            let section = Section { kind: SECTION_RAFT_STATE, group, parts: &[state] };
            self.append_sections(&appending, &[section])?;
        }
        drop(appending);

        // ORDER: the vote's copy is durable before the pointer releases the original.
        self.sync_log()
    }

    /// Removes a Raft group's pointer and releases its WAL records. The id may be reused. Earlier writes,
    /// including any tombstone for the group, are made durable first.
    ///
    /// # Errors
    /// As [`Engine::set_raft_pointer`].
    pub fn remove_raft_group(&self, group: u64) -> Result<()> {
        self.health.check_writable()?;
        self.flush_unlogged()?;
        // ORDER: sync first, so that no record can be appended before the removal position after a crash.
        self.sync_log()?;
        let mut install = self.install.lock();
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };
        let before = batch_log.durable();
        // ORDER: the log forgets the group once the edit is durable: until then its records count for the
        // floor.
        self.record_group(&mut install, Vec::from([Edit::RaftRemove { group, before }]))?;
        batch_log.forget_group(group, before);
        Ok(())
    }

    /// Releases typed records before `at` for all groups without a pointer; pointers still pin the WAL. The
    /// position is not persisted: after a reopen, replay returns whatever the WAL still has, so call this
    /// once after each open. It is cheap unless a segment becomes free.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `at` is past the end of the WAL; manifest and I/O errors.
    pub fn release_typed_before(&self, at: Position) -> Result<()> {
        self.health.check_writable()?;
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };
        if at.segment <= self.wal.typed_from() {
            return Ok(());
        }
        let end = batch_log.end();
        if at > end {
            let text = alloc::format!("the log ends at {end}, before {at}");
            return Err(Error::InvalidArgument(text));
        }
        self.wal.advance_typed_from(at.segment);
        let mut install = self.install.lock();
        let state = install.manifest.state();
        // Keep tracking groups with a pointer: a flush must sync their records before it installs a table.
        let has_pointer = |group| state.raft.get(&group).and_then(RaftPointer::position).is_some();
        batch_log.forget_groups_below(at.segment, |group| !has_pointer(group));
        let floor = self.wal.log_floor(state, self.flush_floor(None));
        if floor > state.wal_floor {
            self.record(&mut install, &[Edit::WalFloor { segment: floor }], true)?;
        }
        // ORDER: delete WAL segments only after the manifest edit that makes them obsolete.
        self.release_log(&install).inspect_err(|error| self.health.poison_if_fatal(error))
    }

    /// Copies the live records of a group to the end of the log and moves its pointer there, so that the
    /// segments which held them can be released. Returns how many were copied. See the module for the order
    /// of writes.
    ///
    /// # Errors
    /// [`Error::Busy`] if the group is written to or its pointer moves all the while: try again.
    /// [`Error::BatchTooLarge`] for more than [`REWRITE_BYTES_MAX`]: let the group take a snapshot. Otherwise as
    /// [`Engine::set_raft_pointer`].
    pub fn rewrite_forward(&self, group: u64) -> Result<u64> {
        self.health.check_writable()?;
        let (positions, at, copied) = self.copy_to_end(group)?;
        // ORDER: the copies are durable before the pointer that references them.
        self.sync_log()?;
        let mut install = self.install.lock();
        let state = install.manifest.state();
        if positions_of(state, group) != positions {
            return Err(Error::Busy("the Raft group's log pointer changed concurrently"));
        }
        if copied == 0 && !state.raft.contains_key(&group) {
            return Ok(0);
        }
        debug_assert!(
            self.wal.log().is_none_or(|log| copied == 0 || at < log.durable()),
            "records must be durable before their pointer"
        );
        let old = state.raft.get(&group).copied().unwrap_or(RaftPointer { group, ..RaftPointer::default() });
        let edits =
            Vec::from([Edit::RaftPointer(RaftPointer { segment: at.segment, offset: at.offset, ..old })]);
        self.reappend_hard_state(&install, &edits, group, at)?;
        self.record_group(&mut install, edits)?;
        Ok(copied)
    }

    /// Copies the live records. Returns the group's prior positions, the start of the copies and their count.
    fn copy_to_end(&self, group: u64) -> Result<(GroupPositions, Position, u64)> {
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };
        for _ in 0..REWRITE_TRIES {
            let span = batch_log.group_span(group);
            let (positions, kept, snapshot) = {
                let install = self.install.lock();
                let state = install.manifest.state();
                let kept = RetainedRecords::of(state, Some(group));
                let snapshot = batch_log.snapshot(kept.from.segment)?;
                (positions_of(state, group), kept, snapshot)
            };
            let mut live = Live::default();
            let mut take = |_, kind: RecordKind, _, bytes: &[u8]| live.take(kind, bytes);
            snapshot.visit(kept.from, &mut |record| kept.visit(record, &mut take))?;

            // The records were read without blocking appends. If the group has appended since, start again.
            let appending = self.appending.lock();
            self.health.check_writable()?;
            if batch_log.group_span(group) != span {
                continue;
            }
            if live.records.is_empty() {
                return Ok((positions, batch_log.end(), 0));
            }

            let pieces: Vec<_> = live.records.iter().map(|(_, bytes)| [bytes.as_slice()]).collect();
            let mut sections = Vec::with_capacity(pieces.len() + 1);
            sections.push(Section { kind: SECTION_COPIES, group, parts: &[] });
            let kinds = live.records.iter().map(|(kind, _)| kind.tag());
            sections.extend(kinds.zip(&pieces).map(|(kind, parts)| Section { kind, group, parts }));
            let appended = self.append_sections(&appending, &sections)?;
            return Ok((positions, appended.start, live.records.len() as u64));
        }
        Err(Error::Busy("the Raft group has concurrent writes"))
    }

    /// Validates `edits` on a copy of the state, so that a caller's mistake cannot poison the database.
    pub(in crate::engine) fn check_edits(
        &self,
        install: &Install<V>,
        edits: &[Edit],
    ) -> Result<ManifestState> {
        let mut next = install.manifest.state().clone();
        next.apply(edits)?;
        Ok(next)
    }

    /// Records a change of Raft groups, with the log floor that it allows, and releases the log below.
    pub(in crate::engine) fn record_group(
        &self,
        install: &mut Install<V>,
        mut edits: Vec<Edit>,
    ) -> Result<()> {
        let next = self.check_edits(install, &edits)?;
        let gone = edits.iter().find_map(|edit| match edit {
            Edit::RaftRemove { group, before } => Some((*group, *before)),
            _ => None,
        });
        let floor = self.wal.log_floor_without(&next, self.flush_floor(None), gone);
        if floor > next.wal_floor {
            edits.push(Edit::WalFloor { segment: floor });
        }
        self.record(install, &edits, true)?;
        self.catalog.refresh_raft_pointers(install.manifest.state());
        // ORDER: delete WAL segments only after the manifest edit that makes them obsolete.
        self.release_log(install).inspect_err(|error| self.health.poison_if_fatal(error))
    }

    /// Unlinks what lies below the recorded floor, unless that is for the watchdog to do.
    pub(crate) fn release_log(&self, install: &Install<V>) -> Result<()> {
        let Some(batch_log) = self.wal.log() else { return Ok(()) };
        let state = install.manifest.state();
        if self.options.watchdog.enabled && (!state.raft.is_empty() || batch_log.has_groups()) {
            return Ok(());
        }
        debug_assert!(
            state.raft.values().filter_map(RaftPointer::position).all(|at| at.segment >= state.wal_floor),
            "the WAL must retain a group's records from its pointer on"
        );
        batch_log.release_below(state.wal_floor).map(|_| ())
    }

    /// The first WAL segment with an unflushed batch, treating the memtable `flushed` as already flushed.
    pub(crate) fn flush_floor(&self, flushed: Option<&Arc<Memtable<I>>>) -> u32 {
        // Block the appends of batches.
        let commit = self.commit.lock();
        if planted::is(Bug::FloorTooHigh) {
            return self.wal.log().map_or(0, |log| log.end().segment);
        }
        let view = self.view.load();
        // An empty active memtable pins no WAL segment.
        let untouched = commit.next_seq == commit.active.first_seq();
        view.memtables()
            .filter(|m| flushed.is_none_or(|flushed| !Arc::ptr_eq(m, flushed)))
            .filter(|m| !(untouched && Arc::ptr_eq(m, &commit.active)))
            .map(|m| m.wal_segment())
            .min()
            .unwrap_or_else(|| self.wal.log().map_or(0, |log| log.end().segment))
    }
}

impl Live {
    fn take(&mut self, kind: RecordKind, bytes: &[u8]) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes.len());
        if self.bytes > REWRITE_BYTES_MAX {
            return Err(Error::BatchTooLarge {
                bytes: self.bytes as u64,
                count: self.records.len() as u64,
                limit: REWRITE_BYTES_MAX as u64,
            });
        }
        self.records.push((kind, bytes.to_vec()));
        Ok(())
    }
}
