//! What a check, a repair and a dump of the log have found.

use serde_json::Value as Json;

/// One corruption found by a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The file.
    pub file: String,
    /// The byte offset in the file.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
}

impl Finding {
    /// Returns whether `file` names a Redis database or key instead of a file.
    #[cfg(feature = "redis")]
    pub(crate) fn is_in_redis_data(&self) -> bool {
        self.offset == 0 && nokv_redis::internal::is_redis_place(&self.file)
    }

    /// This build does not check Redis data.
    #[cfg(not(feature = "redis"))]
    pub(crate) fn is_in_redis_data(&self) -> bool {
        false
    }
}

/// The result of `check`.
#[derive(Debug, Clone, PartialEq)]
pub struct CheckReport {
    /// All damage, empty for a healthy database.
    pub damage: Vec<Finding>,
    /// Counts of the files, entries and bytes checked.
    pub summary: Json,
    /// Observations that are not corruption, such as a torn WAL tail.
    pub notes: Vec<String>,
}

/// One step of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairStep {
    /// The file that the step changes.
    pub file: String,
    /// A description of the change.
    pub what: String,
    /// The data that the step loses, or empty if none.
    pub lost: String,
}

/// A repair plan, and whether it was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairReport {
    /// The steps, in execution order.
    pub steps: Vec<RepairStep>,
    /// Whether the steps were performed.
    pub applied: bool,
    /// Observations that are not corruption, such as a torn WAL tail.
    pub notes: Vec<String>,
}

/// One record of a log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalRecord<'a> {
    /// Number of the segment.
    pub segment: u32,
    /// Byte offset of the record's header.
    pub offset: u64,
    /// The log index, or 0 if the log has no indexes.
    pub log_index: u64,
    /// The payload.
    pub data: &'a [u8],
}

/// The state at the end of a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WalEnd {
    /// There is no segment file at all.
    Empty,
    /// Only zeros follow the last record.
    Clean,
    /// The last write is torn, and no valid record follows it.
    Torn {
        /// Number of the segment.
        segment: u32,
        /// Where the torn record starts.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// A corrupt record is followed by valid ones.
    Damage {
        /// Number of the segment.
        segment: u32,
        /// Where the bad record starts.
        offset: u64,
        /// What is wrong there.
        what: String,
        /// The number of valid records after the corruption, which were not visited.
        whole_behind: u64,
    },
}
