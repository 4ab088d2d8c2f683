//! Stores on the flash drivers of two HALs. The firmware must also have a global allocator.
#![no_std]

#[cfg(feature = "nrf52840")]
pub mod nrf52840;
#[cfg(feature = "rp2040")]
pub mod rp2040;
