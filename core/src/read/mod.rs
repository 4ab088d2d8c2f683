//! Reads: which sources a view has, how they are merged, what of a key is visible.

pub(crate) mod ahead;
mod covers;
pub(crate) mod dead_spans;
pub mod level_cursor;
pub mod merge;
pub mod point;
pub mod resolve;
mod run;
pub mod scan;
pub mod view;

pub use crate::access::budget::ReadBudget;
#[cfg(feature = "std")]
pub use crate::access::fetch;
pub use crate::range_set;
