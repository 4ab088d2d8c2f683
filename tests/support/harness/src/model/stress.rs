//! The stress campaign: short histories in which crashes, I/O errors, repairs and races are frequent.

use std::sync::{Mutex, PoisonError};

use nokv_db::{BuiltinIndex, Options};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::run::{Mode, Setup, run_and_count};
use super::seen::Seen;
use crate::campaign::{Scale, picked_of, run_cases, say};

const CAMPAIGN: &str = "stress";

fn power_cut(fs: &MemFs, seed: u64) -> MemFs {
    let images = [CrashImage::None, CrashImage::AllButOne, CrashImage::OneOnly, CrashImage::Random];
    fs.crash_clone(seed, CrashMode::Posix, images[(seed % 4) as usize])
}

/// Runs the histories from the seed `NOKV_STRESS_FIRST` on, and returns their number, which
/// `NOKV_STRESS_SEEDS` overrides.
///
/// # Panics
/// When an answer is not the model's, or a kind of event never happened.
pub fn run_all(scale: Scale) -> u64 {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let count = number("NOKV_STRESS_SEEDS").unwrap_or(scale.share(scale.pick(48, 1000)));
    let (picked, first) = (picked_of(CAMPAIGN), number("NOKV_STRESS_FIRST").unwrap_or(1));
    let seeds = picked
        .as_ref()
        .map_or_else(|| Vec::from_iter(first..first + count), |seed| Vec::from_iter(seed.parse()));
    let all = Mutex::new(Seen::default());
    let count = run_cases(CAMPAIGN, &seeds, u64::to_string, |&seed| {
        let setup = Setup {
            name: CAMPAIGN,
            fs: MemFs::new(),
            dir: "m".into(),
            index: |options: &Options| options.mem_table_engine,
            kill: Some(MemFs::kill_clone),
            seed,
            option_set: seed,
            ops: 1000,
        };
        let (_, seen) = run_and_count::<_, BuiltinIndex>(setup, Mode::Stress { power_cut });
        all.lock().unwrap_or_else(PoisonError::into_inner).merge(&seen);
    });
    // Less than a quarter of a slice need not have everything.
    if picked.is_none() && scale.stride() <= 4 {
        let all = all.into_inner().unwrap_or_else(PoisonError::into_inner);
        say(&format!("{all:?}"));
        all.assert_has(&["crashes", "I/O errors", "repairs", "races", "read-only opens"]);
        all.assert_has(&["ingests", "table commits", "large batches", "erasures"]);
    }
    count
}
