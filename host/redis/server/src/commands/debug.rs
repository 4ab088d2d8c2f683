//! The `DEBUG` subcommands that test suites use. `enable-debug-command` controls access.

use std::time::Duration;

use super::args::float;
use super::config::is_allowed;
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply, help, keys};
use crate::resp::reply::Protocol;

const ADMIN: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE);
const SUB: Command = Command { group: "server", flags: ADMIN, ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "debug",
    arity: -2,
    group: "server",
    flags: ADMIN.and(Flags::KEYLESS),
    summary: "Groups the subcommands for tests, which need enable-debug-command.",
    subcommands: &[
        Command {
            name: "object",
            arity: 3,
            flags: SUB.flags.and(Flags::NO_TOUCH),
            handler: object,
            summary: "Shows a key's estimated encoding and the length of its stored row.",
            usage: "key",
            ..SUB
        },
        Command {
            name: "protocol",
            arity: 3,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: protocol,
            summary: "Sends a sample reply of the named RESP type.",
            usage: "type",
            ..SUB
        },
        Command {
            name: "set-active-expire",
            arity: 3,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |call| {
                allow(call)?;
                call.state.config.active_expire = call.args[2] != b"0";
                Ok(Reply::Ok)
            },
            summary: "Turns the background deletion of expired keys on or off.",
            usage: "<0 | 1>",
            ..SUB
        },
        Command {
            name: "set-disable-deny-scripts",
            arity: 3,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |call| {
                allow(call)?;
                call.state.scripts.may_run_all = call.args[2] != b"0";
                Ok(Reply::Ok)
            },
            summary: "Chooses whether scripts may call commands that are normally closed to them.",
            usage: "<0 | 1>",
            ..SUB
        },
        Command {
            name: "sleep",
            arity: 3,
            flags: SUB.flags.and(Flags::KEYLESS),
            handler: |call| {
                allow(call)?;
                let seconds = float(call.args[2]).unwrap_or(0.0);
                if let Ok(time) = Duration::try_from_secs_f64(seconds) {
                    std::thread::sleep(time);
                }
                Ok(Reply::Ok)
            },
            summary: "Stalls all clients for a number of seconds.",
            usage: "seconds",
            ..SUB
        },
        Command {
            handler: |call| {
                allow(call)?;
                help(call)
            },
            ..HELP
        },
    ],
    ..Command::NEW
}];

fn allow(call: &Call<'_>) -> Answer<()> {
    // A script skips the check: `enable-debug-command` was checked when `DEBUG` set `may_run_all`.
    let is_script = call.state.scripts.may_run_all && call.state.scripts.is_client(call.client);
    if is_script || is_allowed(call, call.state.config.debug) {
        Ok(())
    } else {
        Err(Fail::of(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it \
             from a local connection, otherwise you need to set this option in the configuration file, and then \
             restart the server.",
        ))
    }
}

#[expect(clippy::approx_constant, reason = "clients expect these digits")]
fn protocol(call: &mut Call<'_>) -> Answer<Reply> {
    allow(call)?;
    let numbers = || (0..3).map(Reply::Int).collect();
    Ok(match call.args[2].to_ascii_lowercase().as_slice() {
        b"string" => Reply::Text("Hello World"),
        b"integer" => Reply::Int(12345),
        b"double" => Reply::Double(3.141),
        b"bignum" => Reply::BigNumber("1234567999999999999999999999999999999".to_owned()),
        b"null" => Reply::Nil,
        b"array" => Reply::Array(numbers()),
        b"set" => Reply::Set(numbers()),
        b"map" => Reply::Map((0..3).map(|key| (Reply::Int(key), Reply::Bool(key == 1))).collect()),
        b"attrib" => {
            let popularity = Reply::Array(vec![Reply::Text("key:123"), Reply::Int(90)]);
            Reply::Attributed(
                vec![(Reply::Text("key-popularity"), popularity)],
                Reply::Text("Some real reply following the attribute").into(),
            )
        }
        b"push" if call.client.borrow().protocol == Protocol::V2 => {
            return Err(Fail::of("ERR RESP2 is not supported by this command"));
        }
        b"push" => Reply::Many(vec![
            Reply::Push(vec![Reply::Text("server-cpu-usage"), Reply::Int(42)]),
            Reply::Text("Some real reply following the push reply"),
        ]),
        b"true" => Reply::Bool(true),
        b"false" => Reply::Bool(false),
        b"verbatim" => Reply::Verbatim("txt", "This is a verbatim\nstring".to_owned()),
        _ => {
            return Err(Fail::of(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    })
}

fn object(call: &mut Call<'_>) -> Answer<Reply> {
    allow(call)?;
    let key = call.args[2];
    let Some(found) = call.keys.stored(call.db, key)? else { return Err(Fail::NO_SUCH_KEY) };
    let encoding = encoding(call, key)?.unwrap_or_else(|| keys::kind_name(found.kind).to_owned());
    Ok(Reply::Status(
        format!(
            "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{} lru:0 lru_seconds_idle:0",
            found.value.len()
        )
        .into(),
    ))
}

/// The encoding that `OBJECT ENCODING` reports for a key.
fn encoding(call: &mut Call<'_>, key: &[u8]) -> Answer<Option<String>> {
    let args: [&[u8]; 3] = [b"object", b"encoding", key];
    let Ok(entry) = call.state.table.resolve(&args) else { return Ok(None) };
    let Some(object) = call.state.table.data(entry) else { return Ok(None) };
    let command = entry.command;
    let mut ask = Call {
        args: &args,
        command,
        db: call.db,
        keys: &mut *call.keys,
        state: &mut *call.state,
        client: call.client,
        staged: &mut *call.staged,
        in_exec: true,
    };
    Ok(match ask.in_session(object, object.handler)? {
        Reply::Text(name) => Some(name.to_owned()),
        Reply::Bulk(name) => Some(String::from_utf8_lossy(&name).into_owned()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use crate::config::DebugAccess;
    use crate::resp::reply::Protocol;
    use crate::testing::Bench;

    #[test]
    fn attributes_come_before_the_reply_where_the_protocol_has_them() {
        let mut bench = Bench::new();
        bench.server.state.config.debug = DebugAccess::Yes;
        let said = "$39\r\nSome real reply following the attribute\r\n";
        for (protocol, before) in [
            (Protocol::V2, ""),
            (Protocol::V3, "|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n"),
        ] {
            bench.speak(protocol);
            let client = bench.client.clone();
            bench.server.request(&client, &[b"debug", b"protocol", b"attrib"]);
            let out = std::mem::take(&mut client.borrow_mut().output.buffer);
            assert_eq!(String::from_utf8_lossy(&out), format!("{before}{said}"));
        }
    }

    #[test]
    fn debug_shows_an_expired_key_until_it_is_deleted() {
        let mut bench = Bench::new();
        bench.server.state.config.debug = DebugAccess::Yes;
        bench.run("DEBUG SET-ACTIVE-EXPIRE 0");
        bench.run("SET k v PX 10");
        bench.pass(100);
        assert!(bench.run("DEBUG OBJECT k").contains("encoding:string"));
        assert_eq!(bench.run("EXISTS k"), ":0");
        assert_eq!(bench.run("DEBUG OBJECT k"), "-ERR no such key");
    }

    /// Redis has DEBUG as one command.
    #[test]
    fn subcommands_count_as_debug() {
        let mut bench = Bench::new();
        bench.server.state.config.debug = DebugAccess::Yes;
        bench.run("DEBUG SLEEP 0");
        bench.run("DEBUG PROTOCOL true");
        let stats = bench.run("INFO commandstats");
        assert!(stats.contains("cmdstat_debug:calls=2,"), "{stats}");
        assert!(!stats.contains("cmdstat_debug|"), "{stats}");
    }
}
