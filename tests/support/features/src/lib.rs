//! Cargo resolves features from the packages that a command selects, so two selections would build shared
//! dependencies twice. This package enables every feature that `--workspace --all-features` does, and the
//! aliases in `.cargo/config.toml` always select it. It has no tests, so `cargo test` builds nothing for it.
#![forbid(unsafe_code)]

// Only their features count, so Cargo would call them unused.
use {generator as _, proptest as _, protox as _, redis as _, shuttle as _, tonic_prost_build as _};
use {nokv as _, nokv_engine_tests as _, nokv_redis_tests as _, nokv_sim as _};
