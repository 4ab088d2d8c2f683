//! Moves a checkpoint of a database to an object store, and back. Both transfers resume.

mod download;
mod manifest;
#[cfg(test)]
mod tests;
mod upload;

pub use download::download;
pub use upload::{check_unused, upload};
