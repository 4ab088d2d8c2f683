//! The bridge from Lua to the executor: runs a script's commands in the open transaction.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_lua::{Args, Error, Heap, Host, Value};

use super::api::{self, Function};
use super::convert::to_value;
use crate::catalog::Spec;
use crate::commands::Flags;
use crate::executor::{Borrowed, Executor, NO_ROOM, borrowed};
use crate::fail::{Answer, Fail};
use crate::journal::Origin;
use crate::replication::effects::is_propagated_read;
use crate::replication::times::absolute;
use crate::resp::reply::{Protocol, Reply, double, push_integer};
use crate::site::Site;

/// The state and restrictions of a running script.
#[derive(Debug)]
pub struct Context {
    /// The database that the script has selected.
    pub(super) db: u8,
    /// The protocol in which the script receives replies, set by `redis.setresp`.
    pub(super) protocol: Protocol,
    /// The script must not write.
    pub is_read_only: bool,
    /// `maxmemory` is exceeded: the script's first write must not add data.
    pub lacks_room: bool,
    /// A command that reads has run.
    pub has_read: bool,
    /// A command that writes has run.
    pub has_written: bool,
    /// A fatal error, such as a storage error or request limit. The script's changes are discarded.
    pub failure: Option<Fail>,
}

/// Connects a running script to the executor.
pub struct Bridge<'b, 'c> {
    pub(super) executor: &'b mut Executor<'c>,
    /// The script's state.
    pub context: &'b mut Context,
}

/// An ordinary command takes about as long as this many steps of the interpreter.
const CALL_STEPS: usize = 200;

impl Host for Bridge<'_, '_> {
    /// Returns the step cost of a command, in a tentative attempt only. Such an attempt also has limits of
    /// rows and bytes, which end it if its calls are large.
    fn steps_per_call(&mut self) -> Option<usize> {
        self.executor.keys.budget().is_tentative().then_some(CALL_STEPS)
    }

    fn call(&mut self, function: u32, args: &mut Args<'_>) -> Result<(), Error> {
        match Function::numbered(function) {
            None if function == api::LOG => {
                api::log_line(args).map(|(level, text)| self.executor.journal.log(level, text))
            }
            Some(Function::Call) => self.command(args, true),
            Some(Function::Pcall) => self.command(args, false),
            Some(Function::SetResp) => self.set_protocol(args),
            Some(Function::SetRepl) => set_repl(args),
            Some(Function::AclCheck) => self.check(args),
            _ => Err(api::error(
                args.heap,
                "redis.register_function can only be called on FUNCTION LOAD command",
            )),
        }
    }
}

/// Checks that Lua values can be the arguments of a command. Returns the numbers among them as text, each
/// followed by a space.
fn format_numbers(args: &mut Args<'_>) -> Result<Vec<u8>, Error> {
    /// Enough for the numbers of most commands.
    const RESERVED_BYTES: usize = 64;
    if args.is_empty() {
        return Err(api::error(args.heap, "Please specify at least one argument for this redis lib call"));
    }

    let mut numbers = Vec::new();
    for at in 0..args.len() {
        match args.get(at) {
            Value::Text(_) => {}
            Value::Number(number) => {
                if numbers.is_empty() {
                    numbers.reserve(RESERVED_BYTES);
                }
                push_number(&mut numbers, number);
                numbers.push(b' ');
            }
            _ => {
                let message = "Lua redis lib command arguments must be strings or integers";
                return Err(api::error(args.heap, message));
            }
        }
    }
    Ok(numbers)
}

/// Borrows the arguments of a command: strings from the Lua heap, and numbers from the result of
/// [`format_numbers`].
fn words<'a>(args: &'a Args<'_>, numbers: &'a [u8]) -> Borrowed<'a> {
    let heap: &'a Heap = &*args.heap;
    let mut numbers = numbers.split(|byte| *byte == b' ');
    Borrowed::new((0..args.len()).map(|at| match args.get(at) {
        Value::Text(text) => heap.bytes(text),
        _ => numbers.next().unwrap_or_default(),
    }))
}

/// Appends a number as an argument of a command. It reads back as the same number.
fn push_number(out: &mut Vec<u8>, number: f64) {
    const WHOLE_MAX: f64 = 1e17;
    if number.trunc() == number && number.abs() < WHOLE_MAX {
        push_integer(out, number as i64);
    } else if number.is_nan() && number.is_sign_negative() {
        out.extend_from_slice(b"-nan");
    } else {
        out.extend_from_slice(double(number).as_bytes());
    }
}

fn set_repl(args: &mut Args<'_>) -> Result<(), Error> {
    if args.len() != 1 {
        return Err(api::error(args.heap, "redis.set_repl() requires two arguments."));
    }
    match args.number(0).unwrap_or(0.0).trunc() {
        0.0..=3.0 => Ok(()),
        _ => {
            let message = "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
            Err(api::error(args.heap, message))
        }
    }
}

impl Bridge<'_, '_> {
    fn set_protocol(&mut self, args: &mut Args<'_>) -> Result<(), Error> {
        if args.len() != 1 {
            return Err(api::error(args.heap, "redis.setresp() requires one argument."));
        }
        let protocol = match args.number(0).map(f64::trunc) {
            Ok(2.0) => Protocol::V2,
            Ok(3.0) => Protocol::V3,
            _ => return Err(api::error(args.heap, "RESP version must be 2 or 3.")),
        };
        self.context.protocol = protocol;
        Ok(())
    }

    fn check(&mut self, args: &mut Args<'_>) -> Result<(), Error> {
        let numbers = format_numbers(args)?;
        let words = words(args, &numbers);
        let catalog = self.executor.catalog;
        let spec = catalog.find(words[0]).and_then(|command| catalog.resolve_found(command, &words).ok());
        let is_allowed = spec.map(|spec| self.executor.site.allows(spec, &words));
        drop(words);
        let Some(is_allowed) = is_allowed else {
            return Err(api::error(args.heap, "Invalid command passed to redis.acl_check_cmd()"));
        };
        args.give(is_allowed);
        Ok(())
    }

    fn command(&mut self, args: &mut Args<'_>, throws: bool) -> Result<(), Error> {
        let result = format_numbers(args).and_then(|numbers| {
            self.executor.share_budget(args.heap);
            let words = words(args, &numbers);
            // Masters before Redis 5 replicate the script itself, not its effects.
            let is_master = self.executor.session.is_master;
            let timed = if is_master { absolute(&words, now_ms) } else { None };
            let result = match &timed {
                Some(timed) => self.run_within_budget(&borrowed(timed)),
                None => self.run_within_budget(&words),
            };
            drop(words);
            self.executor.share_budget(args.heap);

            match result {
                Ok(reply) => {
                    let protocol = self.context.protocol;
                    Ok(to_value(args.heap, reply, protocol))
                }
                // These errors end the script even under `pcall`.
                Err(fail)
                    if !fail.is_of_command() || is_master || self.executor.keys.budget().check().is_err() =>
                {
                    let line = fail.line().into_owned();
                    self.context.failure = Some(fail);
                    Err(Error::Stop(line.into_bytes()))
                }
                Err(fail) => {
                    let line = fail.line().into_owned();
                    self.executor.journal.error(&line);
                    Err(Error::Value(noted(args.heap, line.as_bytes())))
                }
            }
        });

        match result {
            Ok(value) => args.give(value),
            Err(Error::Value(error)) if !throws => args.give(error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Runs a command. Its reply goes to the script, so the client's output limits do not apply to it.
    fn run_within_budget(&mut self, args: &[&[u8]]) -> Answer<Reply> {
        let budget = self.executor.keys.budget();
        // A script can pass one string many times, and the command may copy each.
        let lens = args.iter().map(|arg| arg.len());
        if lens.clone().sum::<usize>() - lens.max().unwrap_or(0) > budget.room() {
            return Err(budget.refuse_memory("the arguments of a script's command"));
        }
        let before = budget.usage();
        let bound = budget.replace_output_bound(None);
        let result = self.run(args);
        let budget = self.executor.keys.budget();
        budget.release(before);
        if let Ok(Reply::Value(value)) = &result {
            budget.note_value(value.len());
        }
        budget.replace_output_bound(bound);
        self.executor.keys.charge_pending().and(result)
    }

    fn run(&mut self, args: &[&[u8]]) -> Answer<Reply> {
        let spec = self.admit(args)?;
        let executor = &mut *self.executor;
        let context = &mut *self.context;
        let flags = spec.flags;
        if flags.has(Flags::WRITE) && !std::mem::replace(&mut context.has_written, true) {
            executor.site.control().inspect(|control| control.has_written.store(true, Relaxed));
        }
        let caller = (executor.db, executor.session.protocol);
        executor.db = context.db;
        executor.session.protocol = context.protocol;
        executor.session.in_script = true;
        let result = executor.nested(spec, args, Origin::Script);
        context.db = executor.db;
        (executor.db, executor.session.protocol) = caller;
        executor.session.in_script = false;
        context.has_read |= flags.has(Flags::READ);
        result
    }

    /// Resolves a command, if the script may run it.
    fn admit(&mut self, args: &[&[u8]]) -> Answer<&'static Spec> {
        const UNKNOWN: Fail = Fail::of("ERR Unknown Redis command called from script");
        let catalog = self.executor.catalog;
        let command = catalog.find(args[0]).ok_or(UNKNOWN)?;
        let wrong = |_| Fail::of("ERR Wrong number of args calling Redis command from script");
        let spec = catalog.resolve_found(command, args).map_err(wrong)?;
        let is_unknown = args.len() > 1 && command.subcommands > 0 && !spec.is_subcommand;
        let checked = if is_unknown { Err(UNKNOWN) } else { self.check_command(spec, args) };
        checked.inspect_err(|_| self.executor.journal.rejected(spec)).map(|()| spec)
    }

    fn check_command(&mut self, spec: &Spec, args: &[&[u8]]) -> Answer<()> {
        let site = &mut self.executor.site;
        let context = &*self.context;
        let flags = spec.flags;
        if flags.has(Flags::NO_SCRIPT) && !site.scripts().may_run_all {
            return Err(Fail::of("ERR This Redis command is not allowed from script"));
        }

        if !site.allows(spec, args) {
            // Only the server can log the refusal.
            let Site::Server(server) = site else { return Err(site.need_server()) };
            return server.check_access(spec, args, Origin::Script).map_err(|fail| {
                let line = fail.line();
                Fail::text(format!("NOPERM ACL failure in script: {}", line.trim_prefix("NOPERM ")))
            });
        }

        if context.is_read_only && writes(spec) {
            return Err(Fail::of("ERR Write commands are not allowed from read-only scripts."));
        }
        if context.lacks_room && !context.has_written && flags.has(Flags::GROWS) {
            return Err(NO_ROOM);
        }

        match site {
            Site::Server(server) => server.check_role_in_script(spec, context.has_written),
            Site::Detached(detached) if detached.denies_writes && flags.has(Flags::WRITE) => {
                Err(site.need_server())
            }
            Site::Detached(_) => Ok(()),
        }
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn writes(spec: &Spec) -> bool {
    spec.flags.has(Flags::WRITE) || is_propagated_read(spec.name)
}

/// Builds an error table marked as already counted in the statistics.
fn noted(heap: &mut Heap, line: &[u8]) -> Value {
    let error = super::convert::tagged(heap, "err", line);
    if let Value::Table(table) = error {
        heap.set_field(table, "ignore_error_stats_update", Value::Bool(true));
    }
    error
}
