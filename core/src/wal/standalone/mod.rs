//! The standalone logs: `Log`, `RecordLog` and `Journal`. They share the segments and the writer with the
//! engine's log.

pub(super) mod append;
pub(super) mod backup;
pub(super) mod close_mark;
pub(super) mod decoder;
pub(super) mod index;
pub mod journal;
pub mod log;
pub(super) mod lookup;
pub(super) mod open;
pub(super) mod options;
pub(super) mod owner;
pub(super) mod point_reader;
pub(super) mod read;
pub mod reader;
pub(super) mod readers;
pub mod record_log;
pub(super) mod retention;
pub(super) mod segment_cut;
pub(super) mod segment_file;
pub(super) mod segment_reader;
pub(super) mod truncate;
