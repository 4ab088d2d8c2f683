//! The health report of a database.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::Bytes;
use nokv_core::{MemIndex, Vfs};
#[cfg(feature = "serde")]
use serde::Serialize;

use super::PinSnapshot;
use super::declare::statistics;
use super::section::pin;
use crate::Db;

statistics! {
    /// Whether a database accepts writes, and the conditions that an operator should know about.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[cfg_attr(feature = "serde", derive(Serialize))]
    pub struct Health {
        /// Whether the database accepts writes. False while a full disk refuses new data, although deletes
        /// may still work.
        writable: bool,
        /// The failure that made the database read-only, if any.
        cause: Option<String>,
        /// A transient error that is currently blocking background work, such as a full disk.
        transient_error as "hindrance": Option<String>,
        /// Value-log segments that GC refuses to collect because their recorded live bytes disagree with a
        /// sample. Each entry names the segment and gives both sizes.
        value_log_refusals: Vec<String>,
        /// The sequence number and the age in milliseconds of each open snapshot.
        snapshots: Vec<(u64, u64)>,
        /// The number of open iterators.
        iterators: u64,
        /// Open iterators and snapshots with their age and pinned bytes, oldest first.
        pins: Vec<PinSnapshot>,
        /// Unsynced bytes that recovery truncated from the end of the WAL; 0 if none.
        cut_bytes: u64 = Bytes.plain(),
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns the database's current health report.
    pub fn health(&self) -> Health {
        let engine = self.engine();
        let cause = engine.failure().map(|e| e.to_string());
        let now = engine.now_ms();
        let pins: Vec<PinSnapshot> = engine.pins().iter().map(pin).collect();
        Health {
            writable: cause.is_none()
                && !self.options().read_only
                && !self.is_closed()
                && engine.write_refusal().is_none(),
            cause,
            transient_error: engine.transient_error().map(|e| e.to_string()),
            value_log_refusals: engine.gc_refusals().iter().map(ToString::to_string).collect(),
            snapshots: engine
                .open_snapshots()
                .into_iter()
                .map(|(seq, at)| (seq.0, now.saturating_sub(at)))
                .collect(),
            iterators: pins.iter().filter(|p| p.owner != "snapshot").count() as u64,
            pins,
            cut_bytes: engine.open_report().cut.as_ref().map_or(0, |cut| cut.bytes),
        }
    }
}
