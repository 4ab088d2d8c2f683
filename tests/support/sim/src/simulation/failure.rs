//! A failed simulation run: shrinks its plan, and saves the plan as a regression test.

use std::fmt;

use super::{Plan, Report};

/// The number of seeds tried with each smaller plan. Any change of the plan changes the execution, so the
/// original seed alone would seldom fail again.
const TRIES: u64 = 10;

/// A violation found by a simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The simulation input (seed, operation count, workloads and faults) that reproduces the failure.
    pub plan: Plan,
    /// A short description of the failure, identical for all simulation failures of the same kind.
    pub symptom: &'static str,
    /// The failure report: the observation that violated a check, the last simulation events, and the state
    /// of all replicas.
    pub details: String,
}

impl Failure {
    /// Greedily reduces the plan's operation count and its enabled workloads and faults while the same
    /// symptom still occurs. `run` must be the function that produced this failure.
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

    /// Returns the source code of a regression test that repeats this run, named after the symptom.
    pub fn test(&self) -> String {
        let name = self.symptom.replace(' ', "_");
        let Plan { seed, operations, parts } = &self.plan;
        format!("\n#[test]\nfn {name}_{seed}() {{\n    holds({seed}, {operations}, &{parts:?});\n}}\n")
    }

    /// Appends [`Failure::test`] to the source file at `path`, unless the file already contains it. The file
    /// must define the function `holds` that the test calls.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be read or written.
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
