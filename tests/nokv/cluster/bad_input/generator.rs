//! A seeded generator of random input.

use nokv_proto::Bytes;
use nokv_testkit::Rng;

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(1, |text| text.parse().expect("a number"))
}

pub fn rounds(usual: usize) -> usize {
    usual * setting("NOKV_EDGES_ROUNDS") as usize
}

pub struct Generator {
    rng: Rng,
    /// A timestamp of the cluster.
    pub now: u64,
}

impl Generator {
    pub fn new(now: u64) -> Self {
        Self { rng: Rng::new(setting("NOKV_EDGES_SEED")), now }
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.rng.index(bound)
    }

    pub fn flag(&mut self) -> bool {
        self.below(2) == 0
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        self.rng.choose(all)
    }

    pub fn number(&mut self) -> u64 {
        self.pick(&[0, 0, 1, 2, u32::MAX.into(), self.now, u64::MAX >> 1, u64::MAX - 1, u64::MAX])
    }

    pub fn small(&mut self) -> u32 {
        self.pick(&[0, 0, 0, 0, 1, 2, 256, u32::MAX])
    }

    /// Mostly one that is taken, so that the other fields matter.
    pub fn time(&mut self) -> u64 {
        if self.below(4) == 0 { self.number() } else { self.now - self.below(4) as u64 }
    }

    pub fn key(&mut self) -> Bytes {
        match self.below(16) {
            0 => vec![1; self.pick(&[65_519, 65_534, 65_535, 65_536])].into(),
            1..4 => self.pick(&[&b""[..], b"\0", b"\0t", b"\x01", b"\xff\xff"]).into(),
            _ => vec![1, self.below(8) as u8].into(),
        }
    }

    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| item(self)).collect()
    }

    pub fn maybe<T>(&mut self, item: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.below(8) > 0).then(|| item(self))
    }

    /// The bytes with a few changes, or random ones.
    pub fn spoil(&mut self, bytes: &[u8]) -> Vec<u8> {
        if self.below(8) == 0 {
            return (0..self.below(300)).map(|_| self.below(256) as u8).collect();
        }
        let mut bytes = bytes.to_vec();
        for _ in 0..=self.below(3) {
            let at = self.below(bytes.len() + 1);
            match self.below(8) {
                0 => bytes.truncate(at),
                1 => drop(bytes.splice(at..at, [self.pick(&[0xff, b'9']); 9])),
                _ => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << self.below(8)),
            }
        }
        bytes
    }
}
