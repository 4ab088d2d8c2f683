//! Cluster time, and the timestamps that a store takes itself.

pub(super) mod clock;
pub(super) mod stamps;
mod wall_clocks;
