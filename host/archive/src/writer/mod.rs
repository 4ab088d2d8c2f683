//! Keeps the backup of an open database up to date. The caller provides the thread, and the database the clock.
//!
//! Each step stores the changes that are due, and advances one job: a base or a prune. The database never waits for any of
//! it, and gives up the files that it keeps for the backup when its disk needs the space.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use nokv_core::vfs::IoErrorKind;
use nokv_db::{Db, Error, Result, Seq, Vfs};

use self::history::{History, RETAINED_BYTES};
use self::target::Target;
pub use self::timeline::Timeline;
use self::upload::{KnownFiles, Upload};
use crate::Progress;
use crate::files::list;
use crate::format::{Archive, BaseName};
use crate::plan::Pruned;
use crate::prune::Prune;

mod history;
mod target;
mod timeline;
mod upload;

/// The size of a piece, and of the operations in a change file.
const FILE_BYTES: usize = if cfg!(test) { 16 << 10 } else { 4 << 20 };
/// A base is also due after changes of half its size, and at least this much. That bounds the time of a restore.
const CHANGED_BYTES_MIN: u64 = 64 * FILE_BYTES as u64;
const BASE_RETRY_MS: u64 = 10_000;
/// Nothing new can be restored until the first base of a history is stored, so that one reads back only this much.
const URGENT_CHECK_BYTES: u64 = 64 * FILE_BYTES as u64;
/// A base reads back the pieces that were not seen for this long.
const TRUST_MS: u64 = 86_400_000;
/// How often the newest base is looked for.
const PROBE_INTERVAL_MS: u64 = 60_000;
const PRUNE_INTERVAL_MS: u64 = 3_600_000;

/// When bases are taken and removed.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The longest time between two bases.
    pub base_interval_ms: u64,
    /// `None` keeps everything.
    pub retention_ms: Option<u64>,
}

impl Policy {
    /// Only a newer base lets a prune remove anything, so a short retention period shortens the interval.
    pub fn base_due_ms(&self, last_base_ms: u64) -> u64 {
        last_base_ms.saturating_add(self.base_interval_ms.min(self.retention_ms.unwrap_or(u64::MAX)))
    }
}

enum Job<V: Vfs> {
    Base(Upload<V>),
    Prune(Prune),
}

/// The one writer of an archive.
pub struct Writer<D: Vfs, V: Vfs> {
    target: Target<D, V>,
    timeline: Timeline,
    policy: Policy,
    /// The id of the last history, of this or an earlier writer.
    last_history: u64,
    history: Option<History>,
    job: Option<Job<V>>,
    known: KnownFiles,
    known_since_ms: u64,
    probed_ms: u64,
    /// Why the last base was given up.
    base_failure: Option<Error>,
    base_bytes: u64,
    no_base_before_ms: u64,
    /// `u64::MAX` until the first base has taken up the pieces of an interrupted one.
    prune_due_ms: u64,
    pruned: Result<Pruned>,
    restorable_ms: Option<u64>,
}

impl<D: Vfs, V: Vfs> Writer<D, V> {
    /// Locks the archive.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the address holds something else; the I/O error `WouldBlock` if it has a writer.
    pub fn open(archive: &Archive<D>, db: Db<V>, timeline: Timeline, policy: Policy) -> Result<Self> {
        let target = Target::open(archive, db)?;
        let newest = target.archive.base_names()?.pop();
        Ok(Self {
            target,
            timeline,
            policy,
            last_history: newest.map_or(0, |base| base.history),
            history: None,
            job: None,
            known: KnownFiles::new(),
            known_since_ms: 0,
            probed_ms: 0,
            base_failure: None,
            base_bytes: 0,
            no_base_before_ms: 0,
            prune_due_ms: u64::MAX,
            pruned: Ok(Pruned::default()),
            restorable_ms: newest.map(|base| base.unix_ms),
        })
    }

    /// The last time whose state is known to be restorable.
    pub const fn restorable_ms(&self) -> Option<u64> {
        self.restorable_ms
    }

    /// What this writer has stored, before encryption.
    pub const fn written_bytes(&self) -> u64 {
        self.target.written_bytes
    }

    /// The result of the last prune.
    pub const fn pruned(&self) -> &Result<Pruned> {
        &self.pruned
    }

    /// Why bases fail, even if changes are stored.
    pub const fn base_failure(&self) -> Option<&Error> {
        self.base_failure.as_ref()
    }

    /// The bytes that are done and the total, while a base is uploaded.
    pub fn base_progress(&self) -> Option<(u64, u64)> {
        let Some(Job::Base(upload)) = &self.job else { return None };
        Some((upload.done_bytes, self.base_bytes))
    }

    /// Does a bounded amount of work, and returns whether it found any. It can be called again after an error.
    pub fn step(&mut self) -> Result<bool> {
        self.timeline.sample(&self.target.db);
        let (stored, now) = (self.store_changes(None), self.target.db.engine().now_ms());
        // A full destination needs the prune, so a failure of the changes does not stop the job.
        let advanced = self.advance_job(now);
        Ok(stored? | advanced?)
    }

    /// Whether the error of a step means that the archive was deleted, or that another writer has taken it.
    pub fn has_lost_address(&self, error: &Error) -> bool {
        let Error::Io { file, source, .. } = error else { return false };
        matches!(source.kind, IoErrorKind::NotFound | IoErrorKind::WouldBlock)
            && std::path::Path::new(file).starts_with(&self.target.archive.dir)
    }

    /// Makes the present state restorable.
    pub fn catch_up(&mut self) -> Result<()> {
        let mut until = self.timeline.0.lock().sample(&self.target.db);
        loop {
            while self.store_changes(Some(until))? {}
            if self.history.as_ref().is_some_and(|history| history.base.is_some() && !history.has_ended()) {
                return Ok(());
            }
            if self.base_progress().is_none() {
                self.begin_base()?;
                until = self.timeline.0.lock().seen_ms;
            }
            self.step_job()?;
        }
    }

    /// Takes one base and prunes, without storing changes. Returns the time of the base.
    pub fn take_base(&mut self, progress: Progress<'_>) -> Result<u64> {
        self.begin_base()?;
        let unix_ms = self.timeline.0.lock().seen_ms;
        if let Some(Job::Base(upload)) = &mut self.job {
            upload.check_bytes = u64::MAX;
        }
        while let Some((done, total)) = self.base_progress() {
            progress(done, total);
            self.step_job()?;
        }
        self.begin_prune(self.target.db.engine().now_ms());
        while self.job.is_some() {
            self.step_job()?;
        }
        Ok(unix_ms)
    }

    /// Stores a file if one is due, or if the files end before `until`.
    fn store_changes(&mut self, until: Option<u64>) -> Result<bool> {
        let Some(history) = &mut self.history else { return Ok(false) };
        history.is_cut_off |= self.timeline.0.lock().is_broken;
        let is_due = !history.has_ended()
            && until.map_or_else(|| history.is_due(&self.timeline), |ms| history.stored_ms < ms);
        if is_due {
            history.store(&mut self.target, &self.timeline)?;
        }
        if let Some(base) = history.base {
            self.restorable_ms = Some(base.unix_ms.max(history.complete_ms(&self.timeline)));
        }
        Ok(is_due)
    }

    fn advance_job(&mut self, now: u64) -> Result<bool> {
        let needs_base =
            self.history.as_ref().is_none_or(|history| history.has_ended() || history.base.is_none());
        let is_base_due = self.history.as_ref().is_some_and(|history| {
            history.base.is_some_and(|base| now >= self.policy.base_due_ms(base.unix_ms))
                || history.bytes_since_base >= CHANGED_BYTES_MIN.max(self.base_bytes / 2)
        });
        // The clock may have stepped back.
        let may_begin = !(1..=BASE_RETRY_MS).contains(&self.no_base_before_ms.saturating_sub(now));
        match self.job {
            Some(Job::Prune(_)) if needs_base && may_begin && self.base_failure.is_none() => {
                (self.job, self.prune_due_ms) = (None, now)
            }
            None if now >= self.prune_due_ms && !(needs_base && may_begin) => self.begin_prune(now),
            None if (needs_base || is_base_due) && may_begin => {
                self.begin_base().inspect_err(|_| self.no_base_before_ms = now + BASE_RETRY_MS)?;
            }
            None if now.abs_diff(self.probed_ms) >= PROBE_INTERVAL_MS => self.probe_base(now)?,
            None => return Ok(false),
            Some(_) => self.step_job()?,
        }
        Ok(true)
    }

    /// A lifecycle rule or an operator may have deleted it.
    fn probe_base(&mut self, now: u64) -> Result<()> {
        self.probed_ms = now;
        let Some(history) = &mut self.history else { return Ok(()) };
        let stored = self.target.archive.base_names()?;
        if let Some(base) = history.base.take_if(|base| !stored.contains(base)) {
            tracing::warn!(file = base.file(), "the newest base backup is gone; taking another");
            self.restorable_ms = stored.last().map(|base| base.unix_ms);
        }
        Ok(())
    }

    fn begin_base(&mut self) -> Result<()> {
        let Target { archive, db, .. } = &self.target;
        let stored = list(&archive.fs, &archive.pieces_dir())?.into_iter().map(|entry| entry.name).collect();
        if self.history.take_if(|history| history.has_ended()).is_some() {
            tracing::warn!(
                "the backup has a gap until its next base: the log lacks some writes, or the clock has stepped back"
            );
        }
        let engine = db.engine();
        if self.history.is_none() {
            engine.retain_changes(engine.published(), RETAINED_BYTES);
        }
        // A family that is dropped after the flush would make a state that the database never had.
        let pinned = loop {
            let (families, pinned) = (engine.families(), db.flush().and_then(|()| engine.pin_files())?);
            if Arc::ptr_eq(&families, &engine.families()) {
                break pinned;
            }
        };
        let mut states = self.timeline.0.lock();
        if self.history.is_none() {
            *states = timeline::States::default();
            self.last_history = ((self.last_history >> 32) + 1) << 32 | RandomState::new().hash_one(0) >> 32;
        }
        let unix_ms = states.sample(db);
        let history = self.history.get_or_insert(History::new(self.last_history, pinned.seq, unix_ms));
        history.bytes_since_base = 0;
        let name = BaseName { history: history.id, first_changes: history.files, unix_ms };
        if self.known.is_empty() || unix_ms.abs_diff(self.known_since_ms) >= TRUST_MS {
            (self.known, self.known_since_ms) = (KnownFiles::new(), unix_ms);
        }
        let mut upload = Upload::new(name, engine.database_id(), pinned, stored, &self.known);
        if history.base.is_none() {
            upload.check_bytes = URGENT_CHECK_BYTES;
        }
        self.base_bytes = upload.base.bytes();
        self.job = Some(Job::Base(upload));
        Ok(())
    }

    fn begin_prune(&mut self, now: u64) {
        self.prune_due_ms = now + PRUNE_INTERVAL_MS.min(self.policy.retention_ms.unwrap_or(u64::MAX) / 2);
        let Some(retention_ms) = self.policy.retention_ms else { return };
        match Prune::new(&self.target.archive, now, retention_ms, false) {
            Ok(prune) => self.job = Some(Job::Prune(prune)),
            Err(error) => self.pruned = Err(error),
        }
    }

    fn step_job(&mut self) -> Result<()> {
        match self.job.take() {
            Some(Job::Base(mut upload)) => match upload.step(&mut self.target) {
                Ok(false) => {
                    tracing::info!(bytes = self.base_bytes, "a base backup is complete");
                    let base_ms = Some(upload.name.unix_ms);
                    self.history.iter_mut().for_each(|history| history.base = Some(upload.name));
                    (self.known, self.base_failure) = (upload.into_known_files(), None);
                    if self.prune_due_ms == u64::MAX {
                        self.prune_due_ms = 0;
                    }
                    self.restorable_ms = self.restorable_ms.max(base_ms);
                }
                Err(error) if upload.is_lost || error.is_no_space() => {
                    self.no_base_before_ms = self.target.db.engine().now_ms() + BASE_RETRY_MS;
                    if error.is_no_space() {
                        self.prune_due_ms = 0;
                    }
                    return Err(self.base_failure.insert(error).clone());
                }
                stepped => {
                    self.job = Some(Job::Base(upload));
                    stepped?;
                }
            },
            Some(Job::Prune(mut prune)) => match prune.step(&self.target.archive) {
                Ok(true) => self.job = Some(Job::Prune(prune)),
                ended => {
                    // The next base replaces the damaged pieces that it shares.
                    if let Some(history) =
                        self.history.as_mut().filter(|_| prune.damage.is_some() && self.pruned.is_ok())
                    {
                        (self.known, history.bytes_since_base) = (KnownFiles::new(), u64::MAX / 2);
                    }
                    self.pruned = ended.and(prune.damage.map_or(Ok(prune.pruned), Err));
                }
            },
            None => {}
        }
        Ok(())
    }
}

impl<D: Vfs, V: Vfs> Drop for Writer<D, V> {
    fn drop(&mut self) {
        self.target.db.engine().retain_changes(Seq::MAX, 0);
    }
}
