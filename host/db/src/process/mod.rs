//! What the servers and the command line report about their process.

pub mod conditions;
pub mod system;
pub mod units;
