//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use nokv_percolator::first_timestamp_of;

pub use crate::chunked::{Chunks, Joiner};
pub use crate::cluster::Decision;
pub use crate::cluster::gateway::caller::{Presence, RowMeter};
pub use crate::cluster::gateway::spaces::RegionTotals;
pub use crate::cluster::routing::reach::Reach;
pub use crate::cluster::service::{Access, Caller, KvService, Watching};
pub use crate::error::is_wrong_protocol;
#[cfg(feature = "wire")]
pub use crate::wire::{LocalStore, Respond};
