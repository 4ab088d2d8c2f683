//! Commands that a master or an append-only file may hold, and that clients cannot send here. Each has the
//! effect of another command.
//!
//! | command | of | here |
//! |---|---|---|
//! | `RESTORE-ASKING` | a resharding | `RESTORE` |
//! | `CLUSTER SYNCSLOTS` | a resharding | nothing |
//! | `BITROAROP` | Redis 8.12 | `BITOP`, since a bitmap is a string |
//! | `BITCONVERT` | Redis 8.12 | creates a missing key |
//! | `BLESS` | Redis 8.12 | nothing: no key is exempt from eviction |
//! | `SADDEX` without a time | Redis 8.12 | `SADD`; a master sends it only if its condition held |
//! | `SPERSIST` | Redis 8.12 | nothing: no stored member expires |
//! | `MOVE ... REPLACE` | Valkey 9.2 | `MOVE-REPLACE`, which only a master may send |

use std::sync::Once;

use crate::commands::args::{is, parse_integer};
use crate::rdb::load::warn_of_exemption;

/// Replaces a command that has an equivalent. It is empty if it has no effect.
#[inline]
pub(crate) fn translate(mut args: Vec<&[u8]>) -> Vec<&[u8]> {
    static WARNING: Once = Once::new();
    match args[..] {
        [name, ..] if is(name, "restore-asking") => args[0] = b"RESTORE",
        [name, sub, ..] if is(name, "cluster") && is(sub, "syncslots") => args.clear(),
        [name, ..] if is(name, "bitroarop") => args[0] = b"BITOP",
        [name, key] if is(name, "bitconvert") => args = vec![b"SETNX", key, b""],
        [name, sub, key, _flag] if is(name, "bless") => {
            if is(sub, "set") {
                WARNING.call_once(|| warn_of_exemption(key));
            }
            args.clear();
        }
        [name, key, ref rest @ ..] if is(name, "saddex") => {
            if let Some(members) = lasting_members(rest) {
                args = [&[b"SADD", key], members].concat();
            }
        }
        [name, ..] if is(name, "spersist") => args.clear(),
        [name, key, db, option] if is(name, "move") && is(option, "replace") => {
            args = vec![b"MOVE-REPLACE", key, db];
        }
        _ => {}
    }
    args
}

/// The members in the arguments that follow the key of `SADDEX`; `None` if they get an expiry.
fn lasting_members<'r, 'a>(mut rest: &'r [&'a [u8]]) -> Option<&'r [&'a [u8]]> {
    let mut members = None;
    while let [word, after @ ..] = rest {
        rest = after;
        if is(word, "members") {
            let (count, after) = rest.split_first()?;
            let (named, after) = after.split_at_checked(parse_integer(count)?.try_into().ok()?)?;
            members = Some(named);
            rest = after;
        } else if !["mnx", "mxx", "keepttl"].iter().any(|option| is(word, option)) {
            return None;
        }
    }
    members
}
