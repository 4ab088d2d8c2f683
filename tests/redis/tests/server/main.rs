//! The Redis server on an embedded database, through its sockets.
#![allow(missing_docs)]

mod durable;
mod manual;
mod replicas;
mod replication;
mod server;
mod workers;
