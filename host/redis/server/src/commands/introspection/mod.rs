//! `COMMAND`: introspection of the command table.

use super::args::is;
use super::key_access::{self, Access};
use super::{Answer, Call, Command, Entry, Fail, Flags, HELP, Keys, Reply, Table};
use super::{tips, usage};
use crate::acl::categories::Categories;
use crate::glob::Matcher;

const FLAGS: Flags = Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS);
const SUB: Command = Command { group: "server", flags: FLAGS, since: "2.8.13", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "command",
    flags: FLAGS,
    handler: |call| match call.args.len() {
        1 => Ok(Reply::Array(tops(call.state.table).map(|entry| info(call.state.table, entry)).collect())),
        _ => super::unknown_subcommand(call),
    },
    group: "server",
    since: "2.8.13",
    summary: "Describes every entry of the command table.",
    subcommands: &[
        Command {
            name: "count",
            arity: 2,
            handler: |call| Ok(Reply::count(tops(call.state.table).count())),
            summary: "Reports how many commands this server has.",
            ..SUB
        },
        Command {
            name: "docs",
            arity: -2,
            handler: docs,
            since: "7.0.0",
            summary: "Shows the summary and other documentation of commands.",
            usage: "[command-name [command-name ...]]",
            ..SUB
        },
        Command {
            name: "getkeys",
            arity: -3,
            handler: |call| {
                let keys = keys_of(call.state.table, &call.args[2..])?;
                Ok(Reply::Array(keys.into_iter().map(|(key, _)| Reply::bulk(key)).collect()))
            },
            summary: "Picks out the arguments of a command line that are keys.",
            usage: "command [arg [arg ...]]",
            ..SUB
        },
        Command {
            name: "getkeysandflags",
            arity: -3,
            handler: |call| {
                let pair = |(key, access): (&[u8], Access)| {
                    Reply::Array(vec![Reply::bulk(key), Reply::Set(words(access.iter().copied()))])
                };
                Ok(Reply::Array(keys_of(call.state.table, &call.args[2..])?.into_iter().map(pair).collect()))
            },
            since: "7.0.0",
            summary: "Like COMMAND GETKEYS, with how each key is accessed.",
            usage: "command [arg [arg ...]]",
            ..SUB
        },
        Command {
            name: "info",
            arity: -2,
            handler: infos,
            summary: "Shows the arity, flags and key positions of commands.",
            usage: "[command-name [command-name ...]]",
            ..SUB
        },
        Command {
            name: "list",
            arity: -2,
            handler: list,
            since: "7.0.0",
            summary: "Names the commands, with an optional filter.",
            usage: "[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

fn tops(table: &'static Table) -> impl Iterator<Item = &'static Entry> {
    table.listed().filter(|entry| entry.parent.is_none())
}

fn named(table: &'static Table, name: &[u8]) -> Option<&'static Entry> {
    table.listed().find(|entry| entry.full.as_bytes().eq_ignore_ascii_case(name))
}

fn infos(call: &mut Call<'_>) -> Answer<Reply> {
    let table = call.state.table;
    let replies = match &call.args[2..] {
        [] => tops(table).map(|entry| info(table, entry)).collect(),
        names => {
            let each = names
                .iter()
                .map(|name| named(table, name).map_or(Reply::NilArray, |entry| info(table, entry)));
            each.map(|info| call.keys.budget().reply(info)).collect::<Answer<_>>()?
        }
    };
    Ok(Reply::Array(replies))
}

fn words<'a>(words: impl IntoIterator<Item = impl Into<std::borrow::Cow<'static, str>>> + 'a) -> Vec<Reply> {
    words.into_iter().map(|word| Reply::Status(word.into())).collect()
}

fn info(table: &'static Table, entry: &'static Entry) -> Reply {
    let command = entry.command;
    let (first, last, step) = match listed_keys(command) {
        Keys::None | Keys::Range { last: 0, .. } => (0, 0, 0),
        Keys::Range { first, last, step } => (first, last, step),
        Keys::FirstAndStore | Keys::FirstAndStores(_) => (1, 1, 1),
        Keys::Migrated => (3, 3, 1),
        Keys::Counted { before: 0, .. } | Keys::Stated { .. } | Keys::Streams => (0, 0, 0),
        Keys::Counted { before, .. } => (before as i32, before as i32, 1),
    };

    let mut flags = command.flags;
    if matches!(command.keys, Keys::Counted { .. }) {
        flags = flags.and(Flags::MOVABLE_KEYS);
    }
    let flags =
        flags.names().chain(matches!(command.keys, Keys::Stated { .. }).then_some("no_mandatory_keys"));

    // A container only runs its subcommands, which have their own categories.
    let is_container = command.arity == -2 && !command.subcommands.is_empty() && command.name != "debug";
    let categories = entry.categories.names().filter(|name| !is_container || *name == "slow");
    let subs = table.listed().filter(|sub| sub.parent.is_some_and(|parent| parent.name == entry.full));

    Reply::Array(vec![
        Reply::bulk(&entry.full),
        Reply::Int(i64::from(command.arity)),
        Reply::Set(words(flags)),
        Reply::Int(i64::from(first)),
        Reply::Int(i64::from(last)),
        Reply::Int(i64::from(step)),
        Reply::Set(words(categories.map(|name| format!("@{name}")))),
        Reply::Set(tips::of(&entry.full).iter().map(|tip| Reply::Text(tip)).collect()),
        Reply::Set(key_specs(entry)),
        Reply::Array(subs.map(|sub| info(table, sub)).collect()),
    ])
}

/// The keys of a command, or the shard channels, by which cluster clients route it as if they were keys.
fn listed_keys(command: &Command) -> Keys {
    match command.name {
        "spublish" => Keys::ONE,
        "ssubscribe" | "sunsubscribe" => Keys::ALL,
        _ => command.keys,
    }
}

fn key_specs(entry: &Entry) -> Vec<Reply> {
    let (first, others): (Access, Access) = match entry.command.keys {
        Keys::None => (&["not_key"], &["not_key"]),
        _ => key_access::of(&entry.full, entry.command.flags),
    };

    let number = |name: &'static str, value: i32| (Reply::Text(name), Reply::Int(i64::from(value)));
    let range = |access: Access, from: i32, last: i32, step: i32| {
        let last = if last < 0 { last } else { last - from };
        let find = vec![number("lastkey", last), number("keystep", step), number("limit", 0)];
        spec(entry.command, access, at(i64::from(from)), ("range", find))
    };
    let after = |access: Access, (word, from): (&'static str, i32), last: i32, limit: i32| {
        let begin = vec![(Reply::Text("keyword"), Reply::Text(word)), number("startfrom", from)];
        let find = vec![number("lastkey", last), number("keystep", 1), number("limit", limit)];
        spec(entry.command, access, ("keyword", begin), ("range", find))
    };
    let unknown =
        |access: Access| spec(entry.command, access, ("unknown", Vec::new()), ("unknown", Vec::new()));

    match listed_keys(entry.command) {
        Keys::None => Vec::new(),
        Keys::Range { first: from, last: 0, step } => {
            let find = vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", step)];
            vec![spec(entry.command, first, at(i64::from(from) - 1), ("keynum", find))]
        }
        // The patterns of BY and GET name further keys.
        Keys::Range { .. } if entry.full == "sort_ro" => vec![range(first, 1, 1, 1), unknown(first)],
        Keys::Range { first: from, last, step } if first != others => {
            vec![range(first, from, from, 1), range(others, from + step, last, step)]
        }
        Keys::Range { first: from, last, step } => vec![range(first, from, last, step)],
        Keys::FirstAndStore => vec![range(first, 1, 1, 1), unknown(first), unknown(others)],
        Keys::FirstAndStores(from) => {
            let store = |word| after(others, (word, from as i32), 0, 0);
            vec![range(first, 1, 1, 1), store("STORE"), store("STOREDIST")]
        }
        Keys::Migrated => {
            vec![range(first, 3, 3, 1), after(&["RW", "access", "delete", "incomplete"], ("KEYS", -2), -1, 0)]
        }
        Keys::Streams => {
            vec![after(first, ("STREAMS", if entry.command.name == "xreadgroup" { 4 } else { 1 }), -1, 2)]
        }
        Keys::Stated { count } => {
            let find = vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", 1)];
            vec![spec(entry.command, others, at(count as i64), ("keynum", find))]
        }
        Keys::Counted { before, count } => {
            let mut specs = Vec::new();
            if before != 0 {
                specs.push(range(first, before as i32, before as i32, 1));
            }
            let find = vec![number("keynumidx", 0), number("firstkey", 1), number("keystep", 1)];
            specs.push(spec(entry.command, others, at(count as i64), ("keynum", find)));
            specs
        }
    }
}

/// The type and fields of one part of a key specification.
type Part = (&'static str, Vec<(Reply, Reply)>);

fn at(index: i64) -> Part {
    ("index", vec![(Reply::Text("index"), Reply::Int(index))])
}

fn spec(command: &Command, access: Access, begin: Part, find: Part) -> Reply {
    let part = |(kind, spec): Part| {
        Reply::Map(vec![(Reply::Text("type"), Reply::Text(kind)), (Reply::Text("spec"), Reply::Map(spec))])
    };
    // These are the maximum access flags; a call's options may need fewer.
    let flags = access.iter().copied().chain(key_access::is_variable(command).then_some("variable_flags"));
    Reply::Map(vec![
        (Reply::Text("flags"), Reply::Set(words(flags))),
        (Reply::Text("begin_search"), part(begin)),
        (Reply::Text("find_keys"), part(find)),
    ])
}

fn keys_of<'a>(table: &'static Table, args: &[&'a [u8]]) -> Answer<Vec<(&'a [u8], Access)>> {
    let name = args.first().copied().unwrap_or_default();
    if table.find(name).is_none() {
        return Err(Fail::of("ERR Invalid command specified"));
    }
    let wrong = |_| Fail::of("ERR Invalid number of arguments specified for command");
    let entry = table.resolve(args).map_err(wrong)?;
    if matches!(entry.command.keys, Keys::None) {
        return Err(Fail::of("ERR The command has no key arguments"));
    }
    let keys =
        key_access::keys(entry, args).ok_or(Fail::of("ERR Invalid arguments specified for command"))?;
    Ok(keys.into_iter().filter_map(|(at, access)| Some((args.get(at).copied()?, access))).collect())
}

fn list(call: &mut Call<'_>) -> Answer<Reply> {
    let all = call.state.table.listed();
    let names: Vec<&Entry> = match &call.args[2..] {
        [] => all.collect(),
        [by, kind, name] if is(by, "filterby") => match kind.to_ascii_lowercase().as_slice() {
            b"module" => Vec::new(),
            b"aclcat" => match Categories::named(&String::from_utf8_lossy(name)) {
                Some(category) => all.filter(|entry| entry.categories.meets(category)).collect(),
                None => Vec::new(),
            },
            b"pattern" => {
                let mut matcher = Matcher::new();
                let mut found = Vec::new();
                for entry in all {
                    if matcher.matches(name, entry.full.as_bytes(), true)? {
                        found.push(entry);
                    }
                }
                found
            }
            _ => return Err(Fail::SYNTAX),
        },
        _ => return Err(Fail::SYNTAX),
    };

    Ok(Reply::Array(names.into_iter().map(|entry| Reply::bulk(&entry.full)).collect()))
}

fn docs(call: &mut Call<'_>) -> Answer<Reply> {
    let table = call.state.table;
    let found: Vec<&'static Entry> = match &call.args[2..] {
        [] => tops(table).collect(),
        names => names.iter().filter_map(|name| named(table, name)).collect(),
    };
    let pairs = found
        .into_iter()
        .map(|entry| Ok((Reply::bulk(&entry.full), call.keys.budget().reply(doc(table, entry))?)));
    pairs.collect::<Answer<_>>().map(Reply::Map)
}

fn doc(table: &'static Table, entry: &'static Entry) -> Reply {
    let command = entry.command;
    let mut pairs = vec![
        (Reply::Text("summary"), Reply::Text(command.summary)),
        (Reply::Text("since"), Reply::Text(command.since)),
        (Reply::Text("group"), Reply::Text(command.group)),
    ];
    let arguments = usage::parse(command.usage);
    if !arguments.is_empty() {
        let mut key_at = 0;
        let arguments = arguments.iter().map(|argument| argument.to_reply(&mut key_at)).collect();
        pairs.push((Reply::Text("arguments"), Reply::Array(arguments)));
    }
    let subs: Vec<_> = table
        .listed()
        .filter(|sub| sub.parent.is_some_and(|parent| parent.name == entry.full))
        .map(|sub| (Reply::bulk(&sub.full), doc(table, sub)))
        .collect();
    if !subs.is_empty() {
        pairs.push((Reply::Text("subcommands"), Reply::Map(subs)));
    }
    Reply::Map(pairs)
}

#[cfg(test)]
mod tests;
