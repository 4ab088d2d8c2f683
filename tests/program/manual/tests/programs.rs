//! Every Rust example of the README and the manual runs as written, in a process and an empty directory of
//! its own.
#![allow(missing_docs, unused, clippy::all, clippy::disallowed_methods, reason = "examples are for people")]

use std::env;
use std::process::Command;

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// What a `main` may return.
trait IntoOutcome {
    fn into_outcome(self) -> Outcome;
}

impl IntoOutcome for () {
    fn into_outcome(self) -> Outcome {
        Ok(())
    }
}

impl<E: Into<Box<dyn std::error::Error>>> IntoOutcome for Result<(), E> {
    fn into_outcome(self) -> Outcome {
        self.map_err(Into::into)
    }
}

include!(concat!(env!("OUT_DIR"), "/programs.rs"));

/// Names the example that this process is to run.
const ONE: &str = "NOKV_PAGES_ONE";

#[test]
fn every_rust_example_of_the_pages_runs() {
    if let Ok(one) = env::var(ONE) {
        let (_, run) = PROGRAMS.iter().find(|(name, _)| *name == one).expect("an example of that name");
        return run().unwrap_or_else(|error| panic!("{one}: {error}"));
    }
    assert!(PROGRAMS.len() >= 15, "the pages have more examples than {}", PROGRAMS.len());
    run_examples(|name| !name.starts_with("porting"));
}

/// They run the conformance checks.
#[test]
#[ignore = "long: .ci/run runs it"]
fn every_rust_example_of_the_porting_page_runs() {
    run_examples(|name| name.starts_with("porting"));
}

#[test]
fn the_porting_page_shows_the_example_that_the_firmware_links() {
    let (_header, example) =
        include_str!("../../../../docs/examples/archive.rs").split_once("\n\n").expect("code");
    assert!(include_str!("../../../../docs/porting.md").contains(example));
}

fn run_examples(is_wanted: fn(&str) -> bool) {
    assert!(PROGRAMS.iter().any(|(name, _)| is_wanted(name)));
    let mut failed = Vec::new();
    for (name, _) in PROGRAMS.iter().filter(|(name, _)| is_wanted(name)) {
        let dir = tempfile::tempdir().expect("a directory");
        let output = Command::new(env::current_exe().expect("this program"))
            .args(["--exact", "every_rust_example_of_the_pages_runs", "--nocapture"])
            .env(ONE, name)
            .current_dir(&dir)
            .output()
            .expect("it starts");
        if !output.status.success() {
            failed.push(format!("{name}\n{}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
