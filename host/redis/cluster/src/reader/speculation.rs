//! Speculative execution, which makes the rounds of a unit follow the depth of its reads instead of their
//! number.
//!
//! During a *trial*, the reader answers a cache miss with a guess: the row is absent, the range is empty. The
//! unit goes on, and so reveals its other reads. All misses are then fetched in one round, and the unit runs
//! again.
//!
//! 1. A trial without a guess is the real execution. Any other is discarded, and can neither write nor wait.
//! 2. Speculation ends, and reads block, when it does not pay: a chain of dependent reads is long, the unit
//!    reads other rows in each trial, or the cache is full.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use nokv_client::{BlockingNet, Bytes, Span};
use nokv_db::{Error, Result};

use super::{CACHE_BYTES_MAX, Reader};

/// After this many trials, each must miss at least as many reads as there were trials.
const FREE_TRIALS: usize = 6;
const TRIALS_MAX: usize = 128;
/// A trial ends after guesses of this cost, each counted as its key and a constant. That also ends any loop
/// that waits for a guessed row.
const GUESSED_BYTES_MAX: usize = 16 << 20;
const GUESS_BYTES: usize = 64;
/// How long a round waits. A wrong guess may lead into an unavailable region that the unit does not need.
const FETCH_MS: u64 = 1000;

/// The state of the current trial.
#[derive(Default)]
pub(super) struct Trial {
    is_on: bool,
    guessed_bytes: usize,
    /// The first key that this trial has missed.
    first_miss: Option<Bytes>,
    /// The first miss of the previous trial, until this one reads it too.
    expected: Option<Bytes>,
}

impl Trial {
    pub(super) const fn has_guessed(&self) -> bool {
        self.first_miss.is_some()
    }

    /// Records a cache hit, which may be the read that the previous trial missed first.
    pub(super) fn hit(&mut self, key: &Bytes) {
        if self.expected.as_ref() == Some(key) {
            self.expected = None;
        }
    }

    /// Records a cache hit like [`Trial::hit`], for a scan, whose pages end at other keys in each trial.
    pub(super) fn hit_span(&mut self, span: &Span) {
        if self.expected.as_ref().is_some_and(|expected| (&span.start..=&span.end).contains(&expected)) {
            self.expected = None;
        }
    }

    /// Returns whether to guess instead of waiting. A large read is worth a round of its own.
    pub(super) fn guesses(&mut self, keys: &[Bytes], is_large: bool) -> Result<bool> {
        if is_large && !self.has_guessed() {
            return Ok(false);
        }
        // Stop guessing if this trial has not repeated the first miss of the previous one (rule 2).
        self.is_on &= self.expected.is_none();
        if self.guessed_bytes >= GUESSED_BYTES_MAX {
            return Err(Error::WouldBlock);
        }
        if self.is_on {
            self.first_miss.get_or_insert_with(|| keys[0].clone());
            self.guessed_bytes += keys.iter().map(|key| GUESS_BYTES + key.len()).sum::<usize>();
        }
        Ok(self.is_on)
    }
}

impl<N: BlockingNet> Reader<N> {
    /// Returns whether a write, or a read that cannot be guessed, may wait for the cluster now.
    pub(crate) fn may_wait(&self) -> bool {
        self.is_blocking() && !self.cache.lock().trial.has_guessed()
    }

    pub(crate) fn is_speculating(&self) -> bool {
        let trial = &self.cache.lock().trial;
        trial.is_on || trial.has_guessed()
    }

    /// Makes the current trial the last one, because it has effects that cannot be discarded.
    pub(crate) fn stop_guessing(&self) {
        self.cache.lock().trial.is_on = false;
    }

    /// See [`nokv_redis::internal::gateway::Transaction::speculate`].
    pub(crate) fn speculate(&self, run: &mut dyn FnMut()) -> Result<()> {
        let mut next = Trial { is_on: true, ..Trial::default() };
        for trials in 1.. {
            self.cache.lock().trial = next;
            let panic = catch_unwind(AssertUnwindSafe(&mut *run)).err();
            let expected = std::mem::take(&mut self.cache.lock().trial).first_miss;

            let has_panicked = panic.is_some();
            // Guesses can contradict each other, which may fail an assertion. Nothing else may unwind
            // unnoticed.
            if let Some(panic) = panic
                && (expected.is_none() || !(panic.is::<String>() || panic.is::<&str>()))
            {
                resume_unwind(panic);
            }

            if expected.is_none() {
                break;
            }

            let missing = std::mem::take(&mut self.cache.lock().missing);
            let pays = trials < FREE_TRIALS || (missing.len() >= trials && trials < TRIALS_MAX);
            self.wait(self.fetch_guessed(missing, FETCH_MS))?;
            // After a panic, the next trial runs without guesses, so that a real bug shows.
            let is_on = pays && !has_panicked && self.cache.lock().bytes <= CACHE_BYTES_MAX;
            next = Trial { is_on, expected, ..Trial::default() };
        }
        Ok(())
    }
}
