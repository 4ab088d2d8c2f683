//! `nokv backup`, `backups` and `restore`, and the wording that they share with those of a cluster.

use std::path::Path;

use nokv_backup_embedded::plan::Pruned;
use nokv_backup_embedded::staging::STAGING_DIR;
use nokv_backup_embedded::{Catalog, Policy, RestoreError, SingleBase, take_single_base};
use nokv_db::origin::Origin;
use nokv_db::{Error, Options, StdFs};
use nokv_server::backup::{BackupTarget, require_outside};
use serde_json::{Value as Json, json};

use super::args::{Backup, Backups, Restore};
use crate::args::Cli;
use crate::args::moment::{Moment, date, exact_date, millis_of, now_unix_ms, retention_note};
use crate::commands::cluster::hints;
use crate::output;
use crate::output::meter::Meter;
use crate::output::progress::Unit;
use crate::output::units::whole_seconds;
use crate::session::Session;
use crate::store::location::is_url;
use crate::store::{Access, Backend, Exit, Failure, Result, Store};

fn no_backup(place: &BackupTarget) -> Failure {
    Failure::new(
        "there is no finished backup",
        &place.address,
        "check the address; for a cluster, use nokv cluster backups",
    )
}

fn not_covered(place: &BackupTarget, catalog: &Catalog, at: u64) -> Failure {
    let mut what = format!("the stored changes do not cover {}", exact_date(at));
    what.extend(catalog.damage.first().map(|error| format!(" ({error})")));
    let ends =
        catalog.plan.base_times().chain(catalog.plan.periods().into_iter().map(|period| *period.end()));
    let next = match ends.filter(|end| *end < at).max() {
        Some(end) => {
            format!("the last moment before it is --at {}; nokv backups lists all", exact_date(end))
        }
        None => match catalog.plan.base_times().min().filter(|first| *first > at) {
            Some(first) => {
                format!("the first moment is --at {}; nokv backups lists all", exact_date(first))
            }
            None => "nokv backups lists the times that can be restored".to_owned(),
        },
    };
    Failure::new(what, &place.address, next)
}

/// Adds a prune, or its dry run, to the answer of a command.
pub(crate) fn add_pruned(text: &mut String, json: &mut Json, pruned: Pruned, is_dry_run: bool) {
    let (verb, key) = if is_dry_run { ("a prune would remove", "prunable") } else { ("removed", "pruned") };
    let backups = output::plural(pruned.bases, "old backup");
    let files = output::plural(pruned.files, "file");
    *text += &format!("\n{verb} {backups}: {files}, {}", output::bytes(pruned.bytes));
    json[key] = json!({"backups": pruned.bases, "files": pruned.files, "bytes": pruned.bytes});
}

fn metered<T>(what: &'static str, work: impl FnOnce(&mut dyn FnMut(u64, u64)) -> T) -> T {
    let mut meter = Meter::new(what, Unit::Bytes);
    work(&mut |done, total| meter.at(done, Some(total)))
}

fn describe(catalog: &Catalog) -> (Vec<String>, Json) {
    let mut lines = Vec::new();
    let mut backups = Vec::new();
    let mut periods = Vec::new();
    let mut hosts = Vec::new();

    let restorable = std::collections::BTreeSet::from_iter(catalog.plan.base_times());
    for ((base, bytes), host) in catalog.plan.bases.iter().zip(&catalog.base_bytes).zip(&catalog.base_hosts) {
        let size = if base.is_damaged { "damaged".to_owned() } else { output::bytes(*bytes) };
        let age = whole_seconds(now_unix_ms().saturating_sub(base.at) / 1000);
        lines.push(format!("backup at {}: {size}; {age} ago", exact_date(base.at)));
        let is_restorable = !base.is_damaged && restorable.contains(&base.at);
        if !base.is_damaged && !is_restorable {
            lines.push("  it cannot be restored: the clock stepped back, and the later backup of that time is damaged".to_owned());
        }
        backups.push(json!({"unix_ms": base.at, "date": exact_date(base.at), "bytes": bytes, "damaged": !is_restorable, "host": host}));
    }

    for (host, at) in &catalog.hosts {
        lines.push(format!("written by {} since {}", host.escape_debug(), exact_date(*at)));
        hosts.push(json!({"host": host, "since": exact_date(*at), "since_unix_ms": at}));
    }

    let mut end = None;
    for (from, to) in catalog.plan.periods().into_iter().map(std::ops::RangeInclusive::into_inner) {
        let gap_ms = end.replace(to).and_then(|end| from.checked_sub(end));
        lines.extend(gap_ms.map(|ms| format!("a gap of {}", whole_seconds(ms.div_ceil(1000)))));
        lines.push(format!("restore --at any time from {} to {}", exact_date(from), exact_date(to)));
        periods.push(
            json!({"from": exact_date(from), "to": exact_date(to), "from_unix_ms": from, "to_unix_ms": to}),
        );
    }
    (lines, json!({"backups": backups, "periods": periods, "hosts": hosts}))
}

const UNFINISHED: &str =
    "newer changes are stored, but they cannot be restored: their base backup is not finished";

impl<B: Backend> Session<'_, B> {
    pub(crate) fn back_up(&mut self, dir: &Path, args: &Backup) -> Result<()> {
        require_outside(&args.to, dir)?;
        let place = BackupTarget::open(&args.to, args.key.encryption_key.as_deref())?;

        let store = self.open(dir, Access::Write)?;
        if store.is_cluster_node() {
            store.close()?;
            return Err(Failure { next: hints::BACKUP.to_owned(), ..crate::store::db::node_failure(dir) });
        }

        let db = store.database().ok_or_else(crate::session::unnamed)?;
        let policy = Policy { base_interval_ms: u64::MAX, retention_ms: args.retention.map(millis_of) };
        policy.retention_ms.iter().try_for_each(|ms| self.note(&retention_note(*ms)))?;
        let (fs, name) = (db.engine().fs(), db.engine().dir());
        let origin = Origin::of(fs, name, "").map_err(|error| crate::store::db::failure(name, &error))?;
        let SingleBase { unix_ms: at, written_bytes: sent, pruned } =
            metered("uploaded", |progress| take_single_base(&place.archive, &db, origin, policy, progress))
                .map_err(|error| place.fail(&error))?;
        store.close()?;

        let mut text = format!("backup at {}: uploaded {}", exact_date(at), output::bytes(sent));
        let mut json =
            json!({"to": args.to, "unix_ms": at, "date": exact_date(at), "transferred_bytes": sent});
        if let (Ok(pruned), Some(_)) = (&pruned, args.retention) {
            add_pruned(&mut text, &mut json, *pruned, false);
        }
        self.done(text, json)?;
        pruned.map(drop).map_err(|error| place.fail(&error).into())
    }

    pub(crate) fn list_backups(&mut self, args: &Backups) -> Result<()> {
        let place = BackupTarget::open(&args.from, args.key.encryption_key.as_deref())?;
        let archive = &place.archive;
        let fail = |error: Error| Failure::from(place.fail(&error));
        let catalog = if args.verify {
            metered("verified", |progress| archive.verify(progress))
        } else {
            archive.catalog()
        }
        .map_err(fail)?;

        if catalog.latest.is_none() {
            return Err(no_backup(&place));
        }

        let (mut lines, mut json) = describe(&catalog);
        let is_whole = args.verify && catalog.damage.is_empty();
        lines.extend(is_whole.then(|| "all files are whole".to_owned()));
        json["verified"] = is_whole.into();
        let mut text = lines.join("\n");

        if let Some(retention) = args.retention {
            self.note(&retention_note(millis_of(retention)))?;
            add_pruned(
                &mut text,
                &mut json,
                archive.prunable(now_unix_ms(), millis_of(retention)).map_err(fail)?,
                true,
            );
        }

        self.done(text, json)?;
        if catalog.has_unfinished_base {
            self.note(UNFINISHED)?;
        }
        self.report_damage(catalog.damage.into_iter().map(fail).collect())
    }

    /// Fails with the last of `damage`, after a note for each of the others.
    pub(crate) fn report_damage(&mut self, mut damage: Vec<Failure>) -> Result<()> {
        let last = damage.pop();
        damage.iter().try_for_each(|failure| self.note(&format!("{}: {}", failure.what, failure.place)))?;
        last.map_or(Ok(()), Err)
    }

    pub(crate) fn restore_database(&mut self, cli: &Cli, args: &Restore) -> Result<()> {
        if cli.pd_addr.is_some() {
            let what = "this command restores an embedded database";
            return Err(Failure::new(what, "--cluster", "for a cluster, use nokv cluster restore"));
        }

        let configured = self.load_config(cli)?;
        let dir = cli.workdir.clone().or(configured).ok_or_else(crate::session::unnamed)?;
        if is_url(&dir) {
            return Err(Failure::new("a database needs a local directory", "--workdir", "name a directory"));
        }
        let dir = crate::store::db::text_of(&dir)?;

        let place = BackupTarget::open(&args.from, args.key.encryption_key.as_deref())?;
        let fail = |error: Error| Failure::from(place.fail(&error));
        if args.at.is_none() && !place.archive.exists().map_err(fail)? {
            return self.restore_checkpoint(&place.location, &args.from, dir);
        }

        let catalog = place.archive.listing().map_err(fail)?;
        let latest = catalog.latest.ok_or_else(|| no_backup(&place))?;
        let at = match args.at.unwrap_or(Moment::Latest) {
            Moment::Latest => latest,
            Moment::Ago(ms) => now_unix_ms().saturating_sub(ms),
            Moment::UnixMs(ms) => ms,
            Moment::Timestamp(_) => {
                return Err(Failure::new("only a cluster has timestamps", "--at", "write a date"));
            }
        };
        if catalog.has_unfinished_base && at >= latest {
            if matches!(args.at, None | Some(Moment::Latest)) {
                let next = format!("to restore the last moment before them, add --at {}", exact_date(latest));
                return Err(Failure::new(UNFINISHED, &place.address, next).with_exit(Exit::Negative));
            }
            self.note(UNFINISHED)?;
        }

        let options: &mut Options = self.config.get_or_insert_default();
        #[cfg(feature = "redis")]
        nokv_server::memory::fit_to_cgroup(options);
        let restored = metered("restored", |progress| {
            place.archive.restore(&catalog, at, (&StdFs::new(), dir), options, progress)
        });
        let restored = match restored {
            Ok(Some(restored)) => restored,
            Err(RestoreError::Occupied(what)) => return Err(Failure::new(what, "--workdir", "")),
            Err(RestoreError::Failed(error)) if !nokv_backup_embedded::files::is_damage(&error) => {
                return Err(fail(error));
            }
            // The listing may not show the damage, so the full catalog decides which error to report.
            failed => {
                let catalog = place.archive.catalog().map_err(fail)?;
                return Err(match failed {
                    Err(RestoreError::Failed(error)) if catalog.plan.route(at).is_some() => fail(error),
                    _ => not_covered(&place, &catalog, at),
                });
            }
        };

        // Only empty directories are left there, and they do no harm.
        let _ = std::fs::remove_dir_all(Path::new(dir).join(STAGING_DIR));

        let base = date(restored.base_unix_ms);
        let count = output::plural(restored.changes, "later change");
        let moment = json!({"unix_ms": at, "date": exact_date(at), "changes": restored.changes});
        let mut text = format!("restored the backup of {base}, and {count} up to {}", exact_date(at));
        if !restored.host.is_empty() {
            text += &format!("\nit was written by {}", restored.host.escape_debug());
        }
        self.done(
            text,
            json!({"from": args.from, "to": dir, "seq": restored.seq, "at": moment, "host": restored.host}),
        )
    }
}
