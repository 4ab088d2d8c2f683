//! `nokv backup`, `backups` and `restore`, and the wording that they share with those of a cluster.

use std::path::Path;

use nokv_backup_embedded::plan::Pruned;
use nokv_backup_embedded::staging::STAGING_DIR;
use nokv_backup_embedded::{Archive, Catalog, Policy, RestoreError, SingleBase, take_single_base};
use nokv_db::origin::Origin;
use nokv_db::{Error, Options, StdFs};
use nokv_location::Location;
use nokv_server::backup::{BackupTarget, describe_rivalry, require_outside};
use serde_json::{Value as Json, json};

use super::args::{Backup, Backups, Restore};
use super::histories::{SETTLE, select, summarize};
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

/// `flag` selects the history `name` in a restore, unless that needs none.
fn describe(catalog: &Catalog, name: &str, flag: &str) -> (Vec<String>, Json) {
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
        lines.push(format!("restore {flag}--at any time from {} to {}", exact_date(from), exact_date(to)));
        periods.push(
            json!({"from": exact_date(from), "to": exact_date(to), "from_unix_ms": from, "to_unix_ms": to}),
        );
    }

    let mut repeated = Vec::new();
    for (chain, period) in catalog.plan.repeated() {
        let history = format!("{name}.{}", chain >> 32);
        let (from, to) = (exact_date(*period.start()), exact_date(*period.end()));
        lines.push(format!("before the clock stepped back: restore --history {history} --at {from} to {to}"));
        repeated.push(json!({
            "history": history, "from": from, "to": to, "from_unix_ms": period.start(), "to_unix_ms": period.end(),
        }));
    }
    (lines, json!({"backups": backups, "periods": periods, "hosts": hosts, "repeated_periods": repeated}))
}

/// What a restore without a flag can reach. `line` has the descriptions of its histories, the latest first. Each
/// counts until the one before it began, if that has a base.
fn join_line<'j>(line: impl Iterator<Item = &'j Json>) -> Json {
    let mut joined = json!({"backups": [], "periods": [], "hosts": [], "repeated_periods": []});
    let mut end_ms = u64::MAX;
    for history in line {
        for (list, start) in [
            ("backups", "unix_ms"),
            ("periods", "from_unix_ms"),
            ("hosts", "since_unix_ms"),
            ("repeated_periods", "from_unix_ms"),
        ] {
            let entries = history[list].as_array().into_iter().flatten();
            let mut earlier =
                Vec::from_iter(entries.filter(|entry| entry[start].as_u64() < Some(end_ms)).cloned());
            for period in earlier.iter_mut().filter(|entry| entry["to_unix_ms"].as_u64() >= Some(end_ms)) {
                period["to_unix_ms"] = (end_ms - 1).into();
                period["to"] = exact_date(end_ms - 1).into();
            }
            earlier.extend(joined[list].as_array().into_iter().flatten().cloned());
            joined[list] = earlier.into();
        }
        if history["backups"].get(0).is_some() {
            end_ms = end_ms.min(history["since_unix_ms"].as_u64().unwrap_or(0));
        }
    }
    joined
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
        let SingleBase { unix_ms: at, written_bytes: sent, pruned, rivalry } =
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
        if let Some(rivalry) = &rivalry {
            let next =
                "if this directory replaces the others, run nokv take-over on it, and back it up again";
            self.note(&format!("{}; {next}", describe_rivalry(rivalry)))?;
        }
        pruned.map(drop).map_err(|error| place.fail(&error).into())
    }

    pub(crate) fn list_backups(&mut self, args: &Backups) -> Result<()> {
        let place = BackupTarget::open(&args.from, args.key.encryption_key.as_deref())?;
        if let Some(name) = &args.remove_history {
            return self.remove_history(&place, name);
        }
        let fail = |error: Error| Failure::from(place.fail(&error));
        let survey = place.archive.survey().map_err(fail)?;
        let selected = args.history.as_deref().map(|name| select(&survey, name)).transpose()?;
        let chosen = selected.as_ref().or_else(|| survey.chosen().map(|history| &history.archive));
        let has_several = selected.is_none() && survey.histories().len() > 1;
        let archives = match &selected {
            Some(selected) => vec![selected],
            None => survey.histories().iter().map(|history| &history.archive).collect(),
        };

        let mut lines = Vec::new();
        let mut described = Vec::new();
        let mut damage = Vec::new();
        let mut has_unfinished_base = false;
        for archive in archives {
            let catalog = match args.verify {
                true => metered("verified", |progress| archive.verify(progress)),
                false => archive.catalog(),
            }
            .map_err(fail)?;
            if catalog.latest.is_none() && !has_several {
                return Err(no_backup(&place));
            }

            let name = archive.history();
            let is_chosen = chosen.is_some_and(|chosen| chosen.history() == name);
            let flag = match &args.history {
                None if is_chosen => String::new(),
                given => format!("--history {} ", given.as_deref().unwrap_or(name)),
            };
            let (details, mut json) = describe(&catalog, name, &flag);
            if let Some(history) = survey.find(name).filter(|_| has_several) {
                lines.push(summarize(&place, history, &mut json)?);
            }
            let indent = if has_several { "  " } else { "" };
            lines.extend(details.iter().map(|line| format!("{indent}{line}")));
            described.push(json);
            has_unfinished_base |= is_chosen && catalog.has_unfinished_base;
            damage.extend(catalog.damage);
        }

        let mut json = if has_several {
            let name = chosen.map(Archive::history);
            lines.push(match name {
                Some(name) => format!("without --history, a restore follows history {name}"),
                None => format!("a restore needs --history NAME; {SETTLE}"),
            });
            lines.push(format!(
                "to delete a history that has ended: nokv backups {} --remove-history NAME",
                args.from
            ));
            let line = survey
                .line()
                .filter_map(|history| described.iter().find(|json| json["name"] == history.name()));
            let mut json = join_line(line);
            json["history"] = json!(name);
            json["histories"] = described.into();
            json
        } else {
            described.pop().unwrap_or_default()
        };

        let is_whole = args.verify && damage.is_empty();
        lines.extend(is_whole.then(|| "all files are whole".to_owned()));
        json["verified"] = is_whole.into();
        let mut text = lines.join("\n");

        if let Some((retention, archive)) = args.retention.zip(chosen) {
            self.note(&retention_note(millis_of(retention)))?;
            let pruned = archive.prunable(now_unix_ms(), millis_of(retention)).map_err(fail)?;
            add_pruned(&mut text, &mut json, pruned, true);
        }

        self.done(text, json)?;
        if has_unfinished_base {
            self.note(UNFINISHED)?;
        }
        self.report_damage(damage.into_iter().map(fail).collect())
    }

    /// Fails with the last of `damage`, after a note for each of the others.
    pub(crate) fn report_damage(&mut self, mut damage: Vec<Failure>) -> Result<()> {
        let last = damage.pop();
        damage.iter().try_for_each(|failure| self.note(&format!("{}: {}", failure.what, failure.place)))?;
        last.map_or(Ok(()), Err)
    }

    /// Returns the archive of `line` that is responsible for `moment`, its listing, and the time of that moment.
    fn find_moment(
        &mut self,
        place: &BackupTarget,
        line: Vec<(Archive<Location>, u64)>,
        moment: Moment,
    ) -> Result<(Archive<Location>, Catalog, u64)> {
        let wanted = match moment {
            Moment::Latest => None,
            Moment::Ago(ms) => Some(now_unix_ms().saturating_sub(ms)),
            Moment::UnixMs(ms) => Some(ms),
            Moment::Timestamp(_) => {
                return Err(Failure::new("only a cluster has timestamps", "--at", "write a date"));
            }
        };

        // The parent has the moments before a history began, and all until that has finished a base.
        let mut found = None;
        let mut has_unfinished_base = false;
        for (archive, since_ms) in line {
            let catalog = archive.listing().map_err(|error| place.fail(&error))?;
            let Some(latest) = catalog.latest else {
                has_unfinished_base |= found.is_none();
                continue;
            };
            has_unfinished_base |= found.is_none() && catalog.has_unfinished_base;
            let is_earlier = wanted.is_some_and(|at| at < since_ms && catalog.plan.route(at).is_none());
            found = Some((archive, catalog, latest));
            if !is_earlier {
                break;
            }
        }

        let (archive, catalog, latest) = found.ok_or_else(|| no_backup(place))?;
        let at = wanted.unwrap_or(latest);
        if has_unfinished_base && at >= latest {
            if wanted.is_none() {
                let next = format!("to restore the last moment before them, add --at {}", exact_date(latest));
                return Err(Failure::new(UNFINISHED, &place.address, next).with_exit(Exit::Negative));
            }
            self.note(UNFINISHED)?;
        }
        if at > latest && catalog.plan.route(at).is_some() {
            self.note("the clock has stepped back since that moment, so --at latest has later writes")?;
        }
        Ok((archive, catalog, at))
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
        if args.at.is_none() && args.history.is_none() && !place.archive.exists().map_err(fail)? {
            return self.restore_checkpoint(&place.location, &args.from, dir);
        }

        let line = self.choose_history(&place, args.history.as_deref())?;
        let (archive, catalog, at) = self.find_moment(&place, line, args.at.unwrap_or(Moment::Latest))?;

        let options: &mut Options = self.config.get_or_insert_default();
        #[cfg(feature = "redis")]
        nokv_server::memory::fit_to_cgroup(options);
        let restored = metered("restored", |progress| {
            archive.restore(&catalog, at, (&StdFs::new(), dir), options, progress)
        });
        let restored = match restored {
            Ok(Some(restored)) => restored,
            Err(RestoreError::Occupied(what)) => return Err(Failure::new(what, "--workdir", "")),
            Err(RestoreError::Failed(error)) if !nokv_backup_embedded::files::is_damage(&error) => {
                return Err(fail(error));
            }
            // The listing may not show the damage, so the full catalog decides which error to report.
            failed => {
                let catalog = archive.catalog().map_err(fail)?;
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
            json!({"from": args.from, "to": dir, "seq": restored.seq, "at": moment, "host": restored.host, "history": archive.history()}),
        )
    }
}
