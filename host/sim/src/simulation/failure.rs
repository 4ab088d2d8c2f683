//! A storm in which something did not hold: made smaller, and written down as a test.

use std::fmt;

use super::{Plan, Report};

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
    /// The same symptom with as few operations and parts as a greedy search finds. `run` is what gave this failure.
    #[must_use]
    pub fn shrunk(mut self, run: impl Fn(&Plan) -> Result<Report, Self>) -> Self {
        while self.plan.operations > 50 && self.try_with(&run, |plan| plan.operations /= 2) {}
        for part in self.plan.parts.clone() {
            self.try_with(&run, |plan| plan.parts.retain(|other| *other != part));
        }
        self
    }

    fn try_with(
        &mut self,
        run: impl Fn(&Plan) -> Result<Report, Self>,
        change: impl FnOnce(&mut Plan),
    ) -> bool {
        let mut plan = self.plan.clone();
        change(&mut plan);
        let mut failures = (0..TRIES)
            .filter_map(|step| run(&Plan { seed: plan.seed.wrapping_add(step), ..plan.clone() }).err());
        failures.find(|failure| failure.symptom == self.symptom).map(|failure| *self = failure).is_some()
    }

    /// The source of a test that runs this storm again, named by the symptom.
    pub fn test(&self) -> String {
        let (name, Plan { seed, operations, parts }) = (self.symptom.replace(' ', "_"), &self.plan);
        format!("\n#[test]\nfn {name}_{seed}() {{\n    holds({seed}, {operations}, &{parts:?});\n}}\n")
    }

    /// Appends [`Failure::test`] to a source file that has a function `holds`, unless it is there.
    ///
    /// # Errors
    /// What the file system gives.
    #[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the simulation is over")]
    pub fn append_test(&self, path: &str) -> std::io::Result<()> {
        if !std::fs::read_to_string(path)?.contains(&self.test()) {
            let mut file = std::fs::OpenOptions::new().append(true).open(path)?;
            std::io::Write::write_all(&mut file, self.test().as_bytes())?;
        }
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}: {}\n{:?}", self.plan.seed, self.symptom, self.details, self.plan)
    }
}
