//! The mark that a clean close leaves in a log's directory.
//!
//! ```text
//! close mark := magic u32 = "WCLS", version u32 = 1, segment u32, segment header (64 bytes)      76 bytes
//! ```
//! It needs no checksum and no decoder: it counts only while it equals the mark of the segment as it is.

use super::{HEADER_BYTES, SegmentHeader};
use crate::versions::WALFS_CLOSE_MARK;

/// Name of the file.
pub const CLOSE_MARK_FILE_NAME: &str = "walfs.closed";
/// Stored size of the mark.
pub const CLOSE_MARK_BYTES: usize = 12 + HEADER_BYTES;

/// The mark of a log whose last segment has this number and header.
pub fn close_mark(segment: u32, header: &SegmentHeader) -> [u8; CLOSE_MARK_BYTES] {
    let mut bytes = [0; CLOSE_MARK_BYTES];
    bytes[..4].copy_from_slice(b"WCLS");
    bytes[4..8].copy_from_slice(&WALFS_CLOSE_MARK.to_le_bytes());
    bytes[8..12].copy_from_slice(&segment.to_le_bytes());
    bytes[12..].copy_from_slice(&header.to_bytes());
    bytes
}
