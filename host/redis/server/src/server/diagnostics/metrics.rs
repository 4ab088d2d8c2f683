//! Copies of the counters for other threads. The connection thread refreshes them on its ticks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_core::formats::redis::SPACES;
use nokv_db::stats::{
    CommandTimes, LatencyHistogram, RedisActivity, RedisCommands, RedisKeyspace, RedisMetrics, RedisSnapshot,
    RedisStatistics,
};
use parking_lot::Mutex;

use super::counters::{CommandCounters, Counters};
use super::latency::SlowLog;
use crate::commands::{Entry, Table};
use crate::config::Config;
use crate::server::remote::Event;
use crate::server::state::{Server, State};

const TOP_COMMANDS: usize = 8;
const SLOW_SHOWN_MAX: usize = 16;
const REFRESH_EVERY: Duration = Duration::from_millis(500);

/// Paces the copying of all but the totals, which are cheap.
#[derive(Default)]
pub(in crate::server) struct Refresh {
    last: Option<Instant>,
}

impl Refresh {
    /// Returns whether a refresh is due, and if so starts the next interval. The first call returns true.
    fn start_if_due(&mut self) -> bool {
        let is_due = self.last.is_none_or(|last| last.elapsed() >= REFRESH_EVERY);
        if is_due {
            self.last = Some(Instant::now());
        }
        is_due
    }
}

/// Counters as other threads read them.
#[derive(Debug, Default)]
pub struct Published {
    totals: Mutex<RedisSnapshot>,
    commands: Mutex<RedisCommands>,
    histograms: Mutex<Vec<LatencyHistogram>>,
    statistics: Mutex<Option<RedisStatistics>>,
    /// `statistics` was read since the last tick.
    is_scraped: AtomicBool,
}

impl RedisMetrics for Published {
    fn counts(&self) -> RedisSnapshot {
        self.totals.lock().clone()
    }

    fn commands(&self) -> RedisCommands {
        self.commands.lock().clone()
    }

    fn histograms(&self) -> Vec<LatencyHistogram> {
        self.histograms.lock().clone()
    }

    fn statistics(&self) -> Option<RedisStatistics> {
        self.is_scraped.store(true, Ordering::Relaxed);
        self.statistics.lock().clone()
    }
}

impl Published {
    /// Publishes command statistics and slow commands to other threads.
    fn publish_commands(&self, table: &Table, counters: &Counters, slow: &SlowLog, config: &Config) {
        let called = table.entries().iter().zip(&counters.by_command);
        let mut called: Vec<_> = called.filter(|(_, counters)| counters.calls > 0).collect();
        called.sort_by_key(|(_, counters)| std::cmp::Reverse(counters.calls));

        let times = |(entry, counters): &(&Entry, &CommandCounters)| {
            let ns = |percent| (counters.times.percentile(percent) * 1000.0) as u64;
            let p50_ns = ns(50.0);
            let p99_ns = ns(99.0);
            CommandTimes { command: entry.full.clone(), calls: counters.calls, p50_ns, p99_ns }
        };
        let histogram = |(entry, counters): &(&Entry, &CommandCounters)| LatencyHistogram {
            name: entry.full.clone(),
            cumulative: counters.times.cumulative().collect(),
            sum_ns: counters.nanos,
        };

        *self.histograms.lock() = called.iter().map(histogram).collect();
        let slow_from = u64::try_from(config.slow_micros).ok();
        *self.commands.lock() = RedisCommands {
            calls: called.iter().map(|(_, counters)| counters.calls).sum(),
            busy_ns: called.iter().map(|(_, counters)| counters.nanos).sum(),
            top: called.iter().take(TOP_COMMANDS).map(times).collect(),
            slow_from_micros: if config.slow_kept > 0 { slow_from } else { None },
            slow: slow.commands.iter().take(SLOW_SHOWN_MAX).map(|slow| slow.shown.clone()).collect(),
        };
    }

    fn publish_totals(&self, table: &Table, counters: &Counters, clients: usize) {
        let mut shared = self.totals.lock();
        shared.connections_active = i64::try_from(clients).unwrap_or(i64::MAX);
        shared.connections_accepted = counters.connections;
        shared.errors_total = counters.errors;
        if shared.commands_total != counters.commands {
            shared.commands_total = counters.commands;
            // `CONFIG RESETSTAT` may have reset them.
            shared.commands_per_operation.values_mut().for_each(|count| *count = 0);
            for entry in table.entries() {
                let calls = counters.by_command.get(entry.index).map_or(0, |counters| counters.calls);
                if calls > 0 {
                    match shared.commands_per_operation.get_mut(&entry.full) {
                        Some(count) => *count = calls,
                        None => {
                            shared.commands_per_operation.insert(entry.full.clone(), calls);
                        }
                    }
                }
            }
        }
    }
}

impl State {
    /// `expired_fields` is the key space's counter.
    pub(crate) fn activity(&self, expired_fields: u64) -> RedisActivity {
        let counters = &self.diagnostics.counters;
        RedisActivity {
            commands_per_second: counters.rate.per_second(),
            bytes_in_per_second: counters.rate_in.mean(),
            bytes_out_per_second: counters.rate_out.mean(),
            at_leaders: (!self.is_standalone()).then_some(counters.at_leaders),
            in_gateway: self.remote_statistics().into_iter().flat_map(|remote| remote.slow_routes).collect(),
            expired_fields,
            evicted_scripts: self.scripts.cache.evicted,
            waited_ms: self.watch.waited_ms(),
        }
    }
}

impl Server {
    /// Call it on each tick. `size` is the data size that counts against `maxmemory`.
    pub(in crate::server) fn publish_statistics(&mut self, size: Option<u64>) {
        if self.state.diagnostics.published.is_scraped.swap(false, Ordering::Relaxed) {
            self.state.notify_remote(Event::Scraped);
        }
        self.state.diagnostics.counters.sample_rates();
        let statistics = self.state.diagnostics.refresh.start_if_due().then(|| self.statistics(size));

        let State { diagnostics, table, config, clients, .. } = &self.state;
        if statistics.is_some() {
            *diagnostics.published.statistics.lock() = statistics;
            diagnostics.published.publish_commands(table, &diagnostics.counters, &diagnostics.slow, config);
        }
        diagnostics.published.publish_totals(table, &diagnostics.counters, clients.by_id.len());
    }

    fn statistics(&mut self, size: Option<u64>) -> RedisStatistics {
        let keyspace = RedisKeyspace {
            keys: self.known_key_count(),
            counters: self.state.diagnostics.counters.keys,
            maxmemory_bytes: self.state.config.eviction.bytes_max,
            maxmemory_used_bytes: size,
            spaces: self.keys.spaces(),
        };
        RedisStatistics {
            keyspace,
            replication: self.state.is_standalone().then(|| self.state.replication_statistics()),
            counters: self.state.diagnostics.counters.totals,
            activity: self.state.activity(self.keys.counts().expired_fields),
            waits: self.state.waits(),
        }
    }

    fn known_key_count(&mut self) -> Option<u64> {
        if let Some(remote) = self.state.remote_statistics() {
            let keys: u64 = remote.keys.iter().map(|count| count.keys).sum();
            return remote.keys_age_ms.is_some().then_some(keys);
        }
        let mut keys = 0;
        for db in 0..SPACES as u8 {
            let totals = self.keys.totals(db).ok().flatten()?;
            keys += u64::try_from(totals.keys).unwrap_or(0);
        }
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use nokv_core::engine::statistic::Statistic;
    use nokv_db::stats::{RedisMaster, Statistics};

    use super::*;
    use crate::replication::LinkState;
    use crate::testing::Bench;

    #[test]
    fn info_has_each_published_statistic_that_has_a_name_there() {
        let mut bench = Bench::new();
        let info = bench.run("INFO everything");
        let mut names = Vec::new();
        bench.server.statistics(None).visit(&Statistic::GROUP, None, &mut |statistic, key, _| {
            let key = key.unwrap_or(&"");
            names.extend(statistic.info.map(|name| format!("\n{name}{key}:")));
        });
        assert!(names.len() > 30, "{names:?}");
        for name in names {
            assert_eq!(info.matches(&name).count(), 1, "{name}");
        }
    }

    #[test]
    fn a_replica_publishes_its_master_and_what_it_has_yet_to_apply() {
        let mut state = State::new(Config::default()).expect("a state");
        let shown = state.replication_statistics();
        assert_eq!((shown.role, shown.master), ("master", None));

        state.config.replicated.master = Some(("db1".to_owned(), 6379));
        state.replication.offset = 100;
        state.replication.link.read_offset = 130;
        let host = "db1".to_owned();
        let down = RedisMaster { host, port: 6379, link: "down", silent_seconds: None, unapplied_bytes: 0 };
        let shown = state.replication_statistics();
        assert_eq!((shown.role, shown.master), ("replica", Some(down.clone())));

        state.replication.link.state = LinkState::Up;
        let up = RedisMaster { link: "up", unapplied_bytes: 30, ..down };
        assert_eq!(state.replication_statistics().master, Some(up));
    }

    #[test]
    fn keyspace_metrics_cover_all_databases() {
        let mut bench = Bench::new();
        assert_eq!(bench.run("CONFIG SET maxmemory 1gb"), "+OK");
        bench.wait_for_size();
        for command in ["SET a 1", "GET a", "SELECT 3", "SET b 1", "GET a", "GET c"] {
            bench.run(command);
        }
        let size = bench.server.limited_size();
        let shown = bench.server.statistics(size).keyspace;
        assert_eq!(shown.keys, Some(2));
        assert_eq!(shown.counters.hits, 1);
        assert_eq!(shown.counters.misses, 2);
        assert_eq!(shown.maxmemory_bytes, 1 << 30);
        assert!(shown.maxmemory_used_bytes.is_some_and(|bytes| bytes > 0));
    }
}
