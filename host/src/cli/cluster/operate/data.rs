//! `nokv cluster backup`, `backups`, `restore`, `export`, `promote` and `convert-ttl`.

use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_client::{Span, space};
use serde_json::{Value as Json, json};

use super::{Admin, Overview};
use crate::cli::cluster::commands::DeadlineArgs;
use crate::cli::cluster::commands::data::{DataCommand, RangeArgs};
use crate::cli::cluster::store::next_step;
use crate::cli::progress::{Progress, Unit};
use crate::cli::store::{Backend, Exit, Failure, Result};
use crate::cli::units::whole_seconds;
use crate::cli::{Session, bytes_of, output};
use crate::cluster::backup::{self, Backup, BackupError, Backups, EMBEDDED_DIR, PROMOTED_STORE};
use crate::cluster::ttl_keys;
use crate::{CfId, Options};

/// The deadline of each request. The command as a whole has no time limit.
const REQUEST_DEADLINE: DeadlineArgs = DeadlineArgs { timeout: Duration::from_secs(60) };

impl RangeArgs {
    fn is_given(&self) -> bool {
        self.prefix.is_some() || self.start.is_some() || self.end.is_some() || self.family.is_some()
    }

    pub(super) fn span(&self) -> Result<Span> {
        let key = |arg: &Option<OsString>| arg.as_ref().map(|arg| bytes_of(arg, self.escaped)).transpose();
        let (prefix, start) = (key(&self.prefix)?.unwrap_or_default(), key(&self.start)?.unwrap_or_default());
        space::family_span(CfId(self.family.unwrap_or_default()), &prefix, &start, key(&self.end)?.as_deref())
            .map_err(|error| {
                Failure::new(error.to_string(), "--family", "use the id of an existing column family")
            })
    }
}

fn failure(error: &BackupError, dir: &Path) -> Failure {
    let next = match error {
        BackupError::Cluster(error) => next_step(error),
        BackupError::Files(error) if error.is_corrupt() => "replace the file with a good copy",
        BackupError::Files(_) => "check the directory and that no other process uses it, then try again",
        BackupError::NoBackup(_) => "nokv cluster backups lists the completed backups",
        BackupError::OtherCluster | BackupError::Occupied(_) => "use another directory",
        BackupError::HasData(_) => "restore into a new cluster",
        BackupError::BeingRestored(_) => "run nokv cluster restore with that backup again",
        BackupError::TakenOver => "nokv cluster status shows whether it has finished",
        BackupError::Unfit(_) => "nothing was changed",
    };
    Failure::new(error.to_string(), dir.display().to_string(), next)
}

/// Runs `work` with a progress bar. Returns its result and the number of keys processed.
fn counted<T>(
    dir: impl AsRef<Path>,
    work: impl FnOnce(backup::Progress<'_>) -> backup::Result<T>,
) -> Result<(T, u64)> {
    let (bar, mut keys) = (Progress::on_stderr("keys", Unit::Records), 0);
    let result = work(&mut |done| {
        keys = done;
        bar.at(done, None);
    });
    result.map(|result| (result, keys)).map_err(|error| failure(&error, dir.as_ref()))
}

fn text_of(backup: &Backup) -> String {
    let kind = match backup.since {
        Some(_) => format!("incremental, {}", output::plural(backup.changes, "change")),
        None => "full".to_owned(),
    };
    let (keys, bytes) = (output::plural(backup.keys, "key"), output::bytes(backup.bytes));
    format!("backup {} at timestamp {}: {keys}; {kind}, {bytes}", backup.number, backup.timestamp)
}

/// Timestamps are strings, because many JSON parsers round integers of this size.
fn json_of(backup: &Backup) -> Json {
    json!({
        "number": backup.number,
        "timestamp": backup.timestamp.to_string(),
        "unix_ms": backup.unix_ms(),
        "full": backup.since.is_none(),
        "keys": backup.keys,
        "changes": backup.changes,
        "bytes": backup.bytes,
    })
}

impl<B: Backend> Session<'_, B> {
    /// Runs `command` if it needs no running cluster; otherwise returns `None`.
    pub(in crate::cli) fn on_files(&mut self, workdir: &Path, command: &DataCommand) -> Option<Result<()>> {
        match command {
            DataCommand::Backups { dir, verify } => Some(self.backups(dir, *verify)),
            DataCommand::Promote => Some(self.promote(workdir)),
            _ => None,
        }
    }

    pub(super) fn copy_data(&mut self, addresses: &[String], command: &DataCommand) -> Result<()> {
        let open = || Admin::of_cluster(addresses, REQUEST_DEADLINE);
        match command {
            DataCommand::Backup { dir, full } => {
                let (client, take) = (open()?.client, if *full { Backups::take_full } else { Backups::take });
                let (backup, _) = counted(dir, |progress| take(&Backups::new(dir), &client, progress))?;
                self.done(text_of(&backup), json_of(&backup))
            }
            DataCommand::Backups { dir, verify } => self.backups(dir, *verify),
            DataCommand::Restore { dir, number } => {
                let client = open()?.client;
                let (backup, _) =
                    counted(dir, |progress| Backups::new(dir).restore(&client, *number, progress))?;
                client.close();
                let keys = output::plural(backup.keys, "key");
                self.note("restart the Redis servers that already run on this cluster")?;
                self.done(format!("restored backup {}: {keys}", backup.number), json_of(&backup))
            }
            DataCommand::Changes(args) => self.changes(&open()?, args),
            DataCommand::Export { dir, region, range } => self.export_range(&open()?, dir, *region, range),
            DataCommand::ConvertTtl => self.convert_ttl(&open()?),
            DataCommand::Promote => {
                let next = "pass the database directory with --workdir instead";
                Err(Failure::new("this command works on files, not on a cluster", "--pd-addr", next))
            }
        }
    }

    /// Fails `nokv cluster status` if the cluster is otherwise healthy but a restore is unfinished.
    pub(super) fn check_not_restoring(&mut self, admin: &Admin, overview: &Overview) -> Result<()> {
        // Ignore errors: the caller may lack permission to read the restore marker.
        if !overview.problems().is_empty() || backup::is_being_restored(&admin.client) != Ok(true) {
            return Ok(());
        }
        let problem = "a restore is not finished: if it has stopped, run nokv cluster restore again";
        let mut status = overview.status_json();
        (status["well"], status["troubles"]) = (json!(false), json!([problem]));
        self.done(problem.to_owned(), status)?;
        Err(Failure { quiet: true, ..Failure::new("", "", "") }.with_exit(Exit::Negative))
    }

    fn backups(&mut self, dir: &str, verify: bool) -> Result<()> {
        let backups = Backups::new(dir);
        let list = backups.list().map_err(|error| failure(&error, dir.as_ref()))?;
        let verified = verify.then(|| counted(dir, |progress| backups.verify(None, progress))).transpose()?;
        let verified = verified.map(|(backup, _)| backup.number);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let age = |backup: &Backup| whole_seconds(now.saturating_sub(backup.unix_ms() / 1000));
        let mut lines: Vec<String> = list.iter().map(|b| format!("{}; {} ago", text_of(b), age(b))).collect();
        lines.extend(verified.map(|number| format!("backup {number} is whole")));
        lines.extend(list.is_empty().then(|| "no backups".to_owned()));
        let list: Vec<Json> = list.iter().map(json_of).collect();
        self.done(lines.join("\n"), json!({"backups": list, "verified": verified}))
    }

    fn export_range(
        &mut self,
        admin: &Admin,
        dir: &Path,
        region: Option<u64>,
        range: &RangeArgs,
    ) -> Result<()> {
        let span = match region {
            Some(id) => {
                let found =
                    admin.overview()?.0.regions.into_iter().filter_map(|r| r.region).find(|r| r.id == id);
                let what = format!("the cluster has no region {id}");
                let region =
                    found.ok_or_else(|| Failure::new(what, "--region", "nokv cluster regions lists them"))?;
                Span { start: region.start, end: region.end, ..Span::default() }
            }
            None if range.is_given() => range.span()?,
            None => Span::default(),
        };
        let (at, keys) = counted(dir, |progress| backup::export(&admin.client, &span, dir, progress))?;
        let text = format!("exported {} to {} at timestamp {at}", output::plural(keys, "key"), dir.display());
        self.done(text, json!({"keys": keys, "timestamp": at.to_string()}))
    }

    fn convert_ttl(&mut self, admin: &Admin) -> Result<()> {
        let bar = Progress::on_stderr("keys", Unit::Records);
        let report = ttl_keys::convert(&admin.client, &mut |done| bar.at(done, None));
        drop(bar);
        admin.client.close();
        let ttl_keys::Report { converted, expired, unused, malformed } = report.map_err(|error| {
            Failure::new(
                error.to_string(),
                admin.addresses.join(","),
                "run the command again: it resumes where it stopped",
            )
        })?;
        self.done(
            format!("TTL keys: {converted} converted, {expired} expired, {unused} unused, {malformed} malformed and kept"),
            json!({"converted": converted, "expired": expired, "unused": unused, "malformed": malformed}),
        )
    }

    fn promote(&mut self, dir: &Path) -> Result<()> {
        let options = Options { work_dir: dir.to_owned(), ..self.config.clone().unwrap_or_default() };
        counted(dir, |progress| backup::promote(&options, progress))?;
        let (old, dir) = (dir.join(EMBEDDED_DIR).display().to_string(), dir.display());
        let text = format!(
            "{dir} is node {PROMOTED_STORE} of a new cluster. Start it, then let others --join it:\n  \
             nokv serve --workdir {dir} --store-id {PROMOTED_STORE} --addr HOST:PORT\n\
             The old database is in {old}: delete it when you no longer need it."
        );
        self.done(text, json!({"store": PROMOTED_STORE, "embedded": old}))
    }
}
