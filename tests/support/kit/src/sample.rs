//! `cargo test` runs a short sample of each long test, and a second step of `.ci/run` runs the whole test.

use std::env::var_os;
use std::fs::File;
use std::io::Write;

/// Returns `whole` if `NOKV_LONG_TESTS` or `NOKV_WHOLE_SLICES` is set, and otherwise `short`.
///
/// A short run appends the test's name to the file that `NOKV_SAMPLED_LIST` names, if any. Call this on the
/// test's own thread, which has that name.
///
/// # Panics
/// If the name cannot be recorded, because the gate would then miss the whole run.
pub fn sampled<T>(short: T, whole: T) -> T {
    if var_os("NOKV_LONG_TESTS").is_some() || var_os("NOKV_WHOLE_SLICES").is_some() {
        return whole;
    }
    if let Some(path) = var_os("NOKV_SAMPLED_LIST") {
        // One write, so that the lines of concurrent tests do not mix.
        let line = format!("{}\n", std::thread::current().name().expect("the test's own thread"));
        let list = File::options().create(true).append(true).open(path);
        list.and_then(|mut list| list.write_all(line.as_bytes())).expect("NOKV_SAMPLED_LIST is writable");
    }
    short
}
