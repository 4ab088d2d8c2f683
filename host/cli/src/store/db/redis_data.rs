//! The Redis part of `nokv check` and `nokv repair`.

use nokv_db::{Db, Options};
use nokv_redis::store::check::{Finding, Report, Severity, Summary};
use nokv_redis::store::embedded;

use super::failures::NODE_FAMILY;
use super::open_read_only;
use crate::store::{self, CheckReport, RepairReport, RepairStep};

/// A report lists findings up to this size, and counts the others.
const LISTED_BYTES_MAX: usize = 16 << 20;

/// The findings that a report lists.
#[derive(Default)]
struct Listed {
    findings: Vec<Finding>,
    bytes: usize,
    omitted: u64,
    /// Collections without a key that are no fault.
    leaks: u64,
}

impl Listed {
    fn add(&mut self, finding: Finding) {
        let bytes = size_of::<Finding>() + finding.what.len() + finding.key.as_ref().map_or(0, Vec::len);
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= LISTED_BYTES_MAX {
            self.findings.push(finding);
        } else {
            self.omitted += 1;
        }
    }

    /// Runs a check or a repair, and lists its findings. Garbage is listed only `with_garbage`.
    fn of<T>(
        with_garbage: bool,
        run: impl FnOnce(Report<'_>) -> nokv_db::Result<T>,
    ) -> nokv_db::Result<(Self, T)> {
        let mut listed = Self::default();
        let result = run(&mut |finding| {
            listed.leaks += u64::from(finding.is_leak() && finding.severity == Severity::Garbage);
            if with_garbage || finding.severity != Severity::Garbage {
                listed.add(finding);
            }
            Ok(())
        })?;
        Ok((listed, result))
    }

    fn note(&self) -> Option<String> {
        (self.omitted > 0).then(|| format!("{} more findings in the Redis data are not listed", self.omitted))
    }
}

/// Runs a check of Redis data, and adds its result to `report`.
pub(crate) fn add_check(
    report: &mut CheckReport,
    check: impl FnOnce(Report<'_>) -> nokv_db::Result<Option<Summary>>,
) -> nokv_db::Result<()> {
    let (listed, Some(summary)) = Listed::of(false, check)? else { return Ok(()) };
    if listed.leaks > 0 {
        let leaks = listed.leaks;
        report.notes.push(format!("the rows of {leaks} overwritten or flushed Redis keys still take space"));
    }
    report.summary["redis_keys"] = summary.keys.into();
    report.summary["redis_rows"] = summary.rows.into();
    report.summary["redis_counters_checked"] = summary.has_counters.into();
    report.notes.extend(listed.note());
    let damage = |it: Finding| store::Finding { file: it.place(), offset: 0, what: it.what };
    report.damage.extend(listed.findings.into_iter().map(damage));
    Ok(())
}

/// Checks the Redis data of a directory. That of a node is only a part of its cluster's.
pub(super) fn check(db: &Db, report: Report<'_>) -> nokv_db::Result<Option<Summary>> {
    if db.cf(NODE_FAMILY).is_some() { Ok(None) } else { embedded::check(db, report) }
}

/// Adds the repair of the Redis data to `report`, and performs it if `apply`. The engine's files must be
/// sound.
pub(super) fn add_repair(dir: &str, apply: bool, report: &mut RepairReport) -> nokv_db::Result<()> {
    let mut listed = Listed::default();
    let db = open_read_only(dir)?;
    let is_pending = db.engine().repair_losses()?.is_some();
    if !(apply && is_pending) {
        (listed, _) = Listed::of(false, |report| check(&db, report))?;
    }
    db.close()?;
    drop(db);

    if apply && (is_pending || !listed.findings.is_empty()) {
        let mut options = Options { create_if_missing: false, keep_expired: true, ..Options::new(dir) };
        options.value_log_gc_interval = std::time::Duration::ZERO;
        nokv_server::memory::fit_to_cgroup(&mut options);
        let db = Db::open(options)?;
        let saved;
        (listed, saved) = Listed::of(true, |report| embedded::repair(&db, report))?;
        db.close()?;
        report.applied |= saved.is_some() || !listed.findings.is_empty();
        report.notes.extend(
            saved.map(|path| format!("{path} has these findings, and the rows of deleted Redis keys")),
        );
    }

    report.notes.extend(listed.note());
    report.steps.extend(listed.findings.iter().map(|finding| {
        let (action, lost) = finding.repair();
        RepairStep {
            file: finding.place(),
            what: if action.is_empty() {
                finding.what.clone()
            } else {
                format!("{action}: {}", finding.what)
            },
            lost: lost.to_owned(),
        }
    }));
    Ok(())
}
