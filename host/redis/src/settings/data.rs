//! The settings of encodings, eviction and keyspace events.

use super::values::{count, memory, number, one_of};
use super::{Setting, also, live, shared};
use crate::eviction::Policy;
use crate::notify;

pub(super) const SETTINGS: &[Setting] = &[
    live(
        "databases",
        "Always `16`; a lower number is accepted with a warning",
        |_| "16".into(),
        |c, v| {
            match number(v, 1, 16)? {
                16 => c.noted.remove("databases"),
                _ => c.noted.insert("databases", v.to_owned()),
            };
            Ok(())
        },
    ),
    also(
        "hash-max-ziplist-entries",
        shared(
            "hash-max-listpack-entries",
            "Fields up to which OBJECT ENCODING of a hash is `listpack`",
            |c| c.small.hash.count.to_string(),
            |c, v| {
                c.small.hash.count = count(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "hash-max-ziplist-value",
        shared(
            "hash-max-listpack-value",
            "Bytes of a field or value up to which it is so",
            |c| c.small.hash.bytes.to_string(),
            |c, v| {
                c.small.hash.bytes = memory(v, 0, i64::MAX as u64)?;
                Ok(())
            },
        ),
    ),
    shared(
        "hll-sparse-max-bytes",
        "A HyperLogLog of more bytes takes the dense form of 12 KiB",
        |c| c.hll_sparse_bytes_max.to_string(),
        |c, v| {
            c.hll_sparse_bytes_max = memory(v, 0, usize::MAX as u64 / 2)? as usize;
            Ok(())
        },
    ),
    shared(
        "lfu-decay-time",
        "Minutes after which the use counter of a key falls by one; 0: never",
        |c| c.eviction.decay_minutes.to_string(),
        |c, v| {
            c.eviction.decay_minutes = number(v, 0, i64::from(i32::MAX))? as u32;
            Ok(())
        },
    ),
    shared(
        "lfu-log-factor",
        "How rarely the use counter of a key rises: the higher, the more uses it can tell apart",
        |c| c.eviction.log_factor.to_string(),
        |c, v| {
            c.eviction.log_factor = number(v, 0, i64::from(i32::MAX))? as u32;
            Ok(())
        },
    ),
    also(
        "list-max-ziplist-size",
        shared(
            "list-max-listpack-size",
            "Elements up to which OBJECT ENCODING of a list is `listpack`; -1 to -5: up to 4, 8, 16, 32 or 64 KiB",
            |c| c.small.list.to_string(),
            |c, v| {
                c.small.list = number(v, i64::from(i32::MIN), i64::from(i32::MAX))?;
                Ok(())
            },
        ),
    ),
    shared(
        "maxmemory",
        "Bytes of data, which makes a [cache](#a-cache) of the database; 0: no limit",
        |c| c.eviction.bytes_max.to_string(),
        |c, v| {
            c.eviction.bytes_max = memory(v, 0, u64::MAX / 2)?;
            Ok(())
        },
    ),
    live(
        "maxmemory-eviction-tenacity",
        "How long a command waits while keys are evicted: 0 (not at all), 10 (0.5 ms) to 100 (until the data fits)",
        |c| c.eviction.tenacity.to_string(),
        |c, v| {
            c.eviction.tenacity = number(v, 0, 100)? as u32;
            Ok(())
        },
    ),
    shared(
        "maxmemory-policy",
        "Which keys go when there is more data than `maxmemory`: `allkeys-lru`, `allkeys-lfu`, `allkeys-random`, \
         `volatile-lru`, `volatile-lfu`, `volatile-random`, `volatile-ttl`, `allkeys-lrm`, `volatile-lrm` \
         or `noeviction`",
        |c| c.eviction.policy.name().replace("lru", if c.evicts_by_modification { "lrm" } else { "lru" }),
        |c, v| {
            let by_modification =
                [("volatile-lrm", Policy::VolatileLru), ("allkeys-lrm", Policy::AllKeysLru)];
            c.eviction.policy = one_of(v, &[Policy::NAMES, &by_modification].concat())?;
            c.evicts_by_modification = one_of(v, &by_modification).is_ok();
            Ok(())
        },
    ),
    shared(
        "maxmemory-samples",
        "Of how many keys one is evicted: more are slower, and nearer to the policy",
        |c| c.eviction.samples.to_string(),
        |c, v| {
            c.eviction.samples = number(v, 1, 64)? as usize;
            Ok(())
        },
    ),
    shared(
        "notify-keyspace-events",
        "Events to publish: letters of `KEg$lshzxetmdnA`",
        |c| notify::print(c.notify),
        |c, v| {
            c.notify = notify::parse(v).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
            Ok(())
        },
    ),
    shared(
        "set-max-intset-entries",
        "Members up to which OBJECT ENCODING of a set of whole numbers is `intset`",
        |c| c.small.intset.to_string(),
        |c, v| {
            c.small.intset = count(v)?;
            Ok(())
        },
    ),
    shared(
        "set-max-listpack-entries",
        "Members up to which OBJECT ENCODING of another set is `listpack`",
        |c| c.small.set.count.to_string(),
        |c, v| {
            c.small.set.count = count(v)?;
            Ok(())
        },
    ),
    shared(
        "set-max-listpack-value",
        "Bytes of a member up to which it is so",
        |c| c.small.set.bytes.to_string(),
        |c, v| {
            c.small.set.bytes = memory(v, 0, i64::MAX as u64)?;
            Ok(())
        },
    ),
    shared(
        "stream-node-max-entries",
        "Entries that an approximate trim of a stream (`~`) removes together; 0: 100",
        |c| c.stream_node_entries.to_string(),
        |c, v| {
            c.stream_node_entries = number(v, 0, i64::MAX)? as u64;
            Ok(())
        },
    ),
    also(
        "zset-max-ziplist-entries",
        shared(
            "zset-max-listpack-entries",
            "Members up to which OBJECT ENCODING of a sorted set is `listpack`",
            |c| c.small.zset.count.to_string(),
            |c, v| {
                c.small.zset.count = count(v)?;
                Ok(())
            },
        ),
    ),
    also(
        "zset-max-ziplist-value",
        shared(
            "zset-max-listpack-value",
            "Bytes of a member up to which it is so",
            |c| c.small.zset.bytes.to_string(),
            |c, v| {
                c.small.zset.bytes = memory(v, 0, i64::MAX as u64)?;
                Ok(())
            },
        ),
    ),
];
