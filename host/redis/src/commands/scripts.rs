//! EVAL, EVALSHA and their relatives, SCRIPT.

use super::args::{is, parse_integer};
use super::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply};
use crate::scripts::Request;

const RUN: Flags = Flags::NO_SCRIPT.and(Flags::STALE).and(Flags::MOVABLE_KEYS).and(Flags::SCRIPT);
const EVAL: Command = Command {
    arity: -3,
    flags: RUN,
    keys: Keys::Stated { count: 2 },
    group: "scripting",
    since: "2.6.0",
    usage: "script numkeys [key [key ...]] [arg [arg ...]]",
    ..Command::NEW
};
const SCRIPT: Command =
    Command { group: "scripting", flags: Flags::NO_SCRIPT, since: "2.6.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "eval",
        handler: |call| eval(call, false),
        summary: "Executes a server-side Lua script.",
        ..EVAL
    },
    Command {
        name: "eval_ro",
        flags: RUN.and(Flags::READ),
        handler: |call| eval(call, true),
        since: "7.0.0",
        summary: "Executes a read-only server-side Lua script.",
        ..EVAL
    },
    Command {
        name: "evalsha",
        handler: |call| evalsha(call, false),
        summary: "Executes a server-side Lua script by SHA1 digest.",
        usage: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        ..EVAL
    },
    Command {
        name: "evalsha_ro",
        flags: RUN.and(Flags::READ),
        handler: |call| evalsha(call, true),
        since: "7.0.0",
        summary: "Executes a read-only server-side Lua script by SHA1 digest.",
        usage: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        ..EVAL
    },
    Command {
        name: "script",
        arity: -2,
        flags: SCRIPT.flags.and(Flags::KEYLESS),
        summary: "A container for Lua scripts management commands.",
        subcommands: &[
            Command {
                name: "debug",
                arity: 3,
                flags: SCRIPT.flags.and(Flags::KEYLESS),
                handler: debug,
                since: "3.2.0",
                summary: "Sets the debug mode of server-side Lua scripts.",
                usage: "<YES | SYNC | NO>",
                ..SCRIPT
            },
            Command {
                name: "exists",
                arity: -3,
                flags: SCRIPT.flags.and(Flags::KEYLESS),
                handler: exists,
                summary: "Determines whether server-side Lua scripts exist in the script cache.",
                usage: "sha1 [sha1 ...]",
                ..SCRIPT
            },
            Command {
                name: "flush",
                arity: -2,
                flags: SCRIPT.flags.and(Flags::KEYLESS),
                handler: flush,
                summary: "Removes all server-side Lua scripts from the script cache.",
                usage: "[ASYNC | SYNC]",
                ..SCRIPT
            },
            HELP,
            Command {
                name: "kill",
                arity: 2,
                flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY).and(Flags::KEYLESS),
                handler: |call| kill(call, false),
                summary: "Terminates a server-side Lua script during execution.",
                ..SCRIPT
            },
            Command {
                name: "load",
                arity: 3,
                flags: Flags::NO_SCRIPT.and(Flags::STALE).and(Flags::KEYLESS),
                handler: |call| {
                    let name = call.state.scripts.load(call.args[2])?;
                    Ok(Reply::bulk(name))
                },
                summary: "Loads a server-side Lua script to the script cache.",
                usage: "script",
                ..SCRIPT
            },
        ],
        ..SCRIPT
    },
];

/// Keys and other arguments behind their count.
pub(super) fn lists<'a, 'c>(args: &'a [&'c [u8]]) -> Answer<[&'a [&'c [u8]]; 2]> {
    let count = parse_integer(args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    if count < 0 {
        return Err(Fail::of("ERR Number of keys can't be negative"));
    }
    let given = usize::try_from(count).ok().and_then(|count| args[3..].split_at_checked(count));
    let (keys, others) = given.ok_or(Fail::of("ERR Number of keys can't be greater than number of args"))?;
    Ok([keys, others])
}

fn eval(call: &mut Call<'_>, is_read_only: bool) -> Answer<Reply> {
    if let Some(run) = call.state.scripts.paused.take() {
        return call.run_script(run);
    }
    let lists = lists(call.args)?;
    let name = call.state.scripts.load(call.args[1])?;
    run(call, &name, lists, is_read_only)
}

fn evalsha(call: &mut Call<'_>, is_read_only: bool) -> Answer<Reply> {
    if let Some(run) = call.state.scripts.paused.take() {
        return call.run_script(run);
    }
    let name = call.args[1];
    if call.state.scripts.find(name).is_none() {
        return Err(Fail::of("NOSCRIPT No matching script. Please use EVAL."));
    }
    run(call, name, lists(call.args)?, is_read_only)
}

fn run(call: &mut Call<'_>, name: &[u8], lists: [&[&[u8]]; 2], is_read_only: bool) -> Answer<Reply> {
    let Some((function, flags)) = call.state.scripts.find(name) else {
        return Err(Fail::of("NOSCRIPT No matching script. Please use EVAL."));
    };
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    call.begin_script(Request { function, flags, name, is_function: false, is_read_only, lists })
}

fn exists(call: &mut Call<'_>) -> Answer<Reply> {
    let names = call.args[2..].iter();
    Ok(Reply::Array(names.map(|name| Reply::flag(call.state.scripts.find(name).is_some())).collect()))
}

fn flush(call: &mut Call<'_>) -> Answer<Reply> {
    match &call.args[2..] {
        [] => {}
        [how] if is(how, "async") || is(how, "sync") => {}
        _ => return Err(Fail::of("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    call.state.scripts.flush();
    Ok(Reply::Ok)
}

fn debug(call: &mut Call<'_>) -> Answer<Reply> {
    match call.args[2] {
        no if is(no, "no") => Ok(Reply::Ok),
        yes if is(yes, "yes") || is(yes, "sync") => {
            Err(Fail::of("ERR this server has no debugger for scripts"))
        }
        _ => Err(Fail::of("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

/// Ends the script that takes long, if it has not written.
pub(super) fn kill(call: &mut Call<'_>, is_function: bool) -> Answer<Reply> {
    let Some(run) = &mut call.state.scripts.paused else {
        return Err(Fail::of("NOTBUSY No scripts in execution right now."));
    };
    if run.context.has_written {
        return Err(Fail::of(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the \
             script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
        ));
    }
    if run.is_function != is_function {
        return Err(Fail::of(run.busy()));
    }
    run.is_killed = true;
    Ok(Reply::Ok)
}
