//! The way of a script to the server: it runs commands within the transaction that is under way.

use std::rc::Rc;
use std::time::Instant;

use nokv_lua::{Args, Error, Heap, Host, Value};

use super::api::{self, Function};
use super::convert::to_value;
use crate::commands::args::check_name;
use crate::commands::{Call, Entry, Flags};
use crate::fail::{Answer, Fail};
use crate::replication::effects;
use crate::replication::times::absolute;
use crate::resp::reply::{Protocol, Reply, push_integer};
use crate::server::access::is_told_to_others;
use crate::server::client::ClientRef;
use crate::server::exec::now_ms;
use crate::server::room::NO_ROOM;
use crate::server::tracking;

/// What a script has done and may do.
#[derive(Debug)]
pub struct Context {
    /// Who runs its commands: it has the caller's rights and a database of its own.
    pub client: ClientRef,
    /// It must not write.
    pub is_read_only: bool,
    /// It must not add data before it has written.
    pub lacks_room: bool,
    /// A command that reads has run.
    pub has_read: bool,
    /// A command that writes has run.
    pub has_written: bool,
    /// An error of the store, or a limit of the request: nothing of the script is to stay.
    pub failure: Option<Fail>,
}

/// A script that runs, as its functions see it.
pub struct Bridge<'b, 'c> {
    /// The command that runs the script.
    pub call: &'b mut Call<'c>,
    /// The script.
    pub context: &'b mut Context,
}

impl Host for Bridge<'_, '_> {
    fn call(&mut self, function: u32, args: &mut Args<'_>) -> Result<(), Error> {
        match Function::numbered(function) {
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

/// Arguments of a command as it takes them.
fn words(args: &mut Args<'_>) -> Result<Vec<Rc<[u8]>>, Error> {
    if args.is_empty() {
        return Err(api::error(args.heap, "Please specify at least one argument for this redis lib call"));
    }
    let mut words = Vec::with_capacity(args.len());
    for at in 0..args.len() {
        words.push(match args.get(at) {
            Value::Text(text) => args.heap.shared(text),
            Value::Number(number) => number_text(number).into(),
            _ => {
                let message = "Lua redis lib command arguments must be strings or integers";
                return Err(api::error(args.heap, message));
            }
        });
    }
    Ok(words)
}

/// A number with all of its digits.
fn number_text(number: f64) -> Vec<u8> {
    const WHOLE_MAX: f64 = 1e17;
    if number.trunc() == number && number.abs() < WHOLE_MAX {
        let mut text = Vec::new();
        push_integer(&mut text, number as i64);
        return text;
    }
    nokv_lua::number_text(number, 17).into_bytes()
}

fn set_repl(args: &mut Args<'_>) -> Result<(), Error> {
    if args.len() != 1 {
        return Err(api::error(args.heap, "redis.set_repl() requires two arguments."));
    }
    match args.integer(0) {
        Ok(0..=3) => Ok(()),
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
        let protocol = match args.number(0) {
            Ok(2.0) => Protocol::V2,
            Ok(3.0) => Protocol::V3,
            _ => return Err(api::error(args.heap, "RESP version must be 2 or 3.")),
        };
        self.context.client.borrow_mut().protocol = protocol;
        Ok(())
    }

    fn check(&mut self, args: &mut Args<'_>) -> Result<(), Error> {
        let words = words(args)?;
        let words: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
        let table = self.call.state.table;
        let entry = table.find(words[0]).and_then(|_| table.resolve(&words).ok());
        let Some(entry) = entry else {
            return Err(api::error(args.heap, "Invalid command passed to redis.acl_check_cmd()"));
        };
        let client = self.context.client.borrow();
        args.give(client.user.as_ref().is_none_or(|user| user.check(entry, &words).is_ok()));
        Ok(())
    }

    fn command(&mut self, args: &mut Args<'_>, throws: bool) -> Result<(), Error> {
        let result = words(args).and_then(|words| {
            let words: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
            // Masters before Redis 5 send the script, and not what it did.
            let is_master = self.call.client.borrow().is_master;
            let timed = if is_master { absolute(&words, now_ms) } else { None };
            let words = timed.as_ref().map_or(words, |timed| timed.iter().map(Vec::as_slice).collect());
            self.call.share_budget(args.heap);
            let result = self.run_within_budget(&words);
            self.call.share_budget(args.heap);
            match result {
                Ok(reply) => {
                    let protocol = self.context.client.borrow().protocol;
                    Ok(to_value(args.heap, reply, protocol))
                }
                Err(fail)
                    if !fail.is_of_command() || is_master || self.call.keys.budget().check().is_err() =>
                {
                    let line = fail.line().into_owned();
                    self.context.failure = Some(fail);
                    Err(Error::Stop(line.into_bytes()))
                }
                Err(fail) => {
                    let line = fail.line().into_owned();
                    self.call.state.note_error(&line);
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
        let budget = self.call.keys.budget();
        // A script can pass one string many times, and the command may copy each.
        let lens = args.iter().map(|arg| arg.len());
        if lens.clone().sum::<usize>() - lens.max().unwrap_or(0) > budget.room() {
            return Err(budget.refuse_memory("the arguments of a script's command"));
        }
        let (before, bound) = (budget.usage(), budget.replace_output_bound(None));
        let result = self.run(args);
        let budget = self.call.keys.budget();
        budget.release(before);
        if let Ok(Reply::Value(value)) = &result {
            budget.note_value(value.len());
        }
        budget.replace_output_bound(bound);
        self.call.keys.charge_pending().and(result)
    }

    fn run(&mut self, args: &[&[u8]]) -> Answer<Reply> {
        let entry = self.admit(args)?;
        let command = entry.command;
        let writes = command.flags.has(Flags::WRITE);
        self.context.has_written |= writes;
        let state = &mut *self.call.state;
        state.feed_monitors(&self.context.client, command, args);
        let db = self.context.client.borrow().db;
        let keys = command.keys.positions(args).unwrap_or_default();
        keys.iter().filter_map(|at| args.get(*at)).try_for_each(|key| check_name(key))?;
        let started = Instant::now();
        self.call.keys.starts(writes);
        let result = effects::run(&mut Call {
            args,
            command,
            db,
            keys: &mut *self.call.keys,
            state,
            client: &self.context.client,
            in_exec: true,
            ready: None,
        });
        let state = &mut *self.call.state;
        state.note_run(self.call.client, entry, args, started.elapsed(), result.is_err());
        // The caller may cache what it named, whichever of it the script read.
        if state.tracking.is_on()
            && command.flags.has(Flags::READ)
            && !std::mem::replace(&mut self.context.has_read, true)
        {
            let (caller, call) = (self.call.client.borrow(), &mut *self.call);
            tracking::note_keys(call.keys.effects(), &caller, call.command, call.args);
        }
        result
    }

    /// May it run?
    fn admit(&mut self, args: &[&[u8]]) -> Answer<&'static Entry> {
        let state = &mut *self.call.state;
        let command = state.table.find(args[0]);
        let command = command.ok_or(Fail::of("ERR Unknown Redis command called from script"))?;
        let wrong = |_| Fail::of("ERR Wrong number of args calling Redis command from script");
        let entry = state.table.resolve(args).map_err(wrong)?;
        let is_unknown = args.len() > 1 && !command.subcommands.is_empty() && entry.parent.is_none();
        let refusal = if is_unknown {
            Some(Fail::of("ERR Unknown Redis command called from script"))
        } else if entry.command.flags.has(Flags::NO_SCRIPT) && !state.scripts.may_run_all {
            Some(Fail::of("ERR This Redis command is not allowed from script"))
        } else if let Err(fail) = state.check_script_access(self.call.client, entry, args) {
            let line = fail.line();
            let reason = line.strip_prefix("NOPERM ").unwrap_or(&line);
            Some(Fail::text(format!("NOPERM ACL failure in script: {reason}")))
        } else if self.context.is_read_only && writes(entry) {
            Some(Fail::of("ERR Write commands are not allowed from read-only scripts."))
        } else if self.context.lacks_room
            && !self.context.has_written
            && entry.command.flags.has(Flags::GROWS)
        {
            Some(NO_ROOM)
        } else {
            let caller = self.call.client.borrow();
            state.check_role_in_script(&caller, entry.command, self.context.has_written).err()
        };
        match refusal {
            None => Ok(entry),
            Some(fail) => {
                state.note_rejected(entry);
                Err(fail)
            }
        }
    }
}

fn writes(entry: &Entry) -> bool {
    entry.command.flags.has(Flags::WRITE) || is_told_to_others(entry.command)
}

/// An error that was counted already.
fn noted(heap: &mut Heap, line: &[u8]) -> Value {
    let error = super::convert::tagged(heap, "err", line);
    if let Value::Table(table) = error {
        heap.set_field(table, "ignore_error_stats_update", Value::Bool(true));
    }
    error
}
