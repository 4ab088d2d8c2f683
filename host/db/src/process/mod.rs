//! The process of a server or a command: its health, its resources, and how they are shown.

pub mod cache_loan;
pub mod conditions;
pub mod system;
pub mod units;
