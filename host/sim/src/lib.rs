//! A whole cluster in one thread. Stores are the real ones; disks, network and time are simulated, and follow from a seed.
//!
//! Who may call it: tests, those of users among them.
//!
//! 1. The same calls with the same seed give the same history, on every machine.
//! 2. Nothing waits: time jumps to the next event.
#![forbid(unsafe_code)]

mod clients;
mod deprecated;
mod faults;
pub mod history;
mod node;
mod old_build;
mod replicas;
mod rng;
pub mod simulation;
mod world;

pub use clients::{Clients, SimNet};
pub use deprecated::*;
pub use faults::{Disk, Faults};
pub use rng::Rng;
pub use world::{Call, Counts, World, WorldOptions};
