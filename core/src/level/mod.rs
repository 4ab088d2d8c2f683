//! The LSM tree's table layout: immutable versions, lookups and invariants.
//!
//! A [`Version`] is immutable. Installing a change creates a new one, and readers keep the one they hold.

mod key_order;
pub mod rules;
mod version;

pub(crate) use key_order::check_key_order;
pub use rules::{Install, RULES, Rule, check};
pub use version::{Level, Source, TableInfo, Version};

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) mod testtree;
pub(crate) use version::range_of;
