//! The continuous backup of a standalone server: its settings and its two threads.
//!
//! A mistake in the settings fails the start. A destination that is slow or absent is tried again for ever. Only a new
//! database waits for it.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use nokv_archive::{Destination, Policy, Timeline, Writer};
use nokv_core::vfs::IoErrorKind;
use nokv_db::{Db, Error, StdFs};
use nokv_redis::Config;

use self::status::Status;
use crate::args::moment::{millis_of, period, retention_note};
use crate::commands::maintain::backup::{Place, require_outside};
use crate::output::meter::note;
use crate::store::location::{Location, is_url};
use crate::store::{Failure, Result};

pub(super) mod status;

const ADDRESS: &str = "nokv-backup";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a failure doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// How long the start waits for a refusal: at a new destination, and at one that has had a base of this database.
const START_WAITS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(100));
const STOP_WAIT: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(crate) struct Settings {
    address: String,
    key_file: Option<PathBuf>,
    policy: Policy,
}

/// Runs `work` on a thread that nobody joins, because a request to the destination can hang.
fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<Receiver<T>> {
    let (done, result) = channel();
    let thread =
        std::thread::Builder::new().name("nokv-backup".to_owned()).spawn(move || _ = done.send(work()));
    thread.map(|_| result).map_err(|error| Failure::new(error.to_string(), ADDRESS, "try again"))
}

/// Waits for `time`, unless the sender is dropped.
fn pause(time: Duration, running: &Receiver<()>) -> bool {
    running.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}

pub(super) fn local_failure(error: Error) -> Failure {
    Failure::new(error.to_string(), ADDRESS, "check the database's directory")
}

const fn kind_of(error: &Error) -> Option<IoErrorKind> {
    if let Error::Io { source, .. } = error { Some(source.kind) } else { None }
}

/// Expands `~/`, which no shell does in a configuration file. A backup that is already in a directory named `~` stays.
fn expand_home(path: String) -> String {
    match path.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) if !Path::new(&path).exists() => home.join(rest).display().to_string(),
        _ => path,
    }
}

impl Settings {
    /// Returns `None` if the server has no backup.
    pub(crate) fn of(config: &Config, is_gateway: bool) -> Result<Option<Self>> {
        let text = |name| {
            nokv_redis::settings::find(name)
                .map(|setting| setting.get(config))
                .filter(|text| !text.is_empty())
        };
        let Some(address) = text(ADDRESS).map(expand_home) else {
            let other = config.noted.keys().find(|name| name.starts_with(ADDRESS));
            return other.map_or(Ok(None), |name| {
                Err(Failure::new("there is no backup", *name, "set nokv-backup too"))
            });
        };
        if is_gateway {
            return Err(Failure::new("a gateway holds no data", ADDRESS, "use nokv cluster backup --follow"));
        }
        let ms = |name| {
            text(name)
                .map(|text| period(&text).map(millis_of).map_err(|why| Failure::new(why, name, "")))
                .transpose()
        };
        let policy = Policy {
            base_interval_ms: ms("nokv-backup-base-interval")?.unwrap_or(u64::MAX),
            retention_ms: ms("nokv-backup-retention")?,
        };
        Ok(Some(Self {
            address,
            key_file: text("nokv-backup-encryption-key").map(expand_home).map(PathBuf::from),
            policy,
        }))
    }

    /// A file that cannot be read is reported when the address is opened.
    fn destination(&self) -> Destination {
        let mut text = String::new();
        if let Some(Ok(file)) = self.key_file.as_ref().map(std::fs::File::open) {
            _ = file.take(1 << 20).read_to_string(&mut text);
        }
        let keys = String::from_iter(text.lines().map(str::trim).filter(|line| !line.starts_with('#')));
        Destination { address: self.address.clone(), keys: nokv_core::formats::crc::crc32c(keys.as_bytes()) }
    }

    fn start_wait(&self, dir: &str) -> Duration {
        if Destination::last_of(&StdFs::private(), dir) == Some(self.destination()) {
            START_WAITS.1
        } else {
            START_WAITS.0
        }
    }

    /// Runs before the database in `dir` is opened, so that a server that has lost it does not start empty.
    pub(super) fn check(&self, dir: &Path) -> Result<()> {
        require_outside(&self.address, dir)?;
        self.policy.retention_ms.inspect(|ms| note(&retention_note(*ms)));
        let (clear, Self { address, key_file, .. }) = (Place::open(&self.address, None)?, self.clone());
        let is_new = !crate::store::db::is_database(dir);
        let next =
            format!("run nokv restore {address} --workdir {}, or choose another address", dir.display());
        let checked = spawn(move || {
            loop {
                break match clear.archive.has_base() {
                    Ok(true) if is_new => {
                        Err(Failure::new("there is a backup, but no database", address, next))
                    }
                    Ok(_) => Place::open(&address, key_file.as_deref()).map(drop),
                    // No backup can be below a file.
                    Err(_) if !is_new || Path::new(&address).ancestors().any(Path::is_file) => Ok(()),
                    Err(error) if kind_of(&error) != Some(IoErrorKind::Other) => Err(clear.fail(&error)),
                    Err(error) => {
                        tracing::warn!(error = clear.fail(&error).what, "the backup's destination fails");
                        std::thread::sleep(START_WAITS.0);
                        continue;
                    }
                };
            }
        })?;
        if !is_new {
            return checked.recv_timeout(self.start_wait(crate::store::db::text_of(dir)?)).unwrap_or(Ok(()));
        }
        checked.recv_timeout(START_WAITS.0).unwrap_or_else(|_| {
            note(&format!(
                "waiting for {}: a new database is served only if there is no backup to restore",
                self.address
            ));
            checked.recv().map_err(|error| Failure::new(error.to_string(), ADDRESS, "try again"))?
        })
    }

    pub(super) fn start(self, db: Db, memory_bytes: usize) -> Result<Running> {
        let wait = self.start_wait(db.engine().dir());
        let ((keeps_writing, running), (keeps_sampling, sampling), (refuse, refusal)) =
            (channel(), channel(), channel());
        let (status, timeline) = (Arc::new(Status::new()), Timeline::resume(&db).map_err(local_failure)?);
        let worker = Worker {
            settings: self,
            db: db.clone(),
            timeline: timeline.clone(),
            status: status.clone(),
            running,
            memory_bytes,
            pause: PAUSES.0.into(),
        };
        let watched = status.clone();
        spawn(move || {
            while pause(SAMPLE_INTERVAL, &sampling) {
                timeline.sample(&db);
                watched.report();
            }
        })?;
        let ended = spawn(move || worker.run(refuse))?;
        refusal
            .recv_timeout(wait)
            .map_or(Ok(Running { status, ended, senders: [keeps_writing, keeps_sampling] }), Err)
    }
}

/// Dropping it ends the threads.
pub(super) struct Running {
    pub(super) status: Arc<Status>,
    ended: Receiver<bool>,
    senders: [Sender<()>; 2],
}

impl Running {
    /// Returns whether the backup has the last write.
    pub(super) fn finish(self) -> bool {
        drop(self.senders);
        self.ended.recv_timeout(STOP_WAIT) == Ok(true)
    }
}

struct Worker {
    settings: Settings,
    db: Db,
    timeline: Timeline,
    status: Arc<Status>,
    running: Receiver<()>,
    memory_bytes: usize,
    /// After the next failure.
    pause: std::cell::Cell<Duration>,
}

impl Worker {
    /// `refuse` gets the failure of the first attempt, if the address belongs to somebody else. Returns whether the backup
    /// has the last write.
    fn run(self, refuse: Sender<Failure>) -> bool {
        let (Settings { address, key_file, policy }, mut refuse) = (&self.settings, Some(refuse));
        loop {
            let mut refuse = refuse.take();
            match Place::open(address, key_file.as_deref()) {
                Ok(place) => {
                    let writer = Writer::follow(
                        &place.archive,
                        self.db.clone(),
                        self.timeline.clone(),
                        *policy,
                        self.settings.destination().keys,
                        self.memory_bytes,
                    );
                    let Err(error) =
                        writer.inspect(|_| refuse = None).and_then(|writer| self.follow(&place, writer))
                    else {
                        return true;
                    };
                    let is_taken = kind_of(&error) == Some(IoErrorKind::WouldBlock);
                    let refuse = refuse.filter(|_| is_taken || kind_of(&error).is_none());
                    if refuse.is_some_and(|refuse| refuse.send(place.fail(&error)).is_ok()) {
                        return false;
                    }
                    // On an object store the later server wins. Taking the address back would start a fight.
                    if is_taken && is_url(address.as_ref()) {
                        self.db.engine().retain_changes(nokv_db::Seq::MAX, 0);
                        let next = "stop the other one, then restart this server";
                        self.status.fail(&Failure::new(
                            "another process has taken over the address",
                            address,
                            next,
                        ));
                        return false;
                    }
                    self.status.fail(&place.fail(&error));
                }
                Err(failure) => self.status.fail(&failure),
            }
            if !pause(self.next_pause(), &self.running) {
                return false;
            }
        }
    }

    fn next_pause(&self) -> Duration {
        self.pause.replace(PAUSES.1.min(2 * self.pause.get()))
    }

    /// Runs until the server stops, or the writer has lost its address.
    fn follow(&self, place: &Place, mut writer: Writer<Location, StdFs>) -> nokv_db::Result<()> {
        self.status.connect(&self.settings.address, &writer);
        loop {
            let (before, stepped) = (writer.written_bytes(), writer.step());
            if writer.written_bytes() > before {
                self.pause.set(PAUSES.0);
            }
            self.status.update(place, &writer);
            let time = match stepped {
                Ok(true) => Duration::ZERO,
                Ok(false) => {
                    self.status.note_idle();
                    SAMPLE_INTERVAL
                }
                Err(error) if writer.has_lost_address(&error) => return Err(error),
                Err(error) => {
                    self.status.fail(&place.fail(&error));
                    self.next_pause()
                }
            };
            if !pause(time, &self.running) {
                return writer.catch_up();
            }
        }
    }
}
