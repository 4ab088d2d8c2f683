//! Affinities: prefixes of keys that coprocessor units use together, such as those of a job queue. Automatic
//! splits avoid them.
//!
//! ```text
//! PeerState.affinities := (length u8, prefix)*
//! ```
//! 1. The common prefix of a unit's keys becomes an affinity if one key is the lowest, or the highest, in
//!    about a quarter or more of the units with that prefix. Units of random keys have no such hot key.
//! 2. Affinities are replicated, because an idle backlog teaches a new leader nothing. They are only hints,
//!    on which replicas may disagree.

use std::collections::VecDeque;

use nokv_db::core::formats::crc;
use nokv_proto::v1::Region;
use nokv_proto::{Bytes, attached};

use crate::region::covers;

/// Keys that are used together are split once they exceed this multiple of the split size.
pub const SPLIT_SIZES_MAX: u64 = 16;
/// The maximum number of affinities in a region's replicated state.
pub const STORED_MAX: usize = 16;
/// The maximum number of affinities that a leader's detector keeps in memory.
const LEARNED_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = u8::MAX as usize;
/// The size of the detector's hash table of votes.
const SLOTS: usize = 256;
/// A unit adds this to the score of a key that it shares, and otherwise subtracts one.
const HIT_SCORE: u8 = 3;
/// The score at which a key counts as hot, and its prefix becomes an affinity.
const HOT_SCORE: u8 = 15 * HIT_SCORE;

/// Returns the common prefix of two keys, cut to the length that can be stored.
pub fn common_prefix<'a>(low: &'a [u8], high: &[u8]) -> &'a [u8] {
    &low[..low.iter().zip(high).take(PREFIX_BYTES_MAX).take_while(|(a, b)| a == b).count()]
}

/// Whether a boundary at `key` has keys with `prefix` on both sides.
pub fn separates(key: &[u8], prefix: &[u8]) -> bool {
    key.len() > prefix.len() && key.starts_with(prefix)
}

/// Whether `region` can hold keys with `prefix`.
pub fn reaches(region: &Region, prefix: &[u8]) -> bool {
    covers(region, prefix) || region.start.starts_with(prefix)
}

/// Returns the stored prefixes, up to the first malformed one.
pub fn decode(mut stored: &[u8]) -> impl Iterator<Item = &[u8]> {
    let next = move || {
        let (len, rest) = stored.split_first()?;
        let (prefix, rest) = rest.split_at_checked(usize::from(*len))?;
        stored = rest;
        Some(prefix)
    };
    std::iter::from_fn(next).take(STORED_MAX)
}

/// Encodes the first [`STORED_MAX`] distinct, valid prefixes.
pub fn encode<'a>(prefixes: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let mut stored = Vec::<u8>::new();
    let mut count = 0;
    for prefix in prefixes.filter(|prefix| (1..=PREFIX_BYTES_MAX).contains(&prefix.len())) {
        if count < STORED_MAX && decode(&stored).all(|known| known != prefix) {
            stored.push(prefix.len() as u8);
            stored.extend_from_slice(prefix);
            count += 1;
        }
    }
    stored.into()
}

/// Re-encodes the stored prefixes that `keeps` accepts. Returns `None` if it accepts all of them.
pub(crate) fn retained(stored: &[u8], keeps: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
    let kept = encode(decode(stored).filter(|prefix| keeps(prefix)));
    // A proposal without bytes changes nothing. Every release decodes a lone length as no prefix.
    (decode(&kept).count() < decode(stored).count())
        .then(|| if kept.is_empty() { Bytes::from_static(&[1]) } else { kept })
}

/// A weighted majority vote for a hot key.
#[derive(Debug, Default, Clone, Copy)]
struct Vote {
    /// The hash of the candidate key.
    hash: u32,
    score: u8,
}

impl Vote {
    /// Casts a vote for the key with this hash. Returns true if the key has won. The vote then starts over,
    /// so that prefixes in one slot take turns.
    const fn cast(&mut self, hash: u32) -> bool {
        if self.score > 0 && self.hash != hash {
            self.score -= 1;
            return false;
        }
        let score = self.score + HIT_SCORE;
        *self = Self { hash, score: if score < HOT_SCORE { score } else { 0 } };
        score >= HOT_SCORE
    }
}

/// Finds affinities in the units that a leader runs, in constant memory.
#[derive(Debug, Default)]
pub struct Detector {
    /// The votes for the lowest and the highest key, by hash of the prefix. Allocated on first use.
    votes: Vec<[Vote; 2]>,
    learned: VecDeque<Vec<u8>>,
}

impl Detector {
    pub(crate) fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.learned.retain(|prefix| keeps(prefix));
    }

    /// Counts a unit, given its lowest and highest row.
    pub fn count(&mut self, low: &[u8], high: &[u8]) {
        if low == high {
            return;
        }
        let low = attached::owner(low);
        let high = attached::owner(high);
        let prefix = common_prefix(low, high);
        if low == high || prefix.is_empty() {
            return;
        }
        self.votes.resize(SLOTS, [Vote::default(); 2]);
        let hash = crc::crc32c(prefix);
        let [lowest, highest] = &mut self.votes[hash as usize % SLOTS];
        let won = [lowest.cast(crc::extend(hash, low)), highest.cast(crc::extend(hash, high))];
        if won.contains(&true) && self.learned().all(|known| known != prefix) {
            self.learned.truncate(LEARNED_MAX - 1);
            self.learned.push_front(prefix.to_vec());
        }
    }

    /// The affinities found, newest first.
    pub fn learned(&self) -> impl Iterator<Item = &[u8]> {
        self.learned.iter().map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learned(unit: impl Fn(u32) -> [String; 2]) -> Vec<String> {
        let mut detector = Detector::default();
        for [low, high] in (0..1000).map(unit) {
            detector.count(low.as_bytes(), high.as_bytes());
        }
        detector.learned().map(|prefix| prefix.escape_ascii().to_string()).collect()
    }

    #[test]
    fn only_units_with_a_hot_key_make_an_affinity() {
        let job = |n: u32| [format!("bull:{}:{n}", n % 2), format!("bull:{}:wait", n % 2)];
        assert_eq!(learned(job), ["bull:1:", "bull:0:"]);
        assert!(learned(|n| [format!("key:1{}", n % 50), format!("key:2{}", n % 47)]).is_empty());
        assert!(learned(|_| ["one".to_owned(), "one".to_owned()]).is_empty());
    }

    #[test]
    fn stored_prefixes_are_distinct_and_bounded() {
        let long = "x".repeat(256);
        let stored = encode(["ab", "", "ab", long.as_str(), "c"].into_iter().map(str::as_bytes));
        assert_eq!(stored, "\x02ab\x01c");
        assert_eq!(decode(&stored[..4]).count(), 1);
        let many: Vec<u8> = (0..100).collect();
        assert_eq!(encode(many.chunks(1)).len(), 2 * STORED_MAX);
    }
}
