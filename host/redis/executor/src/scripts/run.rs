//! Starts and runs scripts, in slices of steps. Between two slices a script can be abandoned, killed or
//! paused.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use nokv_core::Error;
use nokv_lua::{Failure, Heap, Lua, Step, Value};

use super::Request;
use super::bridge::{Bridge, Context};
use super::convert::{c_string, line_of, to_reply_within};
use crate::budget::ITEM_BYTES;
use crate::commands::Flags;
use crate::commands::args::parse_integer;
use crate::executor::{Executor, WOULD_BLOCK};
use crate::fail::{Answer, Fail};
use crate::resp::reply::{Protocol, Reply};
use crate::site::Site;

/// The steps of one slice.
pub const STEPS: u32 = 20_000;
/// How long a paused script runs before the connection thread serves others again.
const TURN: Duration = Duration::from_millis(5);

/// How a command identifies its script: by source (`EVAL`), SHA-1 (`EVALSHA`) or function name (`FCALL`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Text,
    Sha1,
    Function,
}

impl Source {
    pub fn of(command: &str) -> Self {
        match command {
            "eval" | "eval_ro" => Self::Text,
            "evalsha" | "evalsha_ro" => Self::Sha1,
            _ => Self::Function,
        }
    }
}

/// A running script.
#[derive(Debug)]
pub struct Run {
    /// Its interpreter.
    pub lua: Box<Lua>,
    /// The script's state and restrictions.
    pub context: Context,
    /// Its SHA-1, or the name of the function.
    pub name: String,
    /// It was called by FCALL.
    pub is_function: bool,
    /// When the script started.
    pub started: Instant,
    /// Set by `SCRIPT KILL` or `FUNCTION KILL`.
    pub is_killed: bool,
}

/// The error that other clients get during a slow script or function.
pub const fn busy_line(is_function: bool) -> &'static str {
    if is_function {
        "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
    } else {
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
    }
}

impl Run {
    /// The error that other clients get.
    pub const fn busy(&self) -> &'static str {
        busy_line(self.is_function)
    }
}

/// Splits the arguments of a script command into `KEYS` and `ARGV`.
fn lists<'a, 'c>(args: &'a [&'c [u8]], source: Source) -> Answer<[&'a [&'c [u8]]; 2]> {
    let wrong = if source == Source::Function {
        Fail::of("ERR Bad number of keys provided")
    } else {
        Fail::NOT_AN_INTEGER
    };
    let count = parse_integer(args[2]).ok_or(wrong)?;
    if count < 0 {
        return Err(Fail::of("ERR Number of keys can't be negative"));
    }
    let given = usize::try_from(count).ok().and_then(|count| args[3..].split_at_checked(count));
    let (keys, others) = given.ok_or(Fail::of("ERR Number of keys can't be greater than number of args"))?;
    Ok([keys, others])
}

impl Executor<'_> {
    /// Runs `EVAL`, `EVALSHA`, `FCALL` or one of their read-only forms, or resumes its paused script.
    pub fn script(&mut self, command: &str, flags: Flags, args: &[&[u8]], in_exec: bool) -> Answer<Reply> {
        if let Some(run) = self.site.paused().and_then(|paused| paused.run.take()) {
            return self.run_script(run, args);
        }

        let source = Source::of(command);
        let scripts = self.site.scripts();
        let (found, name) = match source {
            Source::Text => {
                lists(args, source)?;
                let name = scripts.cache.load_for_eval(args[1])?;
                (scripts.cache.function(&name)?, String::from_utf8_lossy(&name).into_owned())
            }
            Source::Sha1 => {
                (scripts.cache.function(args[1])?, String::from_utf8_lossy(args[1]).to_ascii_lowercase())
            }
            Source::Function => {
                (scripts.libraries.find(args[1]), String::from_utf8_lossy(args[1]).into_owned())
            }
        };

        let is_function = source == Source::Function;
        let is_read_only = flags.has(Flags::READ);
        let (function, flags) = found.ok_or_else(|| match (&self.site, source) {
            (Site::Detached(_), _) => self.site.need_server(),
            (_, Source::Function) => Fail::of("ERR Function not found"),
            _ => Fail::of("NOSCRIPT No matching script. Please use EVAL."),
        })?;

        let request =
            Request { function, flags, name, is_function, is_read_only, lists: lists(args, source)? };
        self.begin_script(request, args, in_exec)
    }

    /// Starts a script for the command `args`.
    pub fn begin_script(&mut self, request: Request<'_>, args: &[&[u8]], in_exec: bool) -> Answer<Reply> {
        let Request { function, flags, name, is_function, is_read_only, lists } = request;
        if is_read_only && !flags.are_unsaid() && !flags.is_read_only() {
            return Err(Fail::of("ERR Can not execute a script with write flag using *_ro command."));
        }

        let scripts = self.site.scripts();
        let lua = if is_function { scripts.libraries.take() } else { scripts.cache.take() };
        let Some(mut lua) = lua else { return Err(Fail::of("ERR another script is running")) };
        scripts.cache.bytes_before = lua.heap.bytes_used();
        let lacks_room = flags.are_unsaid() && self.session.lacks_room;

        // Raise the budget by the size of the arguments. `EXEC` has already done so for all its commands.
        if !in_exec {
            self.keys.budget().allow(args.iter().map(|arg| arg.len() + ITEM_BYTES).sum());
        }

        let lists = lists.map(|items| {
            let list = lua.heap.table();
            for (at, item) in items.iter().enumerate() {
                let item = lua.heap.text(item);
                lua.heap.set(list, Value::Number(at as f64 + 1.0), item);
            }
            Value::Table(list)
        });

        if is_function {
            lua.start(function, &lists);
        } else {
            let globals = lua.globals();
            lua.heap.set_field(globals, "KEYS", lists[0]);
            lua.heap.set_field(globals, "ARGV", lists[1]);
            lua.start(function, &[]);
        }

        let context = Context {
            db: self.db,
            protocol: Protocol::V2,
            is_read_only: is_read_only || (!flags.are_unsaid() && flags.is_read_only()),
            lacks_room,
            has_read: false,
            has_written: false,
            failure: None,
        };
        self.run_script(
            Run { lua, context, name, is_function, started: Instant::now(), is_killed: false },
            args,
        )
    }

    /// Charges the script's Lua heap to the request's memory budget, and limits the heap to what that budget
    /// has left.
    pub(super) fn share_budget(&mut self, heap: &mut Heap) {
        let before = self.site.scripts().cache.bytes_before;
        let budget = self.keys.budget();
        budget.set_script_values(0);
        heap.set_limit(before + budget.room());
        budget.set_script_values(heap.bytes_used().saturating_sub(before));
    }

    /// Runs a script until it ends or pauses.
    pub fn run_script(&mut self, mut run: Run, args: &[&[u8]]) -> Answer<Reply> {
        let mut turn = None;
        self.share_budget(&mut run.lua.heap);
        let result = loop {
            if run.is_killed || run.context.failure.is_some() {
                break Err(None);
            }
            match run.lua.run(&mut Bridge { executor: self, context: &mut run.context }, STEPS) {
                Ok(Step::Done(values)) => break Ok(values.first().copied().unwrap_or_default()),
                Err(failure) => break Err(Some(failure)),
                Ok(Step::Paused) => {}
            }

            if self.after_slice(&mut run, args)
                && turn.get_or_insert_with(Instant::now).elapsed() >= TURN
                && let Some(paused) = self.site.paused()
            {
                *paused.run = Some(run);
                return Ok(Reply::None);
            }
        };

        if let Some(control) = self.site.control() {
            control.set_slow(None);
            control.is_killed.store(false, Relaxed);
            control.has_written.store(false, Relaxed);
        }

        self.keys.budget().set_script_values(0);
        let reply = match run.context.failure.take() {
            Some(fail) => Err(fail),
            None => self.reply_of(&mut run, result),
        };

        run.lua.end();
        self.site.scripts().put_back(run);
        reply
    }

    /// Checks the step budget, `busy-reply-threshold` and `SCRIPT KILL` after a slice. Returns whether the
    /// script must pause periodically so that other clients are answered.
    fn after_slice(&mut self, run: &mut Run, args: &[&[u8]]) -> bool {
        if let Some(slices_left) = &mut self.slices_left {
            *slices_left = slices_left.saturating_sub(1);
            if *slices_left == 0 {
                run.context.failure = Some(WOULD_BLOCK);
            }
            return false;
        }

        if let Site::Server(server) = &self.site {
            if let Some(limit) = server.script_time_max().filter(|limit| run.started.elapsed() >= *limit) {
                let why = format!("the script has run for {} seconds, the limit in a file", limit.as_secs());
                run.context.failure.get_or_insert(self.keys.budget().refuse(&why));
                return false;
            }
            return server.busy_after().is_some_and(|threshold| run.started.elapsed() >= threshold);
        }

        self.share_budget(&mut run.lua.heap);
        if let Err(fail) = self.keys.budget().draw() {
            run.context.failure.get_or_insert(fail);
        }

        let Some(control) = self.site.control() else { return false };
        // On a gateway, time spent waiting for the cluster does not count toward `busy-reply-threshold`.
        let waited = if self.keys.is_shared() {
            self.journal.calls.iter().map(|(_, calls)| calls.spent).sum()
        } else {
            Duration::ZERO
        };
        let spent = run.started.elapsed().saturating_sub(waited);
        if control.busy_after.is_some_and(|threshold| spent >= threshold) && control.slow.lock().is_none() {
            *control.command.lock() = args.iter().map(|arg| arg.to_vec()).collect();
            control.set_slow(Some((run.name.clone(), run.is_function, run.started)));
        }

        run.is_killed = control.is_killed.load(Relaxed);
        // The script may have written after `SCRIPT KILL` checked, and partial writes must not commit.
        if run.is_killed && run.context.has_written {
            self.keys.budget().refuse("the script was killed by SCRIPT KILL");
        }
        if control.is_aborted.load(Relaxed) {
            run.context.failure = Some(Error::Closed.into());
        }
        false
    }

    /// The reply of a script that has returned, failed, or was killed (`Err(None)`).
    fn reply_of(&mut self, run: &mut Run, result: Result<Value, Option<Failure>>) -> Answer<Reply> {
        Ok(match result {
            Ok(value) => {
                let protocol = run.context.protocol;
                let is_counted = is_counted(&mut run.lua, value);
                let reply = to_reply_within(&mut run.lua.heap, value, protocol, self.keys.budget())?;
                if let Reply::Error(line) = &reply
                    && !is_counted
                {
                    self.journal.error(line);
                }
                reply
            }
            Err(None) => {
                let line = format!(
                    "ERR Error running script (call to {}): Script killed by user with SCRIPT KILL...",
                    run.name
                );
                self.journal.error(&line);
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
                Value::Text(text) => line_of(c_string(heap.bytes(text)), self.keys.budget())?,
                Value::Number(number) => nokv_lua::number_text(number, 14),
                _ => "ERR unknown error".to_owned(),
            },
            Value::Text(text) => format!("ERR {}", line_of(c_string(heap.bytes(text)), self.keys.budget())?),
            Value::Number(number) => format!("ERR {}", nokv_lua::number_text(number, 14)),
            Value::Bool(is) => format!("ERR {is}"),
            other => format!("ERR {}", other.type_name()),
        };
        let place = failure
            .place
            .as_ref()
            .map(|(source, line)| format!(" script: {}, on @{source}:{line}.", run.name));
        let line = format!("{text}{}", place.unwrap_or_default());
        if !is_counted(&mut run.lua, failure.value) {
            self.journal.error(&line);
        }
        Ok(Reply::Error(line.into()))
    }
}

/// Returns whether this error was already counted in the statistics when its command failed.
fn is_counted(lua: &mut Lua, value: Value) -> bool {
    matches!(value, Value::Table(table) if lua.heap.field(table, "ignore_error_stats_update").is_true())
}
