//! Redis servers on a cluster.

mod colocated;
mod commands;
mod plain;
mod programs;
mod servers;
mod shared;
pub mod world;
