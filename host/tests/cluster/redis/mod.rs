//! Redis servers on a cluster.

mod colocated;
mod commands;
mod plain;
mod programs;
mod servers;
pub mod world;
