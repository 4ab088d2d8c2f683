//! The random numbers of crash images: splitmix64, so that a seed gives the same image everywhere.

/// A seeded generator.
pub(crate) struct Rng(u64);

impl Rng {
    /// Starts at `seed`.
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 bits.
    pub(crate) fn next(&mut self) -> u64 {
        nokv_core::splitmix::next(&mut self.0)
    }

    /// A number below `n`; 0 when `n` is 0. The bias of the remainder does not matter here.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        if n == 0 { 0 } else { self.next() % n }
    }

    /// True half of the time.
    pub(crate) fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}
