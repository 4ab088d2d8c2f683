//! Dispatches the commands that copy data, and runs `nokv cluster export`, `promote` and `convert-ttl`.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use nokv_client::{Span, space};
use nokv_db::{CfId, Options};
use nokv_node::ttl_keys;
use nokv_proto::v1::Purpose;
use nokv_transfer::{BackupError, EMBEDDED_DIR, PROMOTED_STORE};
use serde_json::json;

use super::Admin;
use crate::args::bytes_of;
use crate::args::moment::Moment;
use crate::commands::cluster::client::past::Past;
use crate::commands::cluster::client::store::next_step;
use crate::commands::cluster::hints;
use crate::commands::cluster::subcommands::DeadlineArgs;
use crate::commands::cluster::subcommands::data::{DataCommand, RangeArgs};
use crate::output;
use crate::output::meter::Meter;
use crate::output::progress::Unit;
use crate::session::Session;
use crate::store::{Backend, Exit, Failure, Result, location};

/// The deadline of each request. The command as a whole has no time limit.
const REQUEST_DEADLINE: DeadlineArgs = DeadlineArgs { timeout: Duration::from_secs(60) };

impl RangeArgs {
    fn is_given(&self) -> bool {
        self.prefix.is_some() || self.start.is_some() || self.end.is_some() || self.family.is_some()
    }

    pub(super) fn span(&self) -> Result<Span> {
        let key = |arg: &Option<OsString>| arg.as_ref().map(|arg| bytes_of(arg, self.escaped)).transpose();
        let prefix = key(&self.prefix)?.unwrap_or_default();
        let start = key(&self.start)?.unwrap_or_default();
        space::family_span(CfId(self.family.unwrap_or_default()), &prefix, &start, key(&self.end)?.as_deref())
            .map_err(|error| {
                Failure::new(error.to_string(), "--family", "use the id of an existing column family")
            })
    }
}

/// Returns the failure to report if `error` means that the snapshot of `--at` is gone.
pub(super) fn failure_at(past: &Past, error: &BackupError) -> Option<Failure> {
    if let BackupError::Cluster(error) = error { past.explain(error) } else { None }
}

pub(super) fn failure(error: &BackupError, dir: &Path) -> Failure {
    let next = match error {
        BackupError::Cluster(error) => next_step(error),
        BackupError::Files(error) if error.is_corrupt() => "replace the file with a good copy",
        BackupError::Files(nokv_db::Error::Io { source, .. })
            if source.kind == nokv_db::core::vfs::IoErrorKind::NotFound =>
        {
            "check the name of the directory, or put the missing file back from a copy"
        }
        BackupError::Files(_) => "check the directory and that no other process uses it, then try again",
        BackupError::NoBackup(_) => "nokv cluster backups lists the completed backups",
        BackupError::NotCovered(_) => "nokv cluster backups lists the times that can be restored",
        BackupError::OtherCluster | BackupError::Occupied(_) | BackupError::Superseded(_) => {
            "use another directory"
        }
        BackupError::HasData(_) => "restore into a new cluster",
        BackupError::BeingRestored(_) => {
            "run nokv cluster restore again, with that --number or with --at and that timestamp"
        }
        BackupError::TakenOver => "nokv cluster status shows whether it has finished",
        BackupError::Encrypted(_) => location::KEY_HINT,
        BackupError::Unfit(_) => "nothing was changed",
        BackupError::Syncing => "wait for the full sync, or keep that part with REPLICAOF ABORT SYNC",
        BackupError::Incomplete(_) => "choose another backup or moment, or add --accept-loss",
        _ => "",
    };
    let exit = if matches!(error, BackupError::Incomplete(_)) { Exit::Negative } else { Exit::Error };
    Failure::new(error.to_string(), dir.display().to_string(), next).with_exit(exit)
}

/// Runs `work` with a progress bar.
pub(super) fn counted<T>(what: &'static str, work: impl FnOnce(nokv_transfer::Progress<'_>) -> T) -> T {
    let mut meter = Meter::new(what, Unit::Records);
    work(&mut |done| meter.at(done, None))
}

impl<B: Backend> Session<'_, B> {
    /// Runs `command` if it needs no running cluster; otherwise returns `None`.
    pub(crate) fn on_files(&mut self, workdir: &Path, command: &DataCommand) -> Option<Result<()>> {
        match command {
            DataCommand::Backups { dir, verify, retention, key } => {
                Some(self.backups(dir, key, *verify, *retention))
            }
            DataCommand::Recover { dirs, backup, accept_loss, key } => {
                Some(self.recover(dirs, backup, key, *accept_loss))
            }
            DataCommand::Promote => Some(self.promote(&crate::store::db::locate(workdir))),
            _ => None,
        }
    }

    pub(super) fn copy_data(&mut self, addresses: &[String], command: &DataCommand) -> Result<()> {
        let open = || Admin::of_cluster(addresses, REQUEST_DEADLINE);
        let declare = |purpose| {
            open().and_then(|admin| admin.wait(admin.client.cluster().declare(purpose)).map(|()| admin))
        };
        match command {
            DataCommand::Backup(args) => self.backup(&declare(Purpose::Backup)?, args),
            DataCommand::Backups { dir, verify, retention, key } => {
                self.backups(dir, key, *verify, *retention)
            }
            DataCommand::Restore { dir: None, .. } => {
                self.abandon_restore(&declare(Purpose::AbandonRestore)?)
            }
            DataCommand::Restore { dir: Some(dir), number, at, accept_loss, key, .. } => {
                self.restore(&declare(Purpose::Restore)?, dir, key, *number, *at, *accept_loss)
            }
            DataCommand::Recover { dirs, backup, accept_loss, key } => {
                self.recover(dirs, backup, key, *accept_loss)
            }
            DataCommand::Changes(args) => self.changes(&declare(Purpose::Feed)?, args),
            DataCommand::Export { dir, region, at, range } => {
                self.export_range(&declare(Purpose::Export)?, dir, *region, *at, range)
            }
            DataCommand::ConvertTtl => self.convert_ttl(&open()?),
            DataCommand::Promote => Err(Failure::new(
                "this command works on files, not on a cluster",
                "--cluster",
                hints::PROMOTE,
            )),
        }
    }

    fn export_range(
        &mut self,
        admin: &Admin,
        dir: &Path,
        region: Option<u64>,
        at: Option<Moment>,
        range: &RangeArgs,
    ) -> Result<()> {
        location::require_local(dir)?;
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

        let past = Past::pin(&admin.client, at.unwrap_or(Moment::Latest), &admin.addresses.join(","))?;
        let at = past.at;
        let mut meter = Meter::new("keys", Unit::Records);
        nokv_transfer::export_at(&admin.client, at, &span, dir, &mut |keys| meter.at(keys, None))
            .map_err(|error| failure_at(&past, &error).unwrap_or_else(|| failure(&error, dir)))?;
        let keys = meter.finish();

        let text = format!("exported {} to {} at timestamp {at}", output::plural(keys, "key"), dir.display());
        self.done(text, json!({"keys": keys, "timestamp": at.to_string()}))
    }

    fn convert_ttl(&mut self, admin: &Admin) -> Result<()> {
        let report = counted("keys", |progress| ttl_keys::convert(&admin.client, progress));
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
        // An interrupted promotion may have moved the database already.
        if !dir.join(EMBEDDED_DIR).is_dir() {
            hints::refuse_local_cluster(dir, hints::PROMOTE)?;
            crate::store::db::require_database(dir)?;
        }
        let options = Options { work_dir: dir.to_owned(), ..self.config.clone().unwrap_or_default() };
        counted("rows", |progress| nokv_transfer::promote(&options, progress))
            .map_err(|error| failure(&error, dir))?;
        let old = dir.join(EMBEDDED_DIR).display().to_string();
        let dir = dir.display();
        let text = format!(
            "{dir} is node {PROMOTED_STORE} of a new cluster. Start it, then let others --join it:\n  \
             nokv serve --workdir {dir} --store-id {PROMOTED_STORE} --addr HOST:PORT\n\
             The old database is in {old}: delete it when you no longer need it."
        );
        self.done(text, json!({"store": PROMOTED_STORE, "embedded": old}))
    }
}
