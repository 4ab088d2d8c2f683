//! Converts units and their reports to and from the messages of `redis.proto`. Readers return `None` for a
//! malformed message.

use std::borrow::Borrow;
use std::time::Duration;

use nokv_db::core::formats::redis::{SPACES, decode_spaces};
use nokv_proto::v1::{
    RedisBatch, RedisCaller, RedisCalls, RedisCode, RedisCommand, RedisEvent, RedisExpiry, RedisKey,
    RedisLog, RedisMessage, RedisMulti, RedisReport, RedisSubscribers, RedisWait, RedisWatch,
};
use nokv_proto::{Bytes, Message};
use nokv_redis::internal::{Notification, Stop, UnitBatch, UnitReport};
use nokv_redis_data::commands::args::STRING_BYTES_MAX;
use nokv_redis_data::commands::{Settings, Wait};
use nokv_redis_data::resp::reply::{Protocol, Reply};
use nokv_redis_data::store::backend::{Table, Unchanged};
use nokv_redis_data::store::effects::{Class, Listeners};
use nokv_redis_data::unit::{Audience, Caller, Calls, Code, Multi, Unit, Watched};

use crate::messages::space;

mod fields;

fn each<A, B: From<A>>(all: Vec<A>) -> Vec<B> {
    all.into_iter().map(B::from).collect()
}

fn unswapped() -> [u8; SPACES] {
    std::array::from_fn(|space| space as u8)
}

const fn listeners(is_sharded: bool) -> Listeners {
    if is_sharded { Listeners::Shards } else { Listeners::Channels }
}

pub(crate) fn write_code(code: &Code) -> RedisCode {
    let sha1 = code.sha1.map(|sha1| Bytes::copy_from_slice(&sha1)).unwrap_or_default();
    RedisCode { sha1, text: Bytes::from_owner(code.text.clone()) }
}

pub(crate) fn read_code(code: Vec<RedisCode>) -> Option<Vec<Code>> {
    let read = |RedisCode { sha1, text }| {
        let sha1 = if sha1.is_empty() { None } else { Some(sha1[..].try_into().ok()?) };
        Some(Code { sha1, text: text[..].into() })
    };
    code.into_iter().map(read).collect()
}

/// Encodes a batch as an element of `RedisProgram.batches`, except for its code, which all batches of a
/// request share. It is assigned `numbers` timestamps. The arguments are copied once, from the units to their
/// place in the result.
pub(crate) fn write_batch<U: Borrow<Unit>>(batch: UnitBatch<U>, numbers: u32) -> Vec<u8> {
    let UnitBatch { caller, units, writes, reports_writes, reply_bytes_max } = batch;
    let Caller { db, spaces, protocol, settings, events, user, audience, .. } = caller;
    let subscribers = |to, name: Vec<u8>, count| RedisSubscribers {
        name: name.into(),
        count: count as u64,
        sharded: to == Listeners::Shards,
    };

    let header = RedisBatch {
        commands: Vec::new(),
        db: db.into(),
        space: spaces[usize::from(db) % SPACES].into(),
        resp3: protocol == Protocol::V3,
        events: events.0,
        hll_sparse_bytes_max: settings.hll_sparse_bytes_max as u64,
        stream_node_entries: settings.stream_node_entries,
        caller: Some(RedisCaller {
            spaces: if spaces == unswapped() { Bytes::new() } else { Bytes::copy_from_slice(&spaces) },
            bulk_bytes_max: settings.bulk_bytes_max as u64,
            user: each(user.unwrap_or_default()),
            numbers,
            writes,
            reports_writes,
            reply_bytes_max: reply_bytes_max as u64,
            channels: audience
                .channels
                .into_iter()
                .map(|(to, name, count)| subscribers(to, name, count))
                .collect(),
            patterns: audience
                .patterns
                .into_iter()
                .map(|(name, count)| subscribers(Listeners::Channels, name, count))
                .collect(),
            has_all_subscribers: audience.is_complete,
        }),
    };

    let units = || units.iter().map(Borrow::borrow);
    let len = header.encoded_len() + units().map(|unit| fields::size(fields::unit_len(unit))).sum::<usize>();
    let mut out = Vec::with_capacity(fields::size(len));
    fields::begin(&mut out, fields::FIRST, len);
    for unit in units() {
        fields::write_unit(&mut out, unit);
    }
    header.encode_raw(&mut out);
    out
}

/// Decodes a batch without its code. Also returns the number of timestamps that it is assigned. The arguments
/// share the buffer of the request.
pub(crate) fn read_batch(batch: RedisBatch) -> Option<(UnitBatch, u64)> {
    let db = space(batch.db)?;
    let mut spaces = unswapped();
    spaces.swap(db.into(), space(batch.space)?.into());
    let caller = batch.caller.unwrap_or_else(|| RedisCaller {
        bulk_bytes_max: STRING_BYTES_MAX as u64,
        numbers: batch.commands.len() as u32,
        writes: true,
        ..RedisCaller::default()
    });
    if !caller.spaces.is_empty() {
        spaces = decode_spaces(&caller.spaces).ok()?;
    }

    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let channels =
        caller.channels.into_iter().map(|of| (listeners(of.sharded), of.name.into(), size(of.count)));
    let patterns = caller.patterns.into_iter().map(|of| (of.name.into(), size(of.count)));

    let units = batch.commands.into_iter().map(read_unit).collect::<Option<_>>()?;

    let units = UnitBatch {
        caller: Caller {
            db,
            spaces,
            protocol: if batch.resp3 { Protocol::V3 } else { Protocol::V2 },
            settings: Settings::for_leader(
                size(caller.bulk_bytes_max),
                size(batch.hll_sparse_bytes_max),
                batch.stream_node_entries,
            ),
            // Gateways of release 0.9.0 set the highest bit, which is no class.
            events: Class(batch.events & !(1 << 31)),
            user: (!caller.user.is_empty()).then(|| each(caller.user)),
            code: Vec::new(),
            audience: Audience {
                channels: channels.collect(),
                patterns: patterns.collect(),
                is_complete: caller.has_all_subscribers,
            },
        },
        units,
        writes: caller.writes,
        reports_writes: caller.reports_writes,
        reply_bytes_max: size(caller.reply_bytes_max),
    };
    Some((units, caller.numbers.into()))
}

fn read_unit(RedisCommand { args, multi, ready }: RedisCommand) -> Option<Unit> {
    let read_watch = |watch: RedisWatch| {
        let condition =
            Unchanged { table: Table::Keys(space(watch.space)?), key: watch.key.into(), since: watch.since };
        Some(Watched { db: space(watch.db)?, condition, existed: watch.existed, is_dirty: watch.dirty })
    };
    let multi = match multi {
        Some(RedisMulti { commands, watches }) => Some(Multi {
            commands: commands.into_iter().map(|command| command.args).collect(),
            watches: watches.into_iter().map(read_watch).collect::<Option<_>>()?,
            is_broken: false,
        }),
        None => None,
    };
    Some(Unit { args, multi, ready: ready.map(Vec::from) })
}

/// Encodes a report as the next element of `RedisReports.reports`. The replies are copied straight to `out`.
pub(crate) fn append_report(out: &mut Vec<u8>, mut report: UnitReport, caller: &Caller, lock: Bytes) {
    let replies = std::mem::take(&mut report.replies);
    let rest = RedisReport { lock, ..without_replies(report, caller) };
    let len = replies.iter().map(|reply| fields::size(reply.len())).sum::<usize>() + rest.encoded_len();
    fields::begin(out, fields::FIRST, len);
    for reply in &replies {
        fields::write_bytes(out, fields::FIRST, reply);
    }
    rest.encode_raw(out);
}

fn without_replies(report: UnitReport, caller: &Caller) -> RedisReport {
    let own_space = caller.spaces[usize::from(caller.db) % SPACES];
    let keys = |keys: Vec<(u8, Vec<u8>)>| {
        keys.into_iter().map(|(db, key)| RedisKey { db: db.into(), key: key.into() }).collect()
    };
    let event = |notification| match notification {
        Notification::Event(name, db, key) => {
            RedisEvent { name, key: key.into(), db: (db != caller.db).then_some(db.into()), message: None }
        }
        Notification::Message(to, channel, message) => {
            let message = RedisMessage {
                channel: channel.into(),
                message: message.into(),
                sharded: to == Listeners::Shards,
            };
            RedisEvent { message: Some(message), ..RedisEvent::default() }
        }
    };
    let (own, others): (Vec<_>, Vec<_>) =
        report.expiries.into_iter().partition(|(space, _)| *space == own_space);
    let calls = |(name, Calls { calls, failed, rejected, .. })| RedisCalls { name, calls, failed, rejected };

    RedisReport {
        replies: Vec::new(),
        declined: !matches!(report.stop, Stop::Resend),
        needs_server: matches!(report.stop, Stop::NeedsServer),
        needs_bytes: if let Stop::NeedsMemory(bytes) = report.stop { bytes as u64 } else { 0 },
        wait: match report.stop {
            Stop::Blocks(Wait { args, keys, seconds, .. }) => {
                Some(RedisWait { args: each(args), keys: each(keys), micros: (seconds * 1e6).ceil() as u64 })
            }
            _ => None,
        },
        events: report.notifications.into_iter().map(event).collect(),
        first_expiry: own.first().map(|(_, time)| *time),
        expiries: others.into_iter().map(|(space, time)| RedisExpiry { space: space.into(), time }).collect(),
        hits: report.hits,
        misses: report.misses,
        expired: report.expired,
        expired_fields: report.expired_fields,
        lock: Bytes::new(),
        selected: report.selected.map(u32::from),
        written: keys(report.written),
        met: keys(report.met),
        calls: report.calls.into_iter().map(calls).collect(),
        errors: report
            .errors
            .into_iter()
            .map(|(name, calls)| RedisCalls { name, calls, ..RedisCalls::default() })
            .collect(),
        logs: report.logs.into_iter().map(|(level, text)| RedisLog { level: level.into(), text }).collect(),
    }
}

/// Decodes the report of a batch for the database `db`, which has the key space `own_space`.
pub(crate) fn read_report(report: RedisReport, (db, own_space): (u8, u8)) -> Option<UnitReport> {
    let keys = |keys: Vec<RedisKey>| {
        keys.into_iter().map(|of| Some((space(of.db)?, of.key.into()))).collect::<Option<Vec<_>>>()
    };
    let notification = |event: RedisEvent| match event.message {
        Some(of) => Some(Notification::Message(listeners(of.sharded), of.channel.into(), of.message.into())),
        None => Some(Notification::Event(event.name, event.db.map_or(Some(db), space)?, event.key.into())),
    };
    let expiries = report.expiries.into_iter().map(|of| Some((space(of.space)?, of.time)));
    let calls = |RedisCalls { name, calls, failed, rejected }| {
        (name, Calls { calls, failed, rejected, spent: Duration::ZERO })
    };

    Some(UnitReport {
        replies: each(report.replies),
        stop: match report.wait {
            Some(RedisWait { args, keys, micros }) => {
                let args = each(args);
                let keys = each(keys);
                let seconds = micros as f64 / 1e6;
                Stop::Blocks(Wait { args, keys, seconds, otherwise: Reply::NilArray, is_for_count: false })
            }
            None if report.needs_bytes > 0 => {
                Stop::NeedsMemory(u32::try_from(report.needs_bytes).ok()? as usize)
            }
            None if report.needs_server => Stop::NeedsServer,
            None if report.declined => Stop::NeedsTransaction,
            None => Stop::Resend,
        },
        selected: report.selected.map_or(Some(None), |db| space(db).map(Some))?,
        notifications: report.events.into_iter().map(notification).collect::<Option<_>>()?,
        written: keys(report.written)?,
        met: keys(report.met)?,
        expiries: expiries
            .chain(report.first_expiry.map(|time| Some((own_space, time))))
            .collect::<Option<_>>()?,
        calls: report.calls.into_iter().map(calls).collect(),
        errors: report.errors.into_iter().map(|of| (of.name, of.calls)).collect(),
        logs: report.logs.into_iter().map(|log| (log.level.min(3) as u8, log.text)).collect(),
        hits: report.hits,
        misses: report.misses,
        expired: report.expired,
        expired_fields: report.expired_fields,
    })
}
