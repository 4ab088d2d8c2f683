//! Cargo resolves features from the packages that a command selects, so two selections would build shared
//! dependencies twice. This package enables every feature that `--workspace --all-features` does, and the
//! aliases in `.cargo/config.toml` always select it. It has no tests, so `cargo test` builds nothing for it.
#![forbid(unsafe_code)]
