//! Erasure: removes from all files what was deleted or overwritten before it began, while the database is in
//! use.
//!
//! | stage | what may still hold such data |
//! |---|---|
//! | begin | The log continues in a file that is new, not recycled. Each value-log bucket starts a new segment. |
//! | flush | memtables, and the log segments that they need |
//! | readers | older snapshots, and the merges that respect them |
//! | merge | tables above the last level |
//! | rewrite | tables that only moved down, with their tombstones |
//! | values | all value-log segments so far; their garbage counts are only estimates |
//! | files | retired files that are being read, orphans of a crash, older log segments, and the boundary keys in the manifest's history |
//!
//! Each step is an ordinary flush, compaction, collection or manifest edit, with the crash behaviour of
//! those. The progress is not stored: after a crash, begin again.

use alloc::format;
use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef, Seq, TableId};

use crate::engine::open::sweeps::sweep_tables;
use crate::engine::state::Hold;
use crate::engine::{Engine, SegmentId};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// How long an erasure waits for a backup that still needs older files. After this time, the backup gets a
/// gap.
const BACKUP_WAIT_NS: u64 = 30_000_000_000;

#[derive(Debug, Clone, Copy)]
enum Stage {
    Flush,
    /// Waits for the merges that began before this mark.
    Readers(Option<u64>),
    Merge,
    Rewrite,
    Values,
    /// Waits for the deletion of the retired tables below this id.
    Files(TableId),
    Done,
}

/// An erasure under way. Its owner drives it with [`Engine::erase_step`].
#[derive(Debug)]
pub struct Erasure {
    stage: Stage,
    up_to: Seq,
    /// A snapshot pin at `up_to`. The merges choose tables by their seqs. If a later write replaced the entry
    /// that hides an old value, they would miss its table.
    hold: Option<Hold>,
    first_log_segment: u32,
    /// The last write that an older file may hold.
    backup_seq: Seq,
    /// Until when a backup may take to store `backup_seq`.
    backup_deadline_ns: u64,
    /// Tables from this id on were written without older readers.
    first_table: Option<TableId>,
    /// The sorted ids of the value-log segments that may hold data to erase.
    segments: Vec<SegmentId>,
}

impl Erasure {
    /// The first WAL segment that may stay. All earlier ones must be deleted, so the owner of typed records
    /// must release them.
    pub const fn first_log_segment(&self) -> u32 {
        self.first_log_segment
    }
}

/// The result of [`Engine::erase_step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasureStep {
    /// Step again.
    Again,
    /// Step again later. The text names what the erasure waits for.
    Wait(&'static str),
    /// No file has the data any more.
    Done,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Begins to erase what has been deleted or overwritten so far.
    pub fn begin_erasure(&self) -> Result<Erasure> {
        self.health.check_writable()?;
        let log = self.wal.log().ok_or(Error::Closed)?;
        self.release_unclaimed_backup()?;
        let hold = self.snapshots.hold(&self.publisher);
        let segments = self.seal_segments();
        let _appending = self.appending.lock();
        let first_log_segment =
            log.continue_in_new_file().inspect_err(|error| self.health.poison_if_fatal(error))?;
        Ok(Erasure {
            stage: Stage::Flush,
            up_to: hold.seq,
            hold: Some(hold),
            first_log_segment,
            first_table: None,
            backup_seq: Seq::ZERO,
            backup_deadline_ns: 0,
            segments,
        })
    }

    /// Starts new value-log segments, and returns all earlier ones that still have a file, in order.
    fn seal_segments(&self) -> Vec<SegmentId> {
        self.vlog.seal_heads();
        let mut all: Vec<_> =
            self.value_segments().list().iter().filter(|s| !s.head).map(|s| s.id()).collect();
        all.extend(self.retired.segments().iter());
        all.sort_unstable();
        all
    }

    /// The size of the files that an erasure has yet to rewrite.
    pub fn bytes_to_erase(&self, erasure: &Erasure) -> u64 {
        let view = self.view();
        let tables = view.tables.tables().map(|table| table.meta());
        let tables = tables.filter(|meta| erasure.first_table.is_none_or(|first| meta.id < first));
        let tables = tables.filter(|meta| meta.props.seq_min <= erasure.up_to).map(|meta| meta.file_bytes);
        let segments = self.value_segments().list().into_iter();
        tables
            .chain(segments.filter(|s| erasure.segments.binary_search(&s.id()).is_ok()).map(|s| s.size))
            .sum()
    }

    /// Runs at most one compaction or collection on the calling thread. Other threads must run the flushes.
    pub fn erase_step(
        &self,
        erasure: &mut Erasure,
        is_cancelled: &dyn Fn() -> bool,
        wait: &dyn Fn() -> Result<()>,
    ) -> Result<ErasureStep> {
        self.health.check_writable()?;
        match self.advance_erasure(erasure, is_cancelled, wait) {
            Err(Error::Busy(what)) => Ok(ErasureStep::Wait(what)),
            Err(Error::GcRejected) => Ok(ErasureStep::Wait("the value log is being collected")),
            Err(error) => Err(error),
            Ok(()) if matches!(erasure.stage, Stage::Done) => Ok(ErasureStep::Done),
            Ok(()) => Ok(ErasureStep::Again),
        }
    }

    /// Runs one step of the current stage. Fails with [`Error::Busy`] if it has to wait.
    fn advance_erasure(
        &self,
        erasure: &mut Erasure,
        is_cancelled: &dyn Fn() -> bool,
        wait: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let up_to = erasure.up_to;
        erasure.stage = match erasure.stage {
            Stage::Flush => self.flush_for_erasure(erasure).map(|()| Stage::Readers(None))?,
            Stage::Readers(None) if self.snapshots.oldest().0 >= up_to => {
                Stage::Readers(Some(self.snapshots.mark()))
            }
            Stage::Readers(None) => return Err(Error::Busy("an older snapshot is open")),
            Stage::Readers(Some(mark)) if self.snapshots.has_merge_before(mark) => {
                return Err(Error::Busy("compactions run"));
            }
            Stage::Readers(Some(_)) => {
                erasure.first_table = Some(self.directory.next_table_id());
                Stage::Merge
            }
            Stage::Merge => {
                let everything = KeyRef::new(CfId(0), &[])..=KeyRef::new(CfId(u32::MAX), &[]);
                match self.claim_range(&everything, up_to)? {
                    Some(claim) => return self.compact_now(claim, is_cancelled),
                    None => Stage::Rewrite,
                }
            }
            Stage::Rewrite => {
                erasure.hold = None;
                let first_new = erasure.first_table.unwrap_or_else(|| self.directory.next_table_id());
                match self.claim_old_table(up_to, first_new)? {
                    Some(claim) => return self.compact_now(claim, is_cancelled),
                    None => {
                        // Until now, a collection could move deleted values to newer segments.
                        erasure.segments = self.seal_segments();
                        Stage::Values
                    }
                }
            }
            Stage::Values => {
                let is_old = |id: SegmentId| erasure.segments.binary_search(&id).is_ok();
                let mut victims = self.collectable_segments();
                victims.retain(|segment| is_old((segment.bucket, segment.segment)));
                if !victims.is_empty() {
                    return self.collect_now(self.limit_to_free_space(victims)?, is_cancelled, wait);
                }

                // A segment that failed verification is never collected, so its deleted values cannot be
                // erased.
                if let Some((bucket, segment)) = self.gc.refused_ids().into_iter().find(|id| is_old(*id)) {
                    let file = format!("segment {segment} of value-log bucket {bucket}");
                    return Err(Error::corrupt(file, 0, "a segment that can be collected"));
                }

                erasure.backup_seq = self.published();
                erasure.backup_deadline_ns = self.clock.monotonic_ns().saturating_add(BACKUP_WAIT_NS);
                Stage::Files(self.directory.next_table_id())
            }
            Stage::Files(first_table) => {
                self.delete_for_erasure(erasure, first_table).map(|()| Stage::Done)?
            }
            Stage::Done => Stage::Done,
        };
        Ok(())
    }

    /// Succeeds once no memtable needs an older log segment, and records that.
    fn flush_for_erasure(&self, erasure: &Erasure) -> Result<()> {
        if !self.is_flushed_up_to(erasure.up_to) || self.flush_floor(None) < erasure.first_log_segment {
            // The active memtable waits for the sealed ones, so that this adds few tables.
            if self.view().sealed.is_empty() {
                self.rotate_memtable()?;
            }
            return Err(Error::Busy("memtables are waiting to be flushed"));
        }
        self.advance_log_floor()
    }

    /// Releases the log segments that nothing needs any more, without a flush.
    pub(super) fn advance_log_floor(&self) -> Result<()> {
        let mut install = self.install.lock();
        let state = install.manifest.state();
        if self.wal.log_floor(state, self.flush_floor(None)) > state.wal_floor {
            self.record_group(&mut install, Vec::new())?;
        }
        Ok(())
    }

    fn delete_for_erasure(&self, erasure: &Erasure, first_table: TableId) -> Result<()> {
        let needed = erasure.backup_seq;
        let due_ns = erasure.backup_deadline_ns;
        let followed = self.retired.followed();
        // A backup has until the deadline to store the older writes. After it, its files are released.
        if self.clock.monotonic_ns() < due_ns {
            if followed < needed {
                return Err(Error::Busy("the backup has yet to store older writes"));
            }
        } else if followed != Seq::MAX && self.retired.has_table_below(first_table) {
            // A checkpoint has pins too, and always ends.
            let _alone = self.checkpointing.lock();
            self.retired.revoke_pins();
        }
        if followed < needed {
            self.retired.release_followed_segments();
        }

        // Only now, so that followers have had time to read on.
        self.wal.retention.release_before(erasure.first_log_segment);
        self.finish_work(self.remove_retired())?;
        let is_old = |id: &SegmentId| erasure.segments.binary_search(id).is_ok();
        if self.retired.has_table_below(first_table) || self.retired.segments().iter().any(is_old) {
            return Err(Error::Busy("older files are being read"));
        }

        let log = self.wal.log().ok_or(Error::Closed)?;
        if log.segments().first().is_some_and(|first| first.number < erasure.first_log_segment) {
            self.flush_for_erasure(erasure)?;
            return Err(Error::Busy("older segments of the log are still needed"));
        }

        let manifest = &mut self.install.lock().manifest;
        manifest.erase_history().inspect_err(|error| self.health.poison_if_fatal(error))?;
        // An open that truncates a torn tail keeps the orphans of the crash.
        sweep_tables(self.directory.fs(), self.dir(), manifest.state(), self.directory.first_table).map(drop)
    }
}
