//! Load-based splitting: measures a region's requests and [`Work`], and looks for a key that divides the
//! load.
//!
//! The candidate split key is taken from a recent command. It must divide the commands in several consecutive
//! windows. So a single hot key, a sequential load, and commands that span the candidate cause no split.
//!
//! A unit of a coprocessor request needs all its keys in one region, so one writing unit that spans the
//! candidate rules it out. A unit with several keys is taken to use every key with their common prefix: a job
//! queue's script uses `q:id`, `q:wait` and `q:17` now, and `q:100` later.

use nokv_proto::{Bytes, attached};

use crate::work::{COMMAND, Work};

/// Number of consecutive windows in which a candidate split key must divide the load.
const WINDOWS: u32 = 10;
/// A candidate that has divided the load for this many windows, and that nothing has spanned, overrides an
/// affinity.
const UNSPANNED_WINDOWS: u32 = 600;
/// A region may be merged only if its request rate is below the threshold for load-based splitting divided by
/// this number.
const LOW_LOAD_DIVISOR: u64 = 8;
/// A split helps only if at most one in this many commands spans the new boundary, because such a command
/// costs about five times as much.
const SPANNING_DIVISOR: u64 = 16;
/// The minimum work per second at which a region that saturates its leader splits, however low its request
/// rate. Less work cannot be the cause of the saturation.
const SATURATING_WORK_MIN: u64 = 100 * COMMAND;
/// The command rate from which a region with few requests is taken to serve pipelines. It does not split for
/// saturation, because a boundary would turn them into transactions.
const PIPELINED_COMMANDS_PER_SECOND: u64 = 40_000;

/// Load statistics of one region.
#[derive(Debug, Default)]
pub struct Load {
    since_ms: u64,
    /// Requests in the current measurement window.
    requests: u64,
    /// Their commands and coprocessor units: the total, and those whose keys all lie left, or all right, of
    /// the candidate split key.
    all: u64,
    left: u64,
    right: u64,
    /// Whether the candidate split key is rejected: it separates keys that a coprocessor unit uses together,
    /// or gains nothing.
    is_ruled_out: bool,
    /// Whether the store is saturated, and most of its work is this region's. `None` if only requests count.
    saturates_store: Option<bool>,
    split_key: Option<Bytes>,
    /// The length of the longest prefix that the candidate shares with a key to its left. Cut to one more
    /// byte than this, the candidate divides the load in the same way.
    shared_bytes: usize,
    /// The number of consecutive windows in which the candidate has divided the load.
    good_windows: u32,
    /// The number of consecutive such windows in which no command spanned the candidate.
    unspanned_windows: u32,
    is_busy: bool,
    /// Commands and coprocessor units per second in the last complete window.
    commands_per_second: u64,
    /// The work of the current window, and its rate in the last complete one.
    pub(crate) work: Work,
    pub(super) work_per_second: Work,
}

/// Returns the length of the common prefix of the two keys if `key` is below `split_key`, otherwise 0.
fn shared_if_left(key: &[u8], split_key: &[u8]) -> usize {
    if key < split_key { key.iter().zip(split_key).take_while(|(a, b)| a == b).count() } else { 0 }
}

impl Load {
    /// Counts one command that accesses `keys`.
    pub fn count(&mut self, keys: &[&[u8]]) {
        self.count_keys(keys.iter().copied());
    }

    pub(in crate::group) fn count_keys<'a>(&mut self, mut keys: impl Iterator<Item = &'a [u8]>) {
        let Some(first) = keys.next() else { return };
        let split_key =
            &self.split_key.get_or_insert_with(|| Bytes::copy_from_slice(attached::owner(first)))[..];
        self.requests += 1;
        self.all += 1;
        self.work.serving += COMMAND;
        let is_left = first < split_key;
        self.shared_bytes = self.shared_bytes.max(shared_if_left(first, split_key));
        let mut keys =
            keys.inspect(|key| self.shared_bytes = self.shared_bytes.max(shared_if_left(key, split_key)));
        if keys.all(|key| (key < split_key) == is_left) {
            self.left += u64::from(is_left);
            self.right += u64::from(!is_left);
        }
    }

    /// Counts one coprocessor request, given the lowest and highest key of each of its units.
    pub(in crate::group) fn count_units<K: AsRef<[u8]>>(&mut self, units: &[(K, K)]) {
        self.requests += u64::from(!units.is_empty());
        for (lowest, highest) in units {
            let lowest = attached::owner(lowest.as_ref());
            let highest = attached::owner(highest.as_ref());
            let prefix = &lowest[..lowest.iter().zip(highest).take_while(|(a, b)| a == b).count()];
            let split_key = &self.split_key.get_or_insert_with(|| Bytes::copy_from_slice(prefix))[..];
            self.all += 1;
            self.work.serving += COMMAND;
            if prefix >= split_key {
                self.right += 1;
            } else if lowest != highest && split_key.starts_with(prefix) {
                self.is_ruled_out = true;
            } else {
                self.left += 1;
                self.shared_bytes = self.shared_bytes.max(shared_if_left(highest, split_key));
            }
        }
    }

    /// Counts a coprocessor request that only reads. Reads across regions do not conflict, so they count like
    /// commands.
    pub(in crate::group) fn count_reading_units<K: AsRef<[u8]>>(&mut self, units: &[(K, K)]) {
        let requests = self.requests + u64::from(!units.is_empty());
        for (lowest, highest) in units {
            self.count_keys([lowest.as_ref(), highest.as_ref()].into_iter());
        }
        self.requests = requests;
    }

    /// Replaces the candidate split key, and restarts the count of its windows.
    pub(crate) fn try_instead(&mut self, key: &[u8]) {
        self.split_key = Some(Bytes::copy_from_slice(key));
        self.good_windows = 0;
        self.unspanned_windows = 0;
        self.shared_bytes = 0;
    }

    /// Whether the keys on the two sides of the candidate have long been busy, and never used together.
    pub(crate) const fn disproves_affinity(&self) -> bool {
        self.unspanned_windows >= UNSPANNED_WINDOWS
    }

    /// Rules out the candidate unless the leader is saturated and few commands span it. Call it before the
    /// window ends.
    pub(crate) const fn require_gain(&mut self, is_saturated: bool) {
        let spanning = self.all - self.left - self.right;
        self.is_ruled_out |= !is_saturated || spanning * SPANNING_DIVISOR > self.all;
    }

    /// Records whether `store_work` has saturated the store in this window. The rate of requests does not
    /// show that, because gateways send fewer and larger ones as the leader gets busier.
    pub(crate) const fn note_saturation(&mut self, is_saturated: bool, store_work: u64) {
        self.saturates_store = Some(is_saturated && 3 * self.work.total() > 2 * store_work);
    }

    /// Ends a measurement window. `limit` is the split threshold in requests per second; 0 disables
    /// load-based splitting.
    pub fn end_window(&mut self, now_ms: u64, limit: u64) {
        let window_ms = now_ms.saturating_sub(self.since_ms).max(1);
        let rate = self.requests * 1000 / window_ms;
        let commands_per_second = self.all * 1000 / window_ms;
        let work_per_second = self.work.per_second(window_ms);

        let is_costly = self.saturates_store == Some(true)
            && work_per_second.total() >= SATURATING_WORK_MIN
            && commands_per_second < PIPELINED_COMMANDS_PER_SECOND;
        // The halves of such a split get few requests too. They may merge only once their stores have
        // capacity.
        let may_be_costly = self.saturates_store.is_some()
            && work_per_second.total() * LOW_LOAD_DIVISOR >= SATURATING_WORK_MIN;

        let is_overloaded = limit > 0 && (rate >= limit || is_costly);
        let is_good = is_overloaded && !self.is_ruled_out && self.left.min(self.right) * 4 >= self.all;
        *self = Self {
            since_ms: now_ms,
            split_key: if is_good { self.split_key.take() } else { None },
            shared_bytes: if is_good { self.shared_bytes } else { 0 },
            good_windows: if is_good { self.good_windows.saturating_add(1) } else { 0 },
            unspanned_windows: if is_good && self.left + self.right == self.all {
                self.unspanned_windows.saturating_add(1)
            } else {
                0
            },
            is_busy: limit > 0 && (rate * LOW_LOAD_DIVISOR >= limit || may_be_costly),
            commands_per_second,
            work_per_second,
            ..Self::default()
        };
    }

    /// The key at which the region should be split. Empty if no split is needed.
    pub fn split_key(&self) -> Bytes {
        if self.good_windows < WINDOWS {
            return Bytes::new();
        }
        let key = self.split_key.clone().unwrap_or_default();
        key.slice(..key.len().min(self.shared_bytes + 1))
    }

    pub(in crate::group) const fn commands_per_second(&self) -> u64 {
        self.commands_per_second
    }

    /// Whether the region has too much load to be merged.
    pub const fn is_busy(&self) -> bool {
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 30 seconds of 101 commands per second, and returns the split key that load-based splitting
    /// chooses.
    fn split_key_of(limit: u64, keys: impl Fn(u32) -> [u32; 2]) -> Option<u32> {
        let mut load = Load::default();
        for second in 0..30 {
            for [a, b] in (second * 101..).take(101).map(&keys) {
                load.count(&[&a.to_be_bytes(), &b.to_be_bytes()]);
            }
            load.end_window(u64::from(second + 1) * 1000, limit);
        }
        load.split_key()[..].try_into().ok().map(u32::from_be_bytes)
    }

    #[test]
    fn only_a_load_that_a_split_would_divide_gets_a_split_key() {
        let spread = |n| [n * 7 % 100; 2];
        assert!(split_key_of(100, spread).is_some_and(|split_key| (25..=75).contains(&split_key)));
        assert_eq!((split_key_of(200, spread), split_key_of(0, spread)), (None, None));
        assert_eq!(split_key_of(100, |_| [7; 2]), None, "one hot key");
        assert_eq!(split_key_of(100, |n| [n; 2]), None, "keys in order");
        assert_eq!(split_key_of(100, |n| [n * 7 % 100, 1000]), None, "commands that span it");
    }

    #[test]
    fn split_key_ends_where_it_differs_from_the_keys_to_its_left() {
        let mut load = Load::default();
        for second in 1..=u64::from(WINDOWS) {
            load.count_units(&["user:mike", "user:mary", "user:anne"].map(|key| (key, key)));
            load.end_window(second * 1000, 1);
        }
        assert_eq!(load.split_key(), "user:mi");
    }

    #[test]
    fn a_read_across_the_split_key_does_not_prevent_the_split() {
        let mut load = Load::default();
        for second in 1..=u64::from(WINDOWS) {
            load.count_reading_units(&[([7_u8], [7]), ([3], [3]), ([2], [9])]);
            load.end_window(second * 1000, 1);
        }
        assert_eq!(load.split_key(), vec![7_u8]);
    }

    #[test]
    fn require_gain_allows_a_split_only_at_saturation_with_few_spanning_commands() {
        let splits = |is_saturated: bool, spanning: usize| {
            let mut load = Load::default();
            for second in 1..=u64::from(WINDOWS) {
                load.count_reading_units(&[([7_u8], [7]), ([3], [3])].repeat(15));
                load.count_reading_units(&vec![([2_u8], [9]); spanning]);
                load.require_gain(is_saturated);
                load.end_window(second * 1000, 1);
            }
            !load.split_key().is_empty()
        };
        assert_eq!([splits(true, 2), splits(true, 3), splits(false, 0)], [true, false, false]);
    }

    #[test]
    fn few_large_requests_split_the_region_that_saturates_its_store() {
        let splits = |commands: usize, store_commands: u64| {
            let mut load = Load::default();
            for second in 1..=u64::from(WINDOWS) {
                load.count_units(&[([7_u8], [7]), ([3], [3])].repeat(commands / 2));
                load.note_saturation(true, store_commands * COMMAND);
                load.end_window(second * 1000, 3000);
                assert_eq!(load.is_busy(), commands > 10);
            }
            !load.split_key().is_empty()
        };
        assert!(splits(1000, 1100));
        assert!(!splits(1000, 2000), "other regions can move instead");
        assert!(!splits(10, 10), "something else keeps the store busy");
        assert!(!splits(50_000, 50_000), "pipelines");
    }

    /// The same for coprocessor requests. `units` gives the lowest and highest key of each unit of a request.
    fn split_key_of_units(units: impl Fn(u32) -> Vec<[String; 2]>) -> Bytes {
        let mut load = Load::default();
        for second in 0..30 {
            for request in (second * 101..).take(101).map(&units) {
                let request: Vec<_> = request.into_iter().map(|[a, b]| (a, b)).collect();
                load.count_units(&request);
            }
            load.end_window(u64::from(second + 1) * 1000, 100);
        }
        load.split_key()
    }

    #[test]
    fn a_split_separates_queues_but_never_the_keys_of_one_queue() {
        let script = |queue: u32, job: u32| [format!("bull:{queue}:{job}"), format!("bull:{queue}:wait")];
        assert_eq!(split_key_of_units(|n| vec![script(n % 2, n), script(1 - n % 2, n)]), "bull:1");
        assert_eq!(split_key_of_units(|n| vec![script(0, n)]), "");
        let job = |n: u32| [0; 2].map(|_| format!("bull:0:{}", 100 + n * 7 % 100));
        assert_ne!(split_key_of_units(|n| vec![job(n)]), "", "single keys can be separated");
        let rare_script = |n: u32| if n % 500 == 250 { script(0, 999) } else { job(n) };
        assert_eq!(split_key_of_units(|n| vec![rare_script(n)]), "");
    }
}
