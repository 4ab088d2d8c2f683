//! Real processes on real files: they are killed, stopped, run out of space, and are counted.
//!
//! Who may call it: the list of campaigns, the suites `real` and `redis`, and the program `campaigns`. Each
//! runs itself again as the process that dies (`campaigns --child ...`). Kills run on every system. The other
//! campaigns need Linux; elsewhere they say that they were not run, and count no case.
//!
//! Workloads, options and the moments of kills are drawn from `NOKV_REAL_SEED` (1 without it). What a process
//! has done when it is killed depends on the machine all the same: a failing image is kept, with what it
//! should hold.

pub mod campaign;
pub mod child;
mod entry;
#[cfg(target_os = "linux")]
pub mod full;
pub mod image;
pub mod model;
pub mod options;
pub mod process;
pub mod record;
#[cfg(target_os = "linux")]
pub mod resources;
pub mod script;
pub mod verify;

pub use entry::{child_main, images, kills, resources, tmpfs_full};

/// Derives a seed from two numbers.
pub const fn mix(a: u64, b: u64) -> u64 {
    nokv_core::splitmix::nth(a, b)
}
