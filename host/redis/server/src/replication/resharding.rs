//! The commands by which a node of Redis Cluster logs and propagates that it has given slots away. Clients
//! cannot send them.
//!
//! | command | of | effect |
//! |---|---|---|
//! | `TRIMSLOTS RANGES count first last ...` | Redis | deletes the keys of these slots |
//! | `SFLUSH first last ... [SYNC \| ASYNC]` | Redis | the same |
//! | `CLUSTER FLUSHSLOT slot [SYNC \| ASYNC]` | Valkey | the same |

use crate::commands::args::{is, parse_integer};
use crate::commands::topology::{SLOTS, slot_of};
use crate::fail::{Answer, Fail};

const INVALID: Fail = Fail::of("ERR invalid slot ranges");

/// The slots whose keys a command deletes.
pub(crate) struct Dropped(Vec<bool>);

impl Dropped {
    /// Returns `None` for any other command.
    pub(crate) fn by(args: &[&[u8]]) -> Option<Answer<Self>> {
        let without_mode = match args {
            [rest @ .., mode] if is(mode, "sync") || is(mode, "async") => rest,
            _ => args,
        };
        match without_mode {
            [name, word, count, bounds @ ..] if is(name, "trimslots") && is(word, "ranges") => {
                let is_counted = parse_integer(count) == i64::try_from(bounds.len() / 2).ok();
                Some(if is_counted { Self::within(bounds) } else { Err(INVALID) })
            }
            [name, bounds @ ..] if is(name, "sflush") => Some(Self::within(bounds)),
            [name, sub, slot] if is(name, "cluster") && is(sub, "flushslot") => {
                Some(Self::within(&[slot, slot]))
            }
            _ => None,
        }
    }

    fn within(bounds: &[&[u8]]) -> Answer<Self> {
        let (ranges @ [_, ..], []) = bounds.as_chunks::<2>() else { return Err(INVALID) };
        if ranges.len() > usize::from(SLOTS) {
            return Err(INVALID);
        }
        let slot = |word| parse_integer(word).and_then(|slot| usize::try_from(slot).ok()).ok_or(INVALID);
        let mut slots = vec![false; usize::from(SLOTS)];
        for [first, last] in ranges {
            let range = slots.get_mut(slot(first)?..=slot(last)?);
            range.filter(|range| !range.is_empty()).ok_or(INVALID)?.fill(true);
        }
        Ok(Self(slots))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0[usize::from(slot_of(key))]
    }
}
