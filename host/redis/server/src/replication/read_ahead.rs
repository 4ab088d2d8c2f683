//! Loads the cold keys of the master's next commands together, off the connection thread.
//!
//! It gives them a trial run, as a connection does after a miss. That is only a hint: `apply` reads whatever is still
//! missing.

use std::rc::Rc;
use std::time::Instant;

use nokv_core::formats::redis::SPACES;
use nokv_core::read::fetch::{Fetch, ROUNDS_MAX};

use super::apply::Master;
use crate::commands::args::{is, parse_integer};
use crate::resp::request::{Limits, Parser};
use crate::server::clock::Clock;
use crate::server::prepare::Parts;
use crate::server::state::Server;
use crate::server::state::Shared;

const BATCH_COMMANDS: usize = 128;
const BATCH_BYTES: usize = 256 << 10;
/// After this many commands without a miss, trial runs pause for [`PAUSE_FACTOR`] times the duration of the
/// last one.
const WARM_COMMANDS: usize = 64;
const PAUSE_FACTOR: u32 = 32;

#[derive(Default)]
pub(super) struct ReadAhead {
    paused_until: Option<Instant>,
}

/// The next complete commands.
struct Batch<'a> {
    /// For each run of commands in one database.
    runs: Vec<(u8, Parts<'a>)>,
    commands: usize,
    /// Their end in the input.
    end: usize,
}

impl ReadAhead {
    /// Returns the part of `input` to apply next.
    pub async fn prepare<'a>(&mut self, shared: &Rc<Shared>, master: &Master, input: &'a [u8]) -> &'a [u8] {
        let started = Instant::now();
        let scheduler = shared.server.borrow().state.scheduler.clone();
        let Some(scheduler) = scheduler else { return input };
        if self.paused_until.is_some_and(|until| started < until) {
            return input;
        }
        let batch = Batch::parse(&shared.server.borrow(), master, input);
        // The next command is incomplete, too large or invalid.
        if batch.commands == 0 {
            return input;
        }
        let mut fetch = Fetch::default();
        for round in 0..ROUNDS_MAX {
            let Some(missed) = batch.trial_run(&mut shared.server.borrow_mut(), master, fetch) else {
                if round == 0 && batch.commands >= WARM_COMMANDS {
                    self.paused_until = Some(started + started.elapsed() * PAUSE_FACTOR);
                }
                break;
            };
            fetch = scheduler.loaded(missed).await.unwrap_or_default();
        }
        &input[..batch.end]
    }
}

impl<'a> Batch<'a> {
    fn parse(server: &Server, master: &Master, input: &'a [u8]) -> Self {
        let input = &input[..input.len().min(master.open + BATCH_BYTES)];
        let mut batch = Self { runs: Vec::new(), commands: 0, end: master.open };
        let mut run = (master.client.borrow().db, Parts::new(server.state.table));
        let mut parser = Parser::default();
        while batch.commands < BATCH_COMMANDS && !run.1.is_full() {
            let rest = &input[batch.end..];
            let Ok(Some(request)) = parser.parse(rest, &Limits::USUAL) else { break };
            let args = Vec::from_iter(parser.places().iter().map(|place| &rest[place.clone()]));
            match selected_db(&args) {
                Some(db) => {
                    batch.runs.push(std::mem::replace(&mut run, (db, Parts::new(server.state.table))))
                }
                None if args.is_empty() => {}
                None => run.1.add(&args, false),
            }
            parser.clear();
            batch.commands += 1;
            batch.end += request.len;
        }
        batch.runs.push(run);
        batch
    }

    /// Dry-runs the commands to find their cache misses. Returns the fetch if it has blocks to load.
    fn trial_run(&self, server: &mut Server, master: &Master, fetch: Fetch) -> Option<Fetch> {
        let scope = fetch.enter();
        let selected = master.client.borrow().db;
        server.clock = Clock::before_all();
        for (db, parts) in &self.runs {
            master.client.borrow_mut().db = *db;
            server.trial_run(&master.client, parts);
        }
        master.client.borrow_mut().db = selected;
        server.refresh_clock();
        Some(scope.leave()).filter(Fetch::has_blocks_to_load)
    }
}

fn selected_db(args: &[&[u8]]) -> Option<u8> {
    match args {
        [name, db] if is(name, "select") => {
            u8::try_from(parse_integer(db)?).ok().filter(|db| usize::from(*db) < SPACES)
        }
        _ => None,
    }
}
