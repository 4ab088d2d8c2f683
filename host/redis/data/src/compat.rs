//! Interfaces of earlier releases, kept so that programs still compile.

#[doc(hidden)]
pub mod cluster;
