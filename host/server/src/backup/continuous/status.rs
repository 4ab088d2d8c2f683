//! Reports on the continuous backup in the log, in `INFO`, in `/health` and in the metrics.

use std::sync::{Arc, PoisonError};

use nokv_backup_embedded::{FIRST_HISTORY, Rivalry, Standing, Writer};
use nokv_core::sync::Mutex;
use nokv_db::StdFs;
use nokv_db::internal::conditions::{Condition, Reporter, Severity};
use nokv_db::internal::units::{exact_bytes, whole_seconds};
use nokv_db::stats::{BackupStatistics, Statistics};
use nokv_location::Location;
use nokv_metrics::internal::{BACKUP_KEY, Source, render_statistics};
use nokv_net::internal::audit::{Actor, Outcome, Port};
use nokv_redis::internal::role_status::{self, SharedStanding};
use serde_json::{Value as Json, json};

use crate::Error;
use crate::backup::{BackupTarget, describe_rivalry, now_unix_ms};

const LOG_TARGET: &str = "nokv::backup";
/// A longer lag is a warning, even without an error.
const LAG_MS_MAX: u64 = 20_000;
const CHECK_DESTINATION: &str = "check the backup's destination";
/// The progress of a base is logged this often.
const LOG_INTERVAL_MS: u64 = 60_000;

#[derive(Default)]
struct Facts {
    started_ms: u64,
    restorable_ms: Option<u64>,
    oldest_ms: Option<u64>,
    /// Whether a restore of the latest moment gets this server's changes.
    is_continuous: bool,
    /// Whether this server is a replica that leaves the address to its master.
    stands_by: bool,
    /// Why this server does not have the address, unless it stands by.
    exclusion: Option<String>,
    written_bytes: u64,
    /// The bytes that this server's earlier writers have stored.
    earlier_bytes: u64,
    base_progress: Option<(u64, u64)>,
    /// The last error, until something is stored again.
    failure: Option<Error>,
    base_failure: Option<Error>,
    prune_failure: Option<Error>,
    loss: Option<Error>,
    suspension: Option<&'static str>,
    /// Why a restore without a flag would not give this server's data, and the step that changes it.
    rivalry: Option<(String, String)>,
    logged_ms: u64,
    reporter: Reporter,
}

pub(crate) struct Status {
    facts: Mutex<Facts>,
    /// The statistics for `INFO persistence`.
    pub(crate) published: Arc<std::sync::Mutex<BackupStatistics>>,
    /// The replication role and link, which the Redis server keeps current.
    pub(crate) standing: SharedStanding,
}

impl Facts {
    fn age_ms(&self) -> u64 {
        // After a step back of the clock, the present is not restorable either.
        now_unix_ms().abs_diff(self.restorable_ms.unwrap_or(self.started_ms))
    }

    fn is_log_due(&mut self) -> bool {
        let is_due = now_unix_ms().abs_diff(self.logged_ms) >= LOG_INTERVAL_MS;
        if is_due {
            self.logged_ms = now_unix_ms();
        }
        is_due
    }

    fn report(&self) {
        let warning =
            |name, Problem { cause, next }| Condition::new(name, Severity::Warning, cause, &next).measured();
        let lag = self.lag_problem().map(|problem| {
            // A problem that needs another step is logged again.
            let subject = format!("{} {:?}", problem.next, self.exclusion);
            warning("backup", problem).about(subject)
        });
        let retention = self.prune_problem().map(|problem| warning("backup_retention", problem));
        let rivalry = self
            .rivalry
            .clone()
            .map(|(cause, next)| Condition::new("backup_history", Severity::Warning, cause, &next));
        self.reporter.report([lag, retention, rivalry].into_iter().flatten());
    }

    fn error(&self) -> Option<String> {
        let Problem { cause, next } = self.lag_problem().or_else(|| self.prune_problem())?;
        Some(format!("{cause}: {next}"))
    }

    fn prune_problem(&self) -> Option<Problem> {
        Some(Problem::of_failure("old backups cannot be removed", self.prune_failure.as_ref()?))
    }

    fn lag_problem(&self) -> Option<Problem> {
        if let Some(exclusion) = &self.exclusion {
            let cause = format!("this server is not backed up: {exclusion}");
            return Some(Problem {
                cause,
                next: "wait, and stop that server if it should not back up there".into(),
            });
        }

        let behind = format!("the backup is {} behind", whole_seconds(self.age_ms() / 1000));
        if let Some(failure) = self.loss.as_ref().or(self.failure.as_ref()).or(self.base_failure.as_ref()) {
            return Some(Problem::of_failure(&format!("{behind}; it fails"), failure));
        }
        if self.age_ms() < LAG_MS_MAX {
            return None;
        }

        let (why, next) = match (self.base_progress, self.suspension) {
            (Some((done, all)), _) => (
                format!("{} of a base of {} are stored", exact_bytes(done), exact_bytes(all)),
                "wait for the base",
            ),
            (None, Some(suspension)) => (suspension.to_owned(), "wait for the next base"),
            (None, None) => ("its destination is slow or does not answer".to_owned(), CHECK_DESTINATION),
        };
        Some(Problem { cause: format!("{behind}; {why}"), next: next.to_owned() })
    }
}

/// What is wrong with the backup, and what the operator should do.
struct Problem {
    cause: String,
    next: String,
}

impl Problem {
    fn of_failure(effect: &str, failure: &Error) -> Self {
        let next = if failure.next.is_empty() { CHECK_DESTINATION } else { &failure.next };
        Self {
            cause: format!("{effect}: {}", Error::new(&failure.what, &failure.place, "")),
            next: format!(
                "{next}. The server tries again by itself, but a new setting or variable needs a restart"
            ),
        }
    }
}

impl Status {
    pub(super) fn new(is_replica: bool) -> Self {
        let status = Self {
            facts: Mutex::new(Facts { started_ms: now_unix_ms(), ..Facts::default() }),
            published: Arc::default(),
            standing: Arc::new(role_status::Standing { is_replica, ..Default::default() }.into()),
        };
        status.report();
        status
    }

    pub(super) fn standing(&self) -> Standing {
        let role_status::Standing {
            is_known,
            is_replica,
            is_linked,
            replication_ids,
            promotions,
            requests,
            ..
        } = self.standing.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Standing { is_starting: !is_known, is_replica, is_linked, replication_ids, promotions, requests }
    }

    /// Whether this server leaves the address to its master. False as soon as it is promoted.
    fn stands_by(&self, facts: &Facts) -> bool {
        facts.stands_by && self.standing().is_replica
    }

    fn statistics(&self, facts: &Facts) -> BackupStatistics {
        let error = facts.error();
        let lag_ms = facts.age_ms();
        BackupStatistics {
            status: match error {
                Some(_) => "err",
                None if self.stands_by(facts) => "standby",
                None if facts.is_continuous => "ok",
                None => "starting",
            },
            age_seconds: facts.restorable_ms.map(|_| lag_ms / 1000),
            lag_ms,
            lag_seconds: Some(lag_ms / 1000),
            error,
            oldest_unix: facts.oldest_ms.map(|ms| ms as f64 / 1000.0),
            is_base_failing: facts.base_failure.is_some() || facts.loss.is_some(),
            is_prune_failing: facts.prune_failure.is_some(),
            uploaded_bytes: facts.earlier_bytes + facts.written_bytes,
        }
    }

    fn to_json(&self) -> Json {
        json!(self.statistics(&self.facts.lock()))
    }

    /// Records that the server does not have the address. `exclusion` is the reason; without one, the server
    /// stands by.
    pub(super) fn wait(&self, exclusion: Option<String>) {
        let facts = &mut *self.facts.lock();
        *facts = Facts {
            started_ms: facts.restorable_ms.unwrap_or(facts.started_ms),
            stands_by: exclusion.is_none(),
            exclusion,
            earlier_bytes: facts.earlier_bytes + facts.written_bytes,
            reporter: std::mem::take(&mut facts.reporter),
            ..Facts::default()
        };
    }

    pub(super) fn connect(&self, address: &str, writer: &Writer<Location, StdFs>) {
        let facts = &mut *self.facts.lock();
        facts.stands_by = false;
        facts.exclusion = None;
        facts.earlier_bytes += std::mem::take(&mut facts.written_bytes);
        Actor::new(Port::Redis, Some("(server)"), "").ran(&format!("backup to {address}"), Outcome::Started);
        if writer.restorable_ms().is_none() && writer.history() == FIRST_HISTORY {
            tracing::warn!(target: LOG_TARGET, address, "starting a new backup; if there should be one already, check the mount");
        }
    }

    /// Records that the writer has lost its history, so that no moment is known to be restorable. Unless another
    /// server has taken it, it has vanished, and the lag counts from the start.
    pub(super) fn disconnect(&self, is_taken: bool) {
        let facts = &mut *self.facts.lock();
        facts.started_ms = facts.restorable_ms.take().filter(|_| is_taken).unwrap_or(facts.started_ms);
        facts.oldest_ms = None;
        facts.is_continuous = false;
        facts.base_progress = None;
        facts.rivalry = None;
    }

    /// `address` is as written in the settings.
    pub(super) fn note_rivalry(&self, rivalry: Option<&Rivalry>, address: &str) {
        self.facts.lock().rivalry = rivalry.map(|rivalry| {
            let next = format!(
                "if this is the production server, stop the others that back up there, and send it CONFIG SET \
                 nokv-backup {address}; start a test copy with --nokv-backup \"\""
            );
            (describe_rivalry(rivalry), next)
        });
    }

    pub(super) fn fail(&self, failure: &Error) {
        let facts = &mut *self.facts.lock();
        facts.failure = Some(failure.clone());
        facts.report();
    }

    /// Publishes the conditions and the statistics. Call it periodically, because a writer that hangs
    /// reports nothing.
    pub(super) fn report(&self) {
        let mut facts = self.facts.lock();
        if self.stands_by(&facts) {
            facts.started_ms = now_unix_ms();
        }
        facts.report();
        let statistics = self.statistics(&facts);
        *self.published.lock().unwrap_or_else(PoisonError::into_inner) = statistics;
    }

    /// Records that the writer has done all that was due, which clears the last failure.
    pub(super) fn note_idle(&self) {
        self.facts.lock().failure = None;
    }

    pub(super) fn update(&self, place: &BackupTarget, writer: &Writer<Location, StdFs>) {
        let facts = &mut *self.facts.lock();
        if writer.written_bytes() > facts.written_bytes {
            facts.failure = None;
        }
        facts.written_bytes = writer.written_bytes();

        facts.base_failure = writer.base_failure().map(|error| place.fail(error));
        facts.loss = writer.loss().map(|error| {
            let what = format!("a file is lost, and a new base is not finished: {error}");
            Error::new(what, "", "wait for the new base, and find out what has removed the file")
        });
        facts.suspension = writer.suspension();
        facts.restorable_ms = writer.restorable_ms();
        facts.oldest_ms = writer.oldest_ms();
        facts.is_continuous = writer.is_continuous();
        facts.base_progress = writer.base_progress();

        if let Some((done, bytes)) = facts.base_progress
            && facts.is_log_due()
        {
            tracing::info!(target: LOG_TARGET, done, bytes, "uploading a base backup");
        }

        facts.prune_failure = writer.pruned().as_ref().err().map(|error| place.fail(error));
    }
}

/// The metrics source of a database, plus its backup.
pub(crate) struct WithBackup<S> {
    pub(crate) source: S,
    pub(crate) backup: Option<Arc<Status>>,
}

impl<S: Source> Source for WithBackup<S> {
    fn stats(&self) -> Option<Json> {
        self.source.stats()
    }

    fn conditions(&self) -> Vec<Condition> {
        self.source.conditions()
    }

    fn health(&self) -> Json {
        self.source.health()
    }

    fn process(&self) -> Json {
        self.source.process()
    }

    fn add_metrics(&self, text: &mut String) {
        self.source.add_metrics(text);
        if let Some(status) = &self.backup {
            render_statistics(text, BackupStatistics::STATISTICS, &status.to_json());
        }
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        let backup = self.backup.as_ref().map(|status| (BACKUP_KEY, status.to_json()));
        self.source.more().into_iter().chain(backup).collect()
    }
}
