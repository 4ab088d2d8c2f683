//! Downloads a checkpoint that a release up to 0.8.0 has stored on an object store. Later ones are bases of a
//! backup.

mod download;
mod manifest;
#[cfg(test)]
mod tests;

pub use download::download;
