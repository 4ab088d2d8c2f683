//! Error messages. A derive macro would add three crates to the smallest build.

use core::fmt;

use super::Error;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { op, file, source } => write!(f, "{op} {file}: {source}"),
            Self::Corrupt { file, offset, what, .. } => {
                write!(f, "{file} is damaged at byte {offset}: {what}")
            }
            Self::Unsupported { what, file } => {
                write!(f, "{file} needs {what}, which this build does not have")
            }
            Self::Closed => write!(f, "the database is closed"),
            Self::ReadOnly(cause) => write!(f, "the database is read-only: {cause}"),
            Self::Locked { file, pid: None } => write!(f, "{file} is locked"),
            Self::Locked { file, pid: Some(pid) } => write!(f, "{file} is locked by process {pid}"),
            Self::Conflict => {
                write!(f, "write conflict: something that the write depends on has changed or expired")
            }
            Self::BatchTooLarge { bytes, count, limit } => {
                write!(f, "the batch of {bytes} bytes and {count} operations is above the limit of {limit}")
            }
            Self::KeyTooLarge(bytes) => write!(f, "the key of {bytes} bytes is above the limit of 65535"),
            Self::ValueTooLarge(bytes) => {
                write!(f, "the value of {bytes} bytes is above the limit of 1073741824")
            }
            Self::InvalidArgument(text) => write!(f, "{text}"),
            Self::RedisCollection(what) => write!(f, "the key holds {what} of the Redis server"),
            Self::UnknownFamily(name) => write!(f, "no column family {name}"),
            Self::DeadlineExceeded => write!(f, "the deadline passed before the write could start"),
            Self::Busy(text) => write!(f, "busy: {text}"),
            Self::HotKeyWriteThrottle => {
                write!(f, "a key in the batch is written too often (write_hot_key_limit); retry later")
            }
            Self::OutcomeUnknown(text) => write!(f, "the outcome of the write is unknown: {text}"),
            Self::Unavailable(text) => write!(f, "{text}"),
            Self::IndexNotYet { index, last } => {
                write!(f, "log index {index} has not been written yet: the last one is {last}")
            }
            Self::IndexTruncated { index, first } => {
                write!(f, "log index {index} was removed: the first one is {first}")
            }
            Self::IndexMissing { index } => write!(f, "no record has log index {index}"),
            Self::SegmentSealed(segment) => write!(f, "segment {segment} is sealed"),
            Self::SegmentFull { segment, written } => {
                write!(f, "segment {segment} is full; {written} records of the batch were written")
            }
            Self::MarkerRefused { file, marker, reason } => {
                write!(f, "{file} has marker {marker:#010x}: {reason}")
            }
            Self::ReadersBehind { segment, readers } => write!(
                f,
                "{readers} readers are positioned past the new end of the log, up to segment {segment}"
            ),
            Self::RecordTooBig { bytes, limit } => {
                write!(f, "the record of {bytes} bytes is above the limit of {limit}")
            }
            Self::NotSequential { expected, found } => {
                write!(f, "record id {found} is out of sequence: expected {expected}")
            }
            Self::RemovedUnderIterator { id } => write!(f, "the iterator's next record, {id}, was removed"),
            Self::GcRejected => write!(f, "a value-log collection is already running"),
            Self::NothingToCollect => write!(f, "no value-log segment has enough dead bytes"),
            Self::WouldBlock => {
                write!(f, "the operation would wait, or exceed its work limit, and was asked not to")
            }
            Self::Other { message, .. } => write!(f, "{message}"),
        }
    }
}

impl core::error::Error for Error {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}
