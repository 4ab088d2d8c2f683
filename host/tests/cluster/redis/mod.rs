//! Redis servers on a cluster.

mod commands;
mod programs;
mod servers;
mod world;
