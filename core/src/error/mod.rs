//! The engine's error type.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;

use nokv_formats::Malformed;

use crate::vfs::IoError;

mod display;
#[cfg_attr(not(target_has_atomic = "ptr"), allow(dead_code, reason = "these targets have no engine"))]
mod io_op;
mod kind;

pub(crate) use io_op::IoOp;
pub use kind::ErrorKind;

/// Result of the engine's calls.
pub type Result<T, E = Error> = core::result::Result<T, E>;

/// An error of the engine. To decide what to do about it, match on [`Error::kind`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A call of the file system failed.
    Io {
        /// The failed operation.
        op: &'static str,
        /// Its file.
        file: String,
        /// The underlying error.
        source: IoError,
    },
    /// Stored data failed a format or checksum check. Nothing was changed. `nokv check` lists all corruption,
    /// and `nokv repair` plans a repair.
    Corrupt {
        /// The file.
        file: String,
        /// Where in it, in bytes.
        offset: u64,
        /// What is wrong there.
        what: Cow<'static, str>,
        /// A whole file is missing, so `offset` means nothing.
        is_missing: bool,
    },
    /// The file needs something that this build does not have.
    Unsupported {
        /// The codec or format version.
        what: String,
        /// The file.
        file: String,
    },
    /// The database is closed.
    Closed,
    /// The database rejects writes but still serves reads, because of this error.
    ReadOnly(Box<Self>),
    /// Another process has the database open.
    Locked {
        /// The lock file.
        file: String,
        /// Who holds it, where known.
        pid: Option<u32>,
    },
    /// A precondition of a batch does not hold any more. Read again and retry.
    Conflict,
    /// The batch is larger than a memtable or the configured limits. Nothing was written.
    BatchTooLarge {
        /// Encoded bytes of the batch.
        bytes: u64,
        /// Operations in it.
        count: u64,
        /// The limit that it exceeds.
        limit: u64,
    },
    /// The key is longer than 65,535 bytes.
    KeyTooLarge(usize),
    /// The value is longer than 1 GiB.
    ValueTooLarge(usize),
    /// An invalid argument or option, named in the message.
    InvalidArgument(String),
    /// The key holds a collection of the Redis server, such as "a hash", which has no plain value.
    RedisCollection(&'static str),
    /// No such column family.
    UnknownFamily(String),
    /// The deadline of the call passed; nothing was written.
    DeadlineExceeded,
    /// Too much is in flight; nothing was done. Wait for background work and retry.
    Busy(&'static str),
    /// A key of the batch was written as often as `write_hot_key_limit` allows. Nothing was written; the
    /// key's count falls with time.
    HotKeyWriteThrottle,
    /// The write may or may not survive: its sync failed. The database is read-only until it is reopened.
    OutcomeUnknown(String),
    /// A required remote process is unreachable or unavailable. Nothing was done; retry later.
    Unavailable(String),
    /// No record with that log index was appended yet.
    IndexNotYet {
        /// The index asked for.
        index: u64,
        /// The highest one, 0 if there is none.
        last: u64,
    },
    /// The record with that log index was removed from the front of the log.
    IndexTruncated {
        /// The index asked for.
        index: u64,
        /// The lowest one.
        first: u64,
    },
    /// The log index lies between others but was never used.
    IndexMissing {
        /// The index asked for.
        index: u64,
    },
    /// The segment is sealed: it takes no more records.
    SegmentSealed(u32),
    /// The record does not fit what is left of the segment. It goes to the next one.
    SegmentFull {
        /// The segment.
        segment: u32,
        /// Records of the batch before this one, which were written.
        written: usize,
    },
    /// The marker in a segment's header is not one that the owner of the log accepts. Nothing was changed.
    MarkerRefused {
        /// The segment's file.
        file: String,
        /// Its marker.
        marker: u32,
        /// The validator's message.
        reason: String,
    },
    /// Readers are positioned past the truncation point. Nothing was removed; move or drop them.
    ReadersBehind {
        /// The newest segment with such a reader.
        segment: u32,
        /// The number of such readers.
        readers: usize,
    },
    /// The record exceeds the record log's size limit. Nothing was written.
    RecordTooBig {
        /// Its length.
        bytes: usize,
        /// The longest possible.
        limit: usize,
    },
    /// The id of a record does not follow the one before it. Nothing was written.
    NotSequential {
        /// The expected id.
        expected: u64,
        /// The id that was given.
        found: u64,
    },
    /// Truncation removed the iterator's next record.
    RemovedUnderIterator {
        /// The record that it would have given next.
        id: u64,
    },
    /// A value-log collection is running already.
    GcRejected,
    /// No value-log segment has enough dead bytes.
    NothingToCollect,
    /// The operation would wait, or exceed its work limit, and was asked not to. Nothing failed and nothing
    /// was changed: repeat it in its blocking form.
    WouldBlock,
    /// An error without a variant of its own, such as a cluster's denied access or a typed table's wrong
    /// types.
    Other {
        /// What [`Error::kind`] returns.
        kind: ErrorKind,
        /// What happened.
        message: String,
    },
}

impl Error {
    /// An I/O error of `op` on `file`.
    pub fn io(op: &'static str, file: impl ToString, source: IoError) -> Self {
        Self::Io { op, file: file.to_string(), source }
    }

    /// A corruption error in `file` at `offset`.
    pub fn corrupt(file: impl ToString, offset: u64, what: impl Into<Cow<'static, str>>) -> Self {
        Self::Corrupt { file: file.to_string(), offset, what: what.into(), is_missing: false }
    }

    /// A corruption error for a file that should exist.
    #[cfg(target_has_atomic = "ptr")]
    pub(crate) fn missing(file: impl ToString, what: impl Into<Cow<'static, str>>) -> Self {
        Self::Corrupt { file: file.to_string(), offset: 0, what: what.into(), is_missing: true }
    }

    /// Converts a decoding error for a buffer that starts at offset `base` of `file`.
    pub fn malformed(file: impl ToString, base: u64, malformed: Malformed) -> Self {
        Self::corrupt(
            file,
            base.saturating_add(malformed.offset),
            alloc::format!("expected {}", malformed.what),
        )
    }

    /// May the same call succeed when tried again later?
    pub fn may_retry(&self) -> bool {
        matches!(
            self,
            Self::Conflict
                | Self::Busy(_)
                | Self::DeadlineExceeded
                | Self::GcRejected
                | Self::HotKeyWriteThrottle
                | Self::Unavailable(_)
                | Self::Other { kind: ErrorKind::Conflict | ErrorKind::Unavailable, .. }
        ) || self.is_no_space()
            || matches!(self, Self::Io { source, .. } if source.kind == crate::vfs::IoErrorKind::TooManyFiles)
    }

    /// Whether this is a disk-full error, which leaves no partial effect. A sync that runs out of space
    /// counts as a failed sync instead.
    pub fn is_no_space(&self) -> bool {
        self.kind() == ErrorKind::NoSpace
    }

    /// Whether the failed call can be rolled back and tried again: it found no space, or it is a write that
    /// was refused. A write that fails with an I/O error is neither. As `write(2)` says, that error may belong
    /// to earlier writes, so it counts as a failed sync.
    #[cfg(target_has_atomic = "ptr")]
    pub(crate) fn can_be_undone(&self) -> bool {
        let is_refusal =
            matches!(self, Self::Io { source, .. } if source.kind != crate::vfs::IoErrorKind::Other);
        self.is_no_space() || (is_refusal && IoOp::of(self) == Some(IoOp::Write))
    }

    /// Whether this is a corruption error.
    pub const fn is_corrupt(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Other { kind: ErrorKind::Corrupt, .. })
    }
}

#[doc(hidden)]
impl Error {
    /// [`Error::ReadOnly`] for a reason that is no earlier failure.
    pub fn read_only(reason: &str) -> Self {
        Self::InvalidArgument(reason.into()).into_read_only()
    }

    /// [`Error::ReadOnly`] with this error as its cause.
    pub fn into_read_only(self) -> Self {
        Self::ReadOnly(Box::new(self))
    }
}

/// The error stays available through `get_ref` and `downcast`.
#[cfg(feature = "std")]
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        use std::io::ErrorKind as Io;
        let kind = match error.kind() {
            _ if error == Error::DeadlineExceeded => Io::TimedOut,
            ErrorKind::NoSpace => Io::StorageFull,
            ErrorKind::Corrupt | ErrorKind::WrongType => Io::InvalidData,
            ErrorKind::ReadOnly => Io::ReadOnlyFilesystem,
            ErrorKind::Locked => Io::ResourceBusy,
            ErrorKind::TooLarge | ErrorKind::InvalidArgument => Io::InvalidInput,
            ErrorKind::NotFound => Io::NotFound,
            ErrorKind::PermissionDenied => Io::PermissionDenied,
            ErrorKind::Unsupported => Io::Unsupported,
            _ => Io::Other,
        };
        Self::new(kind, error)
    }
}

/// Attaches operation and file to an [`IoError`].
pub trait IoContext<T> {
    /// Names the call that failed.
    fn at(self, op: &'static str, file: impl fmt::Display) -> Result<T>;
}

impl<T> IoContext<T> for core::result::Result<T, IoError> {
    fn at(self, op: &'static str, file: impl fmt::Display) -> Result<T> {
        self.map_err(|source| Error::io(op, file, source))
    }
}
