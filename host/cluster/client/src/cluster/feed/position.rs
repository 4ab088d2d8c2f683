//! Positions in a change feed, and their text form.
//!
//! ```text
//! position := timestamp [ "." hex(key [tag]) ]     timestamp in decimal; the key is empty between two commits
//! tag      := 00 00 "nokv" cluster u64             big-endian
//! ```
//! The tag is a suffix of the key, so that programs written for positions without it can still parse one.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use nokv_proto::Bytes;
use nokv_proto::v1::Change;

use crate::error::{ClusterError, Result};

const TAG: &[u8] = b"\0\0nokv";

/// A change feed cursor, between two changes. Persist it as text. Comparisons ignore the [cluster
/// id](Position::cluster).
#[derive(Debug, Clone)]
pub struct Position {
    /// All commits with a timestamp up to and including `after` precede the feed position.
    pub(in crate::cluster) after: u64,
    /// The resume key within the commit at timestamp `after + 1`: that commit's changes to smaller keys also
    /// precede the feed position.
    pub(in crate::cluster) key: Bytes,
    /// The cluster id; 0 if unknown.
    pub(in crate::cluster) cluster: u64,
}

impl Position {
    /// Returns the position after all changes visible in a snapshot at `timestamp`. It has no cluster id: see
    /// [`Position::in_cluster`].
    pub const fn after(timestamp: u64) -> Self {
        Self { after: timestamp, key: Bytes::new(), cluster: 0 }
    }

    /// Returns the position immediately after `change`. It has no cluster id, so prefer
    /// [`Feed::position_behind`](crate::cluster::Feed::position_behind).
    pub fn behind(change: &Change) -> Self {
        Self { key: [&change.key[..], &[0]].concat().into(), ..Self::before(change) }
    }

    pub(in crate::cluster) fn before(change: &Change) -> Self {
        Self { after: change.commit.saturating_sub(1), key: change.key.clone(), cluster: 0 }
    }

    /// Returns a copy of this feed position that is valid only in the cluster with this
    /// [id](crate::cluster::Cluster::id).
    #[must_use]
    pub fn in_cluster(self, cluster: u64) -> Self {
        Self { cluster, ..self }
    }

    /// Returns the id of the cluster that the position belongs to, if it has one.
    pub const fn cluster(&self) -> Option<u64> {
        if self.cluster == 0 { None } else { Some(self.cluster) }
    }

    /// Returns the commit timestamp up to which the change feed is complete: all changes committed at or
    /// below it precede this position.
    pub const fn timestamp(&self) -> u64 {
        self.after
    }
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.after, &self.key).cmp(&(other.after, &other.key))
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Position {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Position {}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tag = self.cluster().map(|id| [TAG, &id.to_be_bytes()].concat()).unwrap_or_default();
        write!(f, "{}{}", self.after, if self.key.is_empty() && tag.is_empty() { "" } else { "." })?;
        write!(f, "{:x}{:x}", base16ct::HexDisplay(&self.key), base16ct::HexDisplay(&tag))
    }
}

/// Splits the decoded hex part of a position into the key and the cluster id.
fn split_tag(bytes: &[u8]) -> Option<(&[u8], u64)> {
    let (rest, id) = bytes.split_last_chunk()?;
    Some((rest.strip_suffix(TAG)?, u64::from_be_bytes(*id)))
}

impl FromStr for Position {
    type Err = ClusterError;

    fn from_str(text: &str) -> Result<Self> {
        let (after, hex) = text.split_once('.').unwrap_or((text, ""));
        let (Ok(after), Ok(bytes)) = (after.parse(), base16ct::mixed::decode_vec(hex).map(Bytes::from))
        else {
            let text = &text[..text.floor_char_boundary(200)];
            return Err(ClusterError::Invalid(format!("{text:?} is neither a timestamp nor a position")));
        };
        let (key, cluster) = split_tag(&bytes).unwrap_or((&bytes, 0));
        Ok(Self { after, key: bytes.slice_ref(key), cluster })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_form_round_trips_with_and_without_a_cluster() {
        for (text, key, cluster) in [
            ("7", &b""[..], None),
            ("7.016b00", b"\x01k\0", None),
            ("7.00006e6f6b760000000000000102", b"", Some(258)),
            ("7.016b0000006e6f6b760000000000000102", b"\x01k\0", Some(258)),
        ] {
            let position: Position = text.parse().expect("a position");
            assert_eq!((position.timestamp(), &position.key[..], position.cluster()), (7, key, cluster));
            assert_eq!(position.to_string(), text);
        }
        assert_eq!(Position::after(7).in_cluster(258), Position::after(7));
    }
}
