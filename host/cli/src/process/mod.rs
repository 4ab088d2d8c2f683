//! What a long-running process needs: logging, signals, and its flags for both.

pub(crate) mod arguments;
pub(crate) mod hangup;
pub(crate) mod interrupt;
pub(crate) mod log;
#[cfg(unix)]
pub(crate) mod redirect;
pub(crate) mod service;
#[cfg(any(feature = "redis", feature = "cluster"))]
pub(crate) mod signals;
