//! Progress of commands that can run for hours: a bar on a terminal, and a line now and then in a log.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::progress::{Progress, Unit};
use crate::output;

const LINE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Meter {
    bar: Progress,
    what: &'static str,
    unit: Unit,
    done: u64,
    /// When the next line is due; `None` on a terminal.
    line_due: Option<Instant>,
}

impl Meter {
    pub(crate) fn new(what: &'static str, unit: Unit) -> Self {
        let line_due = (!io::stderr().is_terminal()).then(|| Instant::now() + LINE_INTERVAL);
        Self { bar: Progress::on_stderr(what, unit), what, unit, done: 0, line_due }
    }

    pub(crate) fn at(&mut self, done: u64, total: Option<u64>) {
        self.done = done;
        self.bar.at(done, total);
        if let Some(line) = self.line(Instant::now(), total) {
            note(&line);
        }
    }

    /// Returns the line for a log, if one is due.
    fn line(&mut self, now: Instant, total: Option<u64>) -> Option<String> {
        *self.line_due.as_mut().filter(|due| now >= **due)? = now + LINE_INTERVAL;
        let amount = |n: u64| if self.unit == Unit::Bytes { output::bytes(n) } else { n.to_string() };
        let total = total.map(|total| format!(" of {}", amount(total))).unwrap_or_default();
        Some(format!("{}: {}{total}", self.what, amount(self.done)))
    }

    /// Removes the bar, and returns the amount that was done.
    pub(crate) fn finish(self) -> u64 {
        self.done
    }
}

pub(crate) fn note(line: &str) {
    // Failing to print a note is not an error.
    let _ = writeln!(io::stderr(), "nokv: note: {line}");
}

/// Runs `work`, which cannot tell how far it is, and shows that it is still running.
#[cfg(feature = "cluster")]
pub(crate) fn during<T>(what: &'static str, work: impl FnOnce() -> T) -> T {
    use std::sync::mpsc::{RecvTimeoutError, channel};
    let _bar = Progress::on_stderr(what, Unit::Steps);
    let (_running, ended) = channel::<()>();
    if !io::stderr().is_terminal() {
        std::thread::spawn(move || {
            while ended.recv_timeout(LINE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                note(&format!("still {what}"));
            }
        });
    }
    work()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_gets_one_line_in_each_interval() {
        let start = Instant::now();
        let mut meter = Meter { done: 7, line_due: Some(start), ..Meter::new("keys", Unit::Records) };
        assert_eq!(meter.line(start, None).as_deref(), Some("keys: 7"));
        assert_eq!(meter.line(start + LINE_INTERVAL / 2, None), None);
        assert_eq!(meter.line(start + LINE_INTERVAL, Some(9)).as_deref(), Some("keys: 7 of 9"));
    }
}
