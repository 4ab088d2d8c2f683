//! `nokv top --cluster`: a cluster's problems, stores, latencies, and busiest keys and regions on one screen.

use std::io::{self, Write};

use super::report::Report;
use crate::commands::monitor::screen::WIDTH;
use crate::commands::monitor::top::{self, Line, ONCE_ROWS, Screen, Style, TopArgs};
use crate::session::Session;
use crate::store::{Backend, Result};

const BUSY_KEYS: usize = 3;

/// The latest report, and the error of the last refresh if it failed.
struct Watched<'a> {
    ask: &'a dyn Fn() -> Result<Report>,
    report: Report,
    missed: Option<String>,
}

/// Converts the output of `write` to screen lines: the first as a title, the rest in `style`.
fn part(style: Style, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Vec<Line> {
    let mut text = Vec::new();
    // Writing to a `Vec` cannot fail.
    let _ = write(&mut text);
    let styles = std::iter::once(Style::Title).chain(std::iter::repeat(style));
    String::from_utf8_lossy(&text).lines().map(str::to_owned).zip(styles).collect()
}

impl Screen for Watched<'_> {
    fn refresh(&mut self) {
        self.missed = (self.ask)().map(|report| self.report = report).err().map(|failure| failure.what);
    }

    fn lines(&self, columns: usize, rows: usize) -> Vec<Line> {
        let report = &self.report;
        let style = if report.0.problems().is_empty() { Style::Plain } else { Style::Alarm };
        let mut lines = part(style, |out| report.status(out));
        if let Some(missed) = &self.missed {
            lines.splice(1.., [(format!("no answer: {missed}"), Style::Alarm)]);
        }
        let tables = [
            part(Style::Plain, |out| report.loads(out)),
            part(Style::Plain, |out| report.latencies(out)),
            part(Style::Plain, |out| report.busy_keys(BUSY_KEYS, out)),
            part(Style::Plain, |out| report.busiest(rows, out)),
        ];
        for table in tables.into_iter().filter(|table| !table.is_empty()) {
            lines.push((String::new(), Style::Plain));
            lines.extend(table);
        }
        let fit = |text: String| text.chars().filter(|c| !c.is_control()).take(columns).collect();
        lines.into_iter().take(rows).map(|(text, style)| (fit(text), style)).collect()
    }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn watch_cluster(&mut self, ask: &dyn Fn() -> Result<Report>, args: &TopArgs) -> Result<()> {
        let mut watched = Watched { ask, report: ask()?, missed: None };
        if !args.once {
            return top::show(&mut watched, args.interval);
        }
        self.print(&watched.lines(WIDTH, ONCE_ROWS).into_iter().map(|(text, _)| text).collect::<Vec<_>>())
    }
}
