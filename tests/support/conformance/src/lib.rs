//! Conformance checks for a custom [`Vfs`](nokv_core::Vfs) or [`MemIndex`](nokv_core::MemIndex).
//!
//! Each tests what the trait's documentation requires, and then runs the engine on the implementation. Call
//! them from a test. `docs/porting.md` and `docs/reference/porting-traits.md` have complete examples.
//!
//! ```
//! use nokv_core::Vfs;
//!
//! nokv_conformance::check_vfs(|| {
//!     let fs = nokv_vfs_mem::MemFs::new();
//!     fs.create_dir_all("check").unwrap();
//!     (fs, "check".to_owned())
//! });
//! ```
#![forbid(unsafe_code)]

use std::panic::{AssertUnwindSafe, catch_unwind};

#[doc(hidden)]
pub mod index;
#[doc(hidden)]
pub mod vfs;
mod workload;

#[doc(inline)]
pub use index::check_index;
#[doc(inline)]
pub use vfs::check_vfs;

/// Runs `check`, and adds its name to the message of a panic.
fn run_named(name: &str, check: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(check)) {
        let message = payload.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        panic!("conformance check `{name}` failed: {message}");
    }
}
