//! Runs `table.txt` against a store, and compares the violations with the exceptions in the manual.
//!
//! The tests of the simulated cluster and of disk waits include this file too. A case that exceeds its bound
//! is repeated, because a conversion, the build of a rank index and background work happen only now and then.

use std::collections::BTreeSet;

const TABLE: &str = include_str!("table.txt");
const MANUAL: &str = include_str!("../../../../../../docs/reference/redis-compatibility.md");
const ELEMENTS: [u64; 5] = [10, 100, 500, 1000, 10_000];
const STRING_BYTES: [u64; 5] = [100, 1000, 10_000, 100_000, 1 << 20];
const TRIES: usize = 5;

/// A store under test.
pub trait Target {
    /// Its name in the manual's column "Where".
    const NAME: &'static str;
    /// The bytes read and written that count as constant.
    const CONSTANT: [u64; 2];

    /// A string that takes `len` bytes in the value log.
    fn string(len: u64) -> String {
        incompressible(len)
    }

    /// Opens an empty store with the optimized format.
    fn open() -> Self;
    /// Runs an inline command, which must succeed.
    fn run(&mut self, command: &str);
    /// Moves all rows to tables, where reads can be counted, and lets background work finish.
    fn flush(&mut self);
    /// The bytes read and written so far.
    fn bytes(&self) -> [u64; 2];
}

/// One measured command.
pub struct Case {
    pub objects: &'static str,
    pub is_linear: [bool; 2],
    pub preparation: &'static str,
    pub command: String,
}

impl Case {
    /// Returns whether it measures `name`, such as `GET` or `XINFO STREAM`. A final `*` matches any rest.
    pub fn measures(&self, name: &str) -> bool {
        let scripted = self.command.strip_prefix("EVAL ").and_then(|script| script.split('\'').nth(1));
        let prefix = name.strip_suffix('*').map_or_else(|| format!("{name} "), str::to_owned);
        format!("{} ", scripted.unwrap_or(&self.command)).starts_with(&prefix)
    }
}

/// The cases of the table, in its order.
pub fn cases() -> Vec<Case> {
    let (mut cases, mut objects) = (Vec::new(), "");
    for line in TABLE.lines().skip_while(|line| !line.starts_with('[')).filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            objects = line.trim_matches(['[', ']']);
            assert!(objects.split(", ").all(|name| definitions().any(|(of, _)| of == name)), "{line}");
            continue;
        }
        let (bounds, steps) = line.split_at(4);
        let is_linear = [bounds.starts_with('N'), bounds.ends_with("N ")];
        let (preparation, last) = steps.rsplit_once("; ").unwrap_or(("", steps));
        let (names, args) = last.split_at(last.find(' ').unwrap_or(last.len()));
        for name in names.split('|') {
            cases.push(Case { objects, is_linear, preparation, command: format!("{name}{args}") });
        }
    }
    cases
}

/// Each object's name, and the steps that build it.
pub fn definitions() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = TABLE.lines().take_while(|line| !line.starts_with('['));
    lines.filter(|line| !line.starts_with("//")).filter_map(|line| line.split_once(" = "))
}

/// The commands and objects that the manual exempts for a target.
fn exceptions(target: &str) -> Vec<(&'static str, &'static str)> {
    let rows = MANUAL.lines().skip_while(|line| !line.starts_with("| Commands | Object | Where |")).skip(2);
    let mut exceptions = Vec::new();
    for row in rows.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&'static str> = row.split('|').map(str::trim).collect();
        for name in cells[1].split(", ").filter(|_| cells[3] == "both" || cells[3] == target) {
            let name = if name == "All" { "*" } else { name.trim_matches('`') };
            exceptions.extend(cells[2].split(", ").map(|object| (name, object)));
        }
    }
    exceptions
}

/// A store with one object.
pub struct Fixture<T> {
    pub target: T,
    pub size: u64,
    pub unique: u64,
}

/// Letters that LZ4 cannot shorten, so that the stored bytes grow with `len`.
fn incompressible(len: u64) -> String {
    let mut state = len;
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'a' + ((state >> 33) % 26) as u8)
    };
    (0..len).map(letter).collect()
}

impl<T: Target> Fixture<T> {
    /// Runs steps in the notation of the table.
    pub fn run(&mut self, steps: &str) {
        let steps = steps.replace('@', &(self.size / 2).to_string()).replace('^', &self.unique.to_string());
        for step in steps.replace('~', &"x".repeat(40)).split_terminator("; ") {
            if step == "flush" {
                self.target.flush();
            } else if let Some((start, each)) = step.split_once(" ...") {
                let all: Vec<String> = (1..=self.size).map(|n| each.replace('#', &n.to_string())).collect();
                all.chunks(500).for_each(|some| self.target.run(&format!("{start}{}", some.concat())));
            } else if step.contains('%') {
                self.target.run(&step.replace('%', &T::string(self.size)));
            } else {
                self.target.run(step);
            }
        }
    }

    /// The lowest cost of a few tries. Stops once it is within `bound`.
    fn cost(&mut self, case: &Case, bound: [u64; 2]) -> [u64; 2] {
        let mut lowest = [u64::MAX; 2];
        for _ in 0..TRIES {
            self.unique += 1;
            self.run(case.preparation);
            let before = self.target.bytes();
            self.run(&case.command);
            let after = self.target.bytes();
            lowest = [0, 1].map(|at| lowest[at].min(after[at] - before[at]));
            if is_within(lowest, bound) {
                break;
            }
            self.target.flush();
        }
        lowest
    }
}

const fn is_within(cost: [u64; 2], bound: [u64; 2]) -> bool {
    cost[0] <= bound[0] && cost[1] <= bound[1]
}

/// Asserts that each command is within its bound or an exception, and that each exception is needed and at
/// most linear.
pub fn assert_costs<T: Target>() {
    let (all, exceptions) = (cases(), exceptions(T::NAME));
    let (mut unneeded, mut failures) = (exceptions.iter().copied().collect::<BTreeSet<_>>(), Vec::new());
    let size_count = nokv_testkit::sampled(2, ELEMENTS.len());
    for (object, setup) in definitions() {
        let cases: Vec<&Case> =
            all.iter().filter(|case| case.objects.split(", ").any(|of| of == object)).collect();
        // Each case's previous size, and its cost there.
        let mut previous = vec![(1_u64, [0_u64; 2]); cases.len()];
        let sizes = if setup.contains('%') { STRING_BYTES } else { ELEMENTS };
        for size in sizes.into_iter().take(size_count) {
            let mut fixture = Fixture { target: T::open(), size, unique: 100_000 };
            fixture.run(&format!("{setup}; flush"));
            for (case, previous) in cases.iter().zip(&mut previous) {
                let linear = [0, 1].map(|at| 3 * (previous.1[at] + T::CONSTANT[at]) * size / previous.0);
                // A whole string is stored compressed and its chunks are not, so a smaller size can be too
                // cheap to compare with. A cost near the string's own length is linear in any case.
                let linear = linear.map(|bytes| bytes.max(size + size / 8));
                let bound = [0, 1].map(|at| if case.is_linear[at] { linear[at] } else { T::CONSTANT[at] });
                let exception = exceptions.iter().find(|(name, of)| *of == object && case.measures(name));
                let allowed = if exception.is_some() { linear } else { bound };
                let is_unproven = exception.is_some_and(|exception| unneeded.contains(exception));
                let cost = fixture.cost(case, if is_unproven { bound } else { allowed });
                if let Some(exception) = exception.filter(|_| !is_within(cost, bound)) {
                    unneeded.remove(exception);
                }
                if !is_within(cost, allowed) {
                    failures.push(format!(
                        "{object}: {}: size {size:7}: {cost:?} exceeds {allowed:?}",
                        case.command
                    ));
                }
                *previous = (size, cost);
            }
        }
    }
    failures.sort();
    // Some exceptions are needed only at the largest size.
    if size_count == ELEMENTS.len() {
        failures.extend(unneeded.iter().map(|(name, object)| format!("{object}: {name} needs no exception")));
    }
    assert!(failures.is_empty(), "bytes [read, written]:\n{}", failures.join("\n"));
}
