//! Numbers for what must only differ from others of its kind: new databases, tables written outside of one, the hash of
//! the hot rings.
//!
//! Who may call it: the crate. Nothing depends on which numbers they are but the bytes that hold them.

use std::hash::{BuildHasher, Hasher};
use std::time::{SystemTime, UNIX_EPOCH};

/// Gives one number after the other.
pub(crate) struct Ids {
    /// `None`: by chance.
    seed: Option<u64>,
}

impl Ids {
    /// The same seed gives the same numbers.
    pub(crate) const fn new(seed: Option<u64>) -> Self {
        Self { seed }
    }

    /// The next number; never 0.
    pub(crate) fn next(&mut self) -> u64 {
        match &mut self.seed {
            None => by_chance(),
            Some(state) => nokv_core::splitmix::next(state).max(1),
        }
    }
}

/// From the process's address layout, id and time.
fn by_chance() -> u64 {
    if cfg!(shuttle) {
        // A schedule that runs again must find the same names.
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
    fn a_seed_gives_the_same_numbers_again_and_others_give_others() {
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
