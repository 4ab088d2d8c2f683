//! Repository checks: its layout, and documents that must agree with the code.
#![allow(missing_docs)]

mod options_page;
mod parity;
mod unsafe_page;
mod workspace;
