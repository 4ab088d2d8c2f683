//! `--memory`: divides one budget among the caches and buffers of a process.
//!
//! Each part has a minimum and a default size, and is counted at its worst case.
//!
//! 1. Every part gets its minimum. The engine and the buffers then grow towards their defaults with half of
//!    the rest each, because caches always fill up and buffers rarely do.
//! 2. What is left after all defaults goes to the engine's caches.
//! 3. A part that the user has sized keeps that size, and the others share the rest.
//! 4. The idle client buffers of a standalone server or a node are lent to the caches, unless the user has
//!    sized one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use nokv_db::Options;
use nokv_db::internal::show_size as show;
use nokv_db::internal::system;

use crate::{Error, Result};

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;
pub mod heap;
#[cfg(feature = "cluster")]
pub mod node;
#[cfg(all(test, feature = "cluster", feature = "redis"))]
mod tests;

const MIB: u64 = 1 << 20;
/// The memory that is set aside for the program itself and its threads.
const BASE_BYTES: u64 = 22 * MIB;
/// The smallest memtable of an embedded database. It also limits a write batch.
#[cfg(feature = "redis")]
const MEMTABLE_BYTES_MIN: u64 = 8 * MIB;
/// The smallest WAL segment that a budget chooses. Each new segment costs several syncs.
const WAL_SEGMENT_BYTES_MIN: u64 = 16 * MIB;
/// Marks `maxmemory-clients` as not configured.
#[cfg(feature = "redis")]
const UNSET: usize = usize::MAX - 1;

/// The memory that a process may use, by its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Budget {
    /// `--memory`. It is refused if it is too small.
    Given(u64),
    /// From the limit of the process's cgroup.
    Cgroup(u64),
    /// From the machine's memory. Other programs share that, so no part grows beyond its default.
    Machine(u64),
}

impl Budget {
    /// Returns the budget of this process: the value of `--memory`, or the default.
    pub fn new(flag: Option<u64>) -> Self {
        match flag {
            Some(bytes) => Self::Given(bytes),
            None if cfg!(unix) => Self::of_system(Path::new("/")),
            None => Self::Machine(u64::MAX),
        }
    }

    /// Returns three quarters of the cgroup's limit or of the machine's memory, whichever is lower. The rest
    /// is left for the page cache, and for what no limit covers: iterators and replicas.
    fn of_system(root: &Path) -> Self {
        let machine = system::machine_memory(root).unwrap_or(u64::MAX);
        match system::memory_limit(root).filter(|limit| *limit < machine) {
            Some(limit) => Self::Cgroup(limit / 4 * 3),
            None => Self::Machine(machine / 4 * 3),
        }
    }

    /// Returns the bytes to divide among parts that together need `min`, and have `default` without a budget.
    fn bytes(self, min: u64, default: u64) -> Result<u64> {
        match self {
            Self::Given(bytes) if bytes < min => {
                let next = format!("use at least {}", show(min));
                Err(Error::new("the memory budget is too small", format!("--memory {}", show(bytes)), next)
                    .about_flag("memory"))
            }
            Self::Given(bytes) | Self::Cgroup(bytes) => Ok(bytes),
            Self::Machine(bytes) => Ok(bytes.min(default)),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Memtables,
    BlockCache,
    BloomCache,
    #[cfg(feature = "redis")]
    RedisClients,
    #[cfg(feature = "redis")]
    Backup,
    #[cfg(feature = "cluster")]
    NodeClients,
    #[cfg(feature = "cluster")]
    Connections,
    #[cfg(feature = "cluster")]
    Raft,
}

/// The range within which a budget sizes a part.
#[derive(Debug, Clone, Copy)]
struct Range {
    min: u64,
    default: u64,
}

/// The parts of one process.
#[derive(Debug, Default)]
pub struct Parts {
    ranges: BTreeMap<Part, Range>,
    /// The sum of the minimums that the parts would have if the user had sized none.
    least: u64,
    /// The names of the engine options that the user has set.
    explicit: BTreeSet<String>,
    memtable_bytes_min: u64,
}

/// The result of dividing a budget.
#[derive(Debug)]
pub struct Shares {
    parts: Parts,
    bytes: BTreeMap<Part, u64>,
    budget: Budget,
}

fn sum(sizes: impl Iterator<Item = u64>) -> u64 {
    sizes.fold(0, u64::saturating_add)
}

/// Returns `bytes * numerator / denominator`, rounded down to whole MiB unless the fraction is 1 or more.
fn fraction(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    if numerator >= denominator {
        return bytes;
    }
    (u128::from(bytes) * u128::from(numerator) / u128::from(denominator)) as u64 / MIB * MIB
}

/// Returns the default Redis settings, in which [`Parts::redis`] recognises whether `maxmemory-clients` gets
/// set.
#[cfg(feature = "redis")]
pub fn redis_defaults() -> nokv_redis::Config {
    nokv_redis::Config { clients_bytes_max: UNSET, ..Default::default() }
}

/// Shrinks the default memtables and caches of a command that has no `--memory`, if they exceed its
/// container. Half of the budget is left for the command's own buffers.
#[cfg(feature = "redis")]
pub fn fit_to_cgroup(options: &mut Options) {
    let Budget::Cgroup(bytes) = Budget::new(None) else { return };
    let changed = nokv_db::OPTION_FIELDS.iter().filter(|field| field.value(options) != field.default_value());
    let parts = Parts::default().database(options, changed.map(|field| field.name.to_owned()).collect());
    let budget = (bytes / 2).max(parts.min());
    if budget < parts.default_bytes()
        && let Ok(shares) = parts.divide(Budget::Cgroup(budget))
    {
        shares.size_engine(options);
    }
}

impl Parts {
    fn with(mut self, part: Part, min: u64, default: u64, explicit: Option<u64>) -> Self {
        self.least += min;
        self.ranges
            .insert(part, Range { min: explicit.unwrap_or(min), default: explicit.unwrap_or(default) });
        self
    }

    /// Adds an embedded database. `explicit` names the options that the user has set.
    #[cfg(feature = "redis")]
    pub fn database(self, options: &Options, explicit: BTreeSet<String>) -> Self {
        self.engine(options, explicit, MEMTABLE_BYTES_MIN)
    }

    fn engine(self, options: &Options, explicit: BTreeSet<String>, memtable_bytes_min: u64) -> Self {
        let given = |name: &str, value: u64| explicit.contains(name).then_some(value);
        let size = options.mem_table_bytes as u64;
        let count = options.sealed_mem_tables_max as u64 + 1;
        let block = options.block_cache_bytes as u64;
        let bloom = options.bloom_cache_bytes as u64;
        let mut parts = self
            .with(Part::Memtables, 2 * memtable_bytes_min, 0, None)
            .with(Part::BlockCache, 8 * MIB, block, given("block_cache_bytes", block))
            .with(Part::BloomCache, 2 * MIB, bloom, given("bloom_cache_bytes", bloom));
        let min = given("mem_table_bytes", size).unwrap_or(memtable_bytes_min)
            * given("sealed_mem_tables_max", count).unwrap_or(2);
        parts.ranges.insert(Part::Memtables, Range { min, default: size * count });
        Self { explicit, memtable_bytes_min, ..parts }
    }

    /// Adds the client buffers of a Redis server whose settings started as [`redis_defaults`].
    #[cfg(feature = "redis")]
    pub fn redis(self, config: &nokv_redis::Config) -> Self {
        let is_set = config.clients_bytes_max != UNSET || config.clients_percent.is_some();
        let default = nokv_redis::Config::default().clients_bytes_max as u64;
        self.with(Part::RedisClients, 16 * MIB, default, is_set.then(|| config.clients_limit() as u64))
    }

    /// Adds the buffers of a continuous backup: a few files as they are read, compressed and sent.
    #[cfg(feature = "redis")]
    pub fn backup(self) -> Self {
        self.with(Part::Backup, 24 * MIB, 64 * MIB, None)
    }

    fn min(&self) -> u64 {
        sum(self.ranges.values().map(|range| range.min).chain([BASE_BYTES]))
    }

    fn default_bytes(&self) -> u64 {
        sum(self.ranges.values().map(|range| range.default).chain([BASE_BYTES]))
    }

    /// Divides the budget. Fails if it was given and is below the minimum.
    pub fn divide(self, budget: Budget) -> Result<Shares> {
        let total = budget.bytes(BASE_BYTES + self.least, self.default_bytes())?;
        if total < self.min() {
            let budget = show(total / MIB * MIB);
            let needed = show(self.min());
            tracing::warn!(
                budget,
                needed,
                "caches and buffers can exceed the memory budget under heavy load"
            );
        }

        let is_engine = |part: &Part| *part <= Part::BloomCache;
        let wanted = |of_engine: bool| {
            let ranges = self.ranges.iter().filter(|(part, _)| is_engine(part) == of_engine);
            sum(ranges.map(|(_, range)| range.default - range.min))
        };
        let engine_wants = wanted(true);
        let buffers_want = wanted(false);
        let spare = total.saturating_sub(self.min());
        let engine = engine_wants.min((spare / 2).max(spare.saturating_sub(buffers_want)));
        let buffers = buffers_want.min(spare - engine);
        let surplus = spare - engine - buffers;

        let weight = |part: &Part, range: &Range| match part {
            _ if range.min == range.default => 0,
            Part::BlockCache => 7,
            Part::BloomCache => 1,
            _ => 0,
        };
        let weights = sum(self.ranges.iter().map(|(part, range)| weight(part, range))).max(1);

        let share = |(part, range): (&Part, &Range)| {
            let (got, wanted) =
                if is_engine(part) { (engine, engine_wants) } else { (buffers, buffers_want) };
            let extra = fraction(surplus, weight(part, range), weights);
            (*part, range.min + fraction(range.default - range.min, got, wanted) + extra)
        };
        let bytes: BTreeMap<Part, u64> = self.ranges.iter().map(share).collect();

        let parts: Vec<String> =
            bytes.iter().map(|(part, bytes)| format!("{part:?}={}", show(*bytes))).collect();
        tracing::debug!(
            budget = show(total / MIB * MIB),
            parts = parts.join(" "),
            "divided the memory budget"
        );

        heap::keep_within(total);

        Ok(Shares { parts: self, bytes, budget })
    }
}

impl Shares {
    fn of(&self, part: Part) -> usize {
        usize::try_from(self.bytes.get(&part).copied().unwrap_or(0)).unwrap_or(usize::MAX)
    }

    /// Returns whether the caches may borrow from `lender`. Without a limit on the process they have their
    /// defaults already.
    fn may_borrow_from(&self, lender: Part) -> bool {
        let is_fixed = |part| self.parts.ranges.get(&part).is_none_or(|range| range.min == range.default);
        !matches!(self.budget, Budget::Machine(_))
            && ![Part::BlockCache, Part::BloomCache, lender].into_iter().any(is_fixed)
    }

    /// Returns whether the caches may borrow from the Redis clients.
    #[cfg(feature = "redis")]
    pub fn redis_lends(&self) -> bool {
        self.may_borrow_from(Part::RedisClients)
    }

    #[cfg(feature = "redis")]
    pub fn backup_bytes(&self) -> usize {
        self.of(Part::Backup)
    }

    /// Sizes the memtables, the caches and the WAL's segments.
    pub fn size_engine(&self, options: &mut Options) {
        let is_free = |name: &str| !self.parts.explicit.contains(name);
        let memtables = self.of(Part::Memtables);
        if is_free("mem_table_bytes") {
            let size = memtables / (options.sealed_mem_tables_max + 1) / MIB as usize * MIB as usize;
            options.mem_table_bytes = size.max(self.parts.memtable_bytes_min as usize);
        }
        if is_free("sealed_mem_tables_max") {
            options.sealed_mem_tables_max = (memtables / options.mem_table_bytes).max(2) - 1;
        }
        // A recovery reads whole segments, and their pages count against a container's limit.
        if is_free("wal_segment_bytes") {
            let fitted = (2 * options.mem_table_bytes as u64).max(WAL_SEGMENT_BYTES_MIN);
            options.wal_segment_bytes = options.wal_segment_bytes.min(fitted);
        }
        options.block_cache_bytes = self.of(Part::BlockCache);
        options.bloom_cache_bytes = self.of(Part::BloomCache);
    }

    /// Sets `maxmemory-clients` unless the user has, and returns the limit for one request.
    #[cfg(feature = "redis")]
    pub fn size_redis(&self, config: &mut nokv_redis::Config) -> usize {
        // A reply is copied into the client's buffer, so a request briefly takes twice its size.
        let half = self.of(Part::RedisClients) / 2;
        if config.clients_bytes_max == UNSET {
            if config.clients_percent.is_none() {
                config.derive_clients_limit(self.of(Part::RedisClients));
                return half;
            }
            config.clients_bytes_max = nokv_redis::Config::default().clients_bytes_max;
        }
        match self.budget {
            // Only an explicit "no limit" lifts the budget. A low limit leaves a request about what a derived
            // one would.
            Budget::Given(bytes) | Budget::Cgroup(bytes) if half > 0 => {
                half.max(usize::try_from(bytes / 5).unwrap_or(usize::MAX))
            }
            _ => usize::MAX,
        }
    }
}
