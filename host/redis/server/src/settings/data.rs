//! The settings of eviction and encodings. Their fields and defaults are in `nokv_redis_data`.

use super::declare::{Access, field};
use super::syntax::{COUNT, INT, Integer, SIZE, Size, number, one_of};
use super::{Setting, live, shared};
use crate::config::Config;
use crate::eviction::Policy;

const BYTES: Size = Size(0, SIZE);

pub(super) const SETTINGS: &[Setting] = &[
    live("databases", &Databases),
    shared("hash-max-listpack-entries", field!([small.hash] count, COUNT)).alias("hash-max-ziplist-entries"),
    shared("hash-max-listpack-value", field!([small.hash] bytes, BYTES)).alias("hash-max-ziplist-value"),
    shared("lfu-decay-time", field!([eviction] decay_minutes, Integer(0, INT))),
    shared("lfu-log-factor", field!([eviction] log_factor, Integer(0, INT))),
    shared("list-max-listpack-size", field!([small] list, Integer(-INT - 1, INT)))
        .alias("list-max-ziplist-size"),
    shared("maxmemory", field!([eviction] bytes_max, BYTES)),
    live("maxmemory-eviction-tenacity", field!([eviction] tenacity, Integer(0, 100))),
    shared("maxmemory-policy", &EvictionPolicy),
    shared("maxmemory-samples", field!([eviction] samples, Integer(1, 64))),
    shared("set-max-intset-entries", field!([small] intset, COUNT)),
    shared("set-max-listpack-entries", field!([small.set] count, COUNT)),
    shared("set-max-listpack-value", field!([small.set] bytes, BYTES)),
    shared("zset-max-listpack-entries", field!([small.zset] count, COUNT)).alias("zset-max-ziplist-entries"),
    shared("zset-max-listpack-value", field!([small.zset] bytes, BYTES)).alias("zset-max-ziplist-value"),
];

/// Always 16. A lower number is accepted with a warning.
struct Databases;

impl Access for Databases {
    fn get(&self, _: &Config) -> String {
        "16".to_owned()
    }

    fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        match number(text, 1, 16)? {
            16 => config.noted.remove("databases"),
            _ => config.noted.insert("databases", text.to_owned()),
        };
        Ok(())
    }
}

/// A [`Policy`], or one of the LRM policies, which are stored as their LRU policy and a flag.
struct EvictionPolicy;

impl Access for EvictionPolicy {
    fn get(&self, config: &Config) -> String {
        config
            .eviction
            .policy
            .name()
            .replace("lru", if config.evicts_by_modification { "lrm" } else { "lru" })
    }

    fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        let by_modification = [("volatile-lrm", Policy::VolatileLru), ("allkeys-lrm", Policy::AllKeysLru)];
        config.eviction.policy = one_of(text, &[Policy::NAMES, &by_modification].concat())?;
        config.evicts_by_modification = one_of(text, &by_modification).is_ok();
        Ok(())
    }
}
