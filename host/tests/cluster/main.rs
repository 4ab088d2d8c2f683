//! `nokv cluster` as people run it: real processes, real files, nodes that are killed.
#![allow(missing_docs)]

mod copies;
#[cfg(target_os = "linux")]
mod edges;
mod kills;
mod operate;
mod page;
mod process;
#[cfg(target_os = "linux")]
mod real;
mod records;
mod redis;
#[cfg(feature = "tls")]
mod security;
mod simulated;
mod snapshots;
mod start;
mod streams;
mod tinykv;
mod topology;
