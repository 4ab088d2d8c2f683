//! Background load: keeps overwriting a fixed set of large values, to exercise Raft snapshots, compaction and
//! the value log.

use nokv::cluster::ReadFrom;
use nokv_sim::Rng;

use super::clients::{Failure, Rust, SLOTS, Session};
use super::{in_seconds, until};

const KEYS: u64 = 256;

pub struct Ballast {
    session: Rust,
    writes: u64,
    /// For each key, the last write that was acknowledged. 0: none.
    acknowledged: [u64; KEYS as usize],
    unknown: Vec<u64>,
}

fn name(write: u64) -> String {
    format!("{}/ballast/{}", write % SLOTS, write % KEYS)
}

/// Up to 16 KiB, on both sides of the value log's threshold.
fn value(write: u64) -> String {
    let mut rng = Rng::new(write);
    let words = if write == 0 { 0 } else { 1 + rng.below(1024) };
    (0..words).map(|_| format!("{:016x}", rng.next())).collect()
}

impl Ballast {
    pub fn new() -> Self {
        let session = Rust::new(ReadFrom::Leader);
        Self { session, writes: 0, acknowledged: [0; KEYS as usize], unknown: Vec::new() }
    }

    pub fn write(&mut self) {
        self.writes += 1;
        match self.session.set(&name(self.writes), Some(value(self.writes))) {
            Ok(()) => self.acknowledged[(self.writes % KEYS) as usize] = self.writes,
            Err(Failure::Unknown(_)) => self.unknown.push(self.writes),
            Err(Failure::Refused(_)) => {}
        }
    }

    pub fn check(&mut self) {
        for (key, last) in (0..).zip(&self.acknowledged) {
            let read = || self.session.get(&name(key)).map_err(|failure| format!("{failure:?}"));
            let found = until(in_seconds(60), "a read", read);
            let mut possible = self.unknown.iter().filter(|write| *write % KEYS == key).chain([last]);
            assert!(possible.any(|write| value(*write) == found), "{} has lost write {last}", name(key));
        }
    }
}
