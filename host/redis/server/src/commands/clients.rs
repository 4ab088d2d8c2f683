//! `CLIENT`: listing, naming, killing and pausing clients.

use std::time::{Duration, Instant};

use super::args::{integer, is, parse_integer};
use super::connection::{BAD_NAME, is_plain};
use super::tracking;
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply};
use crate::resp::reply::Protocol;
use crate::server::clients::client::Unblock;
use crate::server::clients::client::{Blocked, Client, Close, ReplyMode};
use crate::server::clients::tracking::Mode;
use crate::server::state::{Pause, State};

const USUAL: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);
const ADMIN: Flags = USUAL.and(Flags::ADMIN);
const SUB: Command = Command { group: "connection", flags: USUAL, ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "client",
    arity: -2,
    flags: Flags::KEYLESS,
    group: "connection",
    since: "2.4.0",
    summary: "Groups the subcommands that inspect and control connections.",
    subcommands: &[
        Command {
            name: "caching",
            arity: 3,
            handler: tracking::caching,
            since: "6.0.0",
            summary: "Opts the next command in or out of key tracking.",
            usage: "<YES | NO>",
            ..SUB
        },
        Command {
            name: "getname",
            arity: 2,
            handler: |call| {
                let name = call.client.borrow().profile.name.clone();
                Ok(if name.is_empty() { Reply::Nil } else { Reply::Bulk(name) })
            },
            since: "2.6.9",
            summary: "Reads the label that CLIENT SETNAME gave this connection.",
            ..SUB
        },
        Command {
            name: "getredir",
            arity: 2,
            handler: |call| Ok(tracking::redirect(call)),
            since: "6.0.0",
            summary: "Reports which client receives this connection's invalidations.",
            ..SUB
        },
        Command {
            name: "id",
            arity: 2,
            handler: |call| Ok(Reply::count(call.client.borrow().id)),
            since: "5.0.0",
            summary: "Reports the number that identifies this connection.",
            ..SUB
        },
        Command {
            name: "info",
            arity: 2,
            handler: |call| Ok(Reply::Verbatim("txt", line(&call.client.borrow()) + "\n")),
            since: "6.2.0",
            summary: "Shows this connection's line of CLIENT LIST.",
            ..SUB
        },
        Command {
            name: "kill",
            arity: -3,
            flags: ADMIN,
            handler: kill,
            since: "2.4.0",
            summary: "Disconnects the clients that match an address or filters.",
            usage: "<ip:port | [ID client-id] [TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [USER username] [ADDR \
                    ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE seconds]>",
            ..SUB
        },
        Command {
            name: "list",
            arity: -2,
            flags: ADMIN,
            handler: list,
            since: "2.4.0",
            summary: "Describes the connected clients, one on each line.",
            usage: "[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]]",
            ..SUB
        },
        Command {
            name: "no-evict",
            arity: 3,
            flags: ADMIN,
            handler: |call| {
                let flag = on_or_off(call.args[2])?;
                call.client.borrow_mut().profile.no_evict = flag;
                Ok(Reply::Ok)
            },
            since: "7.0.0",
            summary: "Chooses whether this connection is exempt from eviction by maxmemory-clients.",
            usage: "<ON | OFF>",
            ..SUB
        },
        Command {
            name: "no-touch",
            arity: 3,
            handler: |call| {
                let flag = on_or_off(call.args[2])?;
                call.client.borrow_mut().profile.no_touch = flag;
                Ok(Reply::Ok)
            },
            since: "7.2.0",
            summary: "Chooses whether this connection leaves the usage records of keys unchanged.",
            usage: "<ON | OFF>",
            ..SUB
        },
        Command {
            name: "pause",
            arity: -3,
            flags: ADMIN,
            handler: pause,
            since: "3.0.0",
            summary: "Holds back all commands, or only writes, for a number of milliseconds.",
            usage: "timeout [WRITE | ALL]",
            ..SUB
        },
        Command {
            name: "reply",
            arity: 3,
            handler: reply,
            since: "3.2.0",
            summary: "Turns this connection's replies on or off, or skips the next one.",
            usage: "<ON | OFF | SKIP>",
            ..SUB
        },
        Command {
            name: "setinfo",
            arity: 4,
            handler: set_info,
            since: "7.2.0",
            summary: "Records the name or version of this connection's client library.",
            usage: "<LIB-NAME libname | LIB-VER libver>",
            ..SUB
        },
        Command {
            name: "setname",
            arity: 3,
            handler: |call| {
                let name = call.args[2];
                if !is_plain(name) {
                    return Err(BAD_NAME);
                }
                call.client.borrow_mut().profile.name = name.to_vec();
                Ok(Reply::Ok)
            },
            since: "2.6.9",
            summary: "Labels this connection in CLIENT LIST.",
            usage: "connection-name",
            ..SUB
        },
        Command {
            name: "tracking",
            arity: -3,
            flags: USUAL.and(Flags::READS_SHARED),
            handler: tracking::tracking,
            since: "6.0.0",
            summary: "Turns invalidation messages for a client's cache on or off.",
            usage: "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            ..SUB
        },
        Command {
            name: "trackinginfo",
            arity: 2,
            handler: |call| Ok(tracking::info(call)),
            since: "6.2.0",
            summary: "Shows this connection's tracking mode, redirection and prefixes.",
            ..SUB
        },
        Command {
            name: "unblock",
            arity: -3,
            flags: ADMIN,
            handler: unblock,
            since: "5.0.0",
            summary: "Ends another client's blocking command with a timeout or an error.",
            usage: "client-id [TIMEOUT | ERROR]",
            ..SUB
        },
        Command {
            name: "unpause",
            arity: 2,
            flags: ADMIN,
            handler: |call| {
                call.state.clients.pause = call.state.own_pause();
                let me = call.client.borrow().id;
                let others = call.state.clients.by_id.iter().filter(|(id, _)| **id != me);
                for (_, client) in others {
                    client.borrow().wake.notify_one();
                }
                Ok(Reply::Ok)
            },
            since: "6.2.0",
            summary: "Ends a CLIENT PAUSE early.",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

fn on_or_off(arg: &[u8]) -> Answer<bool> {
    if is(arg, "on") {
        Ok(true)
    } else if is(arg, "off") {
        Ok(false)
    } else {
        Err(Fail::SYNTAX)
    }
}

/// Formats a client's line of `CLIENT LIST`.
pub fn line(client: &Client) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut flags = String::new();
    if client.subscribed.is_monitor {
        flags.push('O');
    }
    if client.replication.feed.is_some() {
        flags.push('S');
    }
    if client.blocked.is_some() || client.is_postponed {
        flags.push('b');
    }
    if client.queue.is_some() {
        flags.push('x');
    }
    if client.subscriptions() > 0 {
        flags.push('P');
    }
    if client.close == Some(Close::AfterReplies) {
        flags.push('c');
    }
    if client.close == Some(Close::Now) {
        flags.push('A');
    }
    let tracks = client.tracks.as_deref();
    flags.extend(tracks.map(|_| 't'));
    if tracks.is_some_and(|tracks| tracks.is_broken) {
        flags.push('R');
    }
    if tracks.is_some_and(|tracks| matches!(tracks.mode, Mode::Broadcast(_))) {
        flags.push('B');
    }
    if client.link.is_unix {
        flags.push('U');
    }
    if client.profile.no_evict {
        flags.push('e');
    }
    if client.profile.no_touch {
        flags.push('T');
    }
    if flags.is_empty() {
        flags.push('N');
    }

    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} multi={} \
         qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll=0 omem={} tot-mem={} events=r \
         cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
        client.id,
        client.link.peer,
        client.link.local,
        client.link.fd,
        text(&client.profile.name),
        client.link.created.elapsed().as_secs(),
        client.link.active.elapsed().as_secs(),
        client.db,
        client.subscribed.channels.len(),
        client.subscribed.patterns.len(),
        client.subscribed.shard_channels.len(),
        client.queue.as_ref().map_or(-1, |queue| queue.commands.len() as i64),
        client.input.bytes - client.input.args_bytes,
        client.input.free_bytes,
        client.input.args_bytes + client.blocked.as_ref().map_or(0, Blocked::bytes),
        client.queue.as_ref().map_or(0, |queue| queue.bytes),
        client.output.buffer.capacity(),
        client.output.buffer.capacity(),
        client.waiting_bytes(),
        client.waiting_bytes(),
        client.bytes(),
        client.last_command,
        client.user.as_ref().map_or(crate::acl::DEFAULT, |user| &user.name),
        tracks.map_or(-1, |tracks| i64::try_from(tracks.redirect).unwrap_or(i64::MAX)),
        if client.protocol == Protocol::V3 { 3 } else { 2 },
        text(&client.profile.lib_name),
        text(&client.profile.lib_version),
    )
}

/// The `TYPE` filter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Normal,
    PubSub,
    Master,
    Replica,
}

fn kind(arg: &[u8]) -> Answer<Kind> {
    match arg.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::PubSub),
        b"master" => Ok(Kind::Master),
        b"replica" | b"slave" => Ok(Kind::Replica),
        _ => Err(Fail::text(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(arg)))),
    }
}

fn is_kind(client: &Client, kind: Kind) -> bool {
    let actual = if client.replication.is_master {
        Kind::Master
    } else if client.replication.feed.is_some() {
        Kind::Replica
    } else if client.subscriptions() > 0 {
        Kind::PubSub
    } else {
        Kind::Normal
    };
    kind == actual
}

fn list(call: &mut Call<'_>) -> Answer<Reply> {
    let mut text = list_own(call.state, &call.args[2..])?;
    text.extend(call.peer_answers(&call.args[1..]));
    Ok(Reply::Verbatim("txt", text))
}

/// Runs `CLIENT LIST args` for the clients of this server.
pub(crate) fn list_own(state: &State, args: &[&[u8]]) -> Answer<String> {
    let mut of_kind = None;
    let mut ids: Option<Vec<u64>> = None;
    match args {
        [] => {}
        [word, name] if is(word, "type") => of_kind = Some(kind(name)?),
        [word, given @ ..] if is(word, "id") && !given.is_empty() => {
            let id = |arg: &&[u8]| parse_integer(arg).and_then(|id| u64::try_from(id).ok());
            let all: Option<Vec<u64>> = given.iter().map(id).collect();
            ids = Some(all.ok_or(Fail::of("ERR Invalid client ID"))?);
        }
        _ => return Err(Fail::SYNTAX),
    }

    let mut text = String::new();
    for client in state.clients.by_id.values() {
        let client = client.borrow();
        let is_meant = of_kind.is_none_or(|kind| is_kind(&client, kind))
            && ids.as_ref().is_none_or(|ids| ids.contains(&client.id));
        if is_meant {
            text.push_str(&line(&client));
            text.push('\n');
        }
    }
    Ok(text)
}

fn kill(call: &mut Call<'_>) -> Answer<Reply> {
    let me = call.client.borrow().id;
    let own = kill_own(call.state, &call.args[2..], Some(me), true)?;
    if call.args.len() > 3 {
        return Ok(Reply::count(own.saturating_add(call.order_peers())));
    }
    if own > 0 || call.order_peers() > 0 { Ok(Reply::Ok) } else { Err(Fail::of("ERR No such client")) }
}

/// Counts the clients of this server that `CLIENT KILL args` matches, and closes them if `acts`. `me` is the
/// caller.
pub(crate) fn kill_own(state: &State, args: &[&[u8]], me: Option<u64>, acts: bool) -> Answer<usize> {
    let end = |client: &mut Client| {
        if acts {
            let close = if Some(client.id) == me { Close::AfterReplies } else { Close::Now };
            client.end(close);
        }
    };

    if let [addr] = args {
        let found = state.clients.by_id.values().find(|client| client.borrow().link.peer.as_bytes() == *addr);
        let Some(found) = found else { return Ok(0) };
        end(&mut found.borrow_mut());
        return Ok(1);
    }

    let mut id = None;
    let mut of_kind = None;
    let mut user = None;
    let mut addr = None;
    let mut local = None;
    let mut spares_me = true;
    let mut age_min = 0;
    let (pairs, rest) = args.as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Err(Fail::SYNTAX);
    }
    for [word, value] in pairs {
        match word.to_ascii_lowercase().as_slice() {
            b"maxage" => {
                let age =
                    parse_integer(value).ok_or(Fail::of("ERR maxage is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                age_min = age.ok_or(Fail::of("ERR maxage should be greater than 0"))?;
            }
            b"id" => {
                let given = parse_integer(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                id = Some(given.ok_or(Fail::of("ERR client-id should be greater than 0"))?);
            }
            b"type" => of_kind = Some(kind(value)?),
            b"user" => {
                let name = String::from_utf8_lossy(value).into_owned();
                if state.access.acl.get(&name).is_none() {
                    return Err(Fail::text(format!("ERR No such user '{name}'")));
                }
                user = Some(name);
            }
            b"addr" => addr = Some(*value),
            b"laddr" => local = Some(*value),
            b"skipme" if is(value, "yes") => spares_me = true,
            b"skipme" if is(value, "no") => spares_me = false,
            _ => return Err(Fail::SYNTAX),
        }
    }

    // The link to a master is not among the clients. The signal makes the replica connect again.
    let ends_link = of_kind == Some(Kind::Master)
        && pairs.len() == 1
        && state.is_standalone()
        && state.replication.link.state == crate::replication::LinkState::Up;
    if ends_link && acts {
        state.replication.changed.notify_one();
    }

    let mut killed = usize::from(ends_link);
    for client in state.clients.by_id.values() {
        let mut client = client.borrow_mut();
        let is_meant = id.is_none_or(|id| id == client.id)
            && of_kind.is_none_or(|kind| is_kind(&client, kind))
            && user.as_ref().is_none_or(|name| client.user.as_ref().is_some_and(|user| user.name == *name))
            && addr.is_none_or(|addr| addr == client.link.peer.as_bytes())
            && local.is_none_or(|local| local == client.link.local.as_bytes())
            && client.link.created.elapsed().as_secs() >= age_min
            && !(spares_me && Some(client.id) == me);
        if is_meant {
            killed += 1;
            end(&mut client);
        }
    }
    Ok(killed)
}

fn pause(call: &mut Call<'_>) -> Answer<Reply> {
    let bad = Fail::of("ERR timeout is not an integer or out of range");
    let ms = integer(call.args[2]).map_err(|_| bad.clone())?;
    let ms = u64::try_from(ms).map_err(|_| Fail::of("ERR timeout is negative"))?;
    let is_for_all = match call.args {
        [_, _, _] => true,
        [_, _, _, mode] if is(mode, "all") => true,
        [_, _, _, mode] if is(mode, "write") => false,
        _ => return Err(Fail::SYNTAX),
    };
    let mut until = Instant::now().checked_add(Duration::from_millis(ms)).ok_or(bad)?;
    let mut pause = Pause { until, is_for_all };
    // A new pause never shortens or weakens the current one.
    if let Some(now) = call.state.clients.pause {
        until = until.max(now.until);
        pause = Pause { until, is_for_all: is_for_all || now.is_for_all };
    }
    call.state.clients.pause = Some(pause);
    Ok(Reply::Ok)
}

fn reply(call: &mut Call<'_>) -> Answer<Reply> {
    let mode = match call.args[2].to_ascii_lowercase().as_slice() {
        b"on" => ReplyMode::On,
        b"off" => ReplyMode::Off,
        b"skip" => ReplyMode::SkipNext,
        _ => return Err(Fail::SYNTAX),
    };
    let mut client = call.client.borrow_mut();
    // If replies are already off, `SKIP` must not turn them on again after the next command.
    if !(mode == ReplyMode::SkipNext && client.output.reply_mode == ReplyMode::Off) {
        client.output.reply_mode = mode;
    }
    Ok(Reply::Ok)
}

fn set_info(call: &mut Call<'_>) -> Answer<Reply> {
    let value = call.args[3];
    let (name, is_version) = match call.args[2].to_ascii_lowercase().as_slice() {
        b"lib-name" => ("lib-name", false),
        b"lib-ver" => ("lib-ver", true),
        _ => {
            let option = String::from_utf8_lossy(call.args[2]).into_owned();
            return Err(Fail::text(format!("ERR Unrecognized option '{option}'")));
        }
    };
    if !is_plain(value) {
        return Err(Fail::text(format!("ERR {name} cannot contain spaces, newlines or special characters.")));
    }
    let mut client = call.client.borrow_mut();
    *(if is_version { &mut client.profile.lib_version } else { &mut client.profile.lib_name }) =
        value.to_vec();
    Ok(Reply::Ok)
}

fn unblock(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::flag(unblock_own(call.state, &call.args[2..], true)? || call.order_peers() > 0))
}

/// Returns whether `CLIENT UNBLOCK args` names a blocked client of this server, and unblocks it if `acts`.
pub(crate) fn unblock_own(state: &mut State, args: &[&[u8]], acts: bool) -> Answer<bool> {
    let [id, reason @ ..] = args else { return Err(Fail::SYNTAX) };
    let id = integer(id)?;
    let instead = match reason {
        [] => None,
        [word] if is(word, "timeout") => None,
        [word] if is(word, "error") => {
            Some(Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()))
        }
        _ => return Err(Fail::of("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let client = u64::try_from(id).ok().and_then(|id| state.clients.by_id.get(&id).cloned());
    let blocked = client.filter(|client| client.borrow().blocked.is_some());
    Ok(blocked.is_some_and(|client| {
        !acts || state.stop_waiting(&client, instead.map_or(Unblock::AsTimeout, Unblock::With))
    }))
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn a_replica_is_no_normal_client() {
        let mut bench = Bench::new();
        let replica = bench.connect();
        replica.borrow_mut().replication.feed = Some(Box::default());
        assert!(bench.run("client list type replica").contains("flags=S"));
        assert_eq!(bench.run("client kill type normal"), ":0");
        assert_eq!(bench.run("client kill type slave"), ":1");
    }
}
