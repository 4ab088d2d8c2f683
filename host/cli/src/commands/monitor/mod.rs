//! Commands that show the state of a database or of a running process, and change nothing.

#[cfg(feature = "cluster")]
pub(crate) mod hot_keys;
pub(crate) mod inspect;
pub(crate) mod key_cell;
pub(crate) mod options;
pub(crate) mod regions;
pub(crate) mod remote;
pub(crate) mod screen;
pub(crate) mod top;
