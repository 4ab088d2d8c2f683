//! Redis servers on a cluster.

mod attached;
mod commands;
mod programs;
mod servers;
pub mod world;
