//! Builds the commands that replicate stream changes, using only what Redis 7.0 and later accept.

use crate::types::stream::Id;
use crate::types::stream::groups::Group;
use crate::types::stream::references::Removal;

/// The words of a command.
pub(in crate::commands) type Words = Vec<Vec<u8>>;

/// Maximum IDs per replicated `XDEL` or `XACK`.
const IDS_MAX: usize = 1024;

pub(in crate::commands) fn words(words: &[&[u8]]) -> Words {
    words.iter().map(|word| word.to_vec()).collect()
}

pub(in crate::commands) fn text(id: Id) -> Vec<u8> {
    format!("{}-{}", id.ms, id.seq).into_bytes()
}

fn with_ids(command: &[&[u8]], ids: &[Id]) -> Vec<Words> {
    let with = |ids: &[Id]| words(command).into_iter().chain(ids.iter().copied().map(text)).collect();
    ids.chunks(IDS_MAX).map(with).collect()
}

/// The `XACK` and `XDEL` commands that replicate `removal`. Deleted IDs below `first` are omitted.
pub(in crate::commands) fn removed(key: &[u8], removal: &Removal, first: Id) -> Vec<Words> {
    let acknowledged =
        removal.groups.iter().flat_map(|(group, ids)| with_ids(&[b"XACK", key, &group.name], ids));
    let deleted: Vec<Id> = removal.deleted.iter().copied().filter(|id| *id >= first).collect();
    acknowledged.chain(with_ids(&[b"XDEL", key], &deleted)).collect()
}

/// The `XCLAIM` command that makes an entry pending for `consumer` on a replica.
pub(in crate::commands) fn given(
    key: &[u8],
    group: &Group,
    consumer: &[u8],
    (id, at_ms, deliveries): (Id, u64, u64),
) -> Words {
    let at_ms = at_ms.to_string();
    let deliveries = deliveries.to_string();
    let options: &[&[u8]] =
        &[b"TIME", at_ms.as_bytes(), b"RETRYCOUNT", deliveries.as_bytes(), b"FORCE", b"JUSTID"];
    [words(&[b"XCLAIM", key, &group.name, consumer, b"0", &text(id)]), words(options)].concat()
}

/// The `XGROUP SETID` command that replicates a group's last-delivered ID and entries-read counter.
pub(in crate::commands) fn position(key: &[u8], group: &Group) -> Words {
    let read = group.row.read.map_or_else(|| "-1".to_owned(), |read| read.to_string());
    words(&[b"XGROUP", b"SETID", key, &group.name, &text(group.row.last), b"ENTRIESREAD", read.as_bytes()])
}
