//! Write-ahead logs in the walfs file format: three standalone logs, and the engine's own ([`BatchLog`]).
//!
//! | log | records are addressed by | durable | can remove |
//! |---|---|---|---|
//! | [`Log`] | position, and an optional log index | after [`Log::sync`] | a suffix, and old segments |
//! | [`RecordLog`] | consecutive ids | when `append` returns | a suffix, and old segments |
//! | [`Journal`] | replay order | according to [`SyncMode`] | all entries at once |
//!
//! `RecordLog` and `Journal` are built on `Log`, so the sections below apply to all three. Any number of
//! threads may append and read. Only one process may write; a second one gets
//! [`Error::Locked`](crate::Error::Locked).
//!
//! # Failures
//! After a failed write or sync, a log rejects all writes until it is reopened. A full disk is recoverable:
//! free some space and continue. If only the sync after an append runs out of space, the record is in the log
//! but not yet durable. Do not append it again, because the next sync covers it. `Journal`, and a `Log` that
//! syncs automatically, report this case as [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
//!
//! Every read verifies the record's checksum. Reads use system calls, never the memory map that appends use,
//! so a bad sector causes an error instead of `SIGBUS`. A reader stops at a corrupt record; another reader
//! can start after it. A position in a missing segment and a position at a wrong offset are both reported as
//! `InvalidArgument`.
//!
//! # Recovery
//! Opening a log for writing repairs an interrupted write and rejects other corruption:
//!
//! | found | result |
//! |---|---|
//! | corrupt segment header; corrupt or missing index file | rebuilt from the records |
//! | unsealed segment: an invalid record with no valid record after it | truncated, unless the log was closed after it |
//! | unsealed segment: an invalid record after the last position that a header proves durable | truncated, together with any valid records after it |
//! | other corruption, or a segment missing in the middle | [`Error::Corrupt`](crate::Error::Corrupt); nothing is changed |
//! | an unfinished truncation | completed |
//!
//! The second row exists because the original walfs counts a record in the header before the record is
//! durable. So only [`Log::close`] makes a corrupt last record differ from an incomplete one.
//! [`Log::report`] describes what was truncated, and [`OnDamage::Cut`] also truncates at other corruption. Opening does not read the records
//! of sealed segments; [`verify()`] checks them. A read-only open writes nothing and shows the log as
//! recovery would leave it.
//!
//! # Files
//! | file | contents |
//! |---|---|
//! | `000000001.wal` | a segment; the highest number is the active one |
//! | `000000001.wal.idx` | the record offsets of a sealed segment |
//! | `walfs.closed` | the header of the active segment at the last close. The original walfs ignores it |
//! | `walfs.lock` | locked by the writing process |
//! | `000000001.wal.lock` | locked by a process that writes the segment through [`SegmentFile`] |
//! | `walfs.truncate` | an unfinished truncation. The original walfs ignores it, so open such a log here first |
//!
//! [`nokv_formats::walfs`] defines the bytes.
//!
//! # Limits
//! - A segment has 16 MiB by default. Its size must be a multiple of 8 and at least 80 bytes; a `RecordLog`
//!   needs 1,048,656. A record can have the segment size minus 80 bytes, and less than 4 GiB.
//! - A log can create 2^32 - 1 segments in its lifetime. The highest log index is `u64::MAX - 1`.
//! - The in-memory index takes 12 bytes per record (see [`LogOptions::log_index`]). A sequential reader
//!   buffers 64 KiB plus one record.
//! - Dump, backup, truncation and rebuilding an index file each read a whole segment into memory.
//!
//! # Lock order
//! `Tail::flush`, then `Tail::state`, then `Tail::next`, then a segment's header. `flush` is held across a
//! sync of the log, and only threads that sync or seal take it. `next` is held while a segment is created,
//! which syncs the new file; if no segment was preallocated, the append that needs one also holds `state`. A
//! truncation holds the first three locks throughout. The locks of the readers, log indexes, commit position
//! and deletion queue come after these and are not nested, except that a reader's position lock is taken
//! under the lock of the reader list.

pub mod batch_log;
pub mod dump;
pub(crate) mod origin;
mod populate;
pub(crate) mod segment;
pub(crate) mod standalone;
pub(crate) mod survey;
pub(crate) mod tail;
pub mod verify;
mod window;

#[doc(inline)]
pub use self::standalone::journal;
#[doc(inline)]
pub use self::standalone::log;
#[doc(inline)]
pub use self::standalone::reader;
#[doc(inline)]
pub use self::standalone::record_log;

pub use batch_log::{
    Appended, BatchLog, BatchLogConfig, BatchLogRecord, Cut, GroupSpan, LogSnapshot, RecordCounts,
    RecoverFrom, RecoveryReport, Section, Tally, replay_read_only,
};
pub use dump::{Dump, DumpRecord, DumpSection, EndState, OwnRecord, dump, own_record};
pub use nokv_formats::walfs::IndexEntry;
pub use nokv_formats::walfs::Position;
pub use standalone::decoder::{NoopDecoder, RecordDecoder};
pub use standalone::index::ShardedIndex;
pub use standalone::journal::{Journal, SyncMode};
pub use standalone::log::{Log, OpenReport};
pub(crate) use standalone::open::{is_own_file_name, remove_temporaries};
pub use standalone::options::{ChangeHook, LogOptions, MarkerValidator, OnDamage, RotationHook};
pub use standalone::point_reader::PointReader;
pub use standalone::reader::{LogReader, Next, Record};
pub use standalone::record_log::RecordLog;
pub use standalone::retention::{Cleaned, Retention};
pub use standalone::segment_file::SegmentFile;
pub use standalone::segment_reader::SegmentReader;
pub use survey::SegmentInfo;
pub use verify::{IndexState, SegmentCheck, Verified, verify};
