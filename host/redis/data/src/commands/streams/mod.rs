//! Stream entry commands: `XADD`, `XRANGE`, `XDEL`, `XTRIM` and others.

pub mod claims;
pub mod consumer_groups;
pub(super) mod deletes;
pub(super) mod effects;
pub(super) mod idempotence;
pub mod ids;
pub mod info;
pub mod reads;

use self::effects::{Words, words};
use self::idempotence::Idempotency;
use self::ids::{NewId, option};
use super::args::{integer, is};
use super::collections::read;
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::effects::Class;
use crate::store::keyspace::Collection;
use crate::types::stream::producers::Producers;
use crate::types::stream::references::{Policy, Removal};
use crate::types::stream::{self, Entries, Id, Leave, Trim};
use nokv_core::formats::redis::Kind;

/// Template for single-key stream commands.
pub(super) const STREAM: Command =
    Command { keys: Keys::ONE, group: "stream", since: "5.0.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "xadd",
        arity: -5,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST).and(Flags::CHEAP),
        handler: xadd,
        summary: "Writes an entry at the end of a stream and returns its ID.",
        usage: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] [<MAXLEN | MINID> [= | ~] \
                threshold [LIMIT count]] <* | id> field value [field value ...]",
        ..STREAM
    },
    Command {
        name: "xdel",
        arity: -3,
        flags: Flags::WRITE.and(Flags::FAST),
        handler: xdel,
        summary: "Deletes stream entries by ID and counts those that existed.",
        usage: "key id [id ...]",
        ..STREAM
    },
    Command {
        name: "xlen",
        arity: 2,
        flags: Flags::READ.and(Flags::FAST),
        handler: xlen,
        summary: "Counts a stream's entries.",
        usage: "key",
        ..STREAM
    },
    Command {
        name: "xrange",
        arity: -4,
        flags: Flags::READ,
        handler: xrange,
        summary: "Reads the stream entries between two IDs, oldest first.",
        usage: "key start end [COUNT count]",
        ..STREAM
    },
    Command {
        name: "xrevrange",
        arity: -4,
        flags: Flags::READ,
        handler: xrevrange,
        summary: "Reads the stream entries between two IDs, newest first.",
        usage: "key end start [COUNT count]",
        ..STREAM
    },
    Command {
        name: "xsetid",
        arity: -3,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::FAST),
        handler: xsetid,
        summary: "Overwrites a stream's last ID, and optionally its counters.",
        usage: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        ..STREAM
    },
    Command {
        name: "xtrim",
        arity: -4,
        flags: Flags::WRITE,
        handler: xtrim,
        summary: "Drops a stream's oldest entries, down to a length or up to an ID.",
        usage: "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        ..STREAM
    },
];

/// The default `LIMIT` of an approximate trim, in nodes.
const NODES_MAX: u64 = 100;
/// The cap on that default, in entries.
const TRIMMED_MAX: u64 = 1_000_000;
/// Entries per node when `stream-node-max-entries` is 0.
const NODE_USUAL: u64 = 100;

const LIMIT_ALONE: Fail =
    Fail::of("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
const LIMIT_EXACT: Fail = Fail::of("ERR syntax error, LIMIT cannot be used without the special ~ option");
const NO_STRATEGY: Fail = Fail::of("ERR syntax error, XTRIM must be called with a trimming strategy");
const TWO_STRATEGIES: Fail =
    Fail::of("ERR syntax error, MAXLEN and MINID options at the same time are not compatible");

/// Options of XADD and XTRIM.
#[derive(Default)]
struct Options {
    must_exist: bool,
    leave: Option<Leave>,
    is_approximate: bool,
    limit: Option<u64>,
    policy: Option<Policy>,
    idempotency: Option<Idempotency>,
}

impl Options {
    /// Parses the leading options and returns the remaining arguments.
    fn read<'a, 'b>(mut args: &'b [&'a [u8]], adds: bool) -> Answer<(Self, &'b [&'a [u8]])> {
        let mut of = Self::default();

        loop {
            args = if let Some((value, rest)) = option(args, "maxlen").or_else(|| option(args, "minid")) {
                if of.leave.is_some() {
                    return Err(TWO_STRATEGIES);
                }
                let (value, rest) = match (value, rest) {
                    (b"~" | b"=", [threshold, rest @ ..]) => {
                        of.is_approximate = value == b"~";
                        (*threshold, rest)
                    }
                    _ => (value, rest),
                };
                of.leave = Some(if is(args[0], "minid") {
                    Leave::From(ids::id(value)?)
                } else {
                    let left = u64::try_from(integer(value)?);
                    Leave::Last(left.map_err(|_| Fail::of("ERR The MAXLEN argument must be >= 0."))?)
                });
                rest
            } else if let Some((limit, rest)) = option(args, "limit") {
                let limit = u64::try_from(integer(limit)?);
                of.limit = Some(limit.map_err(|_| Fail::of("ERR The LIMIT argument must be >= 0."))?);
                rest
            } else if let [word, rest @ ..] = args
                && adds
                && is(word, "nomkstream")
            {
                of.must_exist = true;
                rest
            } else if let [word, rest @ ..] = args
                && let (None, Some(policy)) = (of.policy, Policy::named(word))
            {
                of.policy = Some(policy);
                rest
            } else if adds && let Some(idempotency) = Idempotency::read(&mut args)? {
                if of.idempotency.replace(idempotency).is_some() {
                    return Err(Fail::of("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
                args
            } else {
                break;
            };
        }
        Ok((of, args))
    }

    /// Validates the trim options and returns the requested trim, if any.
    fn trim(&self, call: &Call<'_>, adds: bool) -> Answer<Option<Trim>> {
        let Some(leave) = self.leave else {
            return match self.limit {
                Some(1..) => Err(LIMIT_ALONE),
                _ if !adds => Err(NO_STRATEGY),
                Some(0) => Err(LIMIT_EXACT),
                None => Ok(None),
            };
        };
        if !self.is_approximate {
            let trim = Trim { leave, nodes: None, limit: 0 };
            // A master rewrites `~` to the exact threshold that it reached, and leaves LIMIT in the command.
            let is_wrong = self.limit.is_some() && !call.session.is_master;
            return if is_wrong { Err(LIMIT_EXACT) } else { Ok(Some(trim)) };
        }
        let node = call.session.settings.stream_node_entries;
        let node = if node == 0 { NODE_USUAL } else { node };
        let limit = self.limit.unwrap_or(node.saturating_mul(NODES_MAX).min(TRIMMED_MAX));
        Ok(Some(Trim { leave, nodes: Some(node), limit }))
    }
}

const EXHAUSTED: Fail =
    Fail::of("ERR The stream has exhausted the last possible ID, unable to add more items");
const NOT_HIGHER: Fail =
    Fail::of("ERR The ID specified in XADD is equal or smaller than the target stream top item");

/// The id of the next entry after `last`.
fn next_id(asked: NewId, last: Id, now: u64) -> Answer<Id> {
    if last == Id::MAX {
        return Err(EXHAUSTED);
    }
    let id = match asked {
        NewId::Auto if now > last.ms => Some(Id { ms: now, seq: 0 }),
        NewId::Auto => last.next(),
        NewId::At(ms) if ms == last.ms => last.seq.checked_add(1).map(|seq| Id { ms, seq }),
        NewId::At(ms) => Some(Id { ms, seq: 0 }),
        NewId::Exact(id) => Some(id),
    };
    id.filter(|id| *id > last).ok_or(NOT_HIGHER)
}

fn xadd(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let (options, rest) = Options::read(&call.args[2..], true)?;
    let [id, fields @ ..] = rest else { return Err(Fail::arity("xadd")) };
    let asked = ids::new_id(id)?;
    if options.idempotency.is_some() && asked != NewId::Auto && !call.session.is_master {
        return Err(Fail::of("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    let trim = options.trim(call, true)?;
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(Fail::arity("xadd"));
    }
    if asked == NewId::Exact(Id::MIN) {
        return Err(Fail::of("ERR The ID specified in XADD must be greater than 0-0"));
    }

    let mut of = match call.keys.collection(call.db, key, Kind::Stream)? {
        Some(of) => of,
        None if options.must_exist => return Ok(Reply::Nil),
        None => call.keys.new_collection(call.db, key, Kind::Stream),
    };

    let mut request = None;
    if let Some(idempotency) = options.idempotency {
        let mut producers = Producers::load(call.keys, &of)?;
        let names = idempotency.names(fields);
        // A master sends the ID of a new entry, and `*` for a duplicate. Follow its decision: the idempotency
        // records of this replica may differ.
        let original = if call.session.is_master {
            (asked == NewId::Auto).then_some(of.stream.last)
        } else {
            producers.find(call.keys, &of, names)?
        };
        if let Some(original) = original {
            producers.duplicates = producers.duplicates.saturating_add(1);
            producers.save(call.keys, &of);
            call.keys.save_unseen(&of)?;
            call.replicate_as(Vec::new);
            return Ok(ids::shown(original));
        }
        request = Some((producers, names));
    }

    let id = next_id(asked, of.stream.last, call.keys.wall_time(call.keys.now()))?;
    stream::add(call.keys, &mut of, id, fields);
    call.replicate_as(|| vec![[words(&[b"XADD", key, &effects::text(id)]), words(fields)].concat()]);
    if let Some((producers, names)) = request {
        idempotence::record(call, &of, producers, names, id)?;
    }

    let trimmed = match trim {
        Some(trim) => apply_trim(call, &mut of, trim, options.policy.unwrap_or_default())?,
        None => 0,
    };

    call.keys.save(&of)?;
    call.event(Class::STREAM, "xadd", key);
    if trimmed > 0 {
        call.event(Class::STREAM, "xtrim", key);
    }
    Ok(ids::shown(id))
}

/// Trims a stream, and returns the number of deleted entries. Replicas get the exact result.
fn apply_trim(call: &mut Call<'_>, of: &mut Collection<'_>, trim: Trim, policy: Policy) -> Answer<u64> {
    let before = of.head.count;
    let mut removal = None;
    if policy == Policy::KeepReferences {
        stream::trim(call.keys, of, trim)?;
    } else {
        let removal = removal.insert(Removal::new(call.keys, of, policy)?);
        removal.trim(call.keys, of, trim)?;
        removal.save(call.keys, of)?;
    }
    if of.head.count < before {
        call.replicate_as(|| trimmed(of, removal.as_ref()));
    }
    Ok(before - of.head.count)
}

/// The commands that replicate a trim: an `XTRIM` up to the new first entry, then the acknowledgements of
/// `removal` and its deletions after that entry.
fn trimmed(of: &Collection<'_>, removal: Option<&Removal>) -> Vec<Words> {
    let (first, front) = match of.head.count {
        0 => (Id::MAX, words(&[b"XTRIM", of.key, b"MAXLEN", b"0"])),
        _ => (of.stream.first, words(&[b"XTRIM", of.key, b"MINID", &effects::text(of.stream.first)])),
    };
    let rest = removal.map(|removal| effects::removed(of.key, removal, first)).unwrap_or_default();
    std::iter::once(front).chain(rest).collect()
}

fn xtrim(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let (options, rest) = Options::read(&call.args[2..], false)?;
    if !rest.is_empty() {
        return Err(Fail::SYNTAX);
    }
    let trim = options.trim(call, false)?.ok_or(NO_STRATEGY)?;
    let Some(mut of) = call.keys.collection(call.db, key, Kind::Stream)? else { return Ok(Reply::Int(0)) };
    let trimmed = apply_trim(call, &mut of, trim, options.policy.unwrap_or_default())?;
    if trimmed > 0 {
        call.keys.save(&of)?;
        call.event(Class::STREAM, "xtrim", key);
    }
    Ok(Reply::count(trimmed))
}

fn xdel(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let of = call.keys.collection(call.db, key, Kind::Stream)?;
    let Some(mut of) = of else { return Ok(Reply::Int(0)) };
    let deleted = stream::delete(call.keys, &mut of, &ids::ids(&call.args[2..])?)?;
    if deleted > 0 {
        call.keys.save(&of)?;
        call.event(Class::STREAM, "xdel", key);
    }
    Ok(Reply::count(deleted))
}

fn xlen(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::count(read(call, call.args[1], Kind::Stream)?.map_or(0, |of| of.head.count)))
}

fn xrange(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, call.args[2], call.args[3], false)
}

fn xrevrange(call: &mut Call<'_>) -> Answer<Reply> {
    range(call, call.args[3], call.args[2], true)
}

fn range(call: &mut Call<'_>, first: &[u8], last: &[u8], reverse: bool) -> Answer<Reply> {
    let range = (ids::range_start(first)?, ids::range_end(last)?);
    let mut count = None;
    let mut rest = &call.args[4..];
    while !rest.is_empty() {
        let (value, after) = option(rest, "count").ok_or(Fail::SYNTAX)?;
        count = Some(ids::count(value)?);
        rest = after;
    }
    let Some(of) = read(call, call.args[1], Kind::Stream)? else { return Ok(Reply::Array(Vec::new())) };
    if count == Some(0) {
        return Ok(Reply::NilArray);
    }
    let mut walk = Entries::of(call.keys, &of, range, reverse)?;
    Ok(Reply::Array(ids::entries_within(&mut walk, count.unwrap_or(0), call.keys.budget())?))
}

fn xsetid(call: &mut Call<'_>) -> Answer<Reply> {
    let key = call.args[1];
    let id = ids::id(call.args[2])?;

    let mut added = None;
    let mut deleted = Id::MIN;
    let mut rest = &call.args[3..];
    while !rest.is_empty() {
        rest = if let Some((value, after)) = option(rest, "entriesadded") {
            let number = u64::try_from(integer(value)?);
            added = Some(number.map_err(|_| Fail::of("ERR entries_added must be positive"))?);
            after
        } else if let Some((value, after)) = option(rest, "maxdeletedid") {
            deleted = ids::id(value)?;
            if id < deleted {
                return Err(Fail::of(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            after
        } else {
            return Err(Fail::SYNTAX);
        };
    }

    let mut of = call.keys.collection(call.db, key, Kind::Stream)?.ok_or(Fail::NO_SUCH_KEY)?;
    // Redis before 7.2 allows an ID below the highest deleted one, so accept that from a master.
    if id < of.stream.highest_deleted && !call.session.is_master {
        return Err(Fail::of("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if of.head.count > 0 {
        let top = Entries::of(call.keys, &of, (Id::MIN, Id::MAX), true)?.next()?;
        if top.is_some_and(|top| id < top) {
            return Err(Fail::of(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            ));
        }
        if added.is_some_and(|added| added < of.head.count) {
            return Err(Fail::of(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
    }

    of.stream.last = id;
    of.stream.added = added.unwrap_or(of.stream.added);
    if deleted != Id::MIN {
        of.stream.highest_deleted = deleted;
    }
    call.keys.save_unseen(&of)?;
    call.event(Class::STREAM, "xsetid", key);
    Ok(Reply::Ok)
}
