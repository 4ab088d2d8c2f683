//! Redis servers on a cluster.

mod check;
mod chunked;
mod colocated;
mod command_line;
mod commands;
mod copies;
#[cfg(target_os = "linux")]
mod large_strings;
mod logins;
mod plain;
mod programs;
mod routes;
mod servers;
mod shared;
