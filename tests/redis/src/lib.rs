//! Tests of the Redis server: differential tests against real Redis, and kills under load.
#![forbid(unsafe_code)]

pub mod compare;
pub mod kill;
pub mod kill_large;
pub mod oracle;
pub mod process;
pub mod stream;
pub mod wire;
