//! The continuous backup of a standalone server: its settings and its two threads.
//!
//! A mistake in the settings fails the start. A destination that is slow or absent is tried again for ever.
//! Only a new database waits for it.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use nokv_backup_embedded::{Claim, Destination, Policy, Timeline};
use nokv_core::vfs::IoErrorKind;
use nokv_db::origin::Origin;
use nokv_db::{Db, Error as DbError, StdFs};
use nokv_redis::config::{Config, Period};
use nokv_redis::settings;

use self::status::Status;
use self::worker::Worker;
use super::{BackupTarget, millis_of, require_outside, retention_note};
use crate::directory::is_database;
use crate::{Error, Result};

pub(crate) mod status;
mod worker;

/// The name of the setting that holds the backup's address. The names of the others start with it.
const ADDRESS: &str = "nokv-backup";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// How long the start waits for a refusal: at a new destination, and at one that has had a base of this
/// database.
const START_WAITS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(100));
/// How long a stopping server waits for the backup to store the last write.
const STOP_WAIT: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(crate) struct Settings {
    address: String,
    /// The address as written in the settings, before `~/` is expanded.
    given_address: String,
    key_file: Option<PathBuf>,
    policy: Policy,
    /// Whether the server was a replica when it started.
    is_replica: bool,
}

/// Runs `work` on a thread that nobody joins, because a request to the destination can hang.
fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<Receiver<T>> {
    let (done, result) = channel();
    let thread =
        std::thread::Builder::new().name("nokv-backup".to_owned()).spawn(move || _ = done.send(work()));
    thread.map(|_| result).map_err(|error| Error::new(error.to_string(), ADDRESS, "try again"))
}

/// Waits for `time`. Returns false at once if the sender of `running` is dropped.
fn sleep_while_running(time: Duration, running: &Receiver<()>) -> bool {
    running.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}

pub(crate) fn local_failure(error: DbError) -> Error {
    Error::new(error.to_string(), ADDRESS, "check the database's directory")
}

const fn kind_of(error: &DbError) -> Option<IoErrorKind> {
    if let DbError::Io { source, .. } = error { Some(source.kind) } else { None }
}

/// Expands `~/`, which no shell does in a configuration file. A backup that is already in a directory named
/// `~` stays.
fn expand_home(path: String) -> String {
    match path.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) if !Path::new(&path).exists() => home.join(rest).display().to_string(),
        _ => path,
    }
}

impl Settings {
    /// Reads the backup's settings from `config`. Returns `None` if the server has no backup.
    pub(crate) fn of(config: &Config, is_gateway: bool) -> Result<Option<Self>> {
        let backup = &config.backup;
        let Some(address) = &backup.address else {
            // An empty address turns off a backup whose other settings remain.
            let default = Config::default();
            let mut others = settings::all().filter(|setting| setting.name.starts_with(ADDRESS));
            return match others.find(|setting| setting.get(config) != setting.get(&default)) {
                Some(setting) if !config.is_chosen(ADDRESS) => {
                    Err(Error::new("there is no backup", setting.name, "set nokv-backup too"))
                }
                _ => Ok(None),
            };
        };
        if is_gateway {
            return Err(Error::new("a gateway holds no data", ADDRESS, "use nokv cluster backup --follow"));
        }

        let ms = |period: &Period| millis_of(period.time);
        let policy = Policy {
            base_interval_ms: backup.base_interval.as_ref().map_or(u64::MAX, ms),
            retention_ms: backup.retention.as_ref().map(ms),
        };

        Ok(Some(Self {
            address: expand_home(address.clone()),
            given_address: address.clone(),
            key_file: backup.key_file.clone().map(|file| expand_home(file).into()),
            policy,
            is_replica: config.starts_as_replica(),
        }))
    }

    /// Identifies the destination by its address and a checksum of its keys. A key file that cannot be read
    /// is reported later, when the address is opened.
    fn destination(&self) -> Destination {
        let mut text = String::new();
        if let Some(Ok(file)) = self.key_file.as_ref().map(std::fs::File::open) {
            _ = file.take(1 << 20).read_to_string(&mut text);
        }
        let keys = String::from_iter(text.lines().map(str::trim).filter(|line| !line.starts_with('#')));
        Destination { address: self.address.clone(), keys: nokv_core::formats::crc::crc32c(keys.as_bytes()) }
    }

    fn start_wait(&self, dir: &str) -> Duration {
        let is_same = |last: Destination| last.is_at(&self.address) && last.keys == self.destination().keys;
        if Destination::last_of(&StdFs::new(), dir).is_some_and(is_same) {
            START_WAITS.1
        } else {
            START_WAITS.0
        }
    }

    /// Checks the destination. It runs before the database in `dir` is opened, so that a server that has lost
    /// its database does not start empty.
    pub(crate) fn check(&self, dir: &Path, note: &mut dyn FnMut(&str)) -> Result<()> {
        require_outside(&self.address, dir)?;
        self.policy.retention_ms.inspect(|ms| note(&retention_note(*ms)));
        let clear = BackupTarget::open(&self.address, None)?;

        let Self { address, key_file, .. } = self.clone();
        // A replica gets its data from its master.
        let is_new = !self.is_replica && !is_database(dir);
        let next = format!(
            "run nokv restore {address} --workdir {0} and nokv take-over --workdir {0}, or choose another address",
            dir.display()
        );
        let checked = spawn(move || {
            loop {
                break match clear.archive.has_any_base() {
                    Ok(true) if is_new => {
                        Err(Error::new("there is a backup, but no database", address, next))
                    }
                    Ok(_) => BackupTarget::open(&address, key_file.as_deref()).map(drop),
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
            return checked.recv_timeout(self.start_wait(&dir.to_string_lossy())).unwrap_or(Ok(()));
        }
        checked.recv_timeout(START_WAITS.0).unwrap_or_else(|_| {
            note(&format!(
                "waiting for {}: a new database is served only if there is no backup to restore",
                self.address
            ));
            checked.recv().map_err(|error| Error::new(error.to_string(), ADDRESS, "try again"))?
        })
    }

    pub(crate) fn start(self, db: Db, origin: Origin, memory_bytes: usize) -> Result<Running> {
        let wait = self.start_wait(db.engine().dir());
        let (keeps_writing, running) = channel();
        let (keeps_sampling, sampling) = channel();
        let (refuse, refusal) = channel();
        let status = Arc::new(Status::new(self.is_replica));
        let timeline = Timeline::resume(&db).map_err(local_failure)?;
        let claim = Claim::new(db.clone(), timeline.clone(), self.policy, memory_bytes, origin);
        let worker = Worker::new(self, db.clone(), claim, status.clone(), running, refuse);
        let watched = status.clone();
        spawn(move || {
            while sleep_while_running(SAMPLE_INTERVAL, &sampling) {
                timeline.sample(&db);
                watched.report();
            }
        })?;
        let ended = spawn(move || worker.run())?;
        refusal
            .recv_timeout(wait)
            .map_or(Ok(Running { status, ended, senders: [keeps_writing, keeps_sampling] }), Err)
    }
}

/// A running continuous backup. Dropping it ends the threads.
pub(crate) struct Running {
    pub(crate) status: Arc<Status>,
    ended: Receiver<bool>,
    senders: [Sender<()>; 2],
}

impl Running {
    /// Stops the backup, and waits for it for at most `STOP_WAIT`. Returns whether the backup has the last
    /// write.
    pub(crate) fn finish(self) -> bool {
        drop(self.senders);
        self.ended.recv_timeout(STOP_WAIT) == Ok(true)
    }
}
