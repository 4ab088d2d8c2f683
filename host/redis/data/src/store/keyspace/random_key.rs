//! Random key selection over an ordered store.
//!
//! In a large database the backend draws a key from its indexes. Surveys serve small databases, where they
//! are cheap and exactly uniform, and those in which the backend's draws find only garbage.
//!
//! A *survey* walks the keys of a space and keeps every `stride`-th as a fence. A pick draws a fence and an
//! offset below twice the stride, and draws again if the next fence comes first. So it is uniform while no
//! run between two fences has more than doubled, however many keys were deleted.
//!
//! 1. Each pick advances the next survey: by a few keys, by some for each write since the last pick, and by
//!    at most [`SURVEYED_MAX`]. Writers do nothing for it.
//! 2. Fences only guide a pick. The key is read in the transaction, so outdated fences cost uniformity, not
//!    correctness.
//! 3. Until the first survey is complete, a pick starts at a random name, which favors keys after large gaps.

use std::sync::Arc;

use nokv_core::formats::redis::SPACES;
use nokv_core::{Error, Result};
use parking_lot::Mutex;

use super::Keyspace;
use crate::store::backend::{Cursor, Table};
use crate::types::random::below;

/// The initial number of keys between fences. It grows when the fences take too much memory.
const STRIDE_MIN: u64 = 32;
/// Memory limit for the fences of one survey. Above it, every other fence is dropped.
const FENCE_BYTES_MAX: usize = 1 << 20;
/// Minimum keys surveyed per pick: locally, and on a cluster, where they arrive in one round trip.
const SURVEYED_MIN: u64 = 64;
const SURVEYED_MIN_REMOTE: u64 = 1024;
/// Maximum keys surveyed per pick.
const SURVEYED_MAX: u64 = 1 << 16;
/// Keys that are surveyed for each write.
const SURVEYED_PER_WRITE: u64 = 16;
/// Maximum draws per pick. About half of all draws succeed.
const DRAWS_MAX: usize = 24;
/// Maximum draws of the backend per pick.
const SAMPLES_MAX: usize = 64;
/// Maximum keys skipped after seeking to a random name.
const STEPS_MAX: u64 = 1024;

/// The fences of a survey: every `stride`-th key of a space. The first fence is the empty key.
struct Fences {
    keys: Vec<Box<[u8]>>,
    bytes: usize,
    stride: u64,
    /// The number of keys scanned so far.
    walked: u64,
}

impl Default for Fences {
    fn default() -> Self {
        Self { keys: vec![Box::default()], bytes: 0, stride: STRIDE_MIN, walked: 0 }
    }
}

impl Fences {
    fn push(&mut self, key: &[u8]) {
        let bytes = |key: &[u8]| size_of::<Box<[u8]>>() + key.len();
        if self.walked > 0 && self.walked.is_multiple_of(self.stride) {
            self.keys.push(key.into());
            self.bytes += bytes(key);
        }
        self.walked += 1;
        if self.bytes > FENCE_BYTES_MAX {
            self.keys = std::mem::take(&mut self.keys).into_iter().step_by(2).collect();
            self.bytes = self.keys.iter().map(|key| bytes(key)).sum();
            self.stride *= 2;
        }
    }
}

/// A survey in progress.
#[derive(Default)]
struct Survey {
    fences: Fences,
    /// The key at which the scan resumes.
    next: Vec<u8>,
    /// [`Keyspace::write_clock`] at the last pick.
    clock: Option<u64>,
    /// Keys that are still to be surveyed because of writes.
    debt: u64,
}

#[derive(Default)]
struct Space {
    /// The fences of the last complete survey.
    fences: Mutex<Option<Arc<Fences>>>,
    /// Held across reads, so only `try_lock` is used: a pick that finds it locked skips surveying.
    survey: Mutex<Survey>,
}

/// The surveys of all spaces. Forks share them.
#[derive(Default)]
pub(super) struct Surveys {
    spaces: [Space; SPACES],
    /// The seed of a draw that had to wait for the disk. The next draw repeats it, because a new one would
    /// favor the keys that are in memory.
    unfinished_seed: Mutex<Option<u64>>,
}

impl Keyspace {
    /// Lets the backend draw a live key. Returns `None` if all draws fail.
    pub(crate) fn sampled_key(&mut self, db: u8) -> Result<Option<Vec<u8>>> {
        let table = Table::Keys(self.space(db));
        let surveys = Arc::clone(self.surveys.get_or_insert_default());
        for _ in 0..SAMPLES_MAX {
            let seed = surveys.unfinished_seed.lock().take().unwrap_or_else(|| below(u64::MAX));
            let drawn = self.txn.backend().sample_key(table, seed);
            if matches!(drawn, Err(Error::WouldBlock)) {
                *surveys.unfinished_seed.lock() = Some(seed);
            }
            if let Some(key) = drawn?
                && self.txn.expiry_of(table, &key)?.is_some_and(|expires_at| !self.is_over(expires_at))
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Picks a random key with the help of a survey.
    pub(crate) fn random_key(&mut self, db: u8) -> Result<Option<Vec<u8>>> {
        let table = Table::Keys(self.space(db));
        let surveys = Arc::clone(self.surveys.get_or_insert_default());
        let space = &surveys.spaces[usize::from(self.space(db)) % SPACES];
        if let Some(mut survey) = space.survey.try_lock() {
            self.advance_survey(table, &mut survey, space)?;
        }
        let fences = space.fences.lock().clone();
        if let Some(fences) = fences {
            for _ in 0..DRAWS_MAX {
                if let Some(key) = self.draw(table, &fences)? {
                    return Ok(Some(key));
                }
            }
        }
        let name = self.random_name(table)?;
        self.key_after(db, &name, below(STEPS_MAX))
    }

    /// The live key `steps` positions after `from`, or the first live key if that is past the end.
    pub(crate) fn key_after(&mut self, db: u8, from: &[u8], steps: u64) -> Result<Option<Vec<u8>>> {
        let table = Table::Keys(self.space(db));
        let mut cursor = self.txn.scan_keys(table, from, None)?;
        for _ in 0..=steps {
            if !self.next_live(db, &mut *cursor)? {
                cursor = self.txn.scan_keys(table, b"", None)?;
                return Ok(self.next_live(db, &mut *cursor)?.then(|| cursor.key().to_vec()));
            }
        }
        Ok(Some(cursor.key().to_vec()))
    }

    /// A counter that advances with each write. A cluster has no write count, so each millisecond counts as
    /// one write.
    fn write_clock(&self) -> u64 {
        let own: usize = self.txn.changes().tables().map(|(_, writes)| writes.len()).sum();
        own as u64 + if self.is_shared { self.txn.now() } else { self.txn.since() }
    }

    fn advance_survey(&self, table: Table, survey: &mut Survey, space: &Space) -> Result<()> {
        let clock = self.write_clock();
        let writes = survey.clock.replace(clock).map_or(u64::MAX, |last| last.abs_diff(clock));
        survey.debt = survey.debt.saturating_add(writes.saturating_mul(SURVEYED_PER_WRITE));
        let least = if self.is_shared { SURVEYED_MIN_REMOTE } else { SURVEYED_MIN };
        let mut left = survey.debt.clamp(least, SURVEYED_MAX);

        loop {
            let is_from_start = survey.fences.walked == 0;
            let mut cursor = self.txn.scan_keys(table, &survey.next, None)?;
            while cursor.advance()? {
                // Save the resume point at every key, because a non-blocking read may fail at any of them.
                cursor.key().clone_into(&mut survey.next);
                if left == 0 {
                    return Ok(());
                }
                survey.next.push(0);
                survey.fences.push(cursor.key());
                left -= 1;
                survey.debt = survey.debt.saturating_sub(1);
            }

            let fences = std::mem::take(&mut survey.fences);
            survey.next.clear();
            // Cap the debt at about one more full survey, which would see all writes so far.
            survey.debt =
                if is_from_start { 0 } else { survey.debt.min(fences.walked + writes.min(SURVEYED_MAX)) };
            *space.fences.lock() = Some(Arc::new(fences));
            if survey.debt == 0 {
                return Ok(());
            }
        }
    }

    /// The key at a random offset after a random fence, if there is a live one.
    fn draw(&self, table: Table, fences: &Fences) -> Result<Option<Vec<u8>>> {
        let run = below(fences.keys.len() as u64) as usize;
        let mut cursor =
            self.txn.scan_keys(table, &fences.keys[run], fences.keys.get(run + 1).map(|end| &**end))?;
        for _ in 0..=below(2 * fences.stride) {
            if !cursor.advance()? {
                return Ok(None);
            }
        }
        Ok((!self.txn.see(cursor.expires_at()?)).then(|| cursor.key().to_vec()))
    }

    /// A random name between the first and the last key.
    fn random_name(&self, table: Table) -> Result<Vec<u8>> {
        // Keys are mostly digits and letters.
        const ALPHABET: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        let end = |mut cursor: Box<dyn Cursor>| -> Result<Vec<u8>> {
            Ok(if cursor.advance()? { cursor.key().to_vec() } else { Vec::new() })
        };
        let first = end(self.txn.scan_keys(table, b"", None)?)?;
        let last = end(self.txn.scan_keys_backward(table)?)?;
        let same = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        let low = first.get(same).copied().unwrap_or(0);
        let high = last.get(same).copied().unwrap_or(u8::MAX).max(low);
        let mut name = first[..same].to_vec();
        name.push(low + below(u64::from(high - low) + 1) as u8);
        name.extend((0..12).map(|_| ALPHABET[below(ALPHABET.len() as u64) as usize]));
        Ok(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_stay_evenly_spaced_within_their_memory() {
        let key = |n: u64| [&n.to_be_bytes()[..], &[0; 20_000]].concat();
        let mut fences = Fences::default();
        (0..5000).for_each(|n| fences.push(&key(n)));
        assert!(fences.bytes <= FENCE_BYTES_MAX);
        assert_eq!((fences.stride, fences.keys.len()), (128, 40));
        assert!((1..40).all(|n| *fences.keys[n as usize] == *key(128 * n)));
    }
}
