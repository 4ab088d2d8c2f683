//! A storm in which something did not hold: made smaller, and written down as a test.

use std::fmt;

use super::Plan;

/// Seeds that a smaller plan is tried with. Any change makes another run of it, so the first one alone would seldom fail again.
const TRIES: u64 = 10;

/// What did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The storm.
    pub plan: Plan,
    /// A few words that are the same for all failures of a kind.
    pub symptom: &'static str,
    /// What was seen, the last events, and the state of all replicas.
    pub details: String,
}

impl Failure {
    /// The same symptom with as few operations and parts as a greedy search finds.
    #[must_use]
    pub fn shrunk(mut self) -> Self {
        while self.plan.operations > 50 && self.try_with(|plan| plan.operations /= 2) {}
        for part in self.plan.parts.clone() {
            self.try_with(|plan| plan.parts.retain(|other| *other != part));
        }
        self
    }

    fn try_with(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut plan = self.plan.clone();
        change(&mut plan);
        let mut failures = (0..TRIES)
            .filter_map(|step| Plan { seed: plan.seed.wrapping_add(step), ..plan.clone() }.run().err());
        failures.find(|failure| failure.symptom == self.symptom).map(|failure| *self = failure).is_some()
    }

    /// The source of a test that runs this storm again, named by the symptom.
    pub fn test(&self) -> String {
        let (name, Plan { seed, operations, parts }) = (self.symptom.replace(' ', "_"), &self.plan);
        format!("\n#[test]\nfn {name}_{seed}() {{\n    holds({seed}, {operations}, &{parts:?});\n}}\n")
    }

    /// Appends [`Failure::test`] to the tests of this package, in the checkout that it was built from. Gives the file.
    ///
    /// # Errors
    /// What the file system gives.
    #[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the simulation is over")]
    pub fn leave_test(&self) -> std::io::Result<&'static str> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/found.rs");
        if !std::fs::read_to_string(path)?.contains(&self.test()) {
            let mut file = std::fs::OpenOptions::new().append(true).open(path)?;
            std::io::Write::write_all(&mut file, self.test().as_bytes())?;
        }
        Ok(path)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}: {}\n{:?}", self.plan.seed, self.symptom, self.details, self.plan)
    }
}
