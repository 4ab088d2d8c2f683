//! Tests of the store and the memory budget that need a server.

mod all_forms;
mod budget;
mod check;
pub(crate) mod command_costs;
mod costs;
mod counters;
mod eviction;
mod keyspace;
mod ranks;
mod reads;
mod rebuild;
mod repair;
mod sizes;
