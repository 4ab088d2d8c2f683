//! The counters of `INFO`. The connection thread owns them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nokv_db::stats::{KeyCounters, RedisCounters, RedisSnapshot};
use nokv_redis_data::unit::Calls;

use super::latency::Histogram;
use crate::commands::Entry;

/// Counters of `INFO` and of the statistics.
#[derive(Debug, Default)]
pub struct Counters {
    /// Commands that ran.
    pub commands: u64,
    /// Replies that were errors.
    pub errors: u64,
    /// Connections that were accepted.
    pub connections: u64,
    /// The counters that all views show as they are.
    pub totals: RedisCounters,
    /// Hits, misses, expiries and evictions.
    pub keys: KeyCounters,
    /// Commands that ran at the leader of a region.
    pub at_leaders: u64,
    /// Deleted collections whose elements are reclaimed later.
    pub freed_lazily: u64,
    /// Per-command counters, by index in the command table.
    pub by_command: Vec<CommandCounters>,
    /// Error replies by their code.
    pub by_error: BTreeMap<String, u64>,
    /// Recent commands per second.
    pub rate: Rate,
    /// Recent bytes received per second.
    pub rate_in: Rate,
    /// Recent bytes sent per second.
    pub rate_out: Rate,
}

/// A counter's value at one time.
#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    count: u64,
}

/// A per-second rate, averaged over the last 16 samples.
#[derive(Debug, Default)]
pub struct Rate {
    samples: [f64; 16],
    at: usize,
    last: Option<Reading>,
}

impl Rate {
    /// Samples the counter, at most once per 50 ms.
    pub fn look(&mut self, count: u64) {
        let now = Instant::now();
        if let Some(Reading { at: then, count: before }) = self.last {
            let seconds = now.duration_since(then).as_secs_f64();
            if seconds < 0.05 {
                return;
            }
            self.samples[self.at % 16] = count.saturating_sub(before) as f64 / seconds;
            self.at += 1;
        }
        self.last = Some(Reading { at: now, count });
    }

    /// The mean.
    pub(crate) fn mean(&self) -> f64 {
        let count = self.at.clamp(1, 16);
        self.samples.iter().take(count).sum::<f64>() / count as f64
    }

    /// The mean, as a whole number.
    pub(crate) fn per_second(&self) -> u64 {
        self.mean() as u64
    }
}

/// Counters of one command.
#[derive(Debug, Default, Clone)]
pub struct CommandCounters {
    /// Executed calls.
    pub calls: u64,
    /// Total execution time.
    pub nanos: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Calls that failed during execution.
    pub failed: u64,
    /// The latency histogram.
    pub times: Histogram,
}

impl Counters {
    /// The counters that the statistics of a database have too.
    pub(crate) fn snapshot(&self) -> RedisSnapshot {
        RedisSnapshot {
            commands_total: self.commands,
            errors_total: self.errors,
            connections_accepted: self.connections,
            ..RedisSnapshot::default()
        }
    }

    /// Samples the counters that have a rate. Call it on each tick.
    pub(super) fn sample_rates(&mut self) {
        self.rate.look(self.commands);
        self.rate_in.look(self.totals.bytes_in);
        self.rate_out.look(self.totals.bytes_out);
    }

    pub(in crate::server) fn count_run(
        &mut self,
        entry: &Entry,
        spent: Duration,
        has_failed: bool,
        keeps_times: bool,
    ) {
        self.commands += 1;
        let nanos = u64::try_from(spent.as_nanos()).unwrap_or(u64::MAX);
        if let Some(counters) = self.by_command.get_mut(entry.counted) {
            counters.calls += 1;
            counters.nanos += nanos;
            counters.failed += u64::from(has_failed);
            if keeps_times {
                counters.times.note(spent);
            }
        }
    }

    /// Counts the calls of a command inside a transaction or script. Each counts with their mean duration.
    pub(crate) fn count_calls(&mut self, entry: &Entry, calls: &Calls, keeps_times: bool) {
        /// The histogram gets at most this many samples of one unit.
        const SAMPLES_MAX: u64 = 10_000;
        self.commands += calls.calls;
        let Some(counters) = self.by_command.get_mut(entry.counted) else { return };
        let nanos = u64::try_from(calls.spent.as_nanos()).unwrap_or(u64::MAX);
        counters.calls += calls.calls;
        counters.nanos += nanos;
        counters.failed += calls.failed;
        counters.rejected += calls.rejected;
        if keeps_times {
            for _ in 0..calls.calls.min(SAMPLES_MAX) {
                counters.times.note(Duration::from_nanos(nanos / calls.calls));
            }
        }
    }

    pub(crate) fn count_errors(&mut self, code: &str, errors: u64) {
        /// Maximum distinct error codes, since a client can invent any number.
        const CODES_MAX: usize = 128;
        /// A script can return an error of any length, and codes are kept.
        const CODE_BYTES_MAX: usize = 256;
        self.errors += errors;
        if let Some(count) = self.by_error.get_mut(code) {
            *count += errors;
        } else if self.by_error.len() < CODES_MAX && code.len() <= CODE_BYTES_MAX {
            self.by_error.insert(code.to_owned(), errors);
        }
    }
}
