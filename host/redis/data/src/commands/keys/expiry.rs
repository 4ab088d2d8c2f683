//! Key expiry commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use crate::commands::args::{integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;

/// Template for commands that set an expiry.
const SETS: Command =
    Command { arity: -3, flags: Flags::WRITE.and(Flags::FAST), keys: Keys::ONE, ..Command::NEW };
/// Template for commands that read an expiry.
const TELLS: Command =
    Command { arity: 2, flags: Flags::READ.and(Flags::FAST), keys: Keys::ONE, usage: "key", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "expire",
        flags: SETS.flags.and(Flags::CHEAP),
        handler: expire,
        summary: "Makes a key expire after a number of seconds.",
        usage: "key seconds [NX | XX | GT | LT]",
        ..SETS
    },
    Command {
        name: "pexpire",
        flags: SETS.flags.and(Flags::CHEAP),
        handler: pexpire,
        since: "2.6.0",
        summary: "Makes a key expire after a number of milliseconds.",
        usage: "key milliseconds [NX | XX | GT | LT]",
        ..SETS
    },
    Command {
        name: "expireat",
        flags: SETS.flags.and(Flags::CHEAP),
        handler: expireat,
        since: "1.2.0",
        summary: "Makes a key expire at a Unix time in seconds.",
        usage: "key unix-time-seconds [NX | XX | GT | LT]",
        ..SETS
    },
    Command {
        name: "pexpireat",
        flags: SETS.flags.and(Flags::CHEAP),
        handler: pexpireat,
        since: "2.6.0",
        summary: "Makes a key expire at a Unix time in milliseconds.",
        usage: "key unix-time-milliseconds [NX | XX | GT | LT]",
        ..SETS
    },
    Command {
        name: "persist",
        arity: 2,
        flags: SETS.flags.and(Flags::CHEAP),
        handler: persist,
        since: "2.2.0",
        summary: "Cancels a key's expiry.",
        usage: "key",
        ..SETS
    },
    Command {
        name: "ttl",
        flags: TELLS.flags.and(Flags::CHEAP).and(Flags::NO_TOUCH),
        handler: ttl,
        summary: "Reports the seconds left until a key expires.",
        ..TELLS
    },
    Command {
        name: "pttl",
        flags: TELLS.flags.and(Flags::CHEAP).and(Flags::NO_TOUCH),
        handler: pttl,
        since: "2.6.0",
        summary: "Reports the milliseconds left until a key expires.",
        ..TELLS
    },
    Command {
        name: "expiretime",
        flags: TELLS.flags.and(Flags::NO_TOUCH),
        handler: expiretime,
        since: "7.0.0",
        summary: "Reports when a key expires, in Unix seconds.",
        ..TELLS
    },
    Command {
        name: "pexpiretime",
        flags: TELLS.flags.and(Flags::NO_TOUCH),
        handler: pexpiretime,
        since: "7.0.0",
        summary: "Reports when a key expires, in Unix milliseconds.",
        ..TELLS
    },
];

fn expire(call: &mut Call<'_>) -> Answer<Reply> {
    set(call, 1000, true)
}

fn pexpire(call: &mut Call<'_>) -> Answer<Reply> {
    set(call, 1, true)
}

fn expireat(call: &mut Call<'_>) -> Answer<Reply> {
    set(call, 1000, false)
}

fn pexpireat(call: &mut Call<'_>) -> Answer<Reply> {
    set(call, 1, false)
}

/// The `NX`, `XX`, `GT` and `LT` options.
#[derive(Default)]
struct Condition {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Condition {
    fn parse(words: &[&[u8]]) -> Answer<Self> {
        let mut of = Self::default();
        for word in words {
            let flags = [("nx", &mut of.nx), ("xx", &mut of.xx), ("gt", &mut of.gt), ("lt", &mut of.lt)];
            match flags.into_iter().find(|(name, _)| is(word, name)) {
                Some((_, flag)) => *flag = true,
                None => {
                    let word = String::from_utf8_lossy(word);
                    return Err(Fail::text(format!("ERR Unsupported option {word}")));
                }
            }
        }
        if of.nx && (of.xx || of.gt || of.lt) {
            return Err(Fail::of("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if of.gt && of.lt {
            return Err(Fail::of("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(of)
    }

    /// Returns whether `new` may replace `old`. No expiry (0) counts as infinite.
    fn holds(&self, old: u64, new: i64) -> bool {
        let has_old = old != 0;
        let old = if has_old { i64::try_from(old).unwrap_or(i64::MAX) } else { i64::MAX };
        !((self.nx && has_old)
            || (self.xx && !has_old)
            || (self.gt && (!has_old || new <= old))
            || (self.lt && has_old && new >= old))
    }
}

/// Sets a key's expiry from an argument in units of `unit_ms` milliseconds. A time in the past deletes the
/// key.
fn set(call: &mut Call<'_>, unit_ms: i64, is_relative: bool) -> Answer<Reply> {
    let key = call.args[1];
    let condition = Condition::parse(&call.args[3..])?;
    let given = integer(call.args[2])?;
    let now = call.keys.now();
    let base = if is_relative { i64::try_from(now).unwrap_or(i64::MAX) } else { 0 };
    let at = given
        .checked_mul(unit_ms)
        .and_then(|at| at.checked_add(base))
        .ok_or_else(|| Fail::text(format!("ERR invalid expire time in '{}' command", call.command.name)))?;
    // An absolute time is converted to the backend's clock.
    let at = if is_relative { at } else { at.saturating_sub(call.keys.clock_offset_ms()) };

    let slot = call.keys.metadata_slot(call.db, key)?;
    if slot.found.is_none() || !condition.holds(slot.expires_at(), at) {
        return Ok(Reply::Int(0));
    }

    match u64::try_from(at).ok().filter(|at| *at > now) {
        None => {
            call.keys.remove(&slot)?;
            call.event(Class::GENERIC, "del", key);
        }
        Some(at) => {
            call.keys.set_expiry(slot, at)?;
            call.event(Class::GENERIC, "expire", key);
        }
    }
    Ok(Reply::Int(1))
}

fn persist(call: &mut Call<'_>) -> Answer<Reply> {
    let slot = call.keys.metadata_slot(call.db, call.args[1])?;
    if slot.expires_at() == 0 {
        return Ok(Reply::Int(0));
    }
    call.keys.set_expiry(slot, 0)?;
    call.event(Class::GENERIC, "persist", call.args[1]);
    Ok(Reply::Int(1))
}

/// Replies -2 for a missing key, -1 for a key without an expiry, and otherwise `of(expiry, now)`.
fn expiry_reply(call: &mut Call<'_>, of: fn(u64, u64) -> u64) -> Answer<Reply> {
    Ok(match call.read_metadata(call.args[1])? {
        None => Reply::Int(-2),
        Some(found) if found.expires_at == 0 => Reply::Int(-1),
        Some(found) => {
            Reply::count(of(call.keys.wall_time(found.expires_at), call.keys.wall_time(call.wall_ms())))
        }
    })
}

fn ttl(call: &mut Call<'_>) -> Answer<Reply> {
    expiry_reply(call, |at, now| (at.saturating_sub(now).saturating_add(500)) / 1000)
}

fn pttl(call: &mut Call<'_>) -> Answer<Reply> {
    expiry_reply(call, u64::saturating_sub)
}

fn expiretime(call: &mut Call<'_>) -> Answer<Reply> {
    expiry_reply(call, |at, _| at.saturating_add(500) / 1000)
}

fn pexpiretime(call: &mut Call<'_>) -> Answer<Reply> {
    expiry_reply(call, |at, _| at)
}
