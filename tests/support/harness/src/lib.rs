//! Test campaigns and conformance tests of the engine.
//!
//! A build for the `shuttle` schedule checker contains only the race tests, because all other suites need
//! real threads.
#![forbid(unsafe_code)]

pub mod campaign;
#[cfg(feature = "skiplist")]
pub mod campaigns;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod crash;
#[cfg(not(shuttle))]
pub mod damage;
#[cfg(not(shuttle))]
pub mod dead_tables;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod faults;
#[cfg(not(shuttle))]
pub mod foreign;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod glimpse;
#[cfg(not(shuttle))]
#[cfg_attr(not(feature = "skiplist"), expect(dead_code, reason = "`faults` needs that index"))]
mod health;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod hostile;
#[cfg(not(shuttle))]
pub mod laws;
#[cfg(not(shuttle))]
pub mod model;
#[cfg(not(shuttle))]
pub mod other_options;
#[cfg(all(feature = "planted", feature = "skiplist", not(shuttle)))]
pub mod planted;
#[cfg(shuttle)]
pub mod races;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod real;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod record_log;
#[cfg(not(shuttle))]
pub mod recycled_log;
#[cfg(all(feature = "skiplist", not(shuttle)))]
pub mod serializable;
#[cfg(not(shuttle))]
pub mod small_db;
pub mod way_out;

pub use nokv_conformance::each_index_law;
