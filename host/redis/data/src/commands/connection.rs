//! Commands that use no keys but may be part of a transaction or script anywhere: PING, ECHO, SELECT, TIME.

use nokv_core::formats::redis::SPACES;

use super::args::integer;
use super::call::since_epoch;
use super::{Answer, Call, Command, Fail, Flags, Reply};
use crate::resp::reply::Protocol;

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "ping",
        flags: Flags::FAST.and(Flags::KEYLESS),
        handler: ping,
        group: "connection",
        summary: "Answers PONG, or the message if one is given.",
        usage: "[message]",
        ..Command::NEW
    },
    Command {
        name: "echo",
        arity: 2,
        flags: Flags::FAST.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS),
        handler: echo,
        group: "connection",
        summary: "Sends its argument back.",
        usage: "message",
        ..Command::NEW
    },
    Command {
        name: "select",
        arity: 2,
        flags: Flags::FAST.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS),
        handler: select,
        group: "connection",
        summary: "Switches this connection to another numbered database.",
        usage: "index",
        ..Command::NEW
    },
    Command {
        name: "time",
        arity: 1,
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST).and(Flags::KEYLESS),
        handler: time,
        since: "2.6.0",
        summary: "Reads the clock, as Unix seconds and microseconds.",
        group: "server",
        ..Command::NEW
    },
];

fn ping(call: &mut Call<'_>) -> Answer<Reply> {
    if call.args.len() > 2 {
        return Err(Fail::arity("ping"));
    }
    let message = call.args.get(1);
    if call.session.protocol == Protocol::V2 && call.session.is_subscribed {
        return Ok(Reply::Array(vec![
            Reply::Text("pong"),
            Reply::bulk(message.copied().unwrap_or_default()),
        ]));
    }
    Ok(message.map_or(Reply::Status("PONG".into()), Reply::bulk))
}

fn echo(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::bulk(call.args[1]))
}

/// Parses a database index.
///
/// # Errors
/// The argument is not an integer or is out of range.
pub fn database(arg: &[u8]) -> Answer<u8> {
    let number = integer(arg)?;
    u8::try_from(number)
        .ok()
        .filter(|db| usize::from(*db) < SPACES)
        .ok_or(Fail::of("ERR DB index is out of range"))
}

fn select(call: &mut Call<'_>) -> Answer<Reply> {
    call.session.selected = Some(database(call.args[1])?);
    Ok(Reply::Ok)
}

fn time(call: &mut Call<'_>) -> Answer<Reply> {
    let of_store = call.keys.wall_us().map(std::time::Duration::from_micros);
    let since = of_store.unwrap_or_else(since_epoch);
    Ok(Reply::Array(vec![
        Reply::bulk(since.as_secs().to_string()),
        Reply::bulk(since.subsec_micros().to_string()),
    ]))
}
