//! Configures and runs one node: `nokv serve` and `nokv pd`.

pub(crate) mod advertise;
pub(crate) mod bootstrap;
#[cfg(feature = "redis")]
pub(crate) mod gateway;
pub(crate) mod launch;
pub(crate) mod serve;
pub(crate) mod timing;
