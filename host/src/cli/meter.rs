//! Progress of commands that can run for hours: a bar on a terminal, and a line now and then in a log.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::output;
use super::progress::{Progress, Unit};

const LINE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Meter {
    bar: Progress,
    what: &'static str,
    unit: Unit,
    done: u64,
    /// When the next line is due; `None` on a terminal.
    line_due: Option<Instant>,
}

impl Meter {
    pub(super) fn new(what: &'static str, unit: Unit) -> Self {
        let line_due = (!io::stderr().is_terminal()).then(|| Instant::now() + LINE_INTERVAL);
        Self { bar: Progress::on_stderr(what, unit), what, unit, done: 0, line_due }
    }

    pub(super) fn at(&mut self, done: u64, total: Option<u64>) {
        self.done = done;
        self.bar.at(done, total);
        if self.line_due.is_some_and(|due| Instant::now() >= due) {
            self.line_due = Some(Instant::now() + LINE_INTERVAL);
            let amount = |n: u64| if self.unit == Unit::Bytes { output::bytes(n) } else { n.to_string() };
            let total = total.map(|total| format!(" of {}", amount(total))).unwrap_or_default();
            // Failing to print a note is not an error.
            let _ = writeln!(io::stderr(), "nokv: note: {}: {}{total}", self.what, amount(done));
        }
    }

    /// Removes the bar, and returns the amount that was done.
    pub(super) fn finish(self) -> u64 {
        self.done
    }
}
