//! The number of changes that a command makes, as Redis counts them in `server.dirty`.
//!
//! It does not depend on the rows that are written. Expiry and eviction are not changes.

use crate::resp::reply::Reply;

/// Returns the number of changes of a command that has written a key, and whose handler has reported no
/// number.
pub(crate) fn of_write(command: &str, args: &[&[u8]], reply: &Reply) -> u64 {
    let words = args.len() as u64;
    let replied = if let Reply::Int(count) = reply { u64::try_from(*count).unwrap_or(0) } else { 0 };
    match command {
        "mset" | "msetnx" => words / 2,
        "hset" | "hmset" => words.saturating_sub(2) / 2,
        "lpush" | "rpush" | "lpushx" | "rpushx" => words.saturating_sub(2),
        "del" | "unlink" | "hdel" | "lrem" | "sadd" | "srem" | "xack" | "xdel" | "xtrim" | "zrem"
        | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" => replied,
        // An empty result deletes the destination.
        "sort" | "georadius" | "georadiusbymember" | "geosearchstore" => replied.max(1),
        // These also write when they remove or deliver nothing.
        "ltrim" => 0,
        "xreadgroup" => u64::from(!matches!(reply, Reply::None | Reply::Nil | Reply::NilArray)),
        _ => 1,
    }
}
