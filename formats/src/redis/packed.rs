//! A small hash, set, sorted set or list that is stored whole in its key's row.
//!
//! ```text
//! packed  := form u8 = 2, flags u8, longest varint, count varint, [first u64, last u64], length varint, element*
//! element := length varint, part, length varint, value
//! ```
//! Flag 0x80 says that `first` and `last` are present. The other fields are those of a [`Head`]. Parts and
//! values are those of `redis.elements`; a packed collection has no rows there or in `redis.scores`.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Head, Kind, SPACES};
use crate::bytes::{Malformed, Reader};
use crate::varint;

/// The collection number of every packed collection. It is never allocated.
pub const NUMBER: u64 = 0;

pub(super) const FORM: u8 = crate::versions::REDIS_PACKED;
const HAS_ENDS: u8 = 0x80;
const WHAT: &str = "packed collection";
/// Spare capacity of decoded elements, so that a typical write does not reallocate.
const SPARE_BYTES: usize = 512;

/// Returns whether the value of a collection's key is in the packed form.
pub fn is_packed(value: &[u8]) -> bool {
    value.first() == Some(&FORM)
}

/// Returns whether the system entry `spaces` allows packed collections.
pub fn is_allowed_by(spaces: &[u8]) -> bool {
    spaces.get(SPACES) == Some(&FORM)
}

/// The system entry `spaces`.
pub fn encode_spaces(spaces: &[u8; SPACES]) -> Vec<u8> {
    spaces.iter().copied().chain([FORM]).collect()
}

/// Splits a packed value into its head and its unchecked elements.
pub(super) fn split(value: &[u8]) -> Result<(Head, &[u8]), Malformed> {
    let mut reader = Reader::new(value);
    let [form, flags] = reader.array::<2>(WHAT)?;
    if form != FORM || flags & !(Head::NOT_INTEGERS | Head::HAS_GAPS | HAS_ENDS) != 0 {
        return Err(Malformed::new(0, "form or flags of a packed collection"));
    }
    let longest = reader.varint_u32(WHAT)?;
    let count = reader.varint(WHAT)?;
    let ends = if flags & HAS_ENDS == 0 { None } else { Some((reader.u64(WHAT)?, reader.u64(WHAT)?)) };
    let elements = reader.prefixed(WHAT)?;
    reader.finish(WHAT)?;
    let bytes = Some(elements.len() as u64);
    Ok((Head { collection: NUMBER, count, longest, flags: flags & !HAS_ENDS, ends, bytes }, elements))
}

/// Reads one element. Returns `None` at the end, or if it is cut short.
#[inline]
fn read<'a>(reader: &mut Reader<'a>) -> Option<(&'a [u8], &'a [u8])> {
    Some((reader.prefixed(WHAT).ok()?, reader.prefixed(WHAT).ok()?))
}

/// The elements of a packed collection, in their stored order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Packed(Vec<u8>);

impl Packed {
    /// The stored size of an element.
    pub const fn bytes_of(part: &[u8], value: &[u8]) -> usize {
        varint::len(part.len() as u64) + part.len() + varint::len(value.len() as u64) + value.len()
    }

    /// Returns whether a collection of this kind can hold the element.
    pub const fn is_valid(kind: Kind, part: &[u8], value: &[u8]) -> bool {
        match kind {
            Kind::Hash => true,
            Kind::Set => value.is_empty(),
            Kind::SortedSet => value.len() == 8,
            Kind::List => part.len() == 8,
            Kind::String | Kind::Stream | Kind::Bloom | Kind::Json => false,
        }
    }

    /// Decodes the elements of a collection's value. Returns `None` if it is not packed.
    ///
    /// # Errors
    /// [`Malformed`] if an element is invalid, or their number is not the head's.
    pub fn decode(kind: Kind, value: &[u8]) -> Result<Option<Self>, Malformed> {
        if !is_packed(value) {
            return Ok(None);
        }
        let (head, elements) = split(value)?;
        let mut reader = Reader::new(elements);
        for _ in 0..head.count {
            if !read(&mut reader).is_some_and(|(part, value)| Self::is_valid(kind, part, value)) {
                return Err(reader.malformed("element of a packed collection"));
            }
        }
        reader.finish(WHAT)?;
        let mut bytes = Vec::with_capacity(elements.len() + SPARE_BYTES);
        bytes.extend_from_slice(elements);
        Ok(Some(Self(bytes)))
    }

    /// The value of the collection's key.
    pub fn encode(&self, head: &Head) -> Vec<u8> {
        let mut out = Vec::with_capacity(24 + self.0.len());
        out.extend_from_slice(&[FORM, head.flags | if head.ends.is_some() { HAS_ENDS } else { 0 }]);
        varint::encode(u64::from(head.longest), &mut out);
        varint::encode(head.count, &mut out);
        if let Some((first, last)) = head.ends {
            out.extend_from_slice(&first.to_le_bytes());
            out.extend_from_slice(&last.to_le_bytes());
        }
        varint::encode(self.0.len() as u64, &mut out);
        out.extend_from_slice(&self.0);
        out
    }

    /// The stored size of all elements.
    pub const fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Iterates over parts and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut reader = Reader::new(&self.0);
        core::iter::from_fn(move || read(&mut reader))
    }

    /// The byte range of the first element whose part satisfies `is_wanted`.
    fn find(&self, mut is_wanted: impl FnMut(&[u8]) -> bool) -> Option<Range<usize>> {
        let mut reader = Reader::new(&self.0);
        loop {
            let start = reader.offset();
            if is_wanted(read(&mut reader)?.0) {
                return Some(start..reader.offset());
            }
        }
    }

    /// The value of an element.
    pub fn get(&self, part: &[u8]) -> Option<&[u8]> {
        self.iter().find(|(other, _)| *other == part).map(|(_, value)| value)
    }

    /// Adds an element at the end.
    pub fn push(&mut self, part: &[u8], value: &[u8]) {
        if self.0.capacity() == 0 {
            self.0.reserve(SPARE_BYTES);
        }
        for bytes in [part, value] {
            varint::encode(bytes.len() as u64, &mut self.0);
            self.0.extend_from_slice(bytes);
        }
    }

    fn insert_at(&mut self, at: usize, part: &[u8], value: &[u8]) {
        self.push(part, value);
        self.0[at..].rotate_right(Self::bytes_of(part, value));
    }

    /// Adds an element before the first one whose part satisfies `is_after`, or else at the end.
    pub fn insert(&mut self, part: &[u8], value: &[u8], is_after: impl FnMut(&[u8]) -> bool) {
        let at = self.find(is_after).map_or(self.0.len(), |next| next.start);
        self.insert_at(at, part, value);
    }

    /// Changes the value of an element, which keeps its place. Returns false if it does not exist.
    pub fn replace(&mut self, part: &[u8], value: &[u8]) -> bool {
        let Some(old) = self.find(|other| other == part) else { return false };
        if old.len() == Self::bytes_of(part, value) {
            self.0[old.end - value.len()..old.end].copy_from_slice(value);
            return true;
        }
        let at = old.start;
        self.0.drain(old);
        self.insert_at(at, part, value);
        true
    }

    /// Removes an element, if it exists.
    pub fn remove(&mut self, part: &[u8]) {
        if let Some(old) = self.find(|other| other == part) {
            self.0.drain(old);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEAD: Head =
        Head { collection: NUMBER, count: 2, longest: 3, flags: 0, ends: None, bytes: Some(10) };
    /// Form, flags, longest, count, length; `b` = `xyz`; `a` = `1`.
    const HASH: &[u8] = b"\x02\x00\x03\x02\x0a\x01b\x03xyz\x01a\x011";

    #[test]
    fn a_hash_matches_the_golden_bytes() {
        let mut hash = Packed::default();
        hash.push(b"b", b"");
        hash.push(b"c", b"gone");
        hash.push(b"a", b"1");
        hash.remove(b"c");
        assert!(hash.replace(b"b", b"xyz") && !hash.replace(b"c", b""));
        assert_eq!(hash.encode(&HEAD), HASH);
        assert_eq!((Head::decode(HASH), Packed::decode(Kind::Hash, HASH)), (Ok(HEAD), Ok(Some(hash))));
    }

    #[test]
    fn a_list_matches_the_golden_bytes() {
        let mut list = Packed::default();
        list.push(&9u64.to_be_bytes(), b"y");
        list.insert(&7u64.to_be_bytes(), b"x", |_| true);
        let head = Head { longest: 1, flags: Head::HAS_GAPS, ends: Some((7, 9)), bytes: Some(22), ..HEAD };
        let golden: &[&[u8]] = &[
            &[2, 0x82, 1, 2],          // form, flags, longest, count
            &[7, 0, 0, 0, 0, 0, 0, 0], // first
            &[9, 0, 0, 0, 0, 0, 0, 0], // last
            &[22],                     // length
            &[8, 0, 0, 0, 0, 0, 0, 0, 7, 1, b'x'],
            &[8, 0, 0, 0, 0, 0, 0, 0, 9, 1, b'y'],
        ];
        assert_eq!(list.encode(&head), golden.concat());
        assert_eq!(Head::decode(&golden.concat()), Ok(head));
    }

    #[test]
    fn a_damaged_value_is_refused() {
        assert!((1..HASH.len()).all(|len| Packed::decode(Kind::Hash, &HASH[..len]).is_err()));
        for (at, byte) in [(1, Head::EXPIRING_FIELDS), (3, 1), (3, 3), (5, 9)] {
            let mut value = HASH.to_vec();
            value[at] = byte;
            assert!(Packed::decode(Kind::Hash, &value).is_err(), "{at}");
        }
        for kind in [Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream] {
            assert!(Packed::decode(kind, HASH).is_err());
        }
    }

    /// Earlier releases refuse an entry that is not 16 bytes long.
    #[test]
    fn the_spaces_entry_records_whether_packed_values_are_allowed() {
        let spaces: [u8; SPACES] = core::array::from_fn(|i| i as u8);
        let entry = encode_spaces(&spaces);
        assert_eq!(entry[SPACES..], [2]);
        for (entry, allows) in [(&entry[..], true), (&spaces[..], false)] {
            assert_eq!((super::super::decode_spaces(entry), is_allowed_by(entry)), (Ok(spaces), allows));
        }
        assert!(super::super::decode_spaces(&[&spaces[..], &[3]].concat()).is_err());
    }

    proptest! {
        #[test]
        fn what_decodes_has_the_count_of_its_head(rest in proptest::collection::vec(0..4u8, 0..12)) {
            let value = [&[FORM][..], &rest].concat();
            if let Ok(Some(hash)) = Packed::decode(Kind::Hash, &value) {
                prop_assert_eq!(Head::decode(&value).map(|head| head.count), Ok(hash.iter().count() as u64));
            }
        }
    }
}
