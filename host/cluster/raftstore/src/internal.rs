//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use crate::counters::check_counters;
pub use crate::flush_locks::last_flush;
pub use crate::group::reads::cold_reads::{ColdRead, ColdReadId};
pub use crate::memory;
pub use crate::read::point::try_run;
pub use crate::read::value_of;
#[cfg(feature = "server")]
pub use crate::server::{
    bounds::VisibleKeys, diagnostics::Diagnostics, local::LocalCalls, messages::not_unary,
};
pub use crate::store::raft_log::log::LogBatch;
pub use crate::store::reads::read_watch::{ReadWatch, WatchedRead};
pub use crate::store::reads::terms::PublishedTerms;
pub use crate::store::replicas::split_policy::AutomaticSplits;
#[cfg(feature = "server")]
pub use crate::store::reporting::conditions::{disk_condition, heartbeat_condition};
pub use crate::store::stages::workers::{StageShare, Workers};
pub use crate::tombstones::{Tombstones, tombstones_of_flush};

pub mod links {
    pub use crate::links::*;
}

pub mod settings {
    pub use crate::settings::*;
}
