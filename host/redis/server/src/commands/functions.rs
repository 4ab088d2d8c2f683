//! FUNCTION, FCALL, FCALL_RO.

use super::adapter::run_by_executor;
use super::args::is;
use super::scripts::kill;
use super::{Answer, Call, Command, Fail, Flags, HELP, Keys, Reply};
use crate::glob::Matcher;
use crate::rdb;
use crate::scripts::libraries::{Library, is_name_taken, row_of};
use crate::scripts::run::busy_line;
use crate::store::backend::{Table, Unchanged};

const RUN: Flags = Flags::NO_SCRIPT.and(Flags::STALE).and(Flags::MOVABLE_KEYS).and(Flags::SCRIPT);
const FCALL: Command = Command {
    arity: -3,
    flags: RUN,
    keys: Keys::Stated { count: 2 },
    group: "scripting",
    since: "7.0.0",
    usage: "function numkeys [key [key ...]] [arg [arg ...]]",
    ..Command::NEW
};
const CHANGES: Flags = Flags::NO_SCRIPT.and(Flags::WRITE);
const SHOWS: Flags = Flags::NO_SCRIPT.and(Flags::KEYLESS).and(Flags::READS_SHARED);
const FUNCTION: Command =
    Command { group: "scripting", flags: Flags::NO_SCRIPT, since: "7.0.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "fcall",
        handler: run_by_executor,
        summary: "Runs a Lua function of a loaded library atomically.",
        ..FCALL
    },
    Command {
        name: "fcall_ro",
        flags: RUN.and(Flags::READ),
        handler: run_by_executor,
        summary: "Like FCALL, for functions that do not write.",
        ..FCALL
    },
    Command {
        name: "function",
        arity: -2,
        flags: FUNCTION.flags.and(Flags::KEYLESS),
        summary: "Groups the subcommands that manage Lua function libraries.",
        subcommands: &[
            Command {
                name: "delete",
                arity: 3,
                flags: CHANGES,
                handler: delete,
                summary: "Unloads one library.",
                usage: "library-name",
                ..FUNCTION
            },
            Command {
                name: "dump",
                arity: 2,
                flags: SHOWS,
                handler: |call| {
                    let libraries = call.state.scripts.libraries.all().values();
                    Ok(Reply::Bulk(rdb::functions::write(libraries.map(|library| &library.code[..]))))
                },
                summary: "Encodes every library as a payload for FUNCTION RESTORE.",
                ..FUNCTION
            },
            Command {
                name: "flush",
                arity: -2,
                flags: CHANGES,
                handler: flush,
                summary: "Unloads every library.",
                usage: "[ASYNC | SYNC]",
                ..FUNCTION
            },
            HELP,
            Command {
                name: "kill",
                arity: 2,
                flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY).and(Flags::KEYLESS),
                handler: |call| kill(call, true),
                summary: "Stops slow functions that have not written yet.",
                ..FUNCTION
            },
            Command {
                name: "list",
                arity: -2,
                flags: SHOWS,
                handler: list,
                summary: "Describes the loaded libraries, optionally with their source.",
                usage: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
                ..FUNCTION
            },
            Command {
                name: "load",
                arity: -3,
                flags: CHANGES.and(Flags::GROWS),
                handler: load,
                summary: "Compiles and stores a Lua library, and registers its functions.",
                usage: "[REPLACE] function-code",
                ..FUNCTION
            },
            Command {
                name: "restore",
                arity: -3,
                flags: CHANGES.and(Flags::GROWS),
                handler: restore,
                summary: "Loads the libraries of a FUNCTION DUMP payload.",
                usage: "serialized-value [FLUSH | APPEND | REPLACE]",
                ..FUNCTION
            },
            Command {
                name: "stats",
                arity: 2,
                flags: Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY).and(Flags::KEYLESS),
                handler: stats,
                summary: "Shows any slow running function, and counts libraries and functions.",
                ..FUNCTION
            },
        ],
        ..FUNCTION
    },
];

/// Prepares a change of libraries on a cluster: reads what other servers have stored, and makes this
/// transaction conflict with their next change.
fn refresh(call: &mut Call<'_>) -> Answer<()> {
    /// A sentinel row that is never stored. Every library change deletes it, so concurrent changes conflict.
    const GUARD: &[u8] = b"libraries";
    let is_standalone = call.state.is_standalone();
    let libraries = &mut call.state.scripts.libraries;
    let txn = call.keys.txn();
    if is_standalone || libraries.is_changed {
        return Ok(());
    }
    txn.require(Unchanged { table: Table::System, key: GUARD.to_vec(), since: txn.since() });
    txn.delete(Table::System, GUARD);
    libraries.restore(txn.backend().as_ref())?;
    // The snapshot may be older than the cached libraries, so mark the cache for reloading even if the
    // command fails.
    libraries.is_changed = true;
    Ok(())
}

/// Stores or deletes a library's row, and marks the command for replication.
fn store(call: &mut Call<'_>, name: &str, code: Option<Vec<u8>>) {
    match code {
        Some(code) => call.keys.txn().set(Table::System, &row_of(name), code),
        None => call.keys.txn().delete(Table::System, &row_of(name)),
    }
    call.keys.effects().stream.writes += 1;
}

fn load(call: &mut Call<'_>) -> Answer<Reply> {
    let Some((code, options)) = call.args[2..].split_last() else { return Err(Fail::SYNTAX) };
    if let Some(unknown) = options.iter().find(|option| !is(option, "replace")) {
        return Err(Fail::text(format!("ERR Unknown option given: {}", String::from_utf8_lossy(unknown))));
    }
    refresh(call)?;
    if !call.client.borrow().replication.is_master {
        call.state.scripts.libraries.admit(code)?;
    }
    let name = call.state.scripts.libraries.load(code, !options.is_empty())?;
    store(call, &name, Some(code.to_vec()));
    Ok(Reply::bulk(name))
}

fn delete(call: &mut Call<'_>) -> Answer<Reply> {
    let name = String::from_utf8_lossy(call.args[2]).into_owned();
    refresh(call)?;
    if !call.state.scripts.libraries.delete(&name) {
        return Err(Fail::of("ERR Library not found"));
    }
    store(call, &name, None);
    Ok(Reply::Ok)
}

fn wrong_arguments(call: &Call<'_>) -> Fail {
    let name = String::from_utf8_lossy(call.args[1]).into_owned();
    Fail::text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name:.128}'. Try FUNCTION HELP."
    ))
}

fn remove_all(call: &mut Call<'_>) {
    for name in call.state.scripts.libraries.flush() {
        store(call, &name, None);
    }
}

fn flush(call: &mut Call<'_>) -> Answer<Reply> {
    match &call.args[2..] {
        [] => {}
        [how] if is(how, "async") || is(how, "sync") => {}
        [_] => return Err(Fail::of("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => return Err(wrong_arguments(call)),
    }
    refresh(call)?;
    remove_all(call);
    Ok(Reply::Ok)
}

fn restore(call: &mut Call<'_>) -> Answer<Reply> {
    let how = match &call.args[3..] {
        [] => "append",
        [how] => match ["append", "flush", "replace"].into_iter().find(|known| is(how, known)) {
            Some(how) => how,
            None => {
                return Err(Fail::of(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
        },
        _ => return Err(wrong_arguments(call)),
    };

    let codes = rdb::functions::read(call.args[2])?;
    refresh(call)?;

    // ORDER: load all libraries before storing any. `EXEC` commits the writes of a command that failed.
    let libraries = &mut call.state.scripts.libraries;
    let before = libraries.texts();
    let was_changed = libraries.is_changed;
    let removed = if how == "flush" { libraries.flush() } else { Vec::new() };
    let load = |code: &Vec<u8>| {
        if !call.client.borrow().replication.is_master {
            libraries.admit(code)?;
        }
        libraries.load(code, how == "replace")
    };
    let names: Answer<Vec<String>> = codes.iter().map(load).collect();
    let names = names.map_err(|fail| {
        libraries.replace_all(&before);
        libraries.is_changed = was_changed;
        // Redis omits the quotes in this message.
        if is_name_taken(&fail) { Fail::text(fail.line().replace('\'', "")) } else { fail }
    })?;

    for name in removed {
        store(call, &name, None);
    }
    for (name, code) in names.into_iter().zip(codes) {
        store(call, &name, Some(code));
    }
    Ok(Reply::Ok)
}

fn list(call: &mut Call<'_>) -> Answer<Reply> {
    let mut pattern = None;
    let mut has_code = false;
    let mut options = call.args[2..].iter();
    while let Some(option) = options.next() {
        if is(option, "withcode") && !has_code {
            has_code = true;
        } else if is(option, "libraryname") && pattern.is_none() {
            pattern = Some(*options.next().ok_or(Fail::of("ERR library name argument was not given"))?);
        } else {
            return Err(Fail::text(format!("ERR Unknown argument {}", String::from_utf8_lossy(option))));
        }
    }
    let mut matcher = Matcher::new();
    let mut found = Vec::new();
    for (name, library) in call.state.scripts.libraries.all() {
        if pattern.map_or(Ok(true), |pattern| matcher.matches(pattern, name.as_bytes(), true))? {
            found.push(call.keys.budget().reply(describe(name, library, has_code))?);
        }
    }
    Ok(Reply::Array(found))
}

fn describe(name: &str, library: &Library, has_code: bool) -> Reply {
    let functions = library.functions.values().map(|function| {
        let flags = function.flags.names().map(|flag| Reply::Status(flag.into())).collect();
        Reply::Map(vec![
            (Reply::Text("name"), Reply::bulk(&function.name)),
            (Reply::Text("description"), Reply::bulk_or_nil(function.description.clone())),
            (Reply::Text("flags"), Reply::Set(flags)),
        ])
    });
    let mut pairs = vec![
        (Reply::Text("library_name"), Reply::bulk(name)),
        (Reply::Text("engine"), Reply::Text("LUA")),
        (Reply::Text("functions"), Reply::Array(functions.collect())),
    ];
    if has_code {
        pairs.push((Reply::Text("library_code"), Reply::bulk(&library.code)));
    }
    Reply::Map(pairs)
}

fn stats(call: &mut Call<'_>) -> Answer<Reply> {
    let scripts = &call.state.scripts;
    let running = match call.state.slow_script() {
        None => Reply::Nil,
        Some((_, false, _)) => return Err(Fail::of(busy_line(false))),
        Some((name, true, started)) => {
            let controls = call.state.scheduler.iter().flat_map(|scheduler| scheduler.slow_scripts());
            let of_worker = controls.map(|control| control.command.lock().clone()).next();
            let args =
                call.state.busy.as_ref().map(|busy| busy.args.clone()).or(of_worker).unwrap_or_default();
            Reply::Map(vec![
                (Reply::Text("name"), Reply::bulk(name)),
                (Reply::Text("command"), Reply::Array(args.into_iter().map(Reply::Bulk).collect())),
                (Reply::Text("duration_ms"), Reply::count(started.elapsed().as_millis())),
            ])
        }
    };

    let libraries = &scripts.libraries;
    let engine = Reply::Map(vec![
        (Reply::Text("libraries_count"), Reply::count(libraries.all().len())),
        (Reply::Text("functions_count"), Reply::count(libraries.functions())),
    ]);
    Ok(Reply::Map(vec![
        (Reply::Text("running_script"), running),
        (Reply::Text("engines"), Reply::Map(vec![(Reply::Text("LUA"), engine)])),
    ]))
}

#[cfg(test)]
mod tests {
    use crate::rdb;
    use crate::scripts::libraries::stored_texts;
    use crate::testing::{Bench, replies};

    #[test]
    fn a_failed_restore_in_a_transaction_changes_no_library() {
        let [old, new] = ["old", "new"].map(|name| {
            format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)")
        });
        let payload = rdb::functions::write([new.as_bytes(), b"#!lua name=empty\n"].into_iter());
        for how in ["FLUSH", "APPEND", "REPLACE"] {
            let mut bench = Bench::new();
            let client = bench.client.clone();
            assert_eq!(bench.run("MULTI"), "+OK");
            bench.server.request(&client, &[b"FUNCTION", b"LOAD", old.as_bytes()]);
            bench.server.request(&client, &[b"FUNCTION", b"RESTORE", &payload, how.as_bytes()]);
            assert_eq!(replies(&client), "+QUEUED +QUEUED");
            assert_eq!(bench.run("EXEC"), "[old -ERR No functions registered]", "{how}");
            assert_eq!(bench.run("FCALL old 0"), ":1", "{how}");
            assert_eq!(bench.run("FCALL new 0"), "-ERR Function not found", "{how}");
            let stored = stored_texts(bench.server.keys.txn().backend().as_ref()).expect("the libraries");
            assert!(stored.iter().map(|text| &text[..]).eq([old.as_bytes()]), "{how}");
        }
    }
}
