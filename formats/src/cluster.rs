//! The cluster's stored formats: MVCC versions, transaction status records, and Raft entry payloads.
//!
//! ```text
//! version  := tag u8, [expires_at u64], value      family `default`, under the commit timestamp
//! tag      := 0 deleted | 1 value | 2 value that expires
//! outcome  := tag u8, [commit u64]                 family `write`, under a transaction's first key and start
//! tag      := 0 rolled back | 1 committed
//! change   := form u8, term u64, index u64, what       the data of a Raft entry
//! what     := ops, as in a batch, if the form is 1 | a RegionStep of `state.proto`, if it is 2
//! ```
//! 1. A delete is a version like any other: an engine tombstone would hide history from older snapshots.
//! 2. A change applies only at the log position it was computed for: `term` and `index` must match its entry.

use alloc::vec::Vec;

use crate::bytes::{Malformed, Reader};
use crate::versions::{CLUSTER_CHANGE, CLUSTER_STEP};

const DELETED: u8 = 0;
const PLAIN: u8 = 1;
const EXPIRING: u8 = 2;
const ROLLED_BACK: u8 = 0;
const COMMITTED: u8 = 1;

/// Size of a change's header.
pub const CHANGE_HEAD_BYTES: usize = 17;

/// What an entry of a Raft log does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Operations on the data, as in a batch.
    Data(&'a [u8]),
    /// The region itself changes: a `RegionStep`.
    Region(&'a [u8]),
}

/// A version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version<'a> {
    /// The key was deleted.
    Deleted,
    /// The key was set.
    Value {
        /// The value.
        value: &'a [u8],
        /// The expiry time in Unix milliseconds; 0 = never.
        expires_at: u64,
    },
}

impl<'a> Version<'a> {
    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Deleted => out.push(DELETED),
            Self::Value { value, expires_at: 0 } => {
                out.reserve(1 + value.len());
                out.push(PLAIN);
                out.extend_from_slice(value);
            }
            Self::Value { value, expires_at } => {
                out.reserve(9 + value.len());
                out.push(EXPIRING);
                out.extend_from_slice(&expires_at.to_le_bytes());
                out.extend_from_slice(value);
            }
        }
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        match r.u8("version of a key")? {
            DELETED if r.is_empty() => Ok(Self::Deleted),
            PLAIN => Ok(Self::Value { value: &bytes[1..], expires_at: 0 }),
            EXPIRING => match r.u64("expiry of a version")? {
                0 => Err(Malformed::new(1, "expiry other than 0")),
                expires_at => Ok(Self::Value { value: &bytes[9..], expires_at }),
            },
            _ => Err(Malformed::new(0, "tag of a version")),
        }
    }
}

/// Encodes a transaction's status: its commit timestamp, or `None` if it was rolled back.
pub fn encode_outcome(commit: Option<u64>, out: &mut Vec<u8>) {
    match commit {
        None => out.push(ROLLED_BACK),
        Some(commit) => {
            out.push(COMMITTED);
            out.extend_from_slice(&commit.to_le_bytes());
        }
    }
}

/// Reads what [`encode_outcome`] wrote.
///
/// # Errors
/// [`Malformed`].
pub fn decode_outcome(bytes: &[u8]) -> Result<Option<u64>, Malformed> {
    let mut r = Reader::new(bytes);
    let outcome = match r.u8("outcome of a transaction")? {
        ROLLED_BACK => None,
        COMMITTED => Some(r.u64("commit timestamp of an outcome")?),
        _ => return Err(Malformed::new(0, "tag of an outcome")),
    };
    if r.is_empty() { Ok(outcome) } else { Err(r.malformed("the end of an outcome")) }
}

/// Starts a change in an empty buffer: operations follow, then [`set_change_position`].
pub fn begin_change(out: &mut Vec<u8>) {
    out.push(CLUSTER_CHANGE);
    out.extend_from_slice(&[0; CHANGE_HEAD_BYTES - 1]);
}

/// Starts a change of the region itself in an empty buffer: a `RegionStep` follows, then
/// `set_change_position`.
pub fn begin_step(out: &mut Vec<u8>) {
    out.push(CLUSTER_STEP);
    out.extend_from_slice(&[0; CHANGE_HEAD_BYTES - 1]);
}

/// Writes into the header of `change` the Raft term and index that it was computed for.
pub fn set_change_position(change: &mut [u8], term: u64, index: u64) {
    change[1..9].copy_from_slice(&term.to_le_bytes());
    change[9..CHANGE_HEAD_BYTES].copy_from_slice(&index.to_le_bytes());
}

/// Term and index that a change was computed for, and what it does.
///
/// # Errors
/// [`Malformed`], also for a form of a later release.
pub fn decode_change(bytes: &[u8]) -> Result<(u64, u64, Change<'_>), Malformed> {
    let mut r = Reader::new(bytes);
    let form = r.u8("form of a change")?;
    let term = r.u64("term of a change")?;
    let index = r.u64("index of a change")?;
    let rest = &bytes[CHANGE_HEAD_BYTES..];
    match form {
        CLUSTER_CHANGE => Ok((term, index, Change::Data(rest))),
        CLUSTER_STEP => Ok((term, index, Change::Region(rest))),
        _ => Err(Malformed::new(0, "a change format that this release supports")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trips(value: Vec<u8>, expires_at: u64, commit: Option<u64>, term: u64, index: u64) {
            for version in [Version::Deleted, Version::Value { value: &value, expires_at }] {
                let mut out = Vec::new();
                version.encode(&mut out);
                prop_assert_eq!(Version::decode(&out), Ok(version));
            }
            let mut out = Vec::new();
            encode_outcome(commit, &mut out);
            prop_assert_eq!(decode_outcome(&out), Ok(commit));
            let mut out = Vec::new();
            begin_change(&mut out);
            out.extend_from_slice(&value);
            set_change_position(&mut out, term, index);
            prop_assert_eq!(decode_change(&out), Ok((term, index, Change::Data(&value[..]))));
            let mut out = Vec::new();
            begin_step(&mut out);
            out.extend_from_slice(&value);
            set_change_position(&mut out, term, index);
            prop_assert_eq!(decode_change(&out), Ok((term, index, Change::Region(&value[..]))));
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            if let Ok(version) = Version::decode(&bytes) {
                let mut out = Vec::new();
                version.encode(&mut out);
                prop_assert_eq!(&out, &bytes);
            }
            let _ = (decode_outcome(&bytes), decode_change(&bytes));
        }
    }

    /// The very bytes: they stand on disks.
    #[test]
    fn encoding_matches_the_golden_bytes() {
        let mut out = Vec::new();
        Version::Value { value: b"v", expires_at: 258 }.encode(&mut out);
        assert_eq!(out, [2, 2, 1, 0, 0, 0, 0, 0, 0, b'v']);
        let mut out = Vec::new();
        encode_outcome(Some(3), &mut out);
        assert_eq!(out, [1, 3, 0, 0, 0, 0, 0, 0, 0]);
        let mut out = Vec::new();
        begin_change(&mut out);
        set_change_position(&mut out, 5, 6);
        assert_eq!(out, [&[1, 5][..], &[0; 7], &[6], &[0; 7]].concat());
        assert_eq!(Version::decode(&[0, 1]), Err(Malformed::new(0, "tag of a version")));
        assert_eq!(decode_outcome(&[1]), Err(Malformed::new(1, "commit timestamp of an outcome")));
    }
}
