//! The `nokv` program as scripts call it, its HTTP endpoint, and the shell examples of the manual.
#![allow(missing_docs)]

#[cfg(feature = "redis")]
mod backup;
mod commands;
#[cfg(all(unix, feature = "cluster", feature = "redis"))]
mod directories;
mod flash;
#[cfg(feature = "redis")]
mod hints;
mod keys;
#[cfg(feature = "redis")]
mod manual;
mod metrics;
#[cfg(all(unix, feature = "redis"))]
mod modes;
#[cfg(feature = "redis")]
mod secrets;
#[cfg(all(feature = "cluster", feature = "redis"))]
mod smoke;
#[cfg(all(unix, feature = "redis"))]
mod startup;
mod tools;
mod wal;
mod wal_reference;
