//! Conformance suites ("laws") that every implementation of an extension trait must pass.

pub mod index;
pub mod vfs;
