//! Fuzz targets of the command line and the Redis server. [`nokv_harness::hostile`] has the rules for a
//! target.

pub use nokv_harness::hostile::Target;
use nokv_harness::hostile::{Bound, find};

mod redis;
mod text;

const PARSER: Bound = Bound { fixed: 64 << 10, per_byte: 64 };

const fn of_text(name: &'static str, run: fn(&[u8])) -> Target {
    Target { name, run, seeds: text::seeds, weight: <[u8]>::len, bound: PARSER, mutations: 3000 }
}

const fn of_redis(name: &'static str, run: fn(&[u8]), bound: Bound, mutations: u64) -> Target {
    Target { name, run, seeds: redis::seeds, weight: <[u8]>::len, bound, mutations }
}

/// The targets of this package.
pub const TARGETS: &[Target] = &[
    of_text("deb822", text::deb822),
    of_text("tsv", text::tsv),
    of_text("jsonl", text::jsonl),
    of_text("arguments", text::arguments),
    of_redis("resp", redis::resp, PARSER, 3000),
    of_redis("rdb", redis::rdb, Bound { fixed: 4 << 20, per_byte: 600 }, 2000),
    of_redis("aof", redis::aof, PARSER, 3000),
    of_redis("redis_packed", redis::redis_packed, PARSER, 3000),
    of_redis("redis_conf", redis::redis_conf, Bound { fixed: 2 << 20, per_byte: 600 }, 300),
    of_redis("jsonpath", redis::jsonpath, Bound { fixed: 256 << 20, per_byte: 600 }, 1000),
    of_redis("lua", redis::lua, Bound { fixed: 32 << 20, per_byte: 600 }, 500),
];

/// The engine's targets, and those of this package.
pub fn all() -> impl Iterator<Item = &'static Target> {
    nokv_harness::hostile::TARGETS.iter().chain(TARGETS)
}

/// The target with this name.
///
/// # Panics
/// If there is none.
pub fn target(name: &str) -> &'static Target {
    find(all(), name)
}

/// Runs the target with this name.
///
/// # Panics
/// If the target finds a bug, or does not exist.
pub fn run(name: &str, bytes: &[u8]) {
    (target(name).run)(bytes);
}
