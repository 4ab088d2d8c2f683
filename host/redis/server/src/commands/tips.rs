//! Command tips for `COMMAND INFO`: how a cluster client routes a command and merges the replies.

const ALL_SHARDS: &str = "request_policy:all_shards";
const ALL_NODES: &str = "request_policy:all_nodes";
const MULTI_SHARD: &str = "request_policy:multi_shard";
const ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
const SUM: &str = "response_policy:agg_sum";
const MIN: &str = "response_policy:agg_min";
const SPECIAL: &str = "response_policy:special";
const CHANGES: &str = "nondeterministic_output";
const ORDER_CHANGES: &str = "nondeterministic_output_order";

/// The tips of a command, or of a subcommand: `config|set`.
pub fn of(name: &str) -> &'static [&'static str] {
    match name {
        "client|info"
        | "client|list"
        | "dump"
        | "hrandfield"
        | "hpttl"
        | "hscan"
        | "httl"
        | "lastsave"
        | "migrate"
        | "object|encoding"
        | "object|freq"
        | "object|idletime"
        | "object|refcount"
        | "pttl"
        | "spop"
        | "srandmember"
        | "sscan"
        | "time"
        | "ttl"
        | "xadd"
        | "xautoclaim"
        | "xclaim"
        | "xinfo|consumers"
        | "xpending"
        | "xtrim"
        | "zrandmember"
        | "zscan"
        | "cluster|count-failure-reports"
        | "cluster|getkeysinslot"
        | "cluster|info"
        | "cluster|links"
        | "cluster|nodes"
        | "cluster|replicas"
        | "cluster|shards"
        | "cluster|slaves"
        | "cluster|slots" => &[CHANGES],
        "command" | "command|docs" | "command|info" | "command|list" | "function|list" | "hgetall"
        | "hkeys" | "hvals" | "module|list" | "sdiff" | "sinter" | "smembers" | "sunion" => &[ORDER_CHANGES],
        "flushall" | "flushdb" | "function|delete" | "function|flush" | "function|load"
        | "function|restore" | "memory|purge" | "ping" => &[ALL_SHARDS, ALL_SUCCEEDED],
        "config|resetstat" | "config|rewrite" | "config|set" | "script|flush" | "script|load"
        | "slowlog|reset" => &[ALL_NODES, ALL_SUCCEEDED],
        "function|stats" | "info" | "memory|doctor" | "memory|malloc-stats" | "memory|stats" => {
            &[CHANGES, ALL_SHARDS, SPECIAL]
        }
        "latency|doctor" | "latency|graph" | "latency|histogram" | "latency|history" | "latency|latest" => {
            &[CHANGES, ALL_NODES, SPECIAL]
        }
        "del" | "exists" | "touch" | "unlink" => &[MULTI_SHARD, SUM],
        "function|kill" | "script|kill" => &[ALL_SHARDS, "response_policy:one_succeeded"],
        "script|exists" => &[ALL_SHARDS, "response_policy:agg_logical_and"],
        "keys" => &[ALL_SHARDS, ORDER_CHANGES],
        "dbsize" => &[ALL_SHARDS, SUM],
        "mget" => &[MULTI_SHARD],
        "mset" | "msetex" => &[MULTI_SHARD, ALL_SUCCEEDED],
        "acl|deluser" | "acl|save" | "acl|setuser" | "client|setinfo" | "client|setname" => {
            &[ALL_NODES, ALL_SUCCEEDED]
        }
        "latency|reset" => &[ALL_NODES, SUM],
        "cluster|myshardid" => &[CHANGES],
        "randomkey" => &[ALL_SHARDS, SPECIAL, CHANGES],
        "scan" => &[CHANGES, "request_policy:special", SPECIAL],
        "slowlog|get" => &[ALL_NODES, CHANGES],
        "slowlog|len" => &[ALL_NODES, SUM, CHANGES],
        "wait" | "waitaof" => &[ALL_SHARDS, MIN],
        _ => &[],
    }
}
