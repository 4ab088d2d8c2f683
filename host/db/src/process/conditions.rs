//! What is wrong with a process or its cluster. Health checks, metrics, `nokv cluster status` and the log
//! derive from these conditions, and judge nothing themselves.
//!
//! A part of the process owns a [`Reporter`], and tells it what holds now. [`of_process`] lists the
//! conditions of all reporters. Each start and each end of a condition is one log line.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

const LOG_TARGET: &str = "nokv::health";

/// Which checks a condition fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Fails no check.
    Warning,
    /// Fails `nokv cluster status`, as all higher severities do: the cluster tolerates fewer failures than it
    /// should.
    Degraded,
    /// Fails `/health`: some requests fail, but would fail elsewhere too.
    Unhealthy,
    /// Fails `/ready`: clients are better off elsewhere.
    Unready,
    /// Fails `/health` and `/ready`.
    Unavailable,
    /// Fails `/health`, `/ready` and `/live`: the process needs a restart.
    Failed,
}

impl Severity {
    /// The name in JSON, metrics, logs and on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
            Self::Unready => "unready",
            Self::Unavailable => "unavailable",
            Self::Failed => "failed",
        }
    }

    /// The inverse of [`Severity::name`]. A name of a later release counts as degraded.
    pub fn from_name(name: &str) -> Self {
        let others = [Self::Warning, Self::Unhealthy, Self::Unready, Self::Unavailable, Self::Failed];
        others.into_iter().find(|severity| severity.name() == name).unwrap_or(Self::Degraded)
    }

    /// Whether `/health` fails.
    pub const fn fails_health(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Unavailable | Self::Failed)
    }

    /// Whether `/ready` fails.
    pub const fn fails_readiness(self) -> bool {
        matches!(self, Self::Unready | Self::Unavailable | Self::Failed)
    }
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The kind of condition, as a stable keyword.
    pub name: String,
    /// Which checks it fails.
    pub severity: Severity,
    /// What is wrong.
    pub cause: String,
    /// What the operator should do next.
    pub action: String,
    /// What the condition is about. It distinguishes conditions with the same name.
    subject: String,
    /// Whether the cause holds a changing number. If so, a new text is not logged.
    is_measured: bool,
    is_logged: bool,
}

impl Condition {
    /// Creates a condition.
    pub fn new(name: &str, severity: Severity, cause: impl Into<String>, action: &str) -> Self {
        let name = name.to_owned();
        let cause = cause.into();
        let action = action.to_owned();
        Self { name, severity, cause, action, subject: String::new(), is_measured: false, is_logged: true }
    }

    /// Names what the condition is about, if several of its kind can hold at once.
    #[must_use]
    pub fn about(self, subject: impl ToString) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// Marks a cause whose text keeps changing, such as one with an age.
    #[must_use]
    pub fn measured(self) -> Self {
        Self { is_measured: true, ..self }
    }

    /// Marks a condition that another part of the process logs.
    #[must_use]
    pub fn unlogged(self) -> Self {
        Self { is_logged: false, ..self }
    }

    fn is_same(&self, other: &Self) -> bool {
        (&self.name, &self.subject) == (&other.name, &other.subject)
    }
}

/// The conditions that have ended, and those that are new or have changed.
fn changes<'a>(before: &'a [Condition], now: &'a [Condition]) -> [Vec<&'a Condition>; 2] {
    let is_unchanged = |old: &Condition, new: &Condition| {
        old.is_same(new) && old.severity == new.severity && (new.is_measured || old.cause == new.cause)
    };
    [
        before.iter().filter(|old| old.is_logged && !now.iter().any(|new| old.is_same(new))).collect(),
        now.iter().filter(|new| new.is_logged && !before.iter().any(|old| is_unchanged(old, new))).collect(),
    ]
}

/// Logs the differences between two lists.
pub fn log_changes(before: &[Condition], now: &[Condition]) {
    let [ended, begun] = changes(before, now);
    for Condition { name, cause, .. } in ended {
        tracing::warn!(target: LOG_TARGET, condition = name, "resolved: {cause}");
    }
    for Condition { name, severity, cause, action, .. } in begun {
        tracing::warn!(target: LOG_TARGET, condition = name, severity = severity.name(), action, "{cause}");
    }
}

/// The conditions of each reporter that has any.
fn reported() -> MutexGuard<'static, BTreeMap<u64, Vec<Condition>>> {
    static REPORTED: Mutex<BTreeMap<u64, Vec<Condition>>> = Mutex::new(BTreeMap::new());
    REPORTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The conditions of all reporters in this process.
pub fn of_process() -> Vec<Condition> {
    let mut all = Vec::new();
    for condition in reported().values().flatten() {
        // Two parts may read the same file.
        if !all.contains(condition) {
            all.push(condition.clone());
        }
    }
    all
}

/// One part's share of [`of_process`]. Dropping it withdraws its conditions.
#[derive(Debug)]
pub struct Reporter(u64);

impl Default for Reporter {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Reporter {
    /// Replaces this part's conditions.
    pub fn report(&self, conditions: impl IntoIterator<Item = Condition>) {
        let now: Vec<Condition> = conditions.into_iter().collect();
        let before =
            if now.is_empty() { reported().remove(&self.0) } else { reported().insert(self.0, now.clone()) };
        log_changes(&before.unwrap_or_default(), &now);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        reported().remove(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(node: u64, cause: &str) -> Condition {
        Condition::new("test", Severity::Degraded, cause, "").about(node)
    }

    #[test]
    fn changes_lists_each_start_and_end_but_no_new_number() {
        let before = [down(1, "a"), down(2, "a"), down(3, "for 1 s").measured(), down(4, "a")];
        let now = [down(2, "b"), down(3, "for 2 s").measured(), down(4, "a"), down(5, "a")];
        assert_eq!(changes(&before, &now), [vec![&before[0]], vec![&now[0], &now[3]]]);
    }

    #[test]
    fn changes_omits_what_another_part_logs() {
        assert!(changes(&[down(1, "a").unlogged()], &[down(2, "a").unlogged()]).iter().all(Vec::is_empty));
    }

    #[test]
    fn of_process_lists_a_condition_once_until_its_last_reporter_is_dropped() {
        let count = || of_process().iter().filter(|condition| condition.name == "test").count();
        let [first, second] = [Reporter::default(), Reporter::default()];
        first.report([down(1, "a")]);
        second.report([down(1, "a")]);
        assert_eq!(count(), 1);
        first.report([]);
        assert_eq!(count(), 1);
        drop(second);
        assert_eq!(count(), 0);
    }
}
