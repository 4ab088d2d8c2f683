//! Maps column families and user keys into the cluster's single key space. [`attached`] describes the rows
//! that are co-located with a Redis key.
//!
//! ```text
//! cluster key = space u8, user key
//! space         0  the control region
//!          1..=200  column family 0..=199
//!        201..=255  tables of the Redis server, the names of column families, and the restore marker
//! ```
//! 1. Within a column family, cluster keys sort in the same order as user keys.
//! 2. A range built here never extends beyond its column family.

use nokv_formats::CfId;
use nokv_formats::key::KEY_BYTES_MAX;
use nokv_formats::redis::value::StoredValue;
use nokv_formats::shown::Shown;
use nokv_proto::v1::Value;
use nokv_proto::{Bytes, attached};

use crate::cluster::Span;
use crate::error::{ClusterError, Result};

/// Number of column families in a cluster. Their ids are 0 to 199.
pub const FAMILIES: u32 = 200;

/// Maximum length of a user key, in bytes.
pub const USER_KEY_BYTES_MAX: usize = KEY_BYTES_MAX - 1;

/// The first key after the control region.
pub const FIRST_KEY: Bytes = Bytes::from_static(&[1]);

/// This key exists while a backup is being restored.
pub const RESTORE_MARK: Bytes = Bytes::from_static(nokv_proto::RESTORE_MARK);

/// The names of column families. A row's key is a name, and its value one byte: the family's id.
#[doc(hidden)]
pub const FAMILY_NAMES: Space = Space::of_front(6);

/// The part of the key space, identified by a one-byte prefix, that holds one column family or Redis table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space(u8);

impl Space {
    /// Returns the space of a column family.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the id is 200 or higher.
    pub fn of_family(family: CfId) -> Result<Self> {
        match u8::try_from(family.0) {
            Ok(family) if u32::from(family) < FAMILIES => Ok(Self(family + 1)),
            _ => Err(ClusterError::Invalid(format!(
                "a cluster has the column families 0 to 199, not {family}"
            ))),
        }
    }

    /// Returns the space of a table of the Redis server. Panics unless `table` is 0 to 54.
    pub const fn of_front(table: u8) -> Self {
        assert!(table < u8::MAX - FAMILIES as u8, "no such table");
        Self(FAMILIES as u8 + 1 + table)
    }

    /// Returns the cluster key for the user key `key`.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the key is longer than [`USER_KEY_BYTES_MAX`] or contains the marker of
    /// co-located rows.
    pub fn key(self, key: &[u8]) -> Result<Bytes> {
        if key.len() > USER_KEY_BYTES_MAX {
            let what = format!(
                "the key of {} bytes is above the cluster's limit of {USER_KEY_BYTES_MAX}",
                key.len()
            );
            return Err(ClusterError::Invalid(what));
        }
        let key = [&[self.0], key].concat();
        if attached::split(&key).is_some() {
            let what = format!("a key of a cluster cannot contain the bytes {}", Shown(attached::MARK));
            return Err(ClusterError::Invalid(what));
        }
        Ok(key.into())
    }

    /// Returns the id of the column family whose space this is.
    pub(crate) const fn family(self) -> u8 {
        self.0 - 1
    }

    /// Returns the user key of a cluster key in this space; `None` for any other key.
    pub fn strip(self, key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&[self.0])
    }

    /// Returns the range of keys in `lower..upper` that start with `prefix`. Without `upper`, it extends to
    /// the end of the space.
    pub fn span(self, prefix: &[u8], lower: &[u8], upper: Option<&[u8]>) -> Span {
        let within = |key: &[u8]| -> Bytes { [&[self.0], key].concat().into() };
        let mut end = after_prefix(&within(prefix));
        if let Some(upper) = upper {
            end = if end.is_empty() { within(upper) } else { end.min(within(upper)) };
        }
        Span { start: within(prefix).max(within(lower)), end, ..Span::default() }
    }
}

/// The tables of the Redis server.
pub mod front {
    use super::Space;

    /// Keys of Redis databases 1 and higher. Database 0 uses the default column family.
    pub const KEYS: Space = Space::of_front(0);
    /// Elements of Redis collections.
    pub const ELEMENTS: Space = Space::of_front(1);
    /// Index of sorted-set members by score.
    pub const SCORES: Space = Space::of_front(2);
    /// Index of keys by expiry time.
    pub const EXPIRIES: Space = Space::of_front(3);
    /// Redis functions, and metadata about the other tables.
    pub const SYSTEM: Space = Space::of_front(4);
    /// Short-lived state that running Redis servers share with each other.
    pub const NOTES: Space = Space::of_front(5);
}

/// Returns the column family that has `name` in every cluster: `default`, `lock` or `write`.
#[doc(hidden)]
pub fn builtin_family(name: &str) -> Option<CfId> {
    match name {
        "" | "default" => Some(CfId::DEFAULT),
        "lock" => Some(CfId::LOCK),
        "write" => Some(CfId::WRITE),
        _ => None,
    }
}

/// Returns the column family that `family-N` means, unless another one has that name.
#[doc(hidden)]
pub fn numbered_family(name: &str) -> Option<CfId> {
    name.strip_prefix("family-")?.parse().ok().filter(|id| *id < FAMILIES).map(CfId)
}

/// Returns the cluster key for a user key in a column family.
///
/// # Errors
/// [`ClusterError::Invalid`] if the family does not exist or [`Space::key`] rejects the key.
pub fn cluster_key(family: CfId, key: &[u8]) -> Result<Bytes> {
    Space::of_family(family)?.key(key)
}

/// Returns the user key: the cluster key without its space prefix.
pub fn user_key(key: &Bytes) -> Bytes {
    key.slice(key.len().min(1)..)
}

/// Returns the user key of a cluster key in the default column family; `None` for any other key.
pub fn default_key(key: &[u8]) -> Option<&[u8]> {
    key.split_first().filter(|(space, _)| **space == 1 && attached::split(key).is_none()).map(|(_, key)| key)
}

/// The type of the Redis collection that a cluster key holds, such as "a hash"; `None` for a plain value. The
/// stored value of a collection is an internal header, which only the Redis server can use.
pub fn redis_collection(key: &[u8], value: &Value) -> Option<&'static str> {
    let (kind, head) = attached::without_home(key, value.meta as u8, &value.value)?;
    StoredValue::collection(kind, head).map(|value| value.description())
}

/// Formats a region boundary for display, such as `user:1` or `family 3: a`. Non-text bytes are escaped as
/// `\xff`.
pub fn describe(key: &[u8]) -> String {
    let Some((space, rest)) = key.split_first() else { return String::new() };
    let mut text = match *space {
        0 => "control".to_owned(),
        1 => String::new(),
        space if u32::from(space) <= FAMILIES => format!("family {}", space - 1),
        space if space == FAMILY_NAMES.0 => "family name".to_owned(),
        _ => "redis".to_owned(),
    };
    if !text.is_empty() && !rest.is_empty() {
        text.push_str(": ");
    }
    text + &Shown(rest).to_string()
}

/// Returns the range of a column family's keys in `lower..upper` that start with `prefix`. Without `upper`,
/// it extends to the end of the family.
///
/// # Errors
/// [`ClusterError::Invalid`] if the family does not exist.
pub fn family_span(family: CfId, prefix: &[u8], lower: &[u8], upper: Option<&[u8]>) -> Result<Span> {
    Ok(Space::of_family(family)?.span(prefix, lower, upper))
}

/// Returns the smallest key greater than every key with `prefix`; empty if there is none.
pub(crate) fn after_prefix(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX).map_or(0, |last| last + 1);
    let mut end = prefix[..kept].to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(prefix: &[u8], lower: &[u8], upper: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let span = family_span(CfId(4), prefix, lower, upper).expect("a family");
        (span.start.to_vec(), span.end.to_vec())
    }

    #[test]
    fn region_boundaries_are_formatted_for_display() {
        for (key, text) in [
            (&b""[..], ""),
            (b"\0", "control"),
            (b"\x01", ""),
            (b"\x01user:1", "user:1"),
            (b"\x04a\xff", "family 3: a\\xff"),
            (b"\xc9", "redis"),
        ] {
            assert_eq!(describe(key), text);
        }
    }

    #[test]
    fn a_key_round_trips_and_other_families_are_rejected() {
        let key = cluster_key(CfId(199), b"k").expect("the last family");
        assert_eq!((&key[..], &user_key(&key)[..]), (&[200, b'k'][..], &b"k"[..]));
        assert_eq!(default_key(&key), None);
        assert_eq!(default_key(&cluster_key(CfId::DEFAULT, b"k").expect("a key")), Some(&b"k"[..]));
        assert_eq!(cluster_key(CfId::DEFAULT, b"").expect("an empty key"), Bytes::from_static(&[1]));
        for family in [200, 255, 256, u32::MAX] {
            assert!(matches!(cluster_key(CfId(family), b"k"), Err(ClusterError::Invalid(_))), "{family}");
        }
    }

    #[test]
    fn the_longest_key_still_fits_the_engine() {
        let longest = vec![7; USER_KEY_BYTES_MAX];
        assert_eq!(cluster_key(CfId(0), &longest).expect("the limit").len(), KEY_BYTES_MAX);
        assert!(cluster_key(CfId(0), &vec![7; USER_KEY_BYTES_MAX + 1]).is_err());
    }

    #[test]
    fn a_range_stays_in_its_family() {
        assert_eq!(span(b"", b"", None), (vec![5], vec![6]));
        assert_eq!(span(b"", b"b", Some(b"d")), (b"\x05b".to_vec(), b"\x05d".to_vec()));
        assert_eq!(span(b"a", b"", None), (b"\x05a".to_vec(), b"\x05b".to_vec()));
        assert_eq!(span(b"a\xff", b"", None), (b"\x05a\xff".to_vec(), b"\x05b".to_vec()));
        assert_eq!(span(b"\xff\xff", b"", None), (b"\x05\xff\xff".to_vec(), vec![6]));
        assert_eq!(span(b"b", b"a", Some(b"bc")), (b"\x05b".to_vec(), b"\x05bc".to_vec()));
        let (start, end) = span(b"b", b"c", None);
        assert!(start >= end, "nothing starts with b and is at or after c");
    }
}
