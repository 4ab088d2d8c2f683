//! Connection commands: `AUTH`, `HELLO`, `RESET` and `QUIT`.

use super::args::{integer, is};
use super::clients;
use super::{Answer, Call, Command, Fail, Flags, Reply};
use crate::acl::{self, Refusal};
use crate::resp::reply::Protocol;
use crate::server::clients::client::{Close, ReplyMode};
use crate::server::diagnostics::audit;

/// The Redis version whose commands and messages this server follows.
pub(crate) const REDIS_VERSION: &str = nokv_redis_executor::REDIS_VERSION;

const ALWAYS: Flags =
    Flags::FAST.and(Flags::LOADING).and(Flags::STALE).and(Flags::NO_SCRIPT).and(Flags::KEYLESS);
const LOGS_IN: Flags = ALWAYS.and(Flags::NO_AUTH).and(Flags::ALLOW_BUSY).and(Flags::READS_SHARED);

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "quit",
        flags: ALWAYS.and(Flags::NO_AUTH).and(Flags::ALLOW_BUSY),
        handler: quit,
        group: "connection",
        summary: "Answers OK and disconnects.",
        ..Command::NEW
    },
    Command {
        name: "hello",
        flags: LOGS_IN,
        handler: hello,
        group: "connection",
        since: "6.0.0",
        summary: "Chooses RESP2 or RESP3, optionally logs in, and describes the server.",
        usage: "[protover [AUTH username password] [SETNAME clientname]]",
        ..Command::NEW
    },
    Command {
        name: "auth",
        arity: -2,
        flags: LOGS_IN,
        handler: auth,
        group: "connection",
        summary: "Logs in with a password, as the named user or as default.",
        usage: "[username] password",
        ..Command::NEW
    },
    Command {
        name: "reset",
        arity: 1,
        flags: LOGS_IN,
        handler: reset,
        group: "connection",
        since: "6.2.0",
        summary: "Puts this connection back into the state of a new one.",
        ..Command::NEW
    },
];

fn quit(call: &mut Call<'_>) -> Answer<Reply> {
    call.client.borrow_mut().end(Close::AfterReplies);
    Ok(Reply::Ok)
}

fn hello(call: &mut Call<'_>) -> Answer<Reply> {
    let mut protocol = call.client.borrow().protocol;
    let mut rest = &call.args[1..];
    if let [version, after @ ..] = rest {
        protocol = match integer(version) {
            Ok(2) => Protocol::V2,
            Ok(3) => Protocol::V3,
            Ok(_) => return Err(Fail::of("NOPROTO unsupported protocol version")),
            Err(_) => return Err(Fail::of("ERR Protocol version is not an integer or out of range")),
        };
        rest = after;
    }

    let mut name = None;
    let mut credentials = None;
    loop {
        match rest {
            [] => break,
            [word, user, password, after @ ..] if is(word, "auth") => {
                credentials = Some((*user, *password));
                rest = after;
            }
            [word, given, after @ ..] if is(word, "setname") => {
                name = Some(*given);
                rest = after;
            }
            [word, ..] => {
                let word = String::from_utf8_lossy(word);
                return Err(Fail::text(format!("ERR Syntax error in HELLO option '{word}'")));
            }
        }
    }

    if let Some(name) = name
        && !is_plain(name)
    {
        return Err(BAD_NAME);
    }
    if let Some((user, password)) = credentials {
        log_in(call, user, password)?;
    }

    let mut client = call.client.borrow_mut();
    if client.user.is_none() {
        audit::actor(&client).denied("hello", "NOAUTH");
        return Err(Fail::of(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }

    if let Some(name) = name {
        client.profile.name = name.to_vec();
    }
    client.protocol = protocol;

    let version = if protocol == Protocol::V3 { 3 } else { 2 };
    Ok(Reply::Map(vec![
        (Reply::Text("server"), Reply::Text("redis")),
        (Reply::Text("version"), Reply::Text(REDIS_VERSION)),
        (Reply::Text("proto"), Reply::Int(version)),
        (Reply::Text("id"), Reply::count(client.id)),
        (Reply::Text("mode"), Reply::Text("standalone")),
        (Reply::Text("role"), Reply::Text(if call.state.is_cut_off() { "replica" } else { "master" })),
        (Reply::Text("modules"), Reply::Array(Vec::new())),
    ]))
}

/// The error for a client name that `CLIENT LIST` could not show.
pub(crate) const BAD_NAME: Fail =
    Fail::of("ERR Client names cannot contain spaces, newlines or special characters.");

/// Returns whether `text` is printable ASCII without spaces.
pub(crate) fn is_plain(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

fn auth(call: &mut Call<'_>) -> Answer<Reply> {
    match call.args {
        [_, password] => {
            let is_open = call.state.access.acl.get(acl::DEFAULT).is_some_and(|user| user.takes_any_password);
            if is_open {
                return Err(Fail::of(
                    "ERR AUTH <password> called without any password configured for the default user. Are you sure \
                     your configuration is correct?",
                ));
            }
            log_in(call, acl::DEFAULT.as_bytes(), password)?;
        }
        [_, user, password] => log_in(call, user, password)?,
        _ => return Err(Fail::SYNTAX),
    }
    Ok(Reply::Ok)
}

fn log_in(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Answer<()> {
    let needs_password = call.state.needs_password(&call.client.borrow());
    let found = call.state.access.acl.log_in(user, password);
    let Some(user) = found.filter(|user| !(needs_password && user.takes_any_password)) else {
        call.state.diagnostics.counters.totals.auth_denied += 1;
        // A name that no user has may be a password in the wrong place.
        let name = std::str::from_utf8(user).ok().filter(|name| call.state.access.acl.get(name).is_some());
        let actor = audit::actor(&call.client.borrow()).named(name.unwrap_or("(unknown)"));
        actor.denied(call.command.name, "WRONGPASS");

        let now = call.keys.now();
        let refusal = Refusal {
            id: 0,
            count: 1,
            reason: "auth",
            context: if call.in_exec { "multi" } else { "toplevel" },
            object: call.command.name.to_ascii_uppercase().into_bytes(),
            user: String::from_utf8_lossy(&user[..user.len().min(128)]).into_owned(),
            client: clients::line(&call.client.borrow()),
            created_ms: now,
            updated_ms: now,
        };
        call.state.access.acl.note(refusal, call.state.config.acl_log_kept);
        return Err(Fail::of("WRONGPASS invalid username-password pair or user is disabled."));
    };

    call.client.borrow_mut().user = Some(user);
    Ok(())
}

fn reset(call: &mut Call<'_>) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    client.queue = None;
    client.watched.clear();
    if std::mem::take(&mut client.subscribed.is_monitor) {
        call.state.clients.monitors = call.state.clients.monitors.saturating_sub(1);
    }
    call.state.forget_subscriptions(&client);
    call.state.clients.tracking.stop(&mut client);
    client.subscribed.channels.clear();
    client.subscribed.patterns.clear();
    client.subscribed.shard_channels.clear();
    client.db = 0;
    client.profile.name.clear();
    client.protocol = Protocol::V2;
    client.output.reply_mode = ReplyMode::On;
    client.profile.no_evict = false;
    client.profile.no_touch = false;
    call.state.log_in_by_default(&mut client);
    Ok(Reply::Status("RESET".into()))
}
