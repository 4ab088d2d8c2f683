//! Keeps the backup of an open database up to date. The caller provides the thread, and the database the
//! clock.
//!
//! Each step stores the changes that are due, and advances one job: a base or a prune. The database never
//! waits for any of it, and gives up the files that it keeps for the backup when its disk needs the space.

use std::sync::Arc;

use nokv_core::engine::backup_notes::{RETAINED_BYTES, STORED_FILES_FILE};
use nokv_core::vfs::IoErrorKind;
use nokv_db::{Db, Error, Result, Vfs};

use self::chain::Chain;
pub(crate) use self::chain::random;
pub use self::claim::{Claim, Outcome, Standing};
pub(crate) use self::handover::{PREDECESSOR_FILE, SUCCESSOR_FILE};
pub(crate) use self::holder::{HOLDER_FILE, Holder, Membership};
use self::oldest::OldestBase;
use self::records::DESTINATION_FILE;
pub use self::records::Destination;
pub use self::rule::Wait;
pub use self::single::{SingleBase, take_checkpoint, take_single_base};
use self::steps::ClockSteps;
use self::target::Target;
pub use self::timeline::Timeline;
use self::timeline::{States, present};
use self::upload::{KnownFiles, Upload};
use self::window::Window;
use crate::files::is_damage;
use crate::format::{Archive, BaseName};
use crate::plan::Pruned;
use crate::prune::{PieceUsers, Prune};

mod chain;
mod claim;
mod handover;
mod holder;
mod home;
mod oldest;
mod records;
mod renewals;
mod rule;
mod single;
mod steps;
mod target;
mod timeline;
mod upload;
mod window;

/// The operation of the I/O error for a directory that has had this database's backup, and is empty now.
pub const UNMOUNTED: &str = "find this database's backup in";
const NO_POSITION: &str = "this database does not continue it, as after a failover, a power failure, a restore or writes without nokv-backup";
/// The size of a piece, and of the operations in a change file.
const FILE_BYTES: usize = if cfg!(test) { 16 << 10 } else { 4 << 20 };
/// A base is also due after changes of half its size, and at least this much. That bounds the time of a
/// restore.
const CHANGED_BYTES_MIN: u64 = 64 * FILE_BYTES as u64;
/// It is also due after this many change files, plus some for each of its pieces. That bounds the requests of
/// a restore.
const CHANGE_FILES_MIN: u64 = 1000;
const CHANGE_FILES_PER_PIECE: u64 = 16;
const UPLOADS_MAX: usize = 8;
/// While the changes are behind, a job gets one of this many steps.
const JOB_SHARE: u64 = 8;
/// The pause after a failed base doubles from the minimum to the maximum.
const BASE_RETRY_MS_MIN: u64 = 2000;
const BASE_RETRY_MS_MAX: u64 = 600_000;
/// How often a base records its progress.
const RECORD_INTERVAL_MS: u64 = 2000;
/// Listings are billed, so the end of the chain is checked only after this many uploads, or a pause of the
/// process.
const UNCHECKED_UPLOADS_MAX: u64 = 30;
/// An idle writer stores a file each minute, so one that is silent for this long has stopped.
pub(crate) const QUIET_MS: u64 = 120_000;
const HOUR_MS: u64 = 3_600_000;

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

enum Upkeep<V: Vfs> {
    Base(Box<Upload<V>>),
    Prune(Box<Prune>),
}

/// Why and when the last base was given up.
struct BaseFailure {
    error: Error,
    at_ms: u64,
    /// The pause until the next attempt.
    retry_after_ms: u64,
}

/// The one writer of an archive. Its timers compare times both ways, because the clock can step.
pub struct Writer<D: Vfs, V: Vfs> {
    target: Target<D, V>,
    timeline: Timeline,
    policy: Policy,
    /// The id of the last chain, of this or an earlier writer.
    last_chain: u64,
    chain: Option<Chain>,
    job: Option<Upkeep<V>>,
    steps: u64,
    clock: ClockSteps,
    /// `None` while the stored pieces are suspect.
    known: Option<KnownFiles>,
    recorded_ms: u64,
    checked_ms: u64,
    /// What the last check has missed, until a base replaces it.
    loss: Option<Error>,
    base_failure: Option<BaseFailure>,
    base_bytes: u64,
    /// The changes that the base under way includes.
    covered_bytes: u64,
    /// `None` until a base has had the chance to take up the pieces of an interrupted one.
    pruned_ms: Option<u64>,
    pruned: Result<Pruned>,
    piece_users: PieceUsers,
    restorable_ms: Option<u64>,
    oldest: OldestBase,
    /// The uploads of changes since the end of the chain was last listed.
    unchecked_uploads: u64,
}

impl<D: Vfs, V: Vfs> Writer<D, V> {
    /// Locks the archive for a continuous backup. `keys` is [`Destination::keys`], and its buffers take
    /// about `memory_bytes`.
    fn follow(
        archive: &Archive<D>,
        db: Db<V>,
        timeline: Timeline,
        policy: Policy,
        keys: u32,
        memory_bytes: usize,
    ) -> Result<Self> {
        let fs = db.engine().fs();
        let dir = db.engine().dir();
        let last = Destination::last_of(fs, dir).filter(|last| last.address == archive.dir);
        // Other keys may not read the pieces that a base would share.
        let stored_files = records::load(fs, dir, STORED_FILES_FILE).unwrap_or_default();
        let has_same_keys = last.is_none_or(|last| last.keys == keys);
        let known = has_same_keys.then_some(stored_files);
        let mut target = Target::open(archive, db, Destination { address: archive.dir.clone(), keys })?;
        target.window = Window::new((memory_bytes / (2 * FILE_BYTES)).clamp(1, UPLOADS_MAX));
        Ok(Self { known, ..Self::on(target, timeline, policy)? })
    }

    fn on(target: Target<D, V>, timeline: Timeline, policy: Policy) -> Result<Self> {
        let bases = target.archive.base_names()?;
        let chain = Chain::resume(&target, &timeline, &bases)?;
        let clock = ClockSteps::new(&target.db, timeline.0.lock().downtime_ms);

        Ok(Self {
            last_chain: bases
                .iter()
                .map(|base| base.chain)
                .chain(chain.as_ref().map(|own| own.id))
                .max()
                .unwrap_or(0),
            clock,
            restorable_ms: bases.last().map(|base| base.unix_ms),
            target,
            timeline,
            policy,
            chain,
            job: None,
            steps: 0,
            oldest: OldestBase::default(),
            unchecked_uploads: 0,
            known: None,
            recorded_ms: 0,
            checked_ms: 0,
            loss: None,
            base_failure: None,
            base_bytes: 0,
            covered_bytes: 0,
            pruned_ms: None,
            piece_users: PieceUsers::default(),
            pruned: Ok(Pruned::default()),
        })
    }

    /// The name of the history that it writes.
    pub fn history(&self) -> &str {
        self.target.archive.history()
    }

    /// The last time whose state is known to be restorable.
    pub const fn restorable_ms(&self) -> Option<u64> {
        self.restorable_ms
    }

    /// The first such time.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.oldest.name().map(|base| base.unix_ms)
    }

    /// Whether a restore of the latest moment gets the changes that are being stored.
    pub fn is_continuous(&self) -> bool {
        self.base().is_some()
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
    pub fn base_failure(&self) -> Option<&Error> {
        self.base_failure.as_ref().map(|failure| &failure.error)
    }

    /// A file that the latest moment lacks.
    pub const fn loss(&self) -> Option<&Error> {
        self.loss.as_ref()
    }

    /// Why no new moment is being recorded.
    pub fn suspension(&self) -> Option<&'static str> {
        self.timeline.0.lock().end
    }

    /// The bytes that are done and the total, while a base is uploaded.
    pub fn base_progress(&self) -> Option<(u64, u64)> {
        let Some(Upkeep::Base(upload)) = &self.job else { return None };
        Some((upload.done_bytes(), self.base_bytes))
    }

    /// Does a bounded amount of work, and returns whether it found any. It can be called again after an
    /// error.
    pub fn step(&mut self) -> Result<bool> {
        self.timeline.sample(&self.target.db);
        self.clock.watch(&self.target.db);
        let stored = self.store_changes(None);
        self.steps += 1;
        // A backlog of changes goes first, but only with a base: without one, no change can be restored.
        if stored == Ok(true)
            && self.chain.as_ref().is_some_and(|of| of.is_behind && of.base.is_some())
            && !self.steps.is_multiple_of(JOB_SHARE)
        {
            return stored;
        }
        // Another writer owns the archive now, so this one must neither add a base nor prune.
        if stored.as_ref().is_err_and(is_taken) {
            return stored;
        }
        // A full destination needs the prune, so a failure of the changes does not stop the job.
        let advanced = self.advance_job(self.target.db.engine().wall_ms());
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
            if self.base().is_some() {
                return Ok(());
            }
            if self.base_progress().is_none() {
                self.begin_base()?;
                until = self.timeline.0.lock().seen_ms;
            }
            self.step_job()?;
        }
    }

    /// Runs `write`. If the destination is full, prunes it, which needs no space, and runs `write` again.
    fn pruning_if_full<T>(&mut self, mut write: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        match write(self) {
            Err(error) if error.is_no_space() => self.prune_now()?,
            written => return written,
        }
        write(self).inspect_err(|_| {
            if let Err(error) = &self.pruned {
                tracing::warn!(%error, "the backup's destination is full, and its prune fails");
            }
        })
    }

    /// No other job may be under way. The outcome is in [`Writer::pruned`].
    fn prune_now(&mut self) -> Result<()> {
        self.begin_prune();
        while self.job.is_some() {
            self.step_job()?;
        }
        Ok(())
    }

    /// The newest base, if its chain goes on.
    fn base(&self) -> Option<BaseName> {
        self.chain.as_ref().filter(|chain| chain.end(&self.timeline).is_none())?.base
    }

    fn next_chain(&mut self) -> u64 {
        self.last_chain = ((self.last_chain >> 32) + 1) << 32 | random() >> 32;
        self.last_chain
    }

    /// Stores files if they are due, or if those so far end before `until`.
    fn store_changes(&mut self, until: Option<u64>) -> Result<bool> {
        let Some(chain) = &mut self.chain else { return Ok(false) };
        let is_due = chain.end(&self.timeline).is_none()
            && until.map_or_else(|| chain.is_due(&self.timeline), |ms| chain.stored_ms < ms);
        if is_due {
            // The chain may have gone on elsewhere during a pause, so check its end before the next upload.
            if std::mem::take(&mut self.timeline.0.lock().has_paused) {
                self.unchecked_uploads = UNCHECKED_UPLOADS_MAX;
            }
            if self.unchecked_uploads >= UNCHECKED_UPLOADS_MAX {
                // If the last file is gone, make the hourly check for lost files due now.
                if !chain.check_end(&self.target.archive)? {
                    self.checked_ms = 0;
                }
                self.unchecked_uploads = 0;
            }
            chain.store(&mut self.target, &self.timeline)?;
            self.unchecked_uploads += 1;
        }
        if let Some(base) = chain.base {
            self.restorable_ms = Some(base.unix_ms.max(chain.complete_ms(&self.timeline.0.lock())));
        }
        Ok(is_due)
    }

    fn is_base_due(&self, now: u64) -> bool {
        self.chain.as_ref().zip(self.base()).is_none_or(|(chain, base)| {
            let files_max = CHANGE_FILES_MIN + CHANGE_FILES_PER_PIECE * (self.base_bytes / FILE_BYTES as u64);
            now >= self.policy.base_due_ms(base.unix_ms)
                || self.known.is_none()
                || self.base_failure.is_some()
                || chain.bytes_since_base >= CHANGED_BYTES_MIN.max(self.base_bytes / 2)
                || chain.files - base.first_changes >= files_max
        })
    }

    fn advance_job(&mut self, now: u64) -> Result<bool> {
        if let Some(base) = self.base()
            && now.abs_diff(self.checked_ms) >= HOUR_MS
        {
            return self.check(base).inspect(|()| self.checked_ms = now).map(|()| true);
        }

        // A chain that is ending stores its last changes first.
        let has_ended = self.chain.as_ref().is_none_or(|chain| chain.end(&self.timeline).is_some());
        let may_retry = self
            .base_failure
            .as_ref()
            .is_none_or(|failure| now.abs_diff(failure.at_ms) >= failure.retry_after_ms);
        let may_begin = may_retry
            && (self.suspension().is_none() || has_ended)
            && self.is_base_due(now)
            && present(&self.target.db)?.is_some();
        // Without a base, new writes cannot be restored.
        let is_urgent = may_begin && self.base().is_none();

        let interval_ms = HOUR_MS.min(self.policy.retention_ms.unwrap_or(u64::MAX) / 2);
        let is_prune_due =
            self.pruned_ms.map_or(!self.is_base_due(now), |ms| now.abs_diff(ms) >= interval_ms);

        match self.job {
            // The base interrupts the prune, which stays due. After a failed base the prune continues,
            // because the base may need the space that it frees.
            Some(Upkeep::Prune(_)) if is_urgent && self.base_failure.is_none() => {
                self.job = None;
                self.pruned_ms = Some(0);
            }
            Some(_) => self.step_job()?,
            None if is_prune_due && !is_urgent => self.begin_prune(),
            None if may_begin => self.begin_base().map_err(|error| self.fail_base(error))?,
            None => return Ok(false),
        }
        Ok(true)
    }

    /// A lifecycle rule or an operator may have deleted files.
    fn check(&mut self, base: BaseName) -> Result<()> {
        let Some(chain) = &mut self.chain else { return Ok(()) };
        let bases = self.target.archive.base_names()?;
        match chain.check(&self.target.archive, base, &bases) {
            Err(error) if is_damage(&error) => {
                tracing::warn!(%error, "the backup has lost a file; taking another base");
                // A base under way may count on the same file.
                chain.base = None;
                self.job = None;
                self.restorable_ms = None;
                self.loss = Some(error);
            }
            // A base under way has set `base_bytes` to its own size.
            bytes if self.job.is_none() => self.base_bytes = bytes?,
            bytes => drop(bytes?),
        }
        let newest = self.base();
        self.oldest.check(&self.target.archive, &bases, newest)
    }

    fn fail_base(&mut self, error: Error) -> Error {
        let retry_after_ms = match self.base_failure.take() {
            Some(previous) => BASE_RETRY_MS_MAX.min(2 * previous.retry_after_ms),
            None => BASE_RETRY_MS_MIN,
        };
        let at_ms = self.target.db.engine().wall_ms();
        self.base_failure = Some(BaseFailure { error: error.clone(), at_ms, retry_after_ms });
        error
    }

    fn begin_base(&mut self) -> Result<()> {
        let db = self.target.db.clone();
        let timeline = self.timeline.clone();
        let stored = self.target.archive.piece_names()?;

        let gap = match &self.chain {
            Some(chain) => chain.end(&timeline),
            None => self.restorable_ms.map(|_| self.suspension().unwrap_or(NO_POSITION)),
        };
        if let Some(cause) = gap {
            tracing::warn!("the backup has a gap until its next base: {cause}");
            self.chain = None;
        }

        // ORDER: a new chain retains the log before the pin, so that it has every write after its base.
        if self.chain.is_none() {
            db.engine().retain_changes(db.published_seq(), RETAINED_BYTES);
            *timeline.0.lock() = States::default();
        }

        // A load that is under way at either sample, or at one between them, ends the timeline.
        timeline.0.lock().sample(&db);
        let pinned = pin(&db)?;
        let mut states = timeline.0.lock();
        let unix_ms = states.sample(&db);
        if let Some(cause) = states.end {
            return Err(Error::Busy(cause));
        }

        let chain = self.chain.take().unwrap_or_else(|| {
            // A new chain has no moment before its base, and an earlier state may precede the pinned files.
            states.waiting = states.waiting.pop_back().into_iter().collect();
            for state in &mut states.waiting {
                state.ms = unix_ms;
            }
            let chain = Chain::new(self.next_chain(), self.target.destination.clone(), pinned.seq, unix_ms);
            chain.save(&db, &mut states);
            chain
        });

        self.covered_bytes = chain.bytes_since_base;
        let name = BaseName { chain: chain.id, first_changes: chain.files, unix_ms };
        let mut upload = Upload::new(name, &db, pinned, stored, self.known.as_ref());
        upload.base.previous_file = Some(chain.last_writer);
        self.base_bytes = upload.base.bytes();
        self.recorded_ms = unix_ms;
        self.chain = Some(chain);
        self.job = Some(Upkeep::Base(Box::new(upload)));
        Ok(())
    }

    fn begin_prune(&mut self) {
        self.pruned_ms = Some(self.target.db.engine().wall_ms());
        let Some(retention_ms) = self.policy.retention_ms else { return };
        match Prune::new(&self.target.archive, self.clock.watch(&self.target.db), retention_ms, false) {
            Ok(prune) => self.job = Some(Upkeep::Prune(Box::new(prune))),
            Err(error) => self.pruned = Err(error),
        }
    }

    /// Returns whether more steps follow.
    fn step_base(&mut self, upload: &mut Upload<V>) -> Result<bool> {
        let has_more = upload.step(&mut self.target)?;
        let now = self.target.db.engine().wall_ms();
        let name = upload.name;

        // ORDER: a base shows no state that the stored changes lack, so they alone decide who may continue
        // the chain.
        if !has_more && self.store_changes(Some(name.unix_ms))? {
            return Ok(true);
        }

        // With this record, a base after a restart need not read the files that are already stored.
        if !has_more || now.abs_diff(self.recorded_ms) >= RECORD_INTERVAL_MS {
            records::save(&self.target.db, STORED_FILES_FILE, &upload.known_files());
            if let Some(known) = &mut self.known {
                *known = upload.known_files();
            }
            self.recorded_ms = now;
        }

        let Some(chain) = self
            .chain
            .as_mut()
            .filter(|of| !has_more && (of.stored_ms >= name.unix_ms || name.first_changes == 0))
        else {
            return Ok(has_more);
        };
        upload.finish(&mut self.target)?;
        tracing::info!(bytes = self.base_bytes, "a base backup is complete");

        chain.base = Some(name);
        // Changes that were stored during the upload count towards the next base.
        chain.bytes_since_base -= self.covered_bytes;
        chain.save(&self.target.db, &mut self.timeline.0.lock());
        records::save(&self.target.db, DESTINATION_FILE, &self.target.destination);
        self.known = Some(upload.known_files());
        self.base_failure = None;
        self.loss = None;
        // Files may have gone during the upload.
        self.restorable_ms = Some(name.unix_ms);
        self.checked_ms = 0;
        self.pruned_ms.get_or_insert(0);
        Ok(false)
    }

    fn step_job(&mut self) -> Result<()> {
        match self.job.take() {
            Some(Upkeep::Base(mut upload)) => match self.step_base(&mut upload) {
                Ok(false) => {}
                Err(error) if upload.is_lost || error.is_no_space() => {
                    // Make a prune due at once: it may free space for the next attempt.
                    if error.is_no_space() {
                        self.pruned_ms = Some(0);
                    }
                    return Err(self.fail_base(error));
                }
                // Keep the upload after any other error too, so that the next step resumes it.
                stepped => {
                    self.job = Some(Upkeep::Base(upload));
                    stepped?;
                }
            },
            Some(Upkeep::Prune(mut prune)) => match prune.step(&self.target.archive, &mut self.piece_users) {
                Ok(true) => self.job = Some(Upkeep::Prune(prune)),
                ended => {
                    self.oldest.advance_to(prune.first_kept());
                    // The next base replaces the damaged pieces that it shares.
                    self.known.take_if(|_| {
                        prune.damage.as_ref().is_some_and(|error| !is_missing(error)) && self.pruned.is_ok()
                    });
                    self.pruned = ended.and(prune.damage.map_or(Ok(prune.pruned), Err));
                }
            },
            None => {}
        }
        Ok(())
    }
}

/// Whether another writer has the address.
pub fn is_taken(error: &Error) -> bool {
    matches!(error, Error::Io { source, .. } if source.kind == IoErrorKind::WouldBlock)
}

fn is_missing(error: &Error) -> bool {
    matches!(error, Error::Io { source, .. } if source.kind == IoErrorKind::NotFound)
}

fn pin<V: Vfs>(db: &Db<V>) -> Result<nokv_core::engine::PinnedFiles<V>> {
    // A family that is dropped after the flush would make a state that the database never had.
    loop {
        let families = db.engine().families();
        let pinned = db.flush().and_then(|()| db.engine().pin_files())?;
        if Arc::ptr_eq(&families, &db.engine().families()) {
            return Ok(pinned);
        }
    }
}
