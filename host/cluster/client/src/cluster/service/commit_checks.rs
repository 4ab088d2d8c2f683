//! The checks of a `Commit` that need no cluster. They come first, because a commit creates its families for good.

use std::collections::BTreeSet;

use nokv_proto::api::CommitRequest;
use nokv_proto::tonic::Status;

use super::{KEYS_MAX, Result, check_count, invalid};
use crate::options::PAIR_BYTES_MAX;
use crate::space::{USER_KEY_BYTES_MAX, builtin_family};

/// The most range conditions. The commit scans each range twice.
const RANGES_MAX: usize = 4096;
/// The sizes of an id. Short ones would be counters, which two callers can share.
const ID_BYTES: std::ops::RangeInclusive<usize> = 16..=128;
/// The longest TTL, over 100,000 years. A higher one is a negative number that has wrapped.
const TTL_MS_MAX: u64 = 1 << 52;
/// The most bytes of a key and its value. The rest of a mutation takes less than the difference.
const PUT_BYTES_MAX: usize = PAIR_BYTES_MAX - 64;

pub(super) fn check(request: &CommitRequest) -> Result<()> {
    let CommitRequest { id, puts, deletes, if_keys, if_ranges } = request;
    check_count(puts.len() + deletes.len() + if_keys.len(), KEYS_MAX, "puts, deletes and key conditions")?;
    check_count(if_ranges.len(), RANGES_MAX, "ranges")?;
    if !id.is_empty() && !ID_BYTES.contains(&id.len()) {
        return Err(invalid("the id of a commit must be a random text of 16 to 128 bytes, such as a UUID"));
    }
    if if_ranges.iter().any(|condition| condition.range.is_none() || condition.snapshot == 0) {
        return Err(invalid("a range condition needs a range, and the snapshot in which that was read"));
    }

    for put in puts {
        if put.ttl_ms > TTL_MS_MAX {
            return Err(invalid(format!("a ttl_ms of {} is too high, or was negative", put.ttl_ms)));
        }
        let bytes = put.key.len() + put.value.len();
        if bytes > PUT_BYTES_MAX {
            let key = put.key[..put.key.len().min(100)].escape_ascii();
            let why =
                format!("key \"{key}\" has {bytes} bytes with its value, and the limit is {PUT_BYTES_MAX}");
            return Err(Status::resource_exhausted(why).into());
        }
    }

    let mut written = BTreeSet::new();
    let puts = puts.iter().map(|put| (&put.family, &put.key));
    for (family, key) in puts.chain(deletes.iter().map(|delete| (&delete.family, &delete.key))) {
        if key.len() > USER_KEY_BYTES_MAX {
            let bytes = key.len();
            return Err(invalid(format!("a key has {bytes} bytes, and the limit is {USER_KEY_BYTES_MAX}")));
        }
        if !written.insert((builtin_family(family).ok_or(family), key)) {
            return Err(invalid(format!("key \"{}\" is written twice in one commit", key.escape_ascii())));
        }
    }
    Ok(())
}

/// The names of the families that the request uses.
pub(super) fn families_of(request: &CommitRequest) -> BTreeSet<&str> {
    let CommitRequest { id: _, puts, deletes, if_keys, if_ranges } = request;
    let mut names = BTreeSet::new();
    names.extend(puts.iter().map(|put| &*put.family));
    names.extend(deletes.iter().map(|delete| &*delete.family));
    names.extend(if_keys.iter().map(|condition| &*condition.family));
    names.extend(if_ranges.iter().flat_map(|condition| &condition.range).map(|range| &*range.family));
    names
}
