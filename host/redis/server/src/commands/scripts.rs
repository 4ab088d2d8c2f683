//! EVAL, EVALSHA and their relatives, SCRIPT.

use std::sync::atomic::Ordering::Relaxed;

use super::adapter::run_by_executor;
use super::args::is;
use super::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply};
use crate::scripts::run::busy_line;
use crate::server::remote::Change;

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
        handler: run_by_executor,
        summary: "Runs Lua source atomically with the given keys and arguments.",
        ..EVAL
    },
    Command {
        name: "eval_ro",
        flags: RUN.and(Flags::READ),
        handler: run_by_executor,
        since: "7.0.0",
        summary: "Like EVAL, but the script may not write.",
        ..EVAL
    },
    Command {
        name: "evalsha",
        handler: run_by_executor,
        summary: "Like EVAL, for a cached script named by its SHA-1.",
        usage: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        ..EVAL
    },
    Command {
        name: "evalsha_ro",
        flags: RUN.and(Flags::READ),
        handler: run_by_executor,
        since: "7.0.0",
        summary: "Like EVALSHA, but the script may not write.",
        usage: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
        ..EVAL
    },
    Command {
        name: "script",
        arity: -2,
        flags: SCRIPT.flags.and(Flags::KEYLESS),
        summary: "Groups the subcommands that manage cached and running scripts.",
        subcommands: &[
            Command {
                name: "debug",
                arity: 3,
                flags: SCRIPT.flags.and(Flags::KEYLESS),
                handler: debug,
                since: "3.2.0",
                summary: "Accepts only NO, because there is no script debugger.",
                usage: "<YES | SYNC | NO>",
                ..SCRIPT
            },
            Command {
                name: "exists",
                arity: -3,
                flags: SCRIPT.flags.and(Flags::KEYLESS).and(Flags::READS_SHARED),
                handler: exists,
                summary: "Tests, for each SHA-1, whether its script is cached.",
                usage: "sha1 [sha1 ...]",
                ..SCRIPT
            },
            Command {
                name: "flush",
                arity: -2,
                flags: SCRIPT.flags.and(Flags::KEYLESS).and(Flags::CHANGES_SHARED),
                handler: flush,
                summary: "Forgets every cached script.",
                usage: "[ASYNC | SYNC]",
                ..SCRIPT
            },
            HELP,
            Command {
                name: "kill",
                arity: 2,
                flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY).and(Flags::KEYLESS),
                handler: |call| kill(call, false),
                summary: "Stops slow scripts that have not written yet.",
                ..SCRIPT
            },
            Command {
                name: "load",
                arity: 3,
                flags: Flags::NO_SCRIPT.and(Flags::STALE).and(Flags::KEYLESS).and(Flags::CHANGES_SHARED),
                handler: load,
                summary: "Compiles and caches a script, and returns its SHA-1.",
                usage: "script",
                ..SCRIPT
            },
        ],
        ..SCRIPT
    },
];

fn exists(call: &mut Call<'_>) -> Answer<Reply> {
    let names = call.args[2..].iter();
    Ok(Reply::Array(names.map(|name| Reply::flag(call.state.scripts.find(name).is_some())).collect()))
}

fn load(call: &mut Call<'_>) -> Answer<Reply> {
    let text = call.args[2];
    if !call.state.is_gateway() {
        return call.state.scripts.load(text).map(Reply::bulk);
    }
    let name = call.state.scripts.cache.stage_load(text)?;
    call.change(Change::PutScript(text))?;
    Ok(Reply::bulk(name))
}

fn flush(call: &mut Call<'_>) -> Answer<Reply> {
    match &call.args[2..] {
        [] => {}
        [how] if is(how, "async") || is(how, "sync") => {}
        _ => return Err(Fail::of("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    call.change(Change::FlushScripts)?;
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

/// Ends the slow scripts that have not written.
pub(super) fn kill(call: &mut Call<'_>, is_function: bool) -> Answer<Reply> {
    let may_kill = |has_written: bool, of_function: bool| match (has_written, of_function == is_function) {
        (true, _) => Err(Fail::of(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the \
             script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
        )),
        (false, false) => Err(Fail::of(busy_line(of_function))),
        (false, true) => Ok(Reply::Ok),
    };
    if let Some(run) = &mut call.state.scripts.paused {
        return may_kill(run.context.has_written, run.is_function).inspect(|_| run.is_killed = true);
    }
    let mut answer = Err(Fail::of("NOTBUSY No scripts in execution right now."));
    for control in call.state.scheduler.iter().flat_map(|scheduler| scheduler.slow_scripts()) {
        let Some((_, of_function, _)) = *control.slow.lock() else { continue };
        let killed = may_kill(control.has_written.load(Relaxed), of_function);
        control.is_killed.store(killed.is_ok(), Relaxed);
        answer = answer.or(killed);
    }
    answer
}
