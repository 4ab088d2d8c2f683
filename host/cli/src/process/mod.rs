//! What a long-running process needs: logging, metrics, signals and a memory budget.

pub(crate) mod arguments;
#[cfg(any(feature = "tls", feature = "cluster"))]
pub(crate) mod certificates;
pub(crate) mod hangup;
pub(crate) mod interrupt;
pub(crate) mod log;
#[cfg(any(feature = "redis", feature = "cluster"))]
pub(crate) mod memory;
pub(crate) mod service;
#[cfg(any(feature = "redis", feature = "cluster"))]
pub(crate) mod signals;
