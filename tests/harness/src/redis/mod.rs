//! Tests of the Redis server: differential tests against real Redis, and kills under load.

pub mod compare;
#[cfg(target_os = "linux")]
pub mod kill;
#[cfg(target_os = "linux")]
pub mod kill_large;
pub mod oracle;
#[cfg(target_os = "linux")]
pub mod process;
pub mod stream;
pub mod wire;
