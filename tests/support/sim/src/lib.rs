//! Deterministic simulation of a NoKV cluster in one thread. The stores and clients are production code;
//! disks, network and time are simulated and driven by a seed.
//!
//! Use it in tests, including those of your own application. [`World`] is the cluster, [`Clients`] runs
//! clients against it, [`simulation`] runs random workloads with fault injection, and [`history`] has the
//! consistency checkers.
//!
//! 1. The same calls with the same seed produce the same execution on every machine.
//! 2. Nothing sleeps: simulated time jumps to the next event.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod api_clients;
mod clients;
mod faults;
pub mod history;
#[doc(hidden)]
pub mod internal;
mod node;
mod replicas;
pub mod simulation;
mod world;

pub use clients::{Clients, SimNet};
pub use faults::{Disk, Faults};
pub use nokv_testkit::Rng;
pub use world::{Call, Counts, World, WorldOptions};
