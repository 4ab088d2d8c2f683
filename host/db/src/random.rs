//! Random ids for new databases and externally written SSTables, and the hash seed of the hot-key trackers.
//!
//! The ids only need to be distinct. Their values affect nothing but the bytes in which they are stored.

use std::hash::{BuildHasher, Hasher};
use std::time::{SystemTime, UNIX_EPOCH};

/// A generator of nonzero 64-bit ids.
pub(crate) struct Ids {
    /// The SplitMix64 state; `None` draws each id from system entropy instead.
    seed: Option<u64>,
}

impl Ids {
    /// Creates an id generator. With a seed, its sequence of ids is deterministic.
    pub(crate) const fn new(seed: Option<u64>) -> Self {
        Self { seed }
    }

    /// Returns the next id, which is never 0.
    pub(crate) fn next(&mut self) -> u64 {
        match &mut self.seed {
            None => from_entropy(),
            Some(state) => nokv_core::splitmix::next(state).max(1),
        }
    }
}

/// Derives an id from the standard library's random hash keys, the process id and the time.
fn from_entropy() -> u64 {
    if cfg!(shuttle) {
        // Return a constant: the Shuttle model checker must see the same ids when it replays a thread
        // schedule.
        return 1;
    }
    let mut hasher = std::hash::RandomState::new().build_hasher();
    hasher.write_u32(std::process::id());
    hasher.write_u128(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos()));
    hasher.finish().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_give_equal_sequences_and_different_seeds_do_not() {
        let three = |seed| {
            let mut ids = Ids::new(seed);
            [ids.next(), ids.next(), ids.next()]
        };
        assert_eq!(three(Some(7)), three(Some(7)));
        assert_ne!(three(Some(7)), three(Some(8)));
        let [a, b, c] = three(Some(0));
        assert!(a != b && b != c && a != c);
        assert_ne!(three(None), three(None));
    }
}
