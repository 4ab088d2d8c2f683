//! Replays the corpus and mutates it, on any toolchain.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv_testkit::Rng;

use super::corpus::{inputs, name_of};
use super::mutate::mutate;
use super::{TARGETS, Target};
use crate::campaign::{Scale, picked_of, text_of};

/// How many times the mutations of a slice a whole run does.
pub const FULL: u64 = 100;
/// Names a file that each input is written to before it runs: for inputs that end the process.
pub const KEEP: &str = "NOKV_HOSTILE_KEEP";

/// Runs a piece of work and tells how much memory it held at once, in bytes; 0 where nobody counts.
pub type Meter = fn(&mut dyn FnMut()) -> usize;

/// A meter for programs whose allocator does not count.
pub fn no_meter(work: &mut dyn FnMut()) -> usize {
    work();
    0
}

/// Runs one input.
///
/// # Errors
/// What is wrong.
pub fn try_one(target: &Target, bytes: &[u8], meter: Meter) -> Result<(), String> {
    let mut result = Ok(());
    let peak = meter(&mut || result = catch_unwind(AssertUnwindSafe(|| (target.run)(bytes))));
    result.map_err(text_of)?;
    let weight = (target.weight)(bytes);
    let most = target.bound.fixed + target.bound.per_byte * weight;
    if peak > most {
        return Err(format!("held {peak} bytes of memory for {weight} bytes: more than {most}"));
    }
    Ok(())
}

/// Runs one input.
///
/// # Panics
/// When it finds something; the text has the command that replays it.
fn one(target: &Target, bytes: &[u8], meter: Meter, keep: Option<&PathBuf>) {
    if let Some(path) = keep {
        std::fs::write(path, bytes).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }
    let Err(what) = try_one(target, bytes, meter) else { return };
    let path = std::env::temp_dir().join(format!("nokv-{}-{}", target.name, name_of(bytes)));
    let place = match std::fs::write(&path, bytes) {
        Ok(()) => path.display().to_string(),
        Err(error) => format!("a file of these bytes ({error}): {}", hex(bytes)),
    };
    panic!(
        "{}, input of {} bytes: {what}\nreplay: NOKV_HOSTILE={}:{place} cargo test-program --test fuzz one_input",
        target.name,
        bytes.len(),
        target.name,
    );
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Replays a target's corpus and seeds, then mutants of them; gives the number of inputs.
///
/// # Panics
/// When one finds something.
pub fn run_target(target: &Target, scale: Scale, meter: Meter) -> u64 {
    let keep = std::env::var_os(KEEP).map(PathBuf::from);
    let inputs = inputs(target);
    for input in &inputs {
        one(target, input, meter, keep.as_ref());
    }
    let mutations = scale.pick(scale.share(target.mutations), target.mutations * FULL);
    for i in 0..mutations {
        let mut rng = Rng::new(i);
        let (input, other) = (&inputs[rng.index(inputs.len())], &inputs[rng.index(inputs.len())]);
        one(target, &mutate(input, other, &mut rng), meter, keep.as_ref());
    }
    inputs.len() as u64 + mutations
}

/// The campaign of the engine's targets.
pub fn run_all(scale: Scale) -> u64 {
    run_targets(TARGETS, scale)
}

/// Runs `targets` two at a time, or the one that is picked by its name.
///
/// # Panics
/// When an input finds something.
pub fn run_targets(targets: &[Target], scale: Scale) -> u64 {
    let only = picked_of("hostile");
    let targets: Vec<_> =
        targets.iter().filter(|t| only.as_ref().is_none_or(|name| t.name == name)).collect();
    let next = AtomicUsize::new(0);
    let take = || targets.get(next.fetch_add(1, Ordering::Relaxed));
    let work = || std::iter::from_fn(take).map(|target| run_target(target, scale, no_meter)).sum::<u64>();
    std::thread::scope(|scope| {
        let other = scope.spawn(work);
        let mine = work();
        mine + other.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}
