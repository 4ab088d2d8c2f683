//! An open on a full disk. Reading needs no space, so the database is readable at once. It refuses writes
//! until the steps of the open that write have fitted.
//!
//! Those steps are the usual ones, in the usual order. An attempt that fails is like a crash between two of
//! them, and the next attempt repeats them.

use alloc::vec::Vec;

use nokv_formats::names::parse_table;

use super::Found;
use super::directory::list_or_empty;
use super::replay::{log_config, make_log};
use super::sweeps::sweep_unfinished_log;
use crate::engine::space::Retries;
use crate::engine::state::is_transient;
use crate::engine::{Engine, TABLE_DIR, WAL_DIR};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::table::Table;
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::wal::batch_log::SEGMENT_BYTES_ON_FULL_DISK;
use crate::wal::{BatchLog, RecoverFrom};

/// What the remaining steps need.
pub(in crate::engine) struct Deferred {
    /// The part of the WAL that was replayed; `None` if there is no WAL yet.
    from: Option<RecoverFrom>,
    found: Found,
    retries: Retries,
}

impl Deferred {
    pub(super) fn new(from: Option<RecoverFrom>, found: Found) -> Self {
        Self { from, found, retries: Retries::default() }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Tries the remaining steps. If they still do not fit, they are left to
    /// [`Engine::resume_open`].
    pub(super) fn defer_writes(&self, deferred: Deferred) -> Result<()> {
        // The last process may have applied the replayed deletes to the tables.
        self.watermarks.note_applied_early(self.opened_at);
        match self.finish_open(&deferred) {
            // A host would read its typed records from the WAL, which is not open.
            Err(error) if error.is_no_space() && !self.wal.tally().0.has_groups() => {
                deferred.retries.note_failure(self.directory.free_bytes());
                *self.deferred.lock() = Some(deferred);
                self.health.defer_writes(Some(error));
                Ok(())
            }
            finished => finished,
        }
    }

    /// As `Health::check_writable`, after another attempt at the remaining steps of the open.
    #[inline]
    pub fn become_writable(&self) -> Result<()> {
        self.health.check_writable().or_else(|_| {
            self.resume_open();
            self.health.check_writable()
        })
    }

    /// Tries the remaining steps of the open, if there are any and they may fit now.
    #[cold]
    pub(in crate::engine) fn resume_open(&self) {
        let Some(mut slot) = self.deferred.try_lock() else { return };
        let Some(deferred) = slot.as_ref().filter(|_| self.health.is_deferred()) else { return };
        if deferred.retries.skips(|| self.directory.free_bytes()) {
            return;
        }
        match self.finish_open(deferred) {
            Err(error) if is_transient(&error) => deferred.retries.note_failure(self.directory.free_bytes()),
            finished => {
                *slot = None;
                finished.unwrap_or_else(|error| self.health.poison(&error));
                self.health.defer_writes(None);
                self.signals.work_ready();
            }
        }
    }

    fn finish_open(&self, deferred: &Deferred) -> Result<()> {
        self.wal.open_with(|| self.open_log(deferred.from))?;
        self.prepare_files(deferred.found)?;
        self.start_writing(deferred.found)?;
        self.health.defer_writes(None);
        self.learn_from_no_space(self.reserve_stamp());
        // Writers must find the floor again, or learn that the disk has no room for it.
        self.note_retries_ended();
        self.measure_space();
        Ok(())
    }

    /// Opens the WAL that was replayed, or creates one.
    fn open_log(&self, from: Option<RecoverFrom>) -> Result<BatchLog<V>> {
        let wal_dir = self.directory.path(WAL_DIR);
        let config = log_config(&self.options, self.database_id());
        // ORDER: values are durable before the records that point to them.
        self.vlog.sync()?;
        let mut install = self.install.lock();
        let log = match from {
            None => make_log(self.fs(), self.dir(), &wal_dir, config, &mut install.manifest)?,
            Some(from) => {
                let (visit, synced) = (&mut |_: crate::wal::BatchLogRecord<'_>| Ok(()), &mut || Ok(()));
                BatchLog::recover_with(
                    self.fs(),
                    &wal_dir,
                    config,
                    SEGMENT_BYTES_ON_FULL_DISK,
                    from,
                    visit,
                    synced,
                )?
                .0
            }
        };
        let state = install.manifest.state();
        state.raft_removed.iter().for_each(|(group, before)| log.forget_group(*group, *before));
        self.wal.set_recorded_floor(state.wal_floor);
        Ok(log)
    }

    /// Deletes the outputs of the steps that a crash has interrupted. They may be what fills the disk.
    ///
    /// The manifest is not known to be durable yet. So only those tables go that no earlier state of it can
    /// list, and that no repair would adopt.
    pub(super) fn remove_unfinished_files(&self) -> Result<()> {
        let state = self.manifest_state();
        let dir = self.directory.path(TABLE_DIR);
        let names = Vec::from_iter(list_or_empty(self.fs(), &dir)?.into_iter().map(|entry| entry.name));
        for name in names {
            let Some(id) = parse_table(&name).filter(|id| state.table(*id).is_none()) else { continue };
            let path = join(&dir, &name);
            let is_needless = match Table::<V>::read_meta(self.fs(), &path) {
                Ok(_) => id.0 >= state.next_file_id && !self.open_report.has_truncated(),
                Err(error @ Error::Io { source, .. }) if source.kind != IoErrorKind::UnexpectedEof => {
                    return Err(error);
                }
                Err(_) => true,
            };
            if is_needless {
                self.fs().unlink(&path).at(IoOp::Unlink.name(), &path)?;
            }
        }
        sweep_unfinished_log(self.fs(), self.dir()).map(drop)
    }
}
