//! What every fault campaign asserts about health: a storage error that reaches a client implies a problem,
//! and the problem ends with its cause.

use nokv_core::engine::{Engine, Problem};
use nokv_core::{Error, MemIndex, Vfs};

/// After this time, the engine no longer reports an error whose cause it cannot check.
pub(crate) const QUIET_MS: u64 = 30_000;

pub(crate) fn assert_read_reported<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, error: &Error) {
    let problems = engine.problems();
    let explains = |problem: &Problem| match problem {
        Problem::Corruption(_) => true,
        Problem::ReadError(_) => !error.is_corrupt(),
        _ => false,
    };
    assert!(problems.iter().any(explains), "a read failed with {error:?}, but the problems are {problems:?}");
}

pub(crate) fn assert_write_reported<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, error: &Error) {
    let problems = engine.problems();
    let explains = |problem: &Problem| match problem {
        Problem::Failed(_) | Problem::WritesRefused(_) => true,
        // The writer ran the step itself.
        Problem::Background(cause) => cause == error,
        _ => false,
    };
    assert!(
        problems.iter().any(explains),
        "a write failed with {error:?}, but the problems are {problems:?}"
    );
}

/// Call it when the fault has ended and background work has run. Only a fatal error may remain.
pub(crate) fn assert_recovered<V: Vfs, I: MemIndex>(engine: &Engine<V, I>) {
    let mut problems = engine.problems();
    problems.retain(|problem| !matches!(problem, Problem::Failed(_)));
    assert_eq!(problems, [], "the fault has ended; failure: {:?}", engine.failure());
}
