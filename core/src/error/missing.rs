//! The messages of [`Error::Corrupt`] for a missing file. The released variant has no field for that cause.

use alloc::format;
use alloc::string::String;

use super::Error;

/// The word that occurs in every message of this module, and identifies them.
const MARK: &str = "missing";

pub(crate) const TABLE: &str = "the manifest lists this table, but it is missing";
pub(crate) const TABLE_OR_WRONG_LENGTH: &str =
    "the manifest lists this table, but it is missing or has another length";
pub(crate) const CURRENT: &str = "CURRENT is missing";
pub(crate) const CURRENT_AMONG_FILES: &str = "CURRENT is missing, but other database files exist";
pub(crate) const LISTED_VLOG_SEGMENT: &str = "a value-log segment that the manifest lists is missing";
pub(crate) const REFERENCED_VLOG_SEGMENT: &str = "a value-log segment that a pointer references is missing";
pub(crate) const LOG: &str = "the log is missing";
pub(crate) const LOG_DIRECTORY: &str = "the directory of the log is missing";
pub(crate) const FIRST_SEGMENT: &str = "the first segment of the log is missing";
pub(crate) const NEXT_SEGMENT: &str = "the next segment: its file is missing";
pub(crate) const INNER_SEGMENT: &str = "a segment: its file is missing";
pub(crate) const SEGMENT: &str = "the file of a segment is missing";

pub(crate) fn segment(number: u32) -> String {
    format!("segment {number} is {MARK}")
}

/// Whether the corruption is a missing file, so that its offset means nothing.
pub fn is_missing_file(error: &Error) -> bool {
    matches!(error, Error::Corrupt { what, .. } if what.contains(MARK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_is_recognized() {
        for what in [
            TABLE,
            TABLE_OR_WRONG_LENGTH,
            CURRENT,
            CURRENT_AMONG_FILES,
            LISTED_VLOG_SEGMENT,
            REFERENCED_VLOG_SEGMENT,
            LOG,
            LOG_DIRECTORY,
            FIRST_SEGMENT,
            NEXT_SEGMENT,
            INNER_SEGMENT,
            SEGMENT,
        ] {
            assert!(is_missing_file(&Error::corrupt("file", 0, what)), "{what}");
        }
        assert!(is_missing_file(&Error::corrupt("file", 0, segment(7))));
        assert!(!is_missing_file(&Error::corrupt("file", 0, "bad checksum")));
    }
}
