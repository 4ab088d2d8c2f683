//! Checkers of what clients saw: [`is_linearizable`] for one key, [`lists`] for transactions.
//!
//! Who may call it: tests. Times are any numbers from one clock. Operations that share a moment overlap.

pub(crate) mod leases;
pub mod lists;
mod register;

pub use register::{Op, OpKind, is_linearizable};

#[doc(hidden)]
#[deprecated(note = "renamed to `OpKind`")]
pub use register::OpKind as Did;
