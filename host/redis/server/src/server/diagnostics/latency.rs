//! Latency diagnostics: `SLOWLOG`, `LATENCY` events and per-command histograms.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nokv_core::formats::shown::Shown;
use nokv_db::internal::within_budget;
use nokv_db::stats::SlowCommand;

use crate::commands::Table;

/// Arguments of a slow command that are kept, and bytes of each.
const SLOW_ARGS_MAX: usize = 32;
const SLOW_ARG_BYTES_MAX: usize = 128;
/// Keys of a slow command that the statistics show.
const SHOWN_KEYS_MAX: usize = 4;
/// Maximum samples kept per event.
const SPIKES_MAX: usize = 160;

/// A slow command.
#[derive(Debug, Clone)]
pub struct Slow {
    /// The entry id.
    pub id: u64,
    /// When, in seconds since the Unix epoch.
    pub at_unix: u64,
    /// The duration of the command, in microseconds.
    pub micros: u64,
    /// The arguments, truncated.
    pub args: Vec<Vec<u8>>,
    /// The client's address.
    pub peer: String,
    /// The name of the client.
    pub name: Vec<u8>,
    /// The form without values, for the statistics.
    pub shown: SlowCommand,
}

/// The memory limit of `SLOWLOG` or `ACL LOG`.
#[derive(Debug)]
pub(crate) struct LogLimit {
    /// At least the size of the log: entries that others remove count until the limit is reached.
    bytes: usize,
    bytes_max: usize,
}

impl Default for LogLimit {
    fn default() -> Self {
        Self { bytes: 0, bytes_max: within_budget(usize::MAX) / 4 }
    }
}

impl LogLimit {
    /// Memory overhead per entry.
    const ENTRY_BYTES: usize = 384;

    /// Adds an entry at the front. At the limit, older entries are dropped until a quarter is free.
    pub(crate) fn push<T>(&mut self, log: &mut VecDeque<T>, entry: T, bytes_of: impl Fn(&T) -> usize) {
        let bytes_of = |entry: &T| Self::ENTRY_BYTES + bytes_of(entry);
        self.bytes += bytes_of(&entry);
        if self.bytes > self.bytes_max {
            self.bytes = log.iter().chain([&entry]).map(bytes_of).sum();
            while self.bytes > self.bytes_max / 4 * 3
                && let Some(oldest) = log.pop_back()
            {
                self.bytes -= bytes_of(&oldest);
            }
        }
        log.push_front(entry);
    }
}

/// SLOWLOG: the newest first.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// The commands.
    pub commands: VecDeque<Slow>,
    next: u64,
    limit: LogLimit,
}

impl SlowLog {
    /// Adds an entry and keeps the newest `max`.
    pub fn note(&mut self, mut slow: Slow, max: usize) {
        slow.id = self.next;
        self.next += 1;
        self.limit.push(&mut self.commands, slow, |slow| {
            let texts = slow.args.iter().map(Vec::capacity).chain(slow.shown.keys.iter().map(String::len));
            slow.name.len() + texts.map(|bytes| bytes + 2 * size_of::<String>()).sum::<usize>()
        });
        self.commands.truncate(max);
    }
}

/// Arguments as SLOWLOG keeps them.
pub fn cut(args: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    let kept = if args.len() > SLOW_ARGS_MAX { SLOW_ARGS_MAX - 1 } else { args.len() };
    let mut out: Vec<Vec<u8>> = args.iter().take(kept).map(|arg| cut_one(arg.as_ref())).collect();
    if kept < args.len() {
        out.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    out
}

fn cut_one(arg: &[u8]) -> Vec<u8> {
    if arg.len() <= SLOW_ARG_BYTES_MAX {
        return arg.to_vec();
    }
    let mut out = arg[..SLOW_ARG_BYTES_MAX].to_vec();
    out.extend_from_slice(format!("... ({} more bytes)", arg.len() - SLOW_ARG_BYTES_MAX).as_bytes());
    out
}

/// A slow command as the statistics show it: its name and keys, never its values.
pub(crate) fn without_values(
    table: &Table,
    db: u8,
    args: &[&[u8]],
    at_unix: u64,
    micros: u64,
) -> SlowCommand {
    let (command, keys) = table.resolve(args).map_or_else(
        |_| Default::default(),
        |entry| (entry.full.clone(), entry.command.keys.positions(args).unwrap_or_default()),
    );
    let name = 1 + command.matches('|').count();
    let keys = keys.into_iter().filter_map(|at| args.get(at)).take(SHOWN_KEYS_MAX);
    let keys: Vec<String> = keys.map(|key| shown_key(db, key)).collect();
    let hidden = args.len().saturating_sub(name + keys.len()) as u64;
    SlowCommand { at_unix, micros, command, keys, hidden }
}

/// A key as the status page spells it. A long one ends between two characters.
fn shown_key(db: u8, key: &[u8]) -> String {
    let database = if db == 0 { String::new() } else { format!("db {db}: ") };
    let text = Shown(&key[..key.len().min(2 * SLOW_ARG_BYTES_MAX)]).to_string();
    let kept = (0..=SLOW_ARG_BYTES_MAX).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    format!("{database}{kept}{}", if kept.len() < text.len() { "…" } else { "" })
}

/// The latency spikes of one event.
#[derive(Debug, Clone, Default)]
pub struct Spikes {
    /// Pairs of Unix second and maximum latency in milliseconds, oldest first.
    pub samples: VecDeque<(u64, u64)>,
    /// The all-time maximum.
    pub max_ms: u64,
}

/// LATENCY.
#[derive(Debug, Default)]
pub struct Latency {
    /// Events by name.
    pub events: BTreeMap<&'static str, Spikes>,
}

impl Latency {
    /// Notes that an event took `ms`.
    pub fn note(&mut self, event: &'static str, at_unix: u64, ms: u64) {
        let spikes = self.events.entry(event).or_default();
        spikes.max_ms = spikes.max_ms.max(ms);
        match spikes.samples.back_mut() {
            Some((second, longest)) if *second == at_unix => *longest = ms.max(*longest),
            _ => spikes.samples.push_back((at_unix, ms)),
        }
        if spikes.samples.len() > SPIKES_MAX {
            spikes.samples.pop_front();
        }
    }
}

/// 32 buckets for each power of two.
type Buckets = nokv_core::histogram::Histogram<5>;

/// A command's latency histogram in nanoseconds. Each bucket is 3 % wide.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    buckets: Buckets,
    /// The number of samples.
    pub count: u64,
}

impl Histogram {
    /// Records a sample.
    pub fn note(&mut self, spent: Duration) {
        // Clamp to one hour.
        let nanos = u64::try_from(spent.as_nanos()).unwrap_or(u64::MAX).min(3_600_000_000_000);
        self.buckets.record(nanos);
        self.count += 1;
    }

    /// The time in microseconds that `percent` of all do not exceed, at most 3 % too high.
    pub(crate) fn percentile(&self, percent: f64) -> f64 {
        let wanted = (self.count as f64 * percent / 100.0).ceil().max(1.0) as u64;
        self.buckets.value_at_rank(wanted).map_or(0.0, |nanos| nanos as f64 / 1000.0)
    }

    /// For each non-empty bucket: its upper bound in nanoseconds, and the count up to that bound.
    pub(super) fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        self.buckets.cumulative()
    }

    /// Cumulative counts at power-of-two bounds in microseconds.
    pub(crate) fn by_power(&self) -> Vec<(u64, u64)> {
        let mut out: Vec<(u64, u64)> = Vec::new();
        for (nanos, seen) in self.buckets.cumulative() {
            let power = nanos.div_ceil(1000).next_power_of_two();
            match out.last_mut() {
                Some((last, total)) if *last == power => *total = seen,
                _ => out.push((power, seen)),
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_at_its_memory_limit_drops_the_oldest_entries() {
        let mut limit = LogLimit { bytes: 0, bytes_max: 4 * LogLimit::ENTRY_BYTES };
        let mut log = VecDeque::new();
        (0..5).for_each(|entry| limit.push(&mut log, entry, |_| 0));
        assert_eq!(log, [4, 3, 2]);
        log.clear();
        (5..9).for_each(|entry| limit.push(&mut log, entry, |_| 0));
        assert_eq!(log, [8, 7, 6, 5]);
    }

    #[test]
    fn histogram_buckets_are_ordered_and_narrow() {
        for nanos in (0..100_000).chain([u64::from(u32::MAX), 3_600_000_000_000]) {
            let top = Buckets::upper_bound(Buckets::bucket_of(nanos));
            assert!(top >= nanos && top - nanos <= nanos / 32, "{nanos} {top}");
        }
        let mut times = Histogram::default();
        (1..=1000).for_each(|micros| times.note(Duration::from_micros(micros)));
        assert!((485.0..520.0).contains(&times.percentile(50.0)));
        assert_eq!(times.by_power().last(), Some(&(1024, 1000)));
    }

    #[test]
    fn the_statistics_show_keys_and_no_values() {
        let shown = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let SlowCommand { command, keys, hidden, .. } = without_values(Table::shared(), 0, &args, 0, 0);
            format!("{command} {} +{hidden}", keys.join(","))
        };
        assert_eq!(shown("SET user:1 secret EX 5"), "set user:1 +3");
        assert_eq!(shown("MSET a secret b secret"), "mset a,b +2");
        assert_eq!(shown("CONFIG SET requirepass secret"), "config|set  +2");
        assert_eq!(shown("AUTH secret"), "auth  +1");
        assert_eq!(shown_key(3, b"a\xff"), "db 3: a\\xff");
        assert_eq!(
            shown_key(0, format!("a{}", "🙂".repeat(99)).as_bytes()),
            format!("a{}…", "🙂".repeat(31))
        );
    }

    #[test]
    fn slowlog_truncates_long_commands() {
        let long = [b'x'; 200];
        let args: Vec<&[u8]> = std::iter::repeat_n(&long[..], 40).collect();
        let cut = cut(&args);
        assert_eq!(cut.len(), 32);
        assert_eq!(cut[31], b"... (9 more arguments)");
        assert!(cut[0].ends_with(b"x... (72 more bytes)"));
    }
}
