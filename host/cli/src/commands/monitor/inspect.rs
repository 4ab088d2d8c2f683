//! Read-only inspection commands: `stats`, `manifest`, `vlog` and `regions` on a directory, which another
//! process may have open, and `stats`, `hot` and `pins` on a running process.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use nokv_core::engine::statistic::Statistic;
use nokv_db::stats::{Health, Statistics, StatsSnapshot};
use nokv_metrics::{HEALTH_KEY, PROCESS_KEY, STATS_KEY};
use serde_json::{Value as Json, json};

use super::remote::Endpoint;
use super::screen;
use crate::session::Session;
use crate::store::{Backend, Failure, Result, Store};

const STATS: Statistic = Statistic::GROUP.of(StatsSnapshot::STATISTICS);

/// `nokv stats`.
#[derive(Debug, Args)]
pub struct StatsArgs {
    /// Query the process at this metrics address instead of reading files
    ///
    /// http://HOST:PORT, or just PORT for 127.0.0.1.
    #[arg(long, value_name = "URL", conflicts_with = "workdir")]
    pub expvar: Option<String>,

    /// Omit the region statistics
    #[arg(long)]
    pub no_region_metrics: bool,
}

/// `nokv hot` and `nokv pins`.
#[derive(Debug, Args)]
pub struct RemoteArgs {
    /// Metrics address of the running process: http://HOST:PORT, or PORT
    #[arg(long, value_name = "URL")]
    pub expvar: Option<String>,
}

/// The current Unix time in seconds.
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

/// Removes and returns the field `key`, or null if it is absent.
fn part(vars: &mut Json, key: &str) -> Json {
    vars.get_mut(key).map_or(Json::Null, Json::take)
}

/// A line for each condition in the body of `/health`.
fn condition_lines(health: &Json) -> Vec<String> {
    let line = |condition: &Json| {
        let [severity, cause] =
            ["severity", "cause"].map(|name| condition[name].as_str().unwrap_or_default());
        crate::output::units::clip(format!("  {severity}: {cause}").as_bytes(), screen::WIDTH)
    };
    health["conditions"].as_array().into_iter().flatten().map(line).collect()
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn stats(&mut self, dir: Option<&Path>, args: &StatsArgs) -> Result<()> {
        let (mut stats, health, source) = match &args.expvar {
            Some(url) => {
                let endpoint = Endpoint::parse(url)?;
                let mut vars = endpoint.ask()?;
                let process = part(&mut vars, PROCESS_KEY);
                let of = |name: &str| process.get(name).map_or_else(String::new, Json::to_string);
                let source =
                    format!("{endpoint} (process {}, nokv {})", of("pid"), of("version").trim_matches('"'));
                (part(&mut vars, STATS_KEY), part(&mut vars, HEALTH_KEY), source)
            }
            None => {
                let dir = self.named(dir)?;
                let stats = self.backend.look(dir, &B::Store::stats)?;
                self.note_running_node(
                    dir,
                    "entries and sizes omit them, and live values may count as dead",
                )?;
                (stats, Json::Null, format!("{} (files only: counters are 0)", dir.display()))
            }
        };

        if args.no_region_metrics
            && let Some(fields) = stats.as_object_mut()
        {
            fields.shift_remove("region");
        }

        if self.json {
            return self.answer(&stats);
        }

        let mut lines = vec![crate::output::units::clip(source.as_bytes(), screen::WIDTH), String::new()];
        lines.extend(screen::lines("", &STATS, &stats, now()));
        if health.is_object() {
            let conditions = condition_lines(&health);
            lines.push(String::new());
            lines.extend(screen::lines(
                "health",
                &Statistic::GROUP.of(Health::STATISTICS),
                &without_lists(health),
                now(),
            ));
            lines.extend(conditions);
        }
        self.print(&lines)
    }

    pub(crate) fn vlog(&mut self, dir: &Path) -> Result<()> {
        self.note_running_node(dir, "every value counts as live")?;
        self.inspect(dir, B::Store::vlog)
    }

    fn note_running_node(&mut self, dir: &Path, effect: &str) -> Result<()> {
        if !dir.to_str().is_some_and(crate::store::db::is_running_node) {
            return Ok(());
        }
        let next = "nokv stats --expvar URL has current figures";
        self.note(&format!("this node is running and has not flushed its latest writes, so {effect}: {next}"))
    }

    pub(crate) fn inspect(&mut self, dir: &Path, ask: fn(&B::Store) -> Result<Json>) -> Result<()> {
        let value = self.backend.look(dir, &ask)?;
        self.answer(&value)
    }

    /// `nokv hot`: prints the most frequently read and written keys, and statistics of the hot-key trackers.
    pub(crate) fn hot(&mut self, dir: Option<&Path>, args: &RemoteArgs) -> Result<()> {
        let mut vars = self.running(dir, args, "hot keys are counted in memory")?;
        #[cfg(feature = "cluster")]
        if !self.json {
            super::hot_keys::name_for_clients(&mut vars);
        }
        let mut stats = part(&mut vars, STATS_KEY);
        let hot = part(&mut stats, "hot");
        let is_cluster_client = hot.is_null() && vars.get(nokv_metrics::CLUSTER_KEY).is_some();
        let of_values = stats.get_mut("engine").map_or(Json::Null, |engine| part(engine, "value_log_hot"));
        let answer = json!({ "hot": hot, "value_log_hot": of_values });
        if self.json {
            return self.answer(&answer);
        }
        if is_cluster_client {
            return self.print(&["the nodes count the hot keys: open this address in a browser, or pass a node's metrics address".to_owned()]);
        }

        let mut lines = Vec::new();
        for (name, statistic) in
            [("hot", STATS.part("hot")), ("value_log_hot", STATS.part("engine").part("value_log_hot"))]
        {
            if screen::is_shown(statistic, &answer[name]) {
                if !lines.is_empty() {
                    lines.push(String::new());
                }
                lines.extend(screen::lines(name, statistic, &answer[name], now()));
            }
        }
        if lines.is_empty() {
            return self.print(&[
                "no hot keys: no key was used recently, or counting is off (hot_ring_enabled)".to_owned(),
            ]);
        }
        self.print(&lines)
    }

    /// `nokv pins`: prints the snapshots and iterators that pin old files and versions.
    pub(crate) fn pins(&mut self, dir: Option<&Path>, args: &RemoteArgs) -> Result<()> {
        let mut vars = self.running(dir, args, "snapshots and iterators live in memory")?;
        let pins =
            vars.get_mut(STATS_KEY).and_then(|s| s.get_mut("engine")).map_or(Json::Null, |e| part(e, "pins"));
        if self.json {
            return self.answer(&pins);
        }
        let statistic = STATS.part("engine").part("pins");
        if screen::is_shown(statistic, &pins) {
            self.print(&screen::lines("pins", statistic, &pins, now()))
        } else {
            self.print(&["nothing is pinned".to_owned()])
        }
    }

    /// Fetches `/debug/vars` from `--expvar`. Without that flag, fails and explains with `why` that files
    /// lack this data.
    fn running(&self, dir: Option<&Path>, args: &RemoteArgs, why: &str) -> Result<Json> {
        match &args.expvar {
            Some(url) => Endpoint::parse(url)?.ask(),
            None => {
                let place = dir.map_or_else(|| "command line".to_owned(), |dir| dir.display().to_string());
                let next =
                    "query the running process with --expvar URL; it must be started with --metrics-addr";
                Err(Failure::new(format!("{why}, not in files"), place, next))
            }
        }
    }

    pub(crate) fn print(&mut self, lines: &[String]) -> Result<()> {
        lines.iter().try_for_each(|line| writeln!(self.out, "{line}")).map_err(|e| Failure::output(&e))
    }
}

/// Drops the lists from the health object: the statistics contain the same lists in more detail.
fn without_lists(mut health: Json) -> Json {
    if let Some(fields) = health.as_object_mut() {
        fields.retain(|_, value| !value.is_array());
    }
    health
}
