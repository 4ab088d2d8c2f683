//! Redis servers on a cluster.

mod attached;
mod commands;
mod plain;
mod programs;
mod servers;
pub mod world;
