//! Links between the parts of a transaction that committed in two phases. Offline recovery follows them to
//! find the transactions that only some of the surviving replicas have. The transaction protocol never reads
//! them.
//!
//! A link is a row of the column family `write`, at a key and the transaction's start timestamp. The row's
//! meta byte tells the two kinds from other status records:
//!
//! ```text
//! link := status of a committed transaction, (length u16, key)*      an empty key stands for keys that did not fit
//! meta 1   the status record at the primary key; lists one written key of each other prewrite
//! meta 2   at the first key that a commit without the primary key writes; lists the primary key
//! ```
//! 1. A link is in the same Raft entry as the versions that it describes.
//! 2. Links are garbage-collected like status records.

use nokv_db::core::formats::cluster::{decode_outcome, encode_outcome};
use nokv_db::{Error, Result};
use nokv_proto::{Bytes, SECONDARIES_BYTES_MAX};

/// The meta byte of a status record that lists secondary keys.
pub const AT_PRIMARY: u8 = 1;
/// The meta byte of a link at a secondary key.
pub const AT_SECONDARY: u8 = 2;

/// The encoded size of a committed transaction's status, with which a link starts.
const STATUS_BYTES: usize = 9;
const LENGTH_BYTES: usize = 2;

/// Encodes a link. Keys beyond [`SECONDARIES_BYTES_MAX`] are replaced by one empty key.
pub(crate) fn encode(commit: u64, keys: &[Bytes]) -> Vec<u8> {
    let mut row = Vec::new();
    let mut is_cut = false;
    encode_outcome(Some(commit), &mut row);
    for key in keys {
        let fits = row.len() + LENGTH_BYTES + key.len() <= STATUS_BYTES + SECONDARIES_BYTES_MAX;
        if let Ok(length) = u16::try_from(key.len())
            && fits
        {
            row.extend_from_slice(&length.to_le_bytes());
            row.extend_from_slice(key);
        } else {
            is_cut = true;
        }
    }
    if is_cut {
        row.extend_from_slice(&[0; LENGTH_BYTES]);
    }
    row
}

/// Returns the commit timestamp and the keys of a link.
///
/// # Errors
/// [`Error::Corrupt`] if the row is not a link.
pub fn decode(row: &[u8]) -> Result<(u64, Vec<&[u8]>)> {
    let parse = || {
        let (status, mut rest) = row.split_at_checked(STATUS_BYTES)?;
        let commit = decode_outcome(status).ok()??;
        let mut keys = Vec::new();
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk()?;
            let (key, tail) = tail.split_at_checked(u16::from_le_bytes(*length).into())?;
            keys.push(key);
            rest = tail;
        }
        Some((commit, keys))
    };
    parse().ok_or_else(|| Error::corrupt("family write", 0, "a link of a transaction"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_bounded_and_a_truncated_one_is_refused() {
        let long = Bytes::from(vec![7; u16::MAX.into()]);
        let row = encode(5, &["a".into(), long.clone(), long.clone(), long.clone(), "bc".into()]);
        assert_eq!(decode(&row).expect("a link"), (5, vec![&b"a"[..], &long[..], b"bc", b""]));
        assert_eq!(encode(5, &["a".into()]), b"\x01\x05\0\0\0\0\0\0\0\x01\0a");
        for length in [0, 8, 10, 11, row.len() - 1] {
            assert!(decode(&row[..length]).is_err(), "{length}");
        }
    }
}
