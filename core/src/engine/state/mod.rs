//! The parts of the engine's state. Each owns its fields and locks, and none refers to the engine.
//!
//! All are callable from any thread. The lock order is at the top of the engine module.

mod catalog;
mod directory;
mod health;
mod in_flight;
mod retention;
mod retired;
mod scan_buffers;
mod schedule;
mod snapshots;
mod view;
mod wal;
mod watermarks;

pub(super) use catalog::Catalog;
pub(super) use directory::Directory;
pub(super) use health::{Health, RefusedWrite, StallStart, is_transient};
pub(super) use in_flight::InFlight;
pub(super) use retired::{Retired, TablePin};
pub(super) use scan_buffers::ScanBuffers;
pub(super) use schedule::Schedule;
pub(super) use snapshots::{Hold, Horizon, Snapshots, TimeHold, pin_with_time};
pub(super) use view::CurrentView;
pub(super) use wal::Wal;
pub(super) use watermarks::Watermarks;
