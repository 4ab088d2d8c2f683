//! One-phase and two-phase commit, and the resolution of other transactions' locks.

pub(super) mod background;
pub(super) mod crossings;
pub(super) mod finished;
pub(super) mod leases;
pub(super) mod lock_resolver;
pub(super) mod primary;
pub(super) mod range_check;
pub(super) mod stamped;
mod timestamp;
pub(super) mod two_phase;
pub(super) mod write;
