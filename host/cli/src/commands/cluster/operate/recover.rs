//! `nokv cluster recover` and its report.

use std::path::{Path, PathBuf};

use nokv_client::{Bytes, space};
use nokv_transfer::{
    BackupError, KeyRange, Losses, PartialTransaction, Recovery, UncheckedTransaction, UndecidedLock,
};
use serde_json::{Value as Json, json};

use super::backups::{BackupTarget, json_of};
use super::data::counted;
use crate::args::moment::date;
use crate::commands::maintain::args::KeyArgs;
use crate::output::plural;
use crate::session::Session;
use crate::store::db::{is_internal_value, key_text, open_survivors, range_text};
use crate::store::location::is_url;
use crate::store::{Backend, Exit, Failure, Result};

impl<B: Backend> Session<'_, B> {
    pub(super) fn recover(
        &mut self,
        dirs: &[PathBuf],
        out: &str,
        key: &KeyArgs,
        accepts_loss: bool,
    ) -> Result<()> {
        let place = BackupTarget::open(out, key)?.accepting_loss(accepts_loss);
        if let Some(dir) = dirs.iter().find(|dir| !is_url(out.as_ref()) && is_inside(out.as_ref(), dir)) {
            let what = format!("the backup would be inside {}, which must stay unchanged", dir.display());
            return Err(Failure::new(what, out, "use another directory"));
        }
        let survivors = open_survivors(dirs)?;
        let recovery = counted("rows", |progress| place.backups.recover(&survivors, progress));
        let recovery = recovery.map_err(|error| match &error {
            BackupError::Files(damage) if damage.is_corrupt() => {
                Failure::new(damage.to_string(), "", "leave that directory out, or repair a copy of it")
            }
            BackupError::Occupied(_) => Failure {
                next: "restore the backup that is there, or use another directory".to_owned(),
                ..place.fail(&error)
            },
            _ => place.fail(&error),
        })?;
        let is_unaccepted = recovery.losses.is_known() && !accepts_loss;
        self.done(text_report(&recovery, out, is_unaccepted), json_report(&recovery))?;
        if is_unaccepted {
            let next = "read the report; nokv cluster restore takes this backup only with --accept-loss";
            return Err(
                Failure::new("the backup is written, but it lacks data", out, next).with_exit(Exit::Negative)
            );
        }
        Ok(())
    }
}

/// Returns whether `path`, which need not exist, is the directory `dir` or lies below it.
fn is_inside(path: &Path, dir: &Path) -> bool {
    let existing =
        std::path::absolute(path).ok().and_then(|path| path.ancestors().find_map(|p| p.canonicalize().ok()));
    existing.zip(dir.canonicalize().ok()).is_some_and(|(path, dir)| path.starts_with(dir))
}

fn text_report(Recovery { backup, stores, losses, .. }: &Recovery, out: &str, is_unaccepted: bool) -> String {
    let Losses { missing, locks, locks_omitted, partial, partial_omitted, unchecked, was_restoring, .. } =
        losses;
    let ids: Vec<String> = stores.iter().map(u64::to_string).collect();
    let from = format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "));
    let mut lines = vec![format!("recovered {} from {from} into {out}", plural(backup.keys, "row"))];

    let mut section = |title: &str, items: Vec<String>, omitted: u64| {
        let count = items.len() as u64 + omitted;
        lines.push(format!("{title}: {}", if count == 0 { "none".to_owned() } else { count.to_string() }));
        lines.extend(items.into_iter().map(|item| format!("  {item}")));
        lines.extend((omitted > 0).then(|| format!("  and up to {omitted} more")));
    };

    section("ranges without a copy", missing.iter().map(range_text).collect(), 0);
    for (title, ranges) in [
        ("ranges with only an outdated copy, whose voters are all lost", &losses.outdated),
        (
            "ranges whose newest copy was repaired (an older whole copy is preferred; leave it out to use the repaired one)",
            &losses.repaired,
        ),
    ] {
        if !ranges.is_empty() {
            section(title, ranges.iter().map(range_text).collect(), 0);
        }
    }
    section(
        "locks without a surviving outcome, not in the backup",
        locks.iter().map(lock_text).collect(),
        *locks_omitted,
    );
    section("partial transactions", partial.iter().map(partial_text).collect(), *partial_omitted);
    if !unchecked.is_empty() {
        let title =
            "ranges where other transactions may be partial (an old copy, or data of an earlier release)";
        section(title, unchecked.iter().map(range_text).collect(), 0);
    }
    if !losses.unchecked_transactions.is_empty() {
        let text = |UncheckedTransaction { start, primary, .. }: &UncheckedTransaction| {
            format!("transaction {start}, which wrote {}", key_text(primary))
        };
        let title = "transactions that may be partial (too many regions to check)";
        section(title, losses.unchecked_transactions.iter().map(text).collect(), 0);
    }

    if *was_restoring {
        lines.push(
            "a restore into the cluster was unfinished: prefer the backup that it was reading".to_owned(),
        );
    }
    lines.push(format!(
        "the newest surviving log ends at about {}, and others may end earlier: later writes may be missing",
        date(backup.unix_ms())
    ));
    let flag = if is_unaccepted { " --accept-loss" } else { "" };
    lines.push(format!(
        "next, start an empty cluster and run: nokv cluster restore {out}{flag} --cluster HOST:PORT"
    ));
    lines.join("\n")
}

fn lock_text(UndecidedLock { key, value, start, is_committed, .. }: &UndecidedLock) -> String {
    let write = match value {
        Some(value) if is_internal_value(key, value) => format!("changed {}", key_text(key)),
        Some(value) => format!("set {} to \"{}\"", key_text(key), value.escape_ascii()),
        None => format!("deleted {}", key_text(key)),
    };
    format!(
        "transaction {start} {write}{}",
        if *is_committed { " (it committed: repeat this write)" } else { "" }
    )
}

fn partial_text(PartialTransaction { start, present, missing, .. }: &PartialTransaction) -> String {
    let list = |keys: &[Bytes]| keys.iter().map(|key| key_text(key)).collect::<Vec<_>>().join(", ");
    format!(
        "transaction {start}: the backup has its write of {}, but not of {}",
        list(present),
        list(missing)
    )
}

/// Timestamps are strings, because many JSON parsers round integers of this size.
fn json_report(Recovery { backup, stores, losses, .. }: &Recovery) -> Json {
    let ranges = |ranges: &[KeyRange]| -> Json {
        let range =
            |r: &KeyRange| json!({"start": space::describe(&r.start), "end": space::describe(&r.end)});
        ranges.iter().map(range).collect()
    };
    let keys = |keys: &[Bytes]| -> Json { keys.iter().map(|key| space::describe(key)).collect() };
    let names = |keys: &[Bytes]| -> Json { keys.iter().map(|key| key_text(key)).collect() };
    let partial = |PartialTransaction { start, commit, present, missing, .. }: &PartialTransaction| {
        json!({
            "start": start.to_string(),
            "commit": commit.to_string(),
            "present": keys(present),
            "missing": keys(missing),
            "present_names": names(present),
            "missing_names": names(missing),
        })
    };

    let mut report = json_of(backup);
    report["stores"] = json!(stores);
    report["missing_ranges"] = ranges(&losses.missing);
    report["outdated_ranges"] = ranges(&losses.outdated);
    report["repaired_ranges"] = ranges(&losses.repaired);
    report["locks"] = losses.locks.iter().map(lock_json).collect();
    report["locks_omitted"] = losses.locks_omitted.into();
    report["partial"] = losses.partial.iter().map(partial).collect();
    report["partial_omitted"] = losses.partial_omitted.into();
    report["unchecked_ranges"] = ranges(&losses.unchecked);
    let unchecked = |txn: &UncheckedTransaction| json!({"start": txn.start.to_string(), "primary": space::describe(&txn.primary), "name": key_text(&txn.primary)});
    report["unchecked_transactions"] = losses.unchecked_transactions.iter().map(unchecked).collect();
    report["was_restoring"] = losses.was_restoring.into();
    report["later_writes_may_be_missing"] = true.into();
    report
}

fn lock_json(UndecidedLock { key, value, primary, start, is_committed, .. }: &UndecidedLock) -> Json {
    let mut lock =
        json!({"start": start.to_string(), "primary": space::describe(primary), "key": space::describe(key)});
    lock["name"] = key_text(key).into();
    lock["committed"] = (*is_committed).into();
    match value.as_deref().map(|value| std::str::from_utf8(value).map_err(|_| value)).transpose() {
        Ok(text) => lock["value"] = text.into(),
        Err(bytes) => lock["value_hex"] = base16ct::lower::encode_string(bytes).into(),
    }
    lock
}
