//! The thread that claims a history at the backup's address, and writes to it while the server has it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use nokv_backup_embedded::{Claim, Outcome, Standing, Wait, Writer, is_taken};
use nokv_db::origin::Origin;
use nokv_db::{Db, StdFs};
use nokv_location::{Location, is_url};

use super::status::Status;
use super::{SAMPLE_INTERVAL, Settings, kind_of, sleep_while_running};
use crate::Error;
use crate::backup::BackupTarget;

/// The pause after a failure, or between two looks at another server's address, doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(500))
    .with_max_delay(PAUSE_MAX)
    .without_max_times();
const WATCH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The same while the server waits for a lock or a change of roles, which it gives only a moment.
const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How one attempt has ended.
enum Ended {
    /// The server stops, and the backup has its last write.
    Complete,
    Waiting(Wait),
    /// Another process has the history's lock.
    LockedOut,
    Failed(Error),
    /// No further attempt would help, so this fails a start that is still waiting.
    Refused(Error),
}

pub(super) struct Worker {
    settings: Settings,
    db: Db,
    claim: Claim<StdFs>,
    /// What the directory's record says.
    origin: Origin,
    status: Arc<Status>,
    running: Receiver<()>,
    /// Fails the server's start with an error. The start waits until this is used or dropped.
    refuse: Option<Sender<Error>>,
    backoff: ExponentialBackoff,
}

impl Worker {
    pub fn new(
        settings: Settings,
        db: Db,
        claim: Claim<StdFs>,
        status: Arc<Status>,
        running: Receiver<()>,
        refuse: Sender<Error>,
    ) -> Self {
        let origin = claim.origin();
        Self { settings, db, claim, origin, status, running, refuse: Some(refuse), backoff: PAUSES.build() }
    }

    /// Repeats attempts until the server stops. Returns false if the backup may lack the last write.
    pub fn run(mut self) -> bool {
        loop {
            let standing = self.status.standing();
            let ended = self.attempt(&standing);
            let refuse = self.refuse.take();
            let mut time = self.next_pause();
            let stands_by = matches!(ended, Ended::Waiting(Wait::ForPromotion));

            match ended {
                Ended::Complete => return true,
                Ended::Waiting(wait) => {
                    self.status.wait(self.explain(wait));
                    time =
                        time.min(if wait == Wait::ForRoles { HANDOVER_PAUSE_MAX } else { WATCH_PAUSE_MAX });
                }
                Ended::LockedOut => {
                    let next = "this server goes on once that lets go, or else in a separate history";
                    self.status.fail(&Error::new(
                        "another process holds the address",
                        &self.settings.address,
                        next,
                    ));
                    time = time.min(HANDOVER_PAUSE_MAX);
                }
                Ended::Failed(failure) => self.status.fail(&failure),
                Ended::Refused(failure) => {
                    self.status.fail(&failure);
                    if refuse.as_ref().is_some_and(|refuse| refuse.send(failure).is_ok()) {
                        return false;
                    }
                }
            }

            drop(refuse);
            if !self.pause_unless_changed(time, &standing) {
                return stands_by;
            }
        }
    }

    /// Tries to claim the address, and writes the backup for as long as the claim holds.
    fn attempt(&mut self, standing: &Standing) -> Ended {
        let place = match BackupTarget::open(&self.settings.address, self.settings.key_file.as_deref()) {
            Ok(place) => place,
            Err(failure) => return Ended::Failed(failure),
        };
        let polled = self.claim.poll(&place.archive, self.settings.destination().keys, standing);
        self.record_origin();
        let error = match polled {
            Ok(Outcome::Writer(writer)) => match self.follow(&place, *writer) {
                Ok(()) => return Ended::Complete,
                Err(error) => {
                    self.status.disconnect(is_taken(&error));
                    error
                }
            },
            Ok(Outcome::Wait(wait)) => return Ended::Waiting(wait),
            Err(error) => error,
        };

        match kind_of(&error) {
            None => Ended::Refused(place.fail(&error)),
            _ if is_taken(&error) => Ended::LockedOut,
            _ => Ended::Failed(place.fail(&error)),
        }
    }

    /// A full disk must not stop the backup, so a failure is tried again at the next attempt.
    fn record_origin(&mut self) {
        let origin = self.claim.origin();
        if origin == self.origin {
            return;
        }
        match origin.record(self.db.engine().fs(), self.db.engine().dir(), "") {
            Ok(()) => self.origin = origin,
            Err(error) => {
                tracing::warn!(%error, "cannot record who has the backup's address")
            }
        }
    }

    /// Returns the warning for an operator about why this server waits, if one is needed.
    fn explain(&self, wait: Wait) -> Option<String> {
        let address = &self.settings.address;
        let writer = self.claim.last_writer().unwrap_or("another server").escape_debug();
        match wait {
            Wait::ForPromotion | Wait::ForData | Wait::ForStart => None,
            Wait::ForQuiet => Some(format!(
                "{writer} wrote last to {address}; this server goes on once nothing is stored there for two minutes"
            )),
            Wait::ForRoles => Some(format!(
                "{writer} wrote last to {address}; unless one follows the other soon, this server begins \
                 a separate history"
            )),
        }
    }

    fn next_pause(&mut self) -> Duration {
        self.backoff.next().unwrap_or(PAUSE_MAX)
    }

    /// Sleeps for `time`, or until the server's standing changes. Returns false if the server stops.
    fn pause_unless_changed(&mut self, time: Duration, standing: &Standing) -> bool {
        let end = Instant::now() + time;
        while sleep_while_running(SAMPLE_INTERVAL, &self.running) {
            if self.status.standing() != *standing {
                self.backoff = PAUSES.build();
                return true;
            }
            if Instant::now() >= end {
                return true;
            }
        }
        false
    }

    /// Writes the backup until the server stops, or the writer has lost its address.
    fn follow(&mut self, place: &BackupTarget, mut writer: Writer<Location, StdFs>) -> nokv_db::Result<()> {
        self.refuse = None;
        self.status.connect(&self.settings.address, &writer);

        loop {
            let before = writer.written_bytes();
            let stepped = match self.claim.keep(&place.archive, &writer, &self.status.standing()) {
                Err(error) if writer.has_lost_address(&error) => Err(error),
                // Step even if checking the claim has failed: a full destination needs the step's prune.
                claim_check => match writer.step() {
                    Ok(false) => claim_check.map(|()| false),
                    worked_or_failed => worked_or_failed,
                },
            };

            if writer.written_bytes() > before {
                self.backoff = PAUSES.build();
            }
            self.status.update(place, &writer);
            self.status.note_rivalry(self.claim.rivalry(), &self.settings.given_address);
            let time = match stepped {
                Ok(true) => Duration::ZERO,
                Ok(false) => {
                    self.status.note_idle();
                    SAMPLE_INTERVAL
                }
                Err(error) if writer.has_lost_address(&error) => return Err(error),
                Err(error) => {
                    self.status.fail(&place.fail(&error));
                    // A successor waits only a moment for the lock of a directory.
                    let pause = self.next_pause();
                    if is_url(place.address.as_ref()) { pause } else { pause.min(WATCH_PAUSE_MAX) }
                }
            };

            if !sleep_while_running(time, &self.running) {
                writer.catch_up()?;
                return self.claim.release(writer);
            }
        }
    }
}
