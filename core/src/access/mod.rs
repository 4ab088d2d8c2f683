//! What the readers of tables and of the value log share: how they may reach the bytes of a file, and what
//! they record when that fails.

pub(crate) mod budget;
pub(crate) mod faults;
#[cfg(feature = "std")]
pub mod fetch;
pub(crate) mod open_files;
