//! Redis commands that this server lacks or once lacked. ACL rules may name them, so that users can be
//! migrated unchanged.

use nokv_redis_data::rdb::unsupported::{EXPIRING_SET, PATH_HASH};

/// Commands without subcommands.
const COMMANDS: &str = " eval eval_ro evalsha evalsha_ro fcall fcall_ro geoadd geodist geohash geopos georadius \
    georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore migrate pfadd pfcount pfdebug pfmerge \
    pfselftest psync replconf restore-asking sync xack xadd xautoclaim xclaim xdel xlen xpending xrange xread xreadgroup \
    xrevrange xsetid xtrim clusterscan trimslots bitconvert bitrangeintarray bitroarop blmovem bzmove sdiffcard sunioncard \
    sexpiretime spexpiretime spersist spttl sttl ";

/// Commands of the Redis array type.
const OF_ARRAYS: &str = " arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset ";
/// Commands of vector sets.
const OF_VECTOR_SETS: &str =
    " vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim ";
/// Commands that give the members of a set an expiry.
const OF_EXPIRING_SETS: &str = " saddex sexpire sexpireat spexpire spexpireat ";
/// Commands of Valkey's path hashes.
const OF_PATH_HASHES: &str = " phdel phget phgetall phmget phmset phpathcount phpathdel phpathexists phpathscan phprefixes phscan phset ";
/// The command prefixes of the other Redis 8 modules, each with its feature name.
const OF_MODULES: &[(&str, &str)] = &[
    ("_ft", "search index"),
    ("cf", "cuckoo filter"),
    ("cms", "count-min sketch"),
    ("ft", "search index"),
    ("search", "search index"),
    ("tdigest", "t-digest"),
    ("timeseries", "time series"),
    ("topk", "top-k"),
    ("ts", "time series"),
];

/// Container commands, each with those of its subcommands that this server may lack.
const CONTAINERS: &[(&str, &str)] = &[
    ("acl", " delrole digest getrole roles setrole "),
    ("backup", " abort cleanup help list seal start status "),
    ("bless", " clear get help scan set "),
    ("client", " capa import-source "),
    (
        "cluster",
        " addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover flushslots replicate saveconfig \
         set-config-epoch setslot slaves cancelslotmigrations flushslot getslotmigrations migrateslots migration \
         slot-stats syncslots ",
    ),
    ("commandlog", " get help len reset "),
    ("config", " info "),
    ("function", " delete dump flush help kill list load restore stats "),
    ("himport", " discard discardall help prepare set "),
    ("hotkeys", " get help reset start stop "),
    ("latency", " graph "),
    ("module", " load loadex unload "),
    ("script", " debug exists flush help kill load show "),
    ("xgroup", " create createconsumer delconsumer destroy help setid "),
    ("xinfo", " consumers groups help stream "),
];

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|word| !word.is_empty() && word == name)
}

/// Returns whether `name` is a Redis command that may be missing here.
pub(crate) fn has_command(name: &str) -> bool {
    has(COMMANDS, name) || is_container(name) || unsupported_type(name).is_some()
}

/// The type that a command works on, if this server does not store that type. `name` is in lower case.
pub(crate) fn unsupported_type(name: &str) -> Option<&'static str> {
    match name.split_once('.') {
        Some((module, _)) => OF_MODULES.iter().find(|(prefix, _)| *prefix == module).map(|(_, what)| *what),
        None if has(OF_ARRAYS, name) => Some("array"),
        None if has(OF_EXPIRING_SETS, name) => Some(EXPIRING_SET),
        None if has(OF_PATH_HASHES, name) => Some(PATH_HASH),
        None => has(OF_VECTOR_SETS, name).then_some("vectorset"),
    }
}

/// Returns whether `name` is a listed command with subcommands.
pub(crate) fn is_container(name: &str) -> bool {
    CONTAINERS.iter().any(|(container, _)| *container == name)
}

/// Returns whether `sub` is a listed subcommand of `name`.
pub(crate) fn has_sub(name: &str, sub: &str) -> bool {
    CONTAINERS.iter().any(|(container, subs)| *container == name && has(subs, sub))
}
