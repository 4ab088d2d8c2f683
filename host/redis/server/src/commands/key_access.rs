//! What a command does to each of its keys: for rights (`%R~`, `%W~`) and for `COMMAND GETKEYSANDFLAGS`.

use super::{Command, Entry, Flags, Keys};

/// Key specification flags, as in `COMMAND INFO`. `access` reveals the value to the client; `insert`,
/// `update` and `delete` change it.
pub type Access = &'static [&'static str];

const EXISTS: Access = &["RO"];
const READS: Access = &["RO", "access"];
const CHANGES: Access = &["RW", "update"];
const READS_AND_CHANGES: Access = &["RW", "access", "update"];
const ADDS: Access = &["RW", "insert"];
const REMOVES: Access = &["RW", "delete"];
const TAKES: Access = &["RW", "access", "delete"];
const REPLACES: Access = &["OW", "update"];
const MAKES: Access = &["OW", "insert"];
const DROPS: Access = &["RM", "delete"];

/// Returns whether the access needs read permission.
pub fn reads(access: Access) -> bool {
    access.contains(&"access")
}

/// Returns whether the access needs write permission.
pub fn writes(access: Access) -> bool {
    ["insert", "update", "delete"].iter().any(|word| access.contains(word))
}

/// What a command does to its first key and to the others, whatever its options.
pub fn of(name: &str, flags: Flags) -> (Access, Access) {
    let both = |access| (access, access);
    match name {
        "exists" | "hexists" | "hlen" | "hstrlen" | "llen" | "scard" | "sismember" | "strlen" | "touch"
        | "type" | "watch" | "xlen" | "zcard" | "memory|usage" | "object|encoding" | "object|freq"
        | "object|idletime" | "object|refcount" => both(EXISTS),
        "expire" | "expireat" | "geoadd" | "hmset" | "hset" | "lset" | "persist" | "pexpire"
        | "pexpireat" | "setrange" | "xack" | "xadd" | "xclaim" | "xsetid" | "zadd" | "xgroup|setid" => {
            both(CHANGES)
        }
        "hdel" | "lrem" | "ltrim" | "srem" | "xautoclaim" | "xdel" | "xtrim" | "zrem" | "zremrangebylex"
        | "zremrangebyrank" | "zremrangebyscore" | "xgroup|delconsumer" | "xgroup|destroy" => both(REMOVES),
        "hexpire" | "hexpireat" | "hpersist" | "hpexpire" | "hpexpireat" | "hsetex" => both(CHANGES),
        "hgetdel" => both(TAKES),
        "append"
        | "hsetnx"
        | "linsert"
        | "lpush"
        | "lpushx"
        | "pfadd"
        | "rpush"
        | "rpushx"
        | "sadd"
        | "xgroup|create"
        | "xgroup|createconsumer" => both(ADDS),
        "blmpop" | "blpop" | "brpop" | "bzmpop" | "bzpopmax" | "bzpopmin" | "getdel" | "lmpop" | "lpop"
        | "migrate" | "rpop" | "spop" | "zmpop" | "zpopmax" | "zpopmin" => both(TAKES),
        "blmove" | "brpoplpush" | "lmove" | "rpoplpush" | "smove" => (TAKES, ADDS),
        "mset" | "psetex" | "restore" | "restore-asking" | "setex" => both(REPLACES),
        "msetnx" | "setnx" => both(MAKES),
        "del" | "unlink" => both(DROPS),
        "bitop" | "geosearchstore" | "sdiffstore" | "sinterstore" | "sunionstore" | "zdiffstore"
        | "zinterstore" | "zrangestore" | "zunionstore" => (REPLACES, READS),
        "msetex" => both(REPLACES),
        "delifeq" => both(DROPS),
        "delex" | "xdelex" => both(REMOVES),
        "xackdel" => both(&["RW", "update", "delete"]),
        "xcfgset" | "xidmprecord" | "xnack" => both(CHANGES),
        "copy" | "georadius" | "georadiusbymember" | "sort" => (READS, REPLACES),
        "eval" | "evalsha" | "fcall" => both(READS_AND_CHANGES),
        "pfcount" | "pfdebug" => both(&["RW", "access"]),
        "pfmerge" => (&["RW", "access", "insert"], READS),
        "rename" => (TAKES, REPLACES),
        "renamenx" => (TAKES, MAKES),
        "xreadgroup" => both(READS),
        _ if flags.has(Flags::WRITE) => both(READS_AND_CHANGES),
        _ => both(READS),
    }
}

/// The position and access flags of each key of a call, or `None` if the arguments are invalid.
pub fn keys(entry: &Entry, args: &[&[u8]]) -> Option<Vec<(usize, Access)>> {
    let positions = entry.command.keys.positions(args)?;
    let (first, others) = of(&entry.full, entry.command.flags);
    let access =
        |nth: usize| if nth == 0 { by_options(entry.command, args).unwrap_or(first) } else { others };
    Some(positions.into_iter().enumerate().map(|(nth, at)| (at, access(nth))).collect())
}

/// The access to the first key, where it depends on the call's options.
fn by_options(command: &Command, args: &[&[u8]]) -> Option<Access> {
    let has = |word: &str| args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match command.name {
        "set" => {
            let gets = args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"get"));
            let compares = ["ifeq", "ifne", "ifdeq", "ifdne"].into_iter().any(has);
            Some(if gets {
                READS_AND_CHANGES
            } else if compares {
                CHANGES
            } else {
                REPLACES
            })
        }
        "delex" if args.len() == 2 => Some(DROPS),
        "bitfield" => Some(if has("set") || has("incrby") { READS_AND_CHANGES } else { READS }),
        _ => None,
    }
}

/// Returns whether the command's key access depends on its options.
pub(crate) fn is_variable(command: &Command) -> bool {
    !matches!(command.keys, Keys::None) && matches!(command.name, "set" | "bitfield" | "delex")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Table;

    #[test]
    fn key_access_flags_match_redis() {
        for (call, expected) in [
            ("SET k v", "1:OW,update"),
            ("SET get v EX 5 GET", "1:RW,access,update"),
            ("BITFIELD k GET u4 0", "1:RO,access"),
            ("BITFIELD k GET u4 0 SET u4 0 1", "1:RW,access,update"),
            ("LMOVE a b left right", "1:RW,access,delete 2:RW,insert"),
            ("SORT a BY w* STORE b", "1:RO,access 5:OW,update"),
            ("ZUNIONSTORE d 2 a b", "1:OW,update 3:RO,access 4:RO,access"),
            ("OBJECT ENCODING k", "2:RO"),
            ("DEL a b", "1:RM,delete 2:RM,delete"),
            ("PING", ""),
        ] {
            let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
            let entry = Table::shared().resolve(&args).expect("a command");
            let keys = keys(entry, &args).expect("keys");
            let shown: Vec<String> =
                keys.iter().map(|(at, access)| format!("{at}:{}", access.join(","))).collect();
            assert_eq!(shown.join(" "), expected, "{call}");
        }
    }
}
