//! What commands of streams did: ids that the server chose, who owns which entry since when, how much was trimmed.
//!
//! | asked | told |
//! |---|---|
//! | `XADD .. *` | the id that it got |
//! | `XADD`, `XTRIM` with `~` | the length that was left, exactly |
//! | `XREADGROUP` | `XCLAIM` of each entry that it gave; `XGROUP SETID` with `NOACK` |
//! | `XCLAIM`, `XAUTOCLAIM` | `XCLAIM` of what was claimed, from this time on; `XACK` of what is gone from the stream |

use nokv_core::formats::redis::Kind;

use super::{Args, Ran, items, number, text, words};
use crate::commands::args::{is, parse_integer};
use crate::commands::stream_ids;
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::types::stream;

/// What a command of streams that wrote something is told as.
pub(super) fn told(call: &mut Ran<'_>, reply: &Reply) -> Answer<Vec<Args>> {
    let args = call.args;
    Ok(match call.name {
        "xadd" => {
            let (trims, id) = trimming(args);
            let mut out = words(&args[..2]);
            if args.iter().take(id).any(|word| is(word, "nomkstream")) {
                out.push(b"NOMKSTREAM".to_vec());
            }
            out.extend(trimmed(call, trims)?);
            out.push(text(reply));
            out.extend(words(args.get(id + 1..).unwrap_or_default()));
            vec![out]
        }
        "xtrim" => vec![words(&args[..2]).into_iter().chain(trimmed(call, true)?).collect()],
        "xreadgroup" => read(call, reply),
        "xclaim" => return claimed(call, reply),
        _ => {
            let (key, group) = (args[1], args[2]);
            let [_, given, deleted @ ..] = items(reply) else { return Ok(Vec::new()) };
            let mut out = Vec::new();
            if items(given).is_empty() {
                out.push(consumer(key, group, args[3]));
            } else {
                let mut claim = claim(key, group, args[3], items(given).iter().map(id_of));
                claim.extend([b"TIME".to_vec(), number(call.keys.now())]);
                if args[6..].iter().any(|word| is(word, "justid")) {
                    claim.push(b"JUSTID".to_vec());
                }
                out.push(claim);
            }
            if let Some(deleted) = deleted.first().map(items).filter(|deleted| !deleted.is_empty()) {
                let mut ack = words(&[b"XACK", key, group]);
                ack.extend(deleted.iter().map(text));
                out.push(ack);
            }
            out
        }
    })
}

/// Does XADD trim, and where does its id stand?
fn trimming(args: &[&[u8]]) -> (bool, usize) {
    let (mut at, mut trims) = (2, false);
    while let Some(word) = args.get(at) {
        at += if is(word, "nomkstream") {
            1
        } else if is(word, "maxlen") || is(word, "minid") {
            trims = true;
            2 + usize::from(args.get(at + 1).is_some_and(|how| matches!(*how, b"=" | b"~")))
        } else if is(word, "limit") {
            2
        } else {
            break;
        };
    }
    (trims, at)
}

/// The length that a stream was left with, as an option that trims to it.
fn trimmed(call: &mut Ran<'_>, trims: bool) -> Answer<Args> {
    if !trims {
        return Ok(Vec::new());
    }
    let stream = call.keys.collection(call.db, call.args[1], Kind::Stream)?;
    Ok(words(&[b"MAXLEN", b"=", &number(stream.map_or(0, |stream| stream.head.count))]))
}

/// The id of an entry, or one that stands alone.
fn id_of(entry: &Reply) -> Vec<u8> {
    items(entry).first().map_or_else(|| text(entry), text)
}

/// A command that gave a consumer nothing may have made it.
fn consumer(key: &[u8], group: &[u8], consumer: &[u8]) -> Args {
    words(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer])
}

fn claim(key: &[u8], group: &[u8], consumer: &[u8], ids: impl Iterator<Item = Vec<u8>>) -> Args {
    words(&[b"XCLAIM", key, group, consumer, b"0"]).into_iter().chain(ids).collect()
}

/// XREADGROUP [COUNT n] [BLOCK ms] [NOACK] GROUP group consumer STREAMS keys ids, with the options in any order
fn read(call: &Ran<'_>, reply: &Reply) -> Vec<Args> {
    let args = call.args;
    let (mut at, mut who, mut is_owned) = (1, None, true);
    while let Some(word) = args.get(at).filter(|word| !is(word, "streams")) {
        at += if is(word, "group") {
            who = args.get(at + 1).copied().zip(args.get(at + 2).copied());
            3
        } else if is(word, "noack") {
            is_owned = false;
            1
        } else {
            2
        };
    }
    let Some((group, name)) = who else { return Vec::new() };
    let given: Vec<(Vec<u8>, &[Reply])> = match reply {
        Reply::Map(pairs) => pairs.iter().map(|(key, entries)| (text(key), items(entries))).collect(),
        reply => items(reply)
            .iter()
            .filter_map(|pair| Some((text(items(pair).first()?), items(items(pair).get(1)?))))
            .collect(),
    };
    let named = args.get(at + 1..).unwrap_or_default();
    let (keys, ids) = named.split_at(named.len() / 2);
    let mut out = Vec::new();
    for (key, _) in keys.iter().zip(ids).filter(|(_, id)| **id == b">") {
        let entries = given.iter().find(|(name, _)| name == key).map_or(&[][..], |(_, entries)| entries);
        let Some(last) = entries.last().map(id_of) else {
            out.push(consumer(key, group, name));
            continue;
        };
        if !is_owned {
            out.push(consumer(key, group, name));
            out.push(words(&[b"XGROUP", b"SETID", key, group, &last]));
            continue;
        }
        for id in entries.iter().map(id_of) {
            let mut claim = claim(key, group, name, std::iter::once(id.clone()));
            let time = number(call.keys.now());
            claim.extend(words(&[b"TIME", &time, b"RETRYCOUNT", b"1", b"FORCE", b"JUSTID", b"LASTID", &id]));
            out.push(claim);
        }
    }
    out
}

/// XCLAIM key group consumer idle ids [IDLE ms | TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]
fn claimed(call: &mut Ran<'_>, reply: &Reply) -> Answer<Vec<Args>> {
    let args = call.args;
    let (key, group) = (args[1], args[2]);
    // What was deleted from the stream is pending no more.
    let mut ack = words(&[b"XACK", key, group]);
    if let Some(of) = call.keys.collection(call.db, key, Kind::Stream)? {
        for arg in &args[5..] {
            let Ok(id) = stream_ids::id(arg) else { break };
            if !stream::has(call.keys, &of, id)? {
                ack.push(arg.to_vec());
            }
        }
    }
    let ack = Some(ack).filter(|ack| ack.len() > 3);
    let ids: Vec<Vec<u8>> = items(reply).iter().map(id_of).collect();
    if ids.is_empty() {
        return Ok(std::iter::once(consumer(key, group, args[3])).chain(ack).collect());
    }
    let mut out = claim(key, group, args[3], ids.into_iter());
    let is_option = |word: &&[u8]| {
        ["idle", "time", "retrycount", "force", "justid", "lastid"].iter().any(|w| is(word, w))
    };
    let mut options = args.iter().skip(5).skip_while(|word| !is_option(word));
    let mut time = call.keys.now();
    while let Some(word) = options.next() {
        if is(word, "force") || is(word, "justid") {
            out.push(word.to_vec());
            continue;
        }
        let Some(value) = options.next() else { break };
        let ms = parse_integer(value).and_then(|ms| u64::try_from(ms).ok()).unwrap_or(0);
        if is(word, "idle") {
            time = call.keys.now().saturating_sub(ms);
        } else if is(word, "time") {
            time = ms;
        } else {
            out.extend([word.to_vec(), value.to_vec()]);
        }
    }
    out.extend([b"TIME".to_vec(), number(time)]);
    Ok(std::iter::once(out).chain(ack).collect())
}
