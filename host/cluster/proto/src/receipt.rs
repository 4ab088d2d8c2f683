//! Receipts, which let a commit be repeated through another client and take effect once. Decision 54 has the
//! argument.
//!
//! ```text
//! receipt := owner MARK 'r' digest[16]      `owner` is the start of the commit's first key
//! ```
//! A receipt is the primary key of its transaction. It never gets a version, only the status records that
//! every primary key has. It sorts behind its owner, so that both are usually in one region.
//!
//! 1. Of all transactions with one receipt, at most one commits. The others are refused with `repeated`.
//! 2. No other write may have a receipt as its primary key, not even one that writes nothing.
//! 3. Its status records stay for [`KEPT_MS`], however short the GC lifetime is.

use crate::Bytes;
use crate::attached::{self, HOME_BYTES_MAX, MARK};

/// The least time for which a repeat can be sent, counted from the start of the attempt that committed.
const REPEAT_MS: u64 = 300_000;
/// The longest that a node works on a call.
pub const CALL_MS_MAX: u64 = 60_000;
/// The least time for which the record of a commit stays. A repeat may reach it only at the end of its call.
pub const KEPT_MS: u64 = REPEAT_MS + CALL_MS_MAX;
/// The most bytes that a receipt stores in its status record. Full disks accept it.
pub const NOTE_BYTES_MAX: usize = 16;

/// Identifies a commit by its id and its contents.
pub type Digest = [u8; 16];

const TAG: u8 = b'r';

/// Returns the receipt of the commit with this digest, whose first cluster key is `first_key`.
pub fn key(first_key: &[u8], digest: &Digest) -> Bytes {
    attached::key(&first_key[..first_key.len().min(HOME_BYTES_MAX)], TAG, digest).into()
}

/// Returns whether `key` has the form of a receipt.
pub fn is_receipt(key: &[u8]) -> bool {
    let before_digest = &key[..key.len().saturating_sub(size_of::<Digest>())];
    before_digest.strip_suffix(&[TAG]).is_some_and(|rest| rest.ends_with(MARK))
}
