//! Looks ahead at buffered requests so that the store can prefetch their keys into the CPU cache together.
//!
//! Prefetching is only a hint and changes no reply. An invalid request is reported when it runs.

use nokv_core::prefetch::KEYS_MAX;
use nokv_redis_data::commands::reads::{Every, Reads};

use super::parsed::Requests;
use crate::store::keyspace::Keyspace;

/// Maximum requests per lookahead.
const REQUESTS_MAX: usize = 32;
/// Maximum keys or members per lookahead. More would not stay in the CPU cache.
const NAMES_MAX: usize = 8 * KEYS_MAX;
/// With fewer members, the extra read of the collection's header does not pay off.
const MEMBERS_MIN: usize = 4;
/// A single request with fewer arguments is not worth a lookahead.
const ARGS_MIN: usize = 9;

/// Prefetches for the requests from number `first` on. Returns the number of the first one that is not
/// covered.
pub(super) fn prefetch(requests: &Requests, input: &[u8], first: usize, store: &Keyspace, db: u8) -> usize {
    if !nokv_core::prefetch::WORKS || (first + 1 == requests.list.len() && requests.arg_count() < ARGS_MIN) {
        return requests.list.len();
    }
    let (keys, members, end) = gather(requests, input, first);
    if keys.len() > 1 {
        for keys in keys.chunks(KEYS_MAX) {
            store.prefetch(db, keys);
        }
    }
    if let Some(key) = keys.last()
        && members.len() >= MEMBERS_MIN
    {
        for members in members.chunks(KEYS_MAX) {
            store.prefetch_members(db, key, members);
        }
    }
    end
}

/// Returns keys, the members of the last key, and the end of the requests that name them.
fn gather<'a>(
    requests: &Requests,
    input: &'a [u8],
    mut next: usize,
) -> (Vec<&'a [u8]>, Vec<&'a [u8]>, usize) {
    let mut keys = Vec::with_capacity(2 * KEYS_MAX);
    let mut members = Vec::new();
    for request in requests.list[next..].iter().take(REQUESTS_MAX) {
        if keys.len() + members.len() >= KEYS_MAX {
            break;
        }
        next += 1;

        let Some(entry) = request.entry.filter(|entry| entry.is_plain) else { continue };
        let every = |every: Every| {
            requests.words(request, input).skip(every.first).step_by(every.step).take(NAMES_MAX)
        };
        let reads = Reads::of(entry.command.keys, entry.command.flags);
        if let Reads::Keys(named) = reads {
            members.clear();
            keys.extend(every(named));
        } else if let Some(key) = requests.words(request, input).nth(1) {
            if keys.last() != Some(&key) {
                members.clear();
                keys.push(key);
            }
            if let Reads::Members(named) = reads {
                members.extend(every(named));
            }
        }
    }
    (keys, members, next)
}

#[cfg(test)]
mod tests;
