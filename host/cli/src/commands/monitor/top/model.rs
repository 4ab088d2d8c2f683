//! The data behind `nokv top`: the last two statistics samples and the rates derived from them.

use std::time::Instant;

use nokv_db::StatsSnapshot;
use nokv_metrics::{HEALTH_KEY, PROCESS_KEY, STATS_KEY};
use serde_json::Value as Json;

/// One statistics sample and the time it was taken.
struct Sample {
    stats: StatsSnapshot,
    at: Instant,
}

/// The state of the screen.
pub(super) struct Model {
    /// The URL or directory that the statistics come from.
    pub(super) source: String,
    now: Option<Sample>,
    before: Option<Sample>,
    health: Json,
    process: Json,
    /// The error of the last refresh, if it failed.
    missed: Option<String>,
}

impl Model {
    pub(super) fn new(source: String) -> Self {
        Self { source, now: None, before: None, health: Json::Null, process: Json::Null, missed: None }
    }

    /// Records a new sample. Missing fields are 0.
    pub(super) fn take(&mut self, mut vars: Json, at: Instant) {
        #[cfg(feature = "cluster")]
        crate::commands::monitor::hot_keys::name_for_clients(&mut vars);
        let mut part = |key| vars.get_mut(key).map_or(Json::Null, Json::take);
        match serde_json::from_value(part(STATS_KEY)) {
            Ok(stats) => {
                let process = part(PROCESS_KEY);
                // Do not compute rates across a restart of the process.
                let is_same = process.get("pid") == self.process.get("pid");
                self.before = if is_same { self.now.take() } else { None };
                self.now = Some(Sample { stats, at });
                self.health = part(HEALTH_KEY);
                self.process = process;
                self.missed = None;
            }
            Err(error) => self.miss(format!("cannot parse the statistics ({error})")),
        }
    }

    /// Records a failed refresh.
    pub(super) fn miss(&mut self, what: String) {
        self.missed = Some(what);
    }

    pub(super) fn stats(&self) -> Option<&StatsSnapshot> {
        self.now.as_ref().map(|sample| &sample.stats)
    }

    /// Returns the counter's rate per second, or `None` before the second sample or after a counter reset.
    pub(super) fn rate(&self, counter: impl Fn(&StatsSnapshot) -> u64) -> Option<f64> {
        let now = self.now.as_ref()?;
        let before = self.before.as_ref()?;
        let seconds = now.at.checked_duration_since(before.at)?.as_secs_f64();
        let grown = counter(&now.stats).checked_sub(counter(&before.stats))?;
        (seconds > 0.0).then(|| grown as f64 / seconds)
    }

    /// Describes the process for the title line.
    pub(super) fn process(&self) -> String {
        match (
            self.process.get("pid").and_then(Json::as_u64),
            self.process.get("version").and_then(Json::as_str),
        ) {
            (Some(pid), Some(version)) => format!("nokv {version}, process {pid}"),
            _ => "files only: no rates".to_owned(),
        }
    }

    /// Returns the status line, and whether the process is healthy.
    pub(super) fn status(&self) -> (String, bool) {
        if let Some(missed) = &self.missed {
            return (format!("no answer: {missed}"), false);
        }

        let worst = &self.health["conditions"][0];
        let is_warning = worst["severity"] == "warning";
        let cause = worst["cause"].as_str();
        if let Some(cause) = cause.filter(|_| !is_warning) {
            return (cause.to_owned(), false);
        }

        // A stall becomes a condition only after some seconds, but matters more than a warning.
        let state = self.stats().map_or("", |stats| stats.engine.stall.state.as_str());
        match state {
            "stop" => ("write stall: waiting for compactions".to_owned(), false),
            "slow" => ("write stall: writes are slowed down".to_owned(), false),
            _ if self.stats().is_some_and(|s| s.write.throttle_active) => {
                ("write stall: writes are slowed down".to_owned(), false)
            }
            _ => {
                cause.map_or_else(|| ("well".to_owned(), true), |cause| (format!("warning: {cause}"), false))
            }
        }
    }
}
