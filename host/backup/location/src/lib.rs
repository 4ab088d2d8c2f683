//! Where backups are kept: a local directory or an `s3://` address, encrypted or not, as one file system.
//!
//! For the other packages of NoKV. Not part of the API: any release may change it.
#![forbid(unsafe_code)]

#[cfg(feature = "encryption")]
mod encrypted;
mod error;
mod location;
#[cfg(feature = "s3")]
mod s3;

pub use self::{
    error::LocationError,
    location::{KEY_HINT, Location, is_url},
};

/// Begins every S3 address.
const S3: &str = "s3://";
