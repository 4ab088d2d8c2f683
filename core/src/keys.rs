//! How callers name keys: Rust's ranges, prefixes and column families.

use alloc::vec::Vec;
use core::ops::{self, Bound, RangeBounds};

use nokv_formats::CfId;

use crate::limits::KEY_BYTES_MAX;

/// The highest key that can be stored.
pub(crate) static LAST_KEY: [u8; KEY_BYTES_MAX] = [u8::MAX; KEY_BYTES_MAX];

/// A range of keys: `a..b`, `a..=b`, `a..`, `..b`, `..=b`, `..`, a pair of [`Bound`]s, or a [`Prefix`].
///
/// Both ends have one type that is `AsRef<[u8]>`, so byte literals of different lengths need slicing:
/// `&b"a"[..]..&b"bc"[..]`. A range whose start is after its end is empty.
// `RangeBounds<K>` would leave `K` ambiguous for `..` and for `&a..&b`.
pub trait KeyRange {
    /// The first key of the range, and the first key after it; `None` if no key is after it.
    fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>);
}

/// The range of all keys that start with these bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix<K>(pub K);

impl<K: AsRef<[u8]>> KeyRange for Prefix<K> {
    fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (self.0.as_ref().to_vec(), prefix_end(self.0.as_ref()))
    }
}

impl KeyRange for ops::RangeFull {
    fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (Vec::new(), None)
    }
}

macro_rules! ranges {
    ($($range:ty),*) => {$(
        impl<K: AsRef<[u8]>> KeyRange for $range {
            fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
                half_open(self.start_bound().map(K::as_ref), self.end_bound().map(K::as_ref))
            }
        }
    )*};
}

ranges!(
    ops::Range<K>,
    ops::RangeInclusive<K>,
    ops::RangeFrom<K>,
    ops::RangeTo<K>,
    ops::RangeToInclusive<K>,
    (Bound<K>, Bound<K>)
);

fn half_open(start: Bound<&[u8]>, end: Bound<&[u8]>) -> (Vec<u8>, Option<Vec<u8>>) {
    let start = match start {
        Bound::Included(key) => Some(key.to_vec()),
        Bound::Excluded(key) => successor(key),
        Bound::Unbounded => Some(Vec::new()),
    };
    let end = match end {
        Bound::Included(key) => successor(key),
        Bound::Excluded(key) => Some(key.to_vec()),
        Bound::Unbounded => None,
    };
    match start {
        Some(start) => (start, end),
        None => (Vec::new(), Some(Vec::new())),
    }
}

/// The first key after `key` that can be stored.
fn successor(key: &[u8]) -> Option<Vec<u8>> {
    match key.get(..KEY_BYTES_MAX) {
        None => Some([key, &[0]].concat()),
        Some(longest) => prefix_end(longest),
    }
}

/// The exclusive upper bound of all keys that start with `prefix`; `None` if unbounded.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// A column family as an argument: its [`CfId`] or its handle, or a reference to either.
///
/// A number means another family in another database. A handle knows its database, and is refused elsewhere.
pub trait AsFamily {
    /// The family's number.
    fn id(&self) -> CfId;

    /// The [identity](crate::engine::Engine::identity) of the family's database, if it is known.
    fn database(&self) -> Option<u64> {
        None
    }
}

impl AsFamily for CfId {
    #[inline]
    fn id(&self) -> CfId {
        *self
    }
}

impl<F: AsFamily> AsFamily for &F {
    #[inline]
    fn id(&self) -> CfId {
        F::id(self)
    }

    #[inline]
    fn database(&self) -> Option<u64> {
        F::database(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_range_selects_what_rust_says() {
        let longest = |last| [&LAST_KEY[1..], &[last]].concat();
        let keys = [&b""[..], b"\0", b"a", b"a\0", b"a\xff", b"b", b"\xff", &longest(0xfe), &LAST_KEY]
            .map(Vec::from);
        let bounds = || {
            let of_keys = keys.iter().flat_map(|key| [Bound::Included(key), Bound::Excluded(key)]);
            of_keys.chain([Bound::Unbounded])
        };
        let selects = |range: &dyn KeyRange, key: &Vec<u8>| {
            let (start, end) = range.bounds();
            assert!(start.len().max(end.as_ref().map_or(0, Vec::len)) <= KEY_BYTES_MAX);
            start <= *key && end.is_none_or(|end| *key < end)
        };

        for key in &keys {
            for range in bounds().flat_map(|start| bounds().map(move |end| (start, end))) {
                assert_eq!(selects(&range, key), RangeBounds::<Vec<u8>>::contains(&range, key));
            }
            for prefix in &keys {
                assert_eq!(selects(&Prefix(prefix), key), key.starts_with(prefix));
            }
        }
    }
}
