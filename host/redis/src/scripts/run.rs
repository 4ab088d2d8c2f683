//! Runs a script, in parts if it takes long.
//!
//! Up to `busy-reply-threshold` milliseconds nothing else runs. After that the script stops from time to time, with its
//! transaction open, and the server answers others that it is busy; see [`crate::server::busy`].

use std::time::{Duration, Instant};

use nokv_lua::{Failure, Lua, Step, Value};

use super::bridge::{Bridge, Context};
use super::convert::{line_of, to_reply_within};
use crate::commands::Call;
use crate::fail::Answer;
use crate::resp::reply::Reply;

/// Steps between two looks at the clock.
const STEPS: u32 = 20_000;
/// How long a script that takes long runs before others have their turn.
const TURN: Duration = Duration::from_millis(5);

/// A script that runs.
#[derive(Debug)]
pub struct Run {
    /// Its interpreter.
    pub lua: Box<Lua>,
    /// What it may do.
    pub context: Context,
    /// Its SHA-1, or the name of the function.
    pub name: String,
    /// It was called by FCALL.
    pub is_function: bool,
    /// Since when it runs.
    pub started: Instant,
    /// SCRIPT KILL: it does not go on.
    pub is_killed: bool,
}

impl Call<'_> {
    /// Runs a script to its end. If that takes long, [`super::Scripts::paused`] has it, and this command runs again later.
    ///
    /// # Errors
    /// A storage error, or an exceeded request limit.
    pub fn run_script(&mut self, mut run: Run) -> Answer<Reply> {
        let turn = Instant::now();
        let threshold = self.state.config.busy_after_ms;
        self.share_budget(&mut run.lua.heap);
        let result = loop {
            if run.is_killed {
                break Err(None);
            }
            let mut bridge = Bridge { call: self, context: &mut run.context };
            match run.lua.run(&mut bridge, STEPS) {
                Ok(Step::Done(values)) => break Ok(values.first().copied().unwrap_or_default()),
                Err(failure) => break Err(Some(failure)),
                Ok(Step::Paused) => {}
            }
            let is_long = threshold > 0 && run.started.elapsed() >= Duration::from_millis(threshold);
            if is_long && turn.elapsed() >= TURN {
                self.state.scripts.paused = Some(run);
                return Ok(Reply::None);
            }
        };
        self.keys.budget().set_script_values(0);
        let reply = match run.context.failure.take() {
            Some(fail) => Err(fail),
            None => self.reply_of(&mut run, result),
        };
        run.lua.end();
        self.state.scripts.put_back(run);
        reply
    }

    /// The reply of a script that has returned, failed, or was killed (`Err(None)`).
    fn reply_of(&mut self, run: &mut Run, result: Result<Value, Option<Failure>>) -> Answer<Reply> {
        Ok(match result {
            Ok(value) => {
                let protocol = run.context.client.borrow().protocol;
                let is_counted = is_counted(&mut run.lua, value);
                let reply = to_reply_within(&mut run.lua.heap, value, protocol, self.keys.budget())?;
                if let Reply::Error(line) = &reply
                    && !is_counted
                {
                    self.state.note_error(line);
                }
                reply
            }
            Err(None) => {
                let line = format!(
                    "ERR Error running script (call to {}): Script killed by user with SCRIPT KILL...",
                    run.name
                );
                self.state.note_error(&line);
                Reply::Error(line.into())
            }
            Err(Some(Failure { value: Value::Text(why), .. })) if run.lua.was_stopped() => {
                let budget = self.keys.budget();
                return Err(match run.lua.heap.bytes(why) {
                    b"not enough memory" => budget.refuse_memory("not enough memory: the script"),
                    why => budget.refuse(&String::from_utf8_lossy(why)),
                });
            }
            Err(Some(failure)) => self.failed(run, &failure)?,
        })
    }

    /// The error line of a script that did not catch an error.
    fn failed(&mut self, run: &mut Run, failure: &Failure) -> Answer<Reply> {
        let heap = &mut run.lua.heap;
        let text = match failure.value {
            Value::Table(table) => match heap.field(table, "err") {
                Value::Text(text) => line_of(heap.bytes(text), self.keys.budget())?,
                _ => "ERR unknown error".to_owned(),
            },
            Value::Text(text) => format!("ERR {}", line_of(heap.bytes(text), self.keys.budget())?),
            Value::Number(number) => format!("ERR {}", nokv_lua::number_text(number, 14)),
            other => format!("ERR {}", other.type_name()),
        };
        let place = failure
            .place
            .as_ref()
            .map(|(source, line)| format!(" script: {}, on @{source}:{line}.", run.name));
        let line = format!("{text}{}", place.unwrap_or_default());
        if !is_counted(&mut run.lua, failure.value) {
            self.state.note_error(&line);
        }
        Ok(Reply::Error(line.into()))
    }
}

/// Was this error counted when its command failed?
fn is_counted(lua: &mut Lua, value: Value) -> bool {
    matches!(value, Value::Table(table) if lua.heap.field(table, "ignore_error_stats_update").is_true())
}
