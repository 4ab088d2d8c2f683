//! What is known of a command before it runs: its flags, its keys and its reads.

pub(super) mod command;
pub(super) mod flags;
pub(super) mod help;
pub(super) mod key_positions;
pub mod reads;
pub(super) mod table;
