//! `nokv top`: a periodically refreshed screen with the statistics of a running process.
//!
//! Rates are the differences between two samples of a counter, timed with the local clock. If the process
//! does not respond, the last values stay on screen and the status line shows the error.

mod model;
mod terminal;
mod view;

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use nokv_metrics::STATS_KEY;
use serde_json::{Value as Json, json};

use super::inspect::now;
use super::remote::Endpoint;
use crate::session::Session;
use crate::store::{Backend, Failure, Result, Store};
use model::Model;
use terminal::Terminal;
pub(crate) use view::{Line, Style};

/// Timeout for one statistics request, short enough that the screen does not appear to hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The screen height for `--once`.
pub(crate) const ONCE_ROWS: usize = 24;

/// `nokv top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Metrics address of the running process: http://HOST:PORT, or PORT
    #[arg(long, value_name = "URL", conflicts_with_all = ["workdir", "pd_addr"])]
    pub expvar: Option<String>,

    /// Refresh interval, such as 500ms, 1s or 1m
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval)]
    pub interval: Duration,

    /// Print one screen as text and exit
    ///
    /// The output is 80 columns wide. Rates are measured over one --interval.
    #[arg(long)]
    pub once: bool,
}

/// Parses a duration with the unit `ms`, `s` or `m`, from 100 ms to 24 hours.
pub(crate) fn interval(text: &str) -> std::result::Result<Duration, String> {
    let time = humantime::parse_duration(text)
        .map_err(|_| "write a number with its unit, such as 500ms, 1s or 1m".to_owned())?;
    let is_sound = (100..=86_400_000).contains(&time.as_millis());
    is_sound.then_some(time).ok_or_else(|| "it must be between 100ms and 24h".to_owned())
}

/// The next action of the main loop.
enum Next {
    Ask,
    Draw,
    Quit,
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn top(&mut self, dir: Option<&Path>, args: &TopArgs) -> Result<()> {
        let endpoint = args.expvar.as_deref().map(Endpoint::parse).transpose()?;
        let backend = self.backend;
        let dir = if endpoint.is_some() { None } else { Some(self.named(dir)?) };
        let ask = || match (&endpoint, dir) {
            (Some(endpoint), _) => endpoint.ask_within(REQUEST_TIMEOUT),
            (None, Some(dir)) => backend.look(dir, &B::Store::stats).map(|stats| json!({ STATS_KEY: stats })),
            (None, None) => Ok(Json::Null),
        };
        let source = endpoint.as_ref().map_or_else(
            || dir.map_or_else(String::new, |dir| dir.display().to_string()),
            ToString::to_string,
        );
        let mut model = Model::new(source);
        // Fail immediately if the process is unreachable at startup.
        model.take(ask()?, Instant::now());
        if args.once {
            std::thread::sleep(args.interval);
            model.take(ask()?, Instant::now());
            return self.print(&view::text(&model, ONCE_ROWS, now()));
        }
        show(&mut Process { model, ask: &ask }, args.interval)
    }
}

/// The content of a `top` screen: one process, or a cluster.
pub(crate) trait Screen {
    /// Fetches new statistics.
    fn refresh(&mut self);
    /// Renders the screen for a terminal of this size.
    fn lines(&self, columns: usize, rows: usize) -> Vec<Line>;
}

/// The screen of one process or database directory.
struct Process<'a> {
    model: Model,
    ask: &'a dyn Fn() -> Result<Json>,
}

impl Screen for Process<'_> {
    fn refresh(&mut self) {
        match (self.ask)() {
            Ok(vars) => self.model.take(vars, Instant::now()),
            Err(failure) => self.model.miss(failure.what),
        }
    }

    fn lines(&self, columns: usize, rows: usize) -> Vec<Line> {
        view::lines(&self.model, columns, rows, now())
    }
}

/// Displays `screen` until the user quits.
pub(crate) fn show(screen: &mut dyn Screen, interval: Duration) -> Result<()> {
    watch(screen, interval).map_err(|error| {
        let next = "run the command in a terminal, or use --once";
        Failure::new(format!("the terminal cannot be used ({error})"), "terminal", next)
    })
}

fn watch(screen: &mut dyn Screen, interval: Duration) -> std::io::Result<()> {
    let mut terminal = Terminal::open()?;
    let mut asked = Instant::now();
    loop {
        terminal.draw(|columns, rows| screen.lines(columns, rows))?;
        match wait(interval.saturating_sub(asked.elapsed()))? {
            Next::Quit => return Ok(()),
            Next::Draw => continue,
            Next::Ask => {}
        }
        asked = Instant::now();
        screen.refresh();
    }
}

/// Waits until `time` has passed or a terminal event arrives.
fn wait(time: Duration) -> std::io::Result<Next> {
    if !event::poll(time)? {
        return Ok(Next::Ask);
    }
    Ok(match event::read()? {
        Event::Key(key) if key.kind == KeyEventKind::Press => match key.code {
            KeyCode::Char('q' | 'Q') | KeyCode::Esc => Next::Quit,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => Next::Quit,
            KeyCode::Char(' ') => Next::Ask,
            _ => Next::Draw,
        },
        _ => Next::Draw,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_have_a_unit_and_bounds() {
        assert_eq!(interval("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(interval("2s"), Ok(Duration::from_secs(2)));
        assert_eq!(interval("1m"), Ok(Duration::from_secs(60)));
        assert_eq!(interval("1h 1.5s"), Ok(Duration::from_millis(3_601_500)));
        for text in ["", "1", "s", "0s", "99ms", "1441m", "25h", "-1s", "99999999999999999999s"] {
            assert!(interval(text).is_err(), "{text}");
        }
    }
}
