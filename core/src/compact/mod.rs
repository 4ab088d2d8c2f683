//! Compaction: what to merge next, and what is being merged.
//!
//! [`pick::pick`] is a pure function of a version, a busy set, a time and options. The engine claims the
//! choice in the [`BusySet`] under the same lock, runs it unlocked, installs the result and releases the
//! claim.

mod busy;
mod choice;
pub(crate) mod cuts;
mod filter;
pub(crate) mod garbage;
mod heat;
mod pick;
pub mod run;
mod score;
#[cfg(test)]
mod tests;
mod tiers;

pub use busy::{BusySet, Ticket};
pub use choice::{Choice, Input, LevelSet, PickOptions, Reason};
pub use filter::{Fate, Filter, Older};
pub(crate) use garbage::stored_bytes;
pub use heat::LevelHeat;
pub(crate) use pick::Picker;
pub(crate) use pick::at_close::{AtClose, is_wasteful};
pub use pick::{Pressure, pick, pick_range};
pub use score::{Scores, density_of, scores, suggested_weight, value_score};
pub(crate) use tiers::neighbours_to_merge;
