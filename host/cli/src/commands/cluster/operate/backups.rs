//! `nokv cluster backup`, `backups` and `restore`.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_client::{ClusterError, NextStep, Wire};
use nokv_core::vfs::IoErrorKind;
use nokv_db::Error;
use nokv_transfer::internal::{Wanted, abandon_restore};
use nokv_transfer::{Backup, BackupError, Backups, Follower, Period};
use serde_json::{Value as Json, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::{register, register_conditional_shutdown};

use super::data::{counted, failure, failure_at};
use super::follower_reports::Reports;
use super::{Admin, POLL_INTERVAL};
use crate::args::moment::{Moment, date, millis_of, now_unix_ms, retention_note};
use crate::commands::cluster::client::past::Past;
use crate::commands::cluster::subcommands::data::BackupArgs;
use crate::commands::maintain::args::KeyArgs;
use crate::commands::maintain::backup::add_pruned;
use crate::output;
use crate::output::meter::Meter;
use crate::output::progress::Unit;
use crate::output::units::whole_seconds;
use crate::session::Session;
use crate::store::location::{Location, location_failure, open_location};
use crate::store::{Backend, Exit, Failure, Result};

/// The backups at one address.
#[derive(Clone)]
pub(super) struct BackupTarget {
    address: String,
    location: Location,
    pub(super) backups: Backups<Location>,
}

impl BackupTarget {
    pub(super) fn open(address: &str, key: &KeyArgs) -> Result<Self> {
        let location = open_location(address, key.encryption_key.as_deref())?;
        Ok(Self { address: address.to_owned(), backups: Backups::on(location.clone(), address), location })
    }

    pub(super) fn fail(&self, error: &BackupError) -> Failure {
        let explained = if let BackupError::Files(error) = error {
            location_failure(&self.location, error)
        } else {
            None
        };
        explained.unwrap_or_else(|| failure(error, self.address.as_ref()))
    }

    pub(super) fn accepting_loss(self, accepts_loss: bool) -> Self {
        Self { backups: self.backups.accepting_loss(accepts_loss), ..self }
    }

    /// The state that the flags of `restore` name, and its description.
    fn wanted(&self, number: Option<u64>, at: Option<Moment>) -> nokv_transfer::Result<(Wanted, String)> {
        let wall_ms = match (number, at) {
            (Some(number), _) => return Ok((Wanted::Backup(number), format!("backup {number}"))),
            (_, None | Some(Moment::Latest)) => return Ok((Wanted::Latest, "the latest moment".to_owned())),
            (_, Some(Moment::Timestamp(at))) => return Ok((Wanted::At(at), format!("timestamp {at}"))),
            (_, Some(Moment::Ago(ms))) => now_unix_ms().saturating_sub(ms),
            (_, Some(Moment::UnixMs(ms))) => ms,
        };
        Ok((Wanted::At(self.backups.timestamp_of(wall_ms)?), date(wall_ms)))
    }

    fn not_covered(&self, asked: &str) -> Failure {
        let catalog = match self.backups.catalog() {
            Ok(catalog) if catalog.backups.is_empty() => return self.fail(&BackupError::NoBackup(None)),
            Ok(catalog) => catalog,
            Err(error) => return self.fail(&error),
        };
        let covered: Vec<String> = catalog.periods().iter().map(text_of_period).collect();
        let next = if covered.is_empty() {
            "only nokv cluster backup --follow stores them; choose a backup with --number".to_owned()
        } else {
            format!("choose a backup with --number, or a time {}", covered.join(", or "))
        };
        let cause = catalog.damage.first().map(|error| format!(" ({error})")).unwrap_or_default();
        Failure::new(format!("the stored changes do not cover {asked}{cause}"), &self.address, next)
    }
}

pub(super) fn text_of(backup: &Backup) -> String {
    let kind = match backup.since {
        Some(_) => format!("incremental, {}", output::plural(backup.changes, "change")),
        None => "full".to_owned(),
    };
    let keys = output::plural(backup.keys, "row");
    let bytes = output::bytes(backup.bytes);
    let Backup { number, timestamp, .. } = backup;
    format!("backup {number} at timestamp {timestamp}: {keys}; {kind}, {bytes}; {}", date(backup.unix_ms()))
}

/// Timestamps are strings, because many JSON parsers round integers of this size.
pub(super) fn json_of(backup: &Backup) -> Json {
    json!({
        "number": backup.number,
        "timestamp": backup.timestamp.to_string(),
        "unix_ms": backup.unix_ms(),
        "date": date(backup.unix_ms()),
        "full": backup.since.is_none(),
        "keys": backup.keys,
        "changes": backup.changes,
        "bytes": backup.bytes,
    })
}

/// The first and the last whole second of a period, if it has one. Its last millisecond may be incomplete.
fn seconds_of(period: &Period) -> Option<(String, String)> {
    let first = period.from_unix_ms.div_ceil(1000);
    let last = period.to_unix_ms.saturating_sub(1) / 1000;
    (first <= last).then(|| (date(first * 1000), date(last * 1000)))
}

fn text_of_period(period: &Period) -> String {
    match seconds_of(period) {
        Some((first, last)) => format!("from {first} to {last}"),
        None => format!("from timestamp {} to {}", period.from, period.to),
    }
}

fn json_of_period(period: &Period) -> Json {
    let (from, to) = seconds_of(period).unzip();
    json!({
        "from": from,
        "to": to,
        "from_timestamp": period.from.to_string(),
        "to_timestamp": period.to.to_string(),
        "from_unix_ms": period.from_unix_ms,
        "to_unix_ms": period.to_unix_ms,
    })
}

/// Returns whether a follower should outlast this error: an outage of the cluster or the storage, a full
/// disk, or a full sync.
fn is_transient(error: &BackupError) -> bool {
    match error {
        BackupError::Syncing => true,
        BackupError::Cluster(error) => error.next_step() == NextStep::TryAgain,
        BackupError::Files(Error::Io { source, .. }) => {
            matches!(source.kind, IoErrorKind::NoSpace | IoErrorKind::TooManyFiles | IoErrorKind::Other)
        }
        _ => false,
    }
}

/// Returns a flag that the first SIGINT or SIGTERM sets. The second one ends the process.
fn stop_flag() -> Result<Arc<AtomicBool>> {
    let stop = Arc::<AtomicBool>::default();
    for signal in [SIGINT, SIGTERM] {
        register_conditional_shutdown(signal, Exit::Interrupted.code().into(), stop.clone())
            .and_then(|_| register(signal, stop.clone()))
            .map_err(|error| Failure::new(error.to_string(), "signals", "try again"))?;
    }
    Ok(stop)
}

pub(super) fn pause(time: Duration, stop: &AtomicBool) {
    let end = Instant::now() + time;
    while !stop.load(Ordering::Relaxed) && Instant::now() < end {
        std::thread::sleep(POLL_INTERVAL.min(end.saturating_duration_since(Instant::now())));
    }
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn backup(&mut self, admin: &Admin, args: &BackupArgs) -> Result<()> {
        let client = &admin.client;
        let place = BackupTarget::open(&args.dir, &args.key)?;
        args.retention.map_or(Ok(()), |period| self.note(&retention_note(millis_of(period))))?;
        if args.follow {
            return self.follow(admin, &place, args);
        }

        let past = args.at.map(|at| Past::pin(client, at, &admin.addresses.join(","))).transpose()?;
        let is_full = args.full
            || place
                .backups
                .needs_full(client, args.policy(), now_unix_ms())
                .map_err(|error| place.fail(&error))?;
        let taken = counted("rows", |progress| match &past {
            Some(past) => place.backups.take_at(client, past.at, is_full, progress),
            None if is_full => place.backups.take_full(client, progress),
            None => place.backups.take(client, progress),
        });

        // A prune can free space for the next backup, although this one has failed.
        if matches!(&taken, Err(BackupError::Files(error)) if error.is_no_space()) {
            place.prune(client, args.policy()).map_err(|error| place.fail(&error))?;
        }

        let backup = taken.map_err(|error| {
            past.as_ref().and_then(|past| failure_at(past, &error)).unwrap_or_else(|| place.fail(&error))
        })?;

        let mut text = text_of(&backup);
        let mut json = json_of(&backup);

        // A failed prune is reported only after the backup, which has succeeded.
        let pruned = place.prune(client, args.policy());
        if let Ok(Some(pruned)) = pruned {
            add_pruned(&mut text, &mut json, pruned, false);
        }
        self.done(text, json)?;
        pruned.map(drop).map_err(|error| place.fail(&error))
    }

    /// Reports the start of a follower, once it has stored its first changes.
    fn announce_follower(&mut self, follower: &Follower<'_, Location, Wire>) -> Result<()> {
        if let Some(since) = follower.gap_since_unix_ms() {
            self.note(&format!(
                "the changes between {} and this backup are beyond the GC lifetime, or their file is corrupt: that \
                 period cannot be restored",
                date(since)
            ))?;
        }
        self.done(text_of(follower.backup()), json_of(follower.backup()))?;
        self.note("storing all changes until Ctrl-C or SIGTERM")
    }

    fn follow(&mut self, admin: &Admin, place: &BackupTarget, args: &BackupArgs) -> Result<()> {
        // Held by whichever thread takes a backup.
        let turn = Arc::new(parking_lot::Mutex::new(()));
        let start = |is_full| {
            let _turn = turn.lock();
            counted("rows", |progress| place.backups.follow(&admin.client, is_full, progress))
        };
        // An error at the first start is not retried: it is most likely a mistake in the command.
        let mut follower = Some(start(args.full).map_err(|error| place.fail(&error))?);
        let stop = stop_flag()?;

        // Only on request, because it would collide with the backups that a cron job takes.
        if args.base_interval.or(args.retention).is_some() {
            let place = place.clone();
            let client = admin.client.clone();
            let policy = args.policy();
            let turn = turn.clone();
            let stop = stop.clone();
            // The exit of the process may interrupt it: the next backup resumes.
            std::thread::spawn(move || place.keep_taking(&client, policy, &turn, &stop));
        }

        let mut reports = Reports::new(&place.address, args.interval);
        let mut is_announced = false;
        let mut is_failing = false;
        loop {
            // Read the flag before catching up, so that the last round stores every change up to the signal.
            let is_last = stop.load(Ordering::Relaxed);
            let started = follower.take().map_or_else(|| start(false), Ok);
            let catch_up = if is_last { Follower::catch_up } else { Follower::catch_up_lazily };
            match started.and_then(|started| catch_up(follower.insert(started))) {
                Ok(at) => {
                    reports.stored(&admin.client, at, is_last);
                    if let Some(follower) = follower.as_ref()
                        && !is_announced
                    {
                        self.announce_follower(follower)?;
                        is_announced = true;
                    }
                    if std::mem::take(&mut is_failing) || is_last {
                        let wall_ms = admin.client.cluster().clock_offset().to_wall(nokv_client::unix_ms(at));
                        self.note(&format!(
                            "all changes up to {} (timestamp {at}) are stored",
                            date(wall_ms)
                        ))?;
                    }
                    if is_last {
                        return Ok(());
                    }
                }
                // The changes since the last round are garbage-collected, so the next round starts a new
                // follower.
                Err(BackupError::Cluster(ClusterError::HistoryGone(_))) if !is_last => {
                    follower = None;
                    is_announced = false;
                }
                Err(error) if is_transient(&error) && !is_last => {
                    self.note(&format!("{}; trying again", place.fail(&error).what))?;
                    is_failing = true;
                }
                Err(error) => return Err(place.fail(&error)),
            }

            pause(args.interval, &stop);
        }
    }

    pub(super) fn backups(
        &mut self,
        dir: &str,
        key: &KeyArgs,
        verify: bool,
        retention: Option<Duration>,
    ) -> Result<()> {
        let place = BackupTarget::open(dir, key)?;
        let backups = &place.backups;
        let fail = |error| place.fail(&error);
        let catalog =
            if verify { counted("rows", |progress| backups.verify_all(progress)) } else { backups.catalog() }
                .map_err(fail)?;
        let list = Vec::from_iter(catalog.backups.iter().flatten().cloned());
        let periods = catalog.periods();
        if list.is_empty()
            && nokv_backup_embedded::Archive::new(place.location.clone(), dir).has_any_base() == Ok(true)
        {
            return Err(Failure::new(
                "these are the backups of a standalone server",
                dir,
                "use nokv backups",
            ));
        }

        let mut verified = None;
        for (index, backup) in catalog.backups.iter().enumerate() {
            let number = backup.as_ref().map(|backup| backup.number);
            let is_usable = catalog.plan.is_usable(index);
            verified = if verify && is_usable { number } else { None };
            if let Some(number) = number
                && !is_usable
            {
                self.note(&format!("backup {number} cannot be restored: a file or an earlier backup that it needs is missing or corrupt"))?;
            }
        }

        for backup in list.iter().filter(|backup| backup.has_losses()) {
            self.note(&format!(
                "backup {} is from a recovery that lost data: a restore needs --accept-loss",
                backup.number
            ))?;
        }

        let age = |backup: &Backup| whole_seconds(now_unix_ms().saturating_sub(backup.unix_ms()) / 1000);
        let mut lines: Vec<String> = list.iter().map(|b| format!("{}; {} ago", text_of(b), age(b))).collect();
        lines
            .extend(periods.iter().map(|period| format!("restore --at any time {}", text_of_period(period))));
        lines.extend(verified.map(|number| format!("backup {number} is whole")));
        lines.extend(list.is_empty().then(|| "no backups".to_owned()));
        let list: Vec<Json> = list.iter().map(json_of).collect();
        let periods: Vec<Json> = periods.iter().map(json_of_period).collect();
        let mut text = lines.join("\n");
        let mut json = json!({"backups": list, "periods": periods, "verified": verified});

        if let Some(ms) = retention.map(millis_of) {
            self.note(&retention_note(ms))?;
            let pruned = counted("verified", |progress| {
                backups.prune(backups.trusted_cutoff_ms(now_unix_ms(), ms)?, true, progress)
            });
            add_pruned(&mut text, &mut json, pruned.map_err(fail)?, true);
        }

        self.done(text, json)?;
        self.report_damage(catalog.damage.into_iter().map(fail).collect())
    }

    pub(super) fn abandon_restore(&mut self, admin: &Admin) -> Result<()> {
        let was_restoring =
            abandon_restore(&admin.client).map_err(|error| failure(&error, "--abandon".as_ref()))?;
        admin.client.close();
        let text = if was_restoring {
            "abandoned the restore: the cluster serves a part of the backup"
        } else {
            "no restore is unfinished"
        };
        self.done(text.to_owned(), json!({"abandoned": was_restoring}))
    }

    pub(super) fn restore(
        &mut self,
        admin: &Admin,
        dir: &str,
        key: &KeyArgs,
        number: Option<u64>,
        at: Option<Moment>,
        accepts_loss: bool,
    ) -> Result<()> {
        let place = BackupTarget::open(dir, key)?.accepting_loss(accepts_loss);
        let backups = &place.backups;
        let fail = |error| place.fail(&error);
        let (wanted, asked) = place.wanted(number, at).map_err(fail)?;

        // The second bar replaces the first, and its total is the first one's count.
        let bar = RefCell::new((Meter::new("verified", Unit::Records), None));
        let restored = backups.restore_wanted(
            &admin.client,
            wanted,
            &mut |rows| bar.borrow_mut().0.at(rows, None),
            &mut |rows| {
                let (meter, total) = &mut *bar.borrow_mut();
                if total.is_none() {
                    *total = Some(std::mem::replace(meter, Meter::new("restored", Unit::Records)).finish());
                }
                meter.at(rows, *total);
            },
        );
        drop(bar);

        let (point, changes) = restored.map_err(|error| match error {
            BackupError::NotCovered(_) => place.not_covered(&asked),
            error => fail(error),
        })?;
        let backup = &point.backup;
        admin.client.close();

        let mut text = format!("restored backup {}: {}", backup.number, output::plural(backup.keys, "row"));
        let mut json = json_of(backup);
        if at.is_some() || point.at != backup.timestamp {
            let timestamp = point.at.to_string();
            let unix_ms = point.unix_ms();
            let count = output::plural(changes, "later change");
            let date = date(unix_ms);
            text += &format!(", and {count} up to {date} (timestamp {timestamp})");
            json["at"] =
                json!({"timestamp": timestamp, "unix_ms": unix_ms, "date": date, "changes": changes});
        }
        self.done(text, json)
    }
}
