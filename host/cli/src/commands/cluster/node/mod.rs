//! Configures and runs one node: `nokv serve` and `nokv pd`.

pub(crate) mod advertise;
pub(crate) mod bootstrap;
pub(crate) mod launch;
pub(crate) mod serve;
pub(crate) mod timing;
