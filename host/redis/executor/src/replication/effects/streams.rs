//! Propagates `XCLAIM` and `XAUTOCLAIM` as an `XCLAIM` of the claimed ids with an absolute time, and an
//! `XACK` of deleted entries.

use nokv_core::formats::redis::Kind;

use super::{Args, Ran, items, number, text, words};
use crate::commands::args::{is, parse_integer};
use crate::commands::stream_ids;
use crate::fail::Answer;
use crate::resp::reply::Reply;
use crate::types::stream;

/// The commands that replicas run in place of `XCLAIM` or `XAUTOCLAIM`.
pub(super) fn replication_form(call: &mut Ran<'_>, reply: &Reply) -> Answer<Vec<Args>> {
    if call.name == "xclaim" {
        return claimed(call, reply);
    }

    let args = call.args;
    let key = args[1];
    let group = args[2];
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
    Ok(out)
}

/// The id of a reply item, which is an entry or a bare id.
fn id_of(entry: &Reply) -> Vec<u8> {
    items(entry).first().map_or_else(|| text(entry), text)
}

/// Builds an `XGROUP CREATECONSUMER`. A command that claimed nothing may still have created the consumer.
fn consumer(key: &[u8], group: &[u8], consumer: &[u8]) -> Args {
    words(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer])
}

fn claim(key: &[u8], group: &[u8], consumer: &[u8], ids: impl Iterator<Item = Vec<u8>>) -> Args {
    words(&[b"XCLAIM", key, group, consumer, b"0"]).into_iter().chain(ids).collect()
}

/// XCLAIM key group consumer idle ids [IDLE ms | TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]
fn claimed(call: &mut Ran<'_>, reply: &Reply) -> Answer<Vec<Args>> {
    let args = call.args;
    let key = args[1];
    let group = args[2];

    // Entries deleted from the stream leave the pending list.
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
        // No entry has the id 0-0, so this claim only advances the group's last delivered id.
        let last = args[5..].windows(2).rfind(|pair| is(pair[0], "lastid"));
        let last =
            last.map(|pair| words(&[b"XCLAIM", key, group, args[3], b"0", b"0-0", b"LASTID", pair[1]]));
        return Ok(std::iter::once(consumer(key, group, args[3])).chain(last).chain(ack).collect());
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
