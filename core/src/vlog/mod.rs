//! The value log: large values, outside of the tables.
//!
//! Any number of threads may append, read and sync concurrently. The engine runs GC as a compaction;
//! [`discard_stats`] and [`pick_victims`] select the segments.
//!
//! Files: `vlog/bucket-XXX/NNNNN.vlog` below the database directory (see `formats::vlog`), numbered from 1 in
//! each bucket. A bucket's directory is made when the bucket is first used.
//!
//! 1. A segment that takes appends is a *head*; each bucket has one at most. Offsets are given out under the
//!    bucket's lock, and the write runs outside of it.
//! 2. After a full disk a segment takes no more appends, so that a hole in it is never reused; the next
//!    append of the bucket starts a new one. What was written before stays readable, and [`ValueLog::sync`]
//!    still syncs it.
//! 3. After any other failed write and after a failed sync nothing more is synced or appended until the
//!    database is reopened.
//! 4. [`ValueLog::sync`] makes all completed appends durable: their bytes, the segment headers, and the
//!    directory entries of the segments, buckets and `vlog`.
//! 5. Opening writes nothing. The first append of each bucket starts a new segment, above every number found.
//!
//! # Sync
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. segments synced | durable data whose directory entries may be missing |
//! | b. bucket directories, then `vlog`, then the database directory synced, if names are new | everything |
//!
//! Nothing points to a record before b: log records and tables that hold pointers are synced afterwards.

mod append;
mod bucket;
mod discard;
mod files;
mod log;
mod plan;
mod read;
mod sample;
mod sealed;
mod sweep;
mod sync;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use append::BulkAppender;
pub use discard::{SegmentUse, discard_stats, pick_victims};
pub use files::{bucket_dir, segment_path};
pub(crate) use files::{linked_segments, list_segments};
pub use log::{Rotation, SegmentInfo, ValueLog, ValueLogOptions};
pub use plan::{GcLoad, GcOptions, GcPlan, flush_first, goal_of, jobs_of, pick_automatic};
pub use sample::{SampleLimit, Sampled};
pub(crate) use sweep::SweepLimits;
pub(crate) use value::{StoredValue, compress, decode_value};
