//! The executor's part in replication: what a master sends, and how a replica checks what it has run.

pub mod effects;
pub mod strict;
pub mod times;
