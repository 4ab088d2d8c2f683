//! `nokv top --pd-addr`: a whole cluster on one screen. What is wrong comes first, then the stores, then the largest regions.

use std::cmp::Reverse;
use std::io::{self, Write};

use super::shape::Shape;
use crate::cli::Session;
use crate::cli::screen::WIDTH;
use crate::cli::store::{Backend, Result};
use crate::cli::top::{self, Line, Look, ONCE_ROWS, Screen, TopArgs};

/// The last answer of a cluster, and why no newer one came.
struct Watched<'a> {
    ask: &'a dyn Fn() -> Result<Shape>,
    shape: Shape,
    missed: Option<String>,
}

/// What `write` prints: a title, and lines that look so.
fn part(look: Look, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Vec<Line> {
    let mut text = Vec::new();
    // Memory takes everything.
    let _ = write(&mut text);
    let looks = std::iter::once(Look::Title).chain(std::iter::repeat(look));
    String::from_utf8_lossy(&text).lines().map(str::to_owned).zip(looks).collect()
}

impl Screen for Watched<'_> {
    fn refresh(&mut self) {
        self.missed = (self.ask)().map(|shape| self.shape = shape).err().map(|failure| failure.what);
    }

    fn lines(&self, columns: usize, rows: usize) -> Vec<Line> {
        let mut shape = self.shape.clone();
        let look = if shape.troubles().is_empty() { Look::Plain } else { Look::Alarm };
        let mut lines = part(look, |out| shape.status(out));
        if let Some(missed) = &self.missed {
            lines.splice(1.., [(format!("no answer: {missed}"), Look::Alarm)]);
        }
        lines.push((String::new(), Look::Plain));
        lines.extend(part(Look::Plain, |out| shape.loads(out)));
        lines.push((String::new(), Look::Plain));
        shape.0.regions.sort_by_key(|region| Reverse(region.report.as_ref().map(|report| report.bytes)));
        shape.0.regions.truncate(rows);
        lines.extend(part(Look::Plain, |out| shape.regions(out)));
        let fit = |text: String| text.chars().filter(|c| !c.is_control()).take(columns).collect();
        lines.into_iter().take(rows).map(|(text, look)| (fit(text), look)).collect()
    }
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn watch_cluster(&mut self, ask: &dyn Fn() -> Result<Shape>, args: &TopArgs) -> Result<()> {
        let mut watched = Watched { ask, shape: ask()?, missed: None };
        if !args.once {
            return top::show(&mut watched, args.interval);
        }
        self.print(&watched.lines(WIDTH, ONCE_ROWS).into_iter().map(|(text, _)| text).collect::<Vec<_>>())
    }
}
