//! `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries between consumers.

use super::STREAM;
use super::ids;
use super::ids::{no_group, option, with_group};
use super::reads::{consumer_of, save};
use crate::commands::args::{integer, is};
use crate::commands::collections::at_least;
use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::types::stream::groups::{self, Walk};
use crate::types::stream::{self, Id};

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "xautoclaim",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: xautoclaim,
        since: "6.2.0",
        summary: "Scans a group's pending entries and reassigns the idle ones to a consumer.",
        usage: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        ..STREAM
    },
    Command {
        name: "xclaim",
        arity: -6,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: xclaim,
        summary: "Reassigns the named pending entries to a consumer if they are idle enough.",
        usage: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT \
                count] [FORCE] [JUSTID] [LASTID lastid]",
        ..STREAM
    },
];

/// `XAUTOCLAIM` examines at most this many pending entries per unit of `COUNT`.
const LOOKS: u64 = 10;
/// The default `COUNT`.
const COUNT: u64 = 100;

/// Parses an integer, with a custom error message.
fn number(arg: &[u8], otherwise: &'static str) -> Answer<i64> {
    integer(arg).map_err(|_| Fail::of(otherwise))
}

/// Parses a `min-idle-time` argument. A negative value counts as 0.
fn least_idle(arg: &[u8], otherwise: &'static str) -> Answer<u64> {
    Ok(u64::try_from(number(arg, otherwise)?).unwrap_or(0))
}

/// Options of XCLAIM.
#[derive(Default)]
struct Options {
    /// The delivery time to record; `None` means now.
    delivered: Option<u64>,
    deliveries: Option<u64>,
    /// `FORCE`: also claim entries that are not pending.
    forces: bool,
    only_ids: bool,
    last: Id,
}

impl Options {
    /// Parses the options. `last` is the latest delivery time that is accepted unchanged.
    fn read(mut args: &[&[u8]], now: u64, offset_ms: i64, last: u64) -> Answer<Self> {
        let mut of = Self::default();
        // A future or negative time is replaced by the current time.
        let time = |ms: i64| u64::try_from(ms).ok().filter(|ms| *ms <= last);

        while let [word, rest @ ..] = args {
            args = if is(word, "force") {
                of.forces = true;
                rest
            } else if is(word, "justid") {
                of.only_ids = true;
                rest
            } else if let Some((idle, rest)) = option(args, "idle") {
                let idle = number(idle, "ERR Invalid IDLE option argument for XCLAIM")?;
                of.delivered = i64::try_from(now).ok().and_then(|now| now.checked_sub(idle)).and_then(time);
                rest
            } else if let Some((ms, rest)) = option(args, "time") {
                of.delivered = time(
                    number(ms, "ERR Invalid TIME option argument for XCLAIM")?.saturating_sub(offset_ms),
                );
                rest
            } else if let Some((count, rest)) = option(args, "retrycount") {
                let count = number(count, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                of.deliveries = u64::try_from(count).ok();
                rest
            } else if let Some((last, rest)) = option(args, "lastid") {
                of.last = ids::id(last)?;
                rest
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(Fail::text(format!("ERR Unrecognized XCLAIM option '{word}'")));
            };
        }
        Ok(of)
    }
}

fn xclaim(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let key = args[1];
    let name = args[2];
    let (of, mut group) = with_group(call, key, name)?.ok_or_else(|| no_group(key, name, ""))?;
    let idle = least_idle(args[4], "ERR Invalid min-idle-time argument for XCLAIM")?;
    let wanted: Vec<Id> = args[5..].iter().map_while(|arg| ids::id(arg).ok()).collect();
    let now = call.wall_ms();
    // A master's times come from its own clock, which may be ahead.
    let last = if call.session.is_master { u64::MAX } else { now };
    let offset_ms = call.keys.clock_offset_ms();
    let options = Options::read(&args[5 + wanted.len()..], now, offset_ms, last)?;
    crate::commands::args::check_name(args[3])?;

    group.row.last = group.row.last.max(options.last);
    let mut consumer = consumer_of(call, &of, &mut group, args[3])?;
    let mut claimed = Vec::new();
    for id in wanted {
        let before = groups::pending(call.keys, &of, &group, id)?;
        // A master's `XNACK` arrives as a claim, and keeps a deleted entry pending.
        let is_release = call.session.is_master && args[3] == groups::RELEASED && before.is_some();
        if !is_release && !stream::has(call.keys, &of, id)? {
            // The entry was deleted, so drop it from the pending list.
            if let Some(before) = before {
                groups::forget(call.keys, &of, &mut group, &mut consumer, &before)?;
            }
            continue;
        }

        let deliveries = match &before {
            Some(before) if now.saturating_sub(before.delivered) < idle => continue,
            Some(before) if options.only_ids => before.deliveries,
            Some(before) => before.next_delivery(),
            None if options.forces => 1 + u64::from(!options.only_ids),
            None => continue,
        };
        let deliveries = options.deliveries.unwrap_or(deliveries);
        let delivered = options.delivered.unwrap_or(now);

        groups::give(
            call.keys,
            &of,
            &mut group,
            (before.as_ref(), &mut consumer),
            (id, delivered, deliveries),
        )?;
        consumer.row.active = Some(now);
        claimed.push(shown(call, &of, id, options.only_ids)?);
    }

    save(call, &of, &mut group, &consumer)?;
    Ok(Reply::Array(claimed))
}

/// Builds and charges the reply element of a claimed entry.
fn shown(
    call: &mut Call<'_>,
    of: &crate::store::keyspace::Collection<'_>,
    id: Id,
    only_id: bool,
) -> Answer<Reply> {
    // Charge the pending writes for each claimed entry, because each stores a copy of the consumer's name.
    call.keys.charge_pending()?;
    let reply = if only_id {
        ids::shown(id)
    } else {
        stream::get(call.keys, of, id)?.map_or(Reply::Nil, |fields| ids::entry(id, fields))
    };
    call.keys.budget().reply(reply)
}

fn xautoclaim(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let key = args[1];
    let name = args[2];
    let idle = least_idle(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let first = ids::range_start(args[5])?;

    let mut count = COUNT;
    let mut only_ids = false;
    let mut rest = &args[6..];
    while let [word, after @ ..] = rest {
        rest = if is(word, "justid") {
            only_ids = true;
            after
        } else {
            const WRONG: &str = "ERR COUNT must be > 0";
            let (number, after) = option(rest, "count").ok_or(Fail::SYNTAX)?;
            count = at_least(number, 1, WRONG)?;
            if count > i64::MAX as u64 / 16 {
                return Err(Fail::of(WRONG));
            }
            after
        };
    }

    let (of, mut group) = with_group(call, key, name)?.ok_or_else(|| no_group(key, name, ""))?;
    crate::commands::args::check_name(args[3])?;
    let now = call.keys.now();
    let mut consumer = consumer_of(call, &of, &mut group, args[3])?;

    let mut claimed = Vec::new();
    let mut deleted = Vec::new();
    let mut looks = count * LOOKS;
    let mut walk = Walk::all(call.keys, &of, &group, first)?;
    let mut next = walk.next()?;
    while looks > 0
        && (claimed.len() + deleted.len()) < usize::try_from(count).unwrap_or(usize::MAX)
        && let Some(before) = next.take()
    {
        looks -= 1;
        next = walk.next()?;
        if !stream::has(call.keys, &of, before.id)? {
            groups::forget(call.keys, &of, &mut group, &mut consumer, &before)?;
            deleted.push(ids::shown(before.id));
            continue;
        }
        if now.saturating_sub(before.delivered) < idle {
            continue;
        }

        let given = (before.id, now, if only_ids { before.deliveries } else { before.next_delivery() });
        groups::give(call.keys, &of, &mut group, (Some(&before), &mut consumer), given)?;
        consumer.row.active = Some(now);
        claimed.push(shown(call, &of, before.id, only_ids)?);
    }

    save(call, &of, &mut group, &consumer)?;
    let next = next.map_or(Id::MIN, |next| next.id);
    Ok(Reply::Array(vec![ids::shown(next), Reply::Array(claimed), Reply::Array(deleted)]))
}
