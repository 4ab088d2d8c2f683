//! Remembers the scripts that have run out of steps on the connection thread, so that their next runs start
//! on a worker.
//!
//! A script's length can depend on its arguments. So it is tried inline again, after twice as many runs each
//! time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

const SCRIPTS_MAX: usize = 256;
/// The most consecutive runs of a script that skip the inline attempt.
const SKIPS_MAX: u32 = 64;

#[derive(Default)]
struct Backoff {
    skips: u32,
    skips_left: u32,
}

/// The backoff of each long script, keyed by the hash of its text, SHA-1 or function name. A collision costs
/// only time.
#[derive(Default)]
pub(in crate::server) struct LongScripts(RefCell<BTreeMap<u64, Backoff>>);

impl LongScripts {
    /// Counts a run of `script`, and returns whether it skips the inline attempt.
    pub(in crate::server) fn take_skip(&self, script: &[u8]) -> bool {
        let mut scripts = self.0.borrow_mut();
        if scripts.is_empty() {
            return false;
        }
        let Some(backoff) = scripts.get_mut(&hash_of(script)) else { return false };
        let Some(left) = backoff.skips_left.checked_sub(1) else { return false };
        backoff.skips_left = left;
        true
    }

    /// Records that `script` has run out of steps inline, which doubles the number of runs that skip that
    /// attempt.
    pub(in crate::server) fn note_ran_out(&self, script: &[u8]) {
        let mut scripts = self.0.borrow_mut();
        if scripts.len() >= SCRIPTS_MAX {
            scripts.pop_first();
        }
        let backoff = scripts.entry(hash_of(script)).or_default();
        backoff.skips = (2 * backoff.skips).clamp(1, SKIPS_MAX);
        backoff.skips_left = backoff.skips;
    }

    pub(in crate::server) fn note_finished(&self, script: &[u8]) {
        let mut scripts = self.0.borrow_mut();
        if !scripts.is_empty() {
            scripts.remove(&hash_of(script));
        }
    }
}

fn hash_of(script: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(script);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of the runs were tried inline.
    fn attempts(scripts: &LongScripts, runs: usize) -> usize {
        let tried = (0..runs).filter(|_| !scripts.take_skip(b"long"));
        tried.inspect(|_| scripts.note_ran_out(b"long")).count()
    }

    #[test]
    fn a_script_that_is_always_long_wastes_one_attempt_in_65() {
        assert_eq!(attempts(&LongScripts::default(), 650), 15);
        assert_eq!(attempts(&LongScripts::default(), 6500), 105);
    }

    #[test]
    fn a_script_that_finishes_inline_is_forgotten() {
        let scripts = LongScripts::default();
        attempts(&scripts, 100);
        assert!(scripts.take_skip(b"long") && !scripts.take_skip(b"other"));
        scripts.note_finished(b"long");
        assert!(!scripts.take_skip(b"long"));
    }

    #[test]
    fn many_long_scripts_take_bounded_memory() {
        let scripts = LongScripts::default();
        (0..10 * SCRIPTS_MAX).for_each(|n| scripts.note_ran_out(&n.to_le_bytes()));
        assert_eq!(scripts.0.borrow().len(), SCRIPTS_MAX);
    }
}
