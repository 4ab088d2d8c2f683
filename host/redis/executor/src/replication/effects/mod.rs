//! Rewrites commands into a deterministic form for replication.
//!
//! Most commands are propagated verbatim. These are not, because they depend on time, randomness or the
//! client:
//!
//! | command | propagated as |
//! |---|---|
//! | `SET .. EX`, `SETEX`, `EXPIRE`, `GETEX`, `RESTORE` with a TTL | an absolute expiry; `DEL` if it has passed |
//! | `SPOP` | `SREM` of the popped members, or `DEL` |
//! | `INCRBYFLOAT` | `SET` of the result |
//! | the `HEXPIRE` family, `HINCRBYFLOAT` | commands emitted by the handlers, which know the changed fields |
//! | `BLPOP`, `BLMOVE`, `LMPOP`, `ZMPOP`, ... | the non-blocking command on the key that was popped |
//! | `GETDEL`, `GETSET` | `DEL`, `SET` |
//! | `XCLAIM`, `XAUTOCLAIM` | see `streams.rs` |
//! | commands and options that Redis 7.4 or Valkey lacks | the resulting value, see `values.rs` |
//! | other stream commands | the handler's `Stream::replacement` |
//!
//! Lookups here run inside the command's transaction and see its writes.

use crate::catalog::Spec;
use crate::commands::Flags;
use crate::commands::args::{is, parse_integer};
use crate::fail::Answer;
use crate::resp::reply::{Reply, push_integer};
use crate::store::keyspace::Keyspace;

mod streams;
mod values;

type Args = Vec<Vec<u8>>;

/// Maximum members per generated `SREM` or `ZADD`.
const MEMBERS_MAX: usize = 1024;

/// Commands that are propagated even if they write no key.
const ALWAYS: &[&str] = &["flushall", "flushdb", "publish", "spublish", "swapdb"];

/// Returns whether an executed command is propagated. `EXEC` and scripts are not; their nested commands are.
pub(crate) fn is_replicated(command: &Spec, has_written: bool) -> bool {
    let may_write = command.flags.has(Flags::WRITE) || is_propagated_read(command.name);
    (has_written && may_write) || ALWAYS.contains(&command.name)
}

/// Returns whether the command's only effect is to publish a message or update a cached value.
pub fn is_propagated_read(command: &str) -> bool {
    matches!(command, "publish" | "spublish" | "pfcount")
}

fn number(n: u64) -> Vec<u8> {
    n.to_string().into_bytes()
}

fn words(words: &[&[u8]]) -> Args {
    words.iter().map(|word| word.to_vec()).collect()
}

/// The bytes of a string, or of a number as text.
fn text(reply: &Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(bytes) => bytes.clone(),
        Reply::Value(value) => value.to_vec(),
        Reply::Text(text) => text.as_bytes().to_vec(),
        Reply::Decimal(text) => text.as_bytes().to_vec(),
        Reply::Status(text) => text.as_bytes().to_vec(),
        Reply::Int(n) => {
            let mut out = Vec::new();
            push_integer(&mut out, *n);
            out
        }
        _ => Vec::new(),
    }
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) | Reply::Set(items) => items,
        _ => &[],
    }
}

/// A command that ran, and the keys as it left them.
struct Ran<'r> {
    pub keys: &'r mut Keyspace,
    name: &'static str,
    db: u8,
    args: &'r [&'r [u8]],
}

/// The commands that replicas run in place of one that wrote and gave `reply`. Call it before the next
/// command changes `keys`.
pub(crate) fn rewrite(
    keys: &mut Keyspace,
    spec: &Spec,
    db: u8,
    args: &[&[u8]],
    reply: &Reply,
) -> Answer<Vec<Vec<Vec<u8>>>> {
    // A subcommand may have the name of a command.
    if spec.is_subcommand {
        return Ok(vec![words(args)]);
    }

    let call = &mut Ran { keys, name: spec.name, db, args };
    let key = args.get(1).copied().unwrap_or_default();
    let del = |key: &[u8]| vec![words(&[b"DEL", key])];
    Ok(match call.name {
        "set" | "setex" | "psetex" => return set(call),
        "expire" | "pexpire" | "expireat" | "pexpireat" => match call.keys.expiry_of(call.db, key)? {
            Some(unix_ms) => vec![words(&[b"PEXPIREAT", key, &number(unix_ms)])],
            None => del(key),
        },
        "getex" => match call.keys.expiry_of(call.db, key)? {
            Some(0) => vec![words(&[b"PERSIST", key])],
            Some(unix_ms) => vec![words(&[b"PEXPIREAT", key, &number(unix_ms)])],
            None => del(key),
        },
        "getdel" | "delex" | "delifeq" => del(key),
        "msetex" => return values::pairs(call, &spec.keys),
        "increx" => vec![values::string(call, key, &items(reply).first().map(text).unwrap_or_default())?],
        "bitop" if !["and", "or", "xor", "not"].iter().any(|op| is(args[1], op)) => {
            vec![values::stored_string(call, args[2])?]
        }
        "zinterstore" | "zunionstore" if args[3..].iter().any(|word| is(word, "count")) => {
            return values::sorted_set(call, key);
        }
        "geosearchstore" if args[3..].iter().any(|word| is(word, "bypolygon")) => {
            return values::sorted_set(call, key);
        }
        "getset" => vec![words(&[b"SET", key, args[2]])],
        "incrbyfloat" => vec![words(&[b"SET", key, &text(reply), b"KEEPTTL"])],
        // The handlers of these commands have emitted their replication form already.
        "hexpire" | "hexpireat" | "hpexpire" | "hpexpireat" | "hpersist" | "hgetdel" | "hgetex"
        | "hsetex" | "hincrbyfloat" => Vec::new(),
        "restore" if args[2] != b"0" => match call.keys.expiry_of(call.db, key)? {
            None => del(key),
            Some(_) if args[4..].iter().any(|word| is(word, "absttl")) => vec![words(args)],
            Some(unix_ms) => {
                let mut replication_form = words(args);
                replication_form[2] = number(unix_ms);
                replication_form.push(b"ABSTTL".to_vec());
                vec![replication_form]
            }
        },
        "spop" if args.len() == 2 => vec![words(&[b"SREM", key, &text(reply)])],
        "spop" if !call.keys.holds(call.db, key)? => del(key),
        "spop" => {
            let members = items(reply).chunks(MEMBERS_MAX);
            let srem = |members: &[Reply]| {
                let mut replication_form = words(&[b"SREM", key]);
                replication_form.extend(members.iter().map(text));
                replication_form
            };
            members.map(srem).collect()
        }
        "blpop" => vec![taken(b"LPOP", reply, None)],
        "brpop" => vec![taken(b"RPOP", reply, None)],
        "bzpopmin" => vec![taken(b"ZPOPMIN", reply, None)],
        "bzpopmax" => vec![taken(b"ZPOPMAX", reply, None)],
        "brpoplpush" => vec![words(&[b"RPOPLPUSH", key, args[2]])],
        "blmove" => vec![words(&[b"LMOVE", key, args[2], args[3], args[4]])],
        "lmpop" => vec![taken(side(args, 1, b"LPOP", b"RPOP"), reply, Some(1))],
        "blmpop" => vec![taken(side(args, 2, b"LPOP", b"RPOP"), reply, Some(1))],
        "zmpop" => vec![taken(side(args, 1, b"ZPOPMIN", b"ZPOPMAX"), reply, Some(1))],
        "bzmpop" => vec![taken(side(args, 2, b"ZPOPMIN", b"ZPOPMAX"), reply, Some(1))],
        "xautoclaim" | "xclaim" => return streams::replication_form(call, reply),
        _ => vec![words(args)],
    })
}

/// Rewrites the `SET` family: makes the expiry absolute and drops any comparison.
fn set(call: &mut Ran<'_>) -> Answer<Vec<Args>> {
    let args = call.args;
    let key = call.args[1];
    let is_plain = call.name == "set";
    let options = if is_plain { &args[3..] } else { &[] };
    if is_plain && options.iter().all(|word| ["nx", "xx", "get", "keepttl"].iter().any(|w| is(word, w))) {
        let kept = |(at, word): &(usize, &&[u8])| *at < 3 || !is(word, "get");
        return Ok(vec![args.iter().enumerate().filter(kept).map(|(_, word)| word.to_vec()).collect()]);
    }
    let value = if is_plain { args[2] } else { args[3] };
    Ok(vec![values::string(call, key, value)?])
}

/// Picks `first` or `last` by the direction argument after the keys. `count` is the index of `numkeys`.
fn side<'w>(args: &[&[u8]], count: usize, first: &'w [u8], last: &'w [u8]) -> &'w [u8] {
    let keys = args.get(count).and_then(|n| parse_integer(n)).and_then(|n| usize::try_from(n).ok());
    let word = keys.and_then(|keys| args.get(count + 1 + keys)).copied().unwrap_or_default();
    if is(word, "left") || is(word, "min") { first } else { last }
}

/// Builds a pop on the key that starts the reply. Its count is the length of the reply's array at index
/// `elements`.
fn taken(command: &[u8], reply: &Reply, elements: Option<usize>) -> Args {
    let parts = items(reply);
    let key = parts.first().map(text).unwrap_or_default();
    let mut replication_form = vec![command.to_vec(), key];
    if let Some(elements) = elements.and_then(|at| parts.get(at)) {
        replication_form.push(number(items(elements).len() as u64));
    }
    replication_form
}
