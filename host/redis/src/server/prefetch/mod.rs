//! Looks ahead at buffered requests so that the store can prefetch their keys into the CPU cache together.
//!
//! Prefetching is only a hint and changes no reply. An invalid request is reported when it runs.

use std::ops::Range;

use nokv_core::prefetch::KEYS_MAX;
use nokv_redis_data::commands::reads::{Every, Reads};

use crate::commands::Table;
use crate::resp::request::{Limits, Parser};
use crate::store::keyspace::Keyspace;

/// Maximum requests and bytes per lookahead.
const REQUESTS_MAX: usize = 32;
const BYTES_MAX: usize = 32 << 10;
/// Maximum keys or members prefetched per request. More would not stay in the CPU cache.
const NAMES_MAX: usize = 8 * KEYS_MAX;
/// With fewer members, the extra read of the collection's header does not pay off.
const MEMBERS_MIN: usize = 4;

/// Lookahead buffers, kept to reuse their allocations.
#[derive(Default)]
pub(super) struct Ahead {
    /// The requests of the last lookahead, each with its offset. Only those in `unused` are valid.
    parsed: Vec<(usize, Parser)>,
    unused: Range<usize>,
    keys: Vec<Range<usize>>,
    /// Members of the last key in `keys`.
    members: Vec<Range<usize>>,
}

impl Ahead {
    /// Prefetches for the first requests in `bytes`. Returns the number of bytes covered.
    pub(super) fn look(&mut self, (table, store): (&Table, &Keyspace), db: u8, bytes: &[u8]) -> usize {
        let seen = self.gather(table, bytes);
        let names = |places: &'_ [Range<usize>], each: &dyn Fn(&[&[u8]])| {
            for places in places.chunks(KEYS_MAX) {
                let names: [_; KEYS_MAX] =
                    std::array::from_fn(|i| places.get(i).map_or(&[][..], |place| &bytes[place.clone()]));
                each(&names[..places.len()]);
            }
        };
        if self.keys.len() > 1 {
            names(&self.keys, &|keys| store.prefetch(db, keys));
        }
        if let Some(key) = self.keys.last().filter(|_| self.members.len() >= MEMBERS_MIN) {
            names(&self.members, &|members| store.prefetch_members(db, &bytes[key.clone()], members));
        }
        self.keys.clear();
        self.members.clear();
        seen
    }

    /// Swaps `parser` for one that has already parsed the request at `offset` of the last lookahead's bytes, if any.
    pub(super) fn reuse(&mut self, offset: usize, parser: &mut Parser) {
        if let Some((at, parsed)) = self.parsed[self.unused.clone()].first_mut()
            && *at == offset
        {
            std::mem::swap(parsed, parser);
            self.unused.start += 1;
        }
    }

    /// Collects the keys and members of the first requests. Returns the number of bytes covered.
    fn gather(&mut self, table: &Table, bytes: &[u8]) -> usize {
        let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
        let mut at = 0;
        self.unused = 0..0;
        for n in 0..REQUESTS_MAX {
            if self.keys.len() + self.members.len() >= KEYS_MAX || at == bytes.len() {
                break;
            }
            if n == self.parsed.len() {
                self.parsed.push(Default::default());
            }
            // After an invalid or incomplete request, the start of the next one is unknown.
            let Some(len) = self.note(table, bytes, at, n) else { return bytes.len() };
            // The caller has parsed the first one.
            self.unused = 1..n + 1;
            at += len;
        }
        at
    }

    /// Parses the request at `at` as number `n`, collects its keys and members, and returns its length.
    fn note(&mut self, table: &Table, bytes: &[u8], at: usize, n: usize) -> Option<usize> {
        let (offset, parser) = &mut self.parsed[n];
        *offset = at;
        parser.clear();
        let request = bytes.get(at..).filter(|request| request.first() == Some(&b'*'))?;
        let len = parser.parse(request, &Limits::USUAL).ok()??.len;
        let args = parser.places();
        let entry = args.first().and_then(|name| table.named(&[&request[name.clone()]]));
        let Some(entry) = entry.filter(|entry| entry.is_plain) else { return Some(len) };
        let every = |every: Every| every.of(args).take(NAMES_MAX).map(|arg| at + arg.start..at + arg.end);
        let reads = Reads::of(entry.command.keys, entry.command.flags);
        if let Reads::Keys(keys) = reads {
            self.members.clear();
            self.keys.extend(every(keys));
        } else if let Some(key) = args.get(1).map(|arg| at + arg.start..at + arg.end) {
            if self.keys.last().is_none_or(|last| bytes[last.clone()] != bytes[key.clone()]) {
                self.members.clear();
                self.keys.push(key);
            }
            if let Reads::Members(members) = reads {
                self.members.extend(every(members));
            }
        }
        Some(len)
    }
}

#[cfg(test)]
mod tests;
