//! `nokv cluster` as people run it: real processes, real files, nodes that are killed.
#![allow(missing_docs)]

mod api;
mod audit;
mod backup;
#[cfg(target_os = "linux")]
mod bad_input;
mod core_api;
mod diagnostics;
mod erasure;
#[path = "../fixture/mod.rs"]
mod fixture;
mod forming;
mod kills;
mod operate;
mod page;
#[cfg(target_os = "linux")]
mod real;
mod records;
mod recovery;
mod redis;
#[cfg(feature = "tls")]
mod security;
mod serving;
mod settings;
mod snapshots;
mod start;
mod status;
mod store_ids;
mod streams;
mod threads;
mod tinykv;
mod topology;
mod version;
