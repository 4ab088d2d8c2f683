//! A thread-local RNG for commands that pick random elements. Not cryptographically secure.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

use nokv_core::splitmix;

thread_local! {
    /// Seeded through `RandomState`, whose keys derive from OS randomness.
    static STATE: Cell<u64> = Cell::new(RandomState::new().hash_one(0u64));
}

/// Makes the numbers of this thread repeatable.
pub fn seed(seed: u64) {
    STATE.set(seed);
}

/// A uniform random number in `0..n`, or 0 if `n` is 0.
pub fn below(n: u64) -> u64 {
    let mut state = STATE.get();
    let bits = splitmix::next(&mut state);
    STATE.set(state);
    ((u128::from(bits) * u128::from(n)) >> 64) as u64
}

/// Samples `count` distinct numbers from `0..n`, sorted. Returns all of them if `count >= n`.
pub fn distinct(count: u64, n: u64) -> Vec<u64> {
    if count >= n {
        return (0..n).collect();
    }
    // Floyd's sampling algorithm: on a duplicate, take the current upper bound instead.
    let mut drawn = BTreeSet::new();
    for end in n - count..n {
        let number = below(end + 1);
        if !drawn.insert(number) {
            drawn.insert(end);
        }
    }
    drawn.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_numbers_are_uniform_below_their_bound() {
        let mut seen = [0; 4];
        (0..4_000).for_each(|_| seen[below(4) as usize] += 1);
        assert!(seen.iter().all(|times| (800..1_200).contains(times)), "{seen:?}");
        assert_eq!(below(1), 0);
    }

    #[test]
    fn distinct_numbers_are_distinct_and_as_many_as_asked() {
        for (count, n) in [(0, 5), (1, 5), (3, 5), (5, 5), (9, 5), (0, 0), (99, 100)] {
            let drawn = distinct(count, n);
            assert_eq!(drawn.len() as u64, count.min(n));
            assert!(drawn.windows(2).all(|pair| pair[0] < pair[1]));
            assert!(drawn.iter().all(|number| *number < n));
        }
        let mut seen = [0; 5];
        (0..2_000).for_each(|_| distinct(2, 5).iter().for_each(|number| seen[*number as usize] += 1));
        assert!(seen.iter().all(|times| (650..950).contains(times)), "{seen:?}");
    }
}
