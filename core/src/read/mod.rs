//! Reads: which sources a view has, how they are merged, what of a key is visible.

pub(crate) mod ahead;
pub(crate) mod budget;
mod covers;
pub(crate) mod dead_spans;
pub(crate) mod faults;
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod fetch;
pub mod level_cursor;
pub mod merge;
pub mod point;
pub mod range_set;
pub mod resolve;
mod run;
pub mod scan;
pub mod view;

#[doc(hidden)]
pub use budget::ReadBudget;
