//! Redis servers for tests, and the campaigns that kill them under load.
#![forbid(unsafe_code)]

pub mod in_process;
pub mod kill;
pub mod kill_large;
pub mod process;
