//! `nokv top --pd-addr`: shows a cluster's problems, its stores and its largest regions on one screen.

use std::cmp::Reverse;
use std::io::{self, Write};

use super::overview::Overview;
use crate::cli::Session;
use crate::cli::screen::WIDTH;
use crate::cli::store::{Backend, Result};
use crate::cli::top::{self, Line, ONCE_ROWS, Screen, Style, TopArgs};

/// The latest cluster overview, and the error of the last refresh if it failed.
struct Watched<'a> {
    ask: &'a dyn Fn() -> Result<Overview>,
    overview: Overview,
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
        self.missed = (self.ask)().map(|overview| self.overview = overview).err().map(|failure| failure.what);
    }

    fn lines(&self, columns: usize, rows: usize) -> Vec<Line> {
        let mut overview = self.overview.clone();
        let style = if overview.problems().is_empty() { Style::Plain } else { Style::Alarm };
        let mut lines = part(style, |out| overview.status(out));
        if let Some(missed) = &self.missed {
            lines.splice(1.., [(format!("no answer: {missed}"), Style::Alarm)]);
        }
        lines.push((String::new(), Style::Plain));
        lines.extend(part(Style::Plain, |out| overview.loads(out)));
        lines.push((String::new(), Style::Plain));
        overview.0.regions.sort_by_key(|region| Reverse(region.report.as_ref().map(|report| report.bytes)));
        overview.0.regions.truncate(rows);
        lines.extend(part(Style::Plain, |out| overview.regions(out)));
        let fit = |text: String| text.chars().filter(|c| !c.is_control()).take(columns).collect();
        lines.into_iter().take(rows).map(|(text, style)| (fit(text), style)).collect()
    }
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn watch_cluster(&mut self, ask: &dyn Fn() -> Result<Overview>, args: &TopArgs) -> Result<()> {
        let mut watched = Watched { ask, overview: ask()?, missed: None };
        if !args.once {
            return top::show(&mut watched, args.interval);
        }
        self.print(&watched.lines(WIDTH, ONCE_ROWS).into_iter().map(|(text, _)| text).collect::<Vec<_>>())
    }
}
