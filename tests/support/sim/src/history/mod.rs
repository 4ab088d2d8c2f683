//! Consistency checkers for client histories: [`is_linearizable`] for a single key, [`lists`] for
//! transactions.
//!
//! Times may be in any unit, but must come from one clock. Two operations that share a point in time count as
//! concurrent.

pub(crate) mod leases;
pub mod lists;
mod register;
pub use nokv_testkit::serializable;

pub use register::{Op, OpKind, is_linearizable};
