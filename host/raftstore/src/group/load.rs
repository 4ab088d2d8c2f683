//! Load-based splitting: measures a region's request rate and looks for a key that divides the load.
//!
//! The candidate split key is taken from a recent command. It must divide the commands in several consecutive windows.
//! So a single hot key, a sequential load, and commands that span the candidate cause no split.

use nokv_proto::{Bytes, attached};

/// Number of consecutive windows in which a candidate split key must divide the load.
const WINDOWS: u32 = 10;
/// A region may be merged only if its request rate is below the threshold for load-based splitting divided by this
/// number.
const LOW_LOAD_DIVISOR: u64 = 8;

/// Load statistics of one region.
#[derive(Debug, Default)]
pub struct Load {
    since_ms: u64,
    /// Raft commands in the current measurement window: the total, and those whose keys all lie left, or all right, of
    /// the candidate split key.
    all: u64,
    left: u64,
    right: u64,
    split_key: Option<Bytes>,
    good_windows: u32,
    is_busy: bool,
}

impl Load {
    /// Counts one command that accesses `keys`.
    pub fn count(&mut self, keys: &[&[u8]]) {
        let Some(first) = keys.first() else { return };
        let split_key =
            &self.split_key.get_or_insert_with(|| Bytes::copy_from_slice(attached::owner(first)))[..];
        self.all += 1;
        self.left += u64::from(keys.iter().all(|key| *key < split_key));
        self.right += u64::from(keys.iter().all(|key| *key >= split_key));
    }

    /// Ends a measurement window. `limit` is the split threshold in commands per second; 0 disables load-based
    /// splitting.
    pub fn end_window(&mut self, now_ms: u64, limit: u64) {
        let rate = self.all * 1000 / now_ms.saturating_sub(self.since_ms).max(1);
        let is_good = limit > 0 && rate >= limit && self.left.min(self.right) * 4 >= self.all;
        *self = Self {
            since_ms: now_ms,
            split_key: self.split_key.take().filter(|_| is_good),
            good_windows: if is_good { self.good_windows.saturating_add(1) } else { 0 },
            is_busy: limit > 0 && rate * LOW_LOAD_DIVISOR >= limit,
            ..Self::default()
        };
    }

    /// The key at which the region should be split. Empty if no split is needed.
    pub fn split_key(&self) -> Bytes {
        self.split_key.clone().filter(|_| self.good_windows >= WINDOWS).unwrap_or_default()
    }

    /// Whether the region has too much load to be merged.
    pub const fn is_busy(&self) -> bool {
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 30 seconds of 101 commands per second, and returns the split key that load-based splitting chooses.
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
}
