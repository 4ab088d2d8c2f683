//! Test suites that cross the crates of NoKV. Their campaigns are in `nokv-harness`.
#![forbid(unsafe_code)]

// Ports of the engine import `check_vfs` and `check_index` from here.
pub use nokv_harness::*;
