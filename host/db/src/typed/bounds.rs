//! Ranges and prefixes of typed keys, and the byte ranges that they select.

use std::ops::{self, Bound, RangeBounds};

use super::key::{AsKey, escape};
use super::{ROW, row_key};

/// A range of row keys: inclusive start, exclusive end. It never includes the descriptor. Public only for
/// [`Sealed`].
pub struct Bounds {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl Bounds {
    fn between<K, A: AsKey<K>>(start: Bound<&A>, end: Bound<&A>) -> Self {
        // The successor is the end of the key's prefix range, because no other key starts with this one.
        // Unlike appending a byte, this cannot exceed the limit on a key's length.
        let successor = |key: &A| end_of(&row_key(key));
        let start = match start {
            Bound::Included(key) => row_key(key),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => vec![ROW],
        };
        let end = match end {
            Bound::Included(key) => successor(key),
            Bound::Excluded(key) => row_key(key),
            Bound::Unbounded => vec![ROW + 1],
        };
        Self { start, end }
    }

    pub(super) fn of_prefix<K>(prefix: &impl KeyPrefix<K>) -> Self {
        let mut start = vec![ROW];
        prefix.encode_prefix(&mut start);
        Self { end: end_of(&start), start }
    }
}

impl crate::KeyRange for Bounds {
    fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (self.start.clone(), Some(self.end.clone()))
    }
}

fn end_of(prefix: &[u8]) -> Vec<u8> {
    nokv_core::keys::prefix_end(prefix).expect("a row's first byte is not ff")
}

pub trait Sealed<K> {
    fn bounds(&self) -> Bounds;
}

/// A range of keys of type `K`: `a..b`, `a..=b`, `a..`, `..b`, `..=b`, `..`, a pair of [`Bound`]s, or a
/// [`Prefix`](crate::Prefix) of a [`KeyPrefix`]. The ends are [`AsKey`] arguments. A range whose start is
/// after its end is empty.
// `RangeBounds<A>` would leave `A` ambiguous for `..` and for `&a..&b`.
pub trait KeyRange<K>: Sealed<K> {}

impl<K, R: Sealed<K>> KeyRange<K> for R {}

impl<K> Sealed<K> for ops::RangeFull {
    fn bounds(&self) -> Bounds {
        Bounds { start: vec![ROW], end: vec![ROW + 1] }
    }
}

impl<K, P: KeyPrefix<K>> Sealed<K> for crate::Prefix<P> {
    fn bounds(&self) -> Bounds {
        Bounds::of_prefix(&self.0)
    }
}

macro_rules! ranges {
    ($($range:ty),*) => {$(
        impl<K, A: AsKey<K>> Sealed<K> for $range {
            fn bounds(&self) -> Bounds {
                Bounds::between::<K, A>(self.start_bound(), self.end_bound())
            }
        }
    )*};
}

ranges!(
    ops::Range<A>,
    ops::RangeInclusive<A>,
    ops::RangeFrom<A>,
    ops::RangeTo<A>,
    ops::RangeToInclusive<A>,
    (Bound<A>, Bound<A>)
);

/// The start of keys of type `K`: a tuple of the first elements of a tuple key, or the start of a string or
/// byte string key.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a prefix of keys of type `{K}`",
    note = "the prefix of a tuple is a shorter tuple, such as `(first,)`"
)]
pub trait KeyPrefix<K> {
    /// Appends the bytes that exactly the matching keys start with.
    fn encode_prefix(&self, out: &mut Vec<u8>);
}

impl<S: AsRef<str>> KeyPrefix<String> for S {
    fn encode_prefix(&self, out: &mut Vec<u8>) {
        escape(self.as_ref().as_bytes(), out);
    }
}

impl<B: AsRef<[u8]>> KeyPrefix<Vec<u8>> for B {
    fn encode_prefix(&self, out: &mut Vec<u8>) {
        escape(self.as_ref(), out);
    }
}

/// Implements every proper prefix of one tuple, by moving its elements to the prefix one at a time.
macro_rules! prefixes {
    ([$($head:tt)*] $last:ident $unused:ident) => {};
    ([$($key:ident $arg:ident)*] $next:ident $next_arg:ident $($rest:ident $rest_arg:ident)+) => {
        impl<$($key, $arg,)* $next, $next_arg, $($rest),+> KeyPrefix<($($key,)* $next, $($rest),+)>
            for ($($arg,)* $next_arg,)
        where
            Self: AsKey<($($key,)* $next,)>,
        {
            fn encode_prefix(&self, out: &mut Vec<u8>) {
                self.encode_key(out);
            }
        }

        prefixes!([$($key $arg)* $next $next_arg] $($rest $rest_arg)+);
    };
}

prefixes!([] K0 A0 K1 A1);
prefixes!([] K0 A0 K1 A1 K2 A2);
prefixes!([] K0 A0 K1 A1 K2 A2 K3 A3);
prefixes!([] K0 A0 K1 A1 K2 A2 K3 A3 K4 A4);
prefixes!([] K0 A0 K1 A1 K2 A2 K3 A3 K4 A4 K5 A5);
prefixes!([] K0 A0 K1 A1 K2 A2 K3 A3 K4 A4 K5 A5 K6 A6);
prefixes!([] K0 A0 K1 A1 K2 A2 K3 A3 K4 A4 K5 A5 K6 A6 K7 A7);
