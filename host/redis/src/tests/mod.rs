//! Tests of the store and the memory budget that need a server.

mod budget;
mod command_costs;
mod costs;
mod counters;
mod eviction;
mod keyspace;
mod ranks;
mod rebuild;
mod sizes;
