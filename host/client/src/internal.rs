//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use crate::cluster::Decision;
#[cfg(feature = "wire")]
pub use crate::wire::{LocalStore, Respond};
