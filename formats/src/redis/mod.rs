//! Stored formats of the Redis layer: the keys of its column families, and collection heads.
//!
//! ```text
//! family default         key of space 0                          the value of a string, or a head
//! family redis.keys      space u8 >= 1, key                      the same for the other spaces
//! family redis.elements  space u8, collection u64, part          set: part = member, nothing
//!                                                                hash: part = field, its value
//!                                                                list: part = position u64, the element
//!                                                                sorted set: part = member, score f64
//!                                                                Bloom filter: see `bloom.rs`, and its blocks
//!                                                                large string: see `chunked.rs`
//! family redis.scores    space u8, collection u64, score u64,    nothing
//!                        member                                  hash, set: see `order.rs`
//! family redis.expiries  space u8, unix_ms u64, key              type u8, collection u64
//! family redis.system    name                                    see below
//!
//! head   := form u8 = 1, flags u8, zero u16, longest u32, collection u64, count u64, [first u64, last u64], [bytes u64]
//!         of a stream: the same without what is in brackets, then its state
//!         of a small collection: see `packed.rs`
//!         with a flag from 8 on: form = 3, written only where packed collections are allowed
//! spaces := 16 x u8, [2u8]     system "spaces": which space each database has; the last byte allows packed
//!                              collections, and makes releases without them refuse the database
//! counts := seq u64, 16 x u64  system "counts": keys of each space, valid if `seq` is the last write before it
//! sizes  := as counts          system "sizes": bytes of each space, written before the counts
//! counters                     system "#" + number u8: see `counters.rs`; they replace counts and sizes
//! next   := u64                system "next": no collection has this number or a higher one
//! building := space u8         system "building" + collection u64: elements of a collection that has no head yet
//! stale  := space u8, key      system "stale" + collection u64: a key whose popped elements may still have rows
//! load   := file name          system "load": a load from this file is incomplete
//! started := bytes             system "started": never load a file automatically; the server's record of known files
//! chunks := nothing            system "chunks": large strings of space 0 are split, unless a setting says otherwise
//! master := offset u64, db u8, history 40 x u8    system "master": replication id and applied offset of the master,
//!                              and the database that its stream has selected
//! unconfirmed := why u8        system "unconfirmed": replicas may have better data; 0 after a repair, 1 after a restore
//! function := bytes            system "function" + name: the text of a library of functions
//! ```
//! Integers within keys are big-endian, so that they sort; in values they are little-endian. A stored score
//! sorts as its number does (sign bit flipped for numbers from 0, all bits for those below). The entry's own
//! byte says the type: see [`Kind`]; its expiry is that of the key. `first` and `last` are described at
//! `Head::ends`. Only streams have `state`, and a stream may be empty. Each key with an expiry has exactly
//! one entry in `redis.expiries`. `value.rs` decodes the value of a key.

use alloc::vec::Vec;

use crate::bytes::{Malformed, Reader};

pub mod chunked;
pub mod counters;
pub mod families;
pub mod losses;
pub mod order;
pub mod packed;
pub mod stream;
pub mod value;
mod weight;

/// The number of databases, and of the key spaces that they map to.
pub const SPACES: usize = 16;

/// The family of keys of the spaces from 1 on.
pub const FAMILY_KEYS: &str = "redis.keys";
/// The family of elements.
pub const FAMILY_ELEMENTS: &str = "redis.elements";
/// The family of members of sorted sets in the order of their scores.
pub const FAMILY_SCORES: &str = "redis.scores";
/// The family of keys in the order of their expiry.
pub const FAMILY_EXPIRIES: &str = "redis.expiries";
/// The family of internal metadata.
pub const FAMILY_SYSTEM: &str = "redis.system";

/// System entry: which space each database has.
pub const SYSTEM_SPACES: &[u8] = b"spaces";
/// System entry that releases up to 0.2.0 wrote, and nothing reads: keys of each space.
pub const SYSTEM_COUNTS: &[u8] = b"counts";
/// Likewise: bytes of each space.
pub const SYSTEM_SIZES: &[u8] = b"sizes";
/// System entry: the first collection number that is free.
pub const SYSTEM_NEXT: &[u8] = b"next";
/// System entries: collections without a head.
pub const SYSTEM_BUILDING: &[u8] = b"building";
/// System entries: collections with [`Head::STALE_ROWS`].
pub const SYSTEM_STALE: &[u8] = b"stale";

/// System entry: the file that is being loaded.
pub const SYSTEM_LOAD: &[u8] = b"load";
/// System entry: no file may be loaded into the database automatically.
pub const SYSTEM_STARTED: &[u8] = b"started";
/// An empty entry that 0.8.0 wrote into new databases. It has no effect.
pub const SYSTEM_CHUNKS: &[u8] = b"chunks";
/// System entry: a replica's own clients have written since its last full sync. The value is empty.
pub const SYSTEM_LOCAL_WRITES: &[u8] = b"local";
/// System entry: the position in the master's replication stream.
pub const SYSTEM_MASTER: &[u8] = b"master";
/// System entry: after a repair or a restore, replicas may have writes that the database lacks.
pub const SYSTEM_UNCONFIRMED: &[u8] = b"unconfirmed";
/// System entries: libraries of functions by name.
pub const SYSTEM_FUNCTION: &[u8] = b"function";

/// Maximum length of a key, member or field. It leaves space for every table's key prefix.
pub const NAME_BYTES_MAX: usize = 65_500;

/// Bytes before the part in a key of elements or scores.
pub const COLLECTION_PREFIX_BYTES: usize = 9;

const FORM: u8 = crate::versions::REDIS_HEAD;
const EXTENDED_FORM: u8 = crate::versions::REDIS_EXTENDED_HEAD;
/// The flags that need [`EXTENDED_FORM`].
const EXTENDED_FLAGS: u8 = Head::STALE_ROWS | Head::CHUNKED_STRING;
/// Bytes of a head without ends.
const HEAD_BYTES: usize = 24;
const HEAD: &str = "head of a collection";

/// The Redis data type of a key, stored in its entry's meta byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// Bytes.
    String = 0,
    /// Elements in order of position.
    List = 1,
    /// Members.
    Set = 2,
    /// Members with scores.
    SortedSet = 3,
    /// Fields with values.
    Hash = 4,
    /// Entries in the order of their ids, and consumer groups.
    Stream = 5,
    /// A Bloom filter: see [`crate::bloom`].
    Bloom = 6,
    /// A JSON document: its text.
    Json = 7,
}

impl Kind {
    /// Decodes an entry's meta byte.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::String,
            1 => Self::List,
            2 => Self::Set,
            3 => Self::SortedSet,
            4 => Self::Hash,
            5 => Self::Stream,
            6 => Self::Bloom,
            7 => Self::Json,
            _ => return None,
        })
    }

    /// Returns whether the type is stored in a single entry. Otherwise the entry is a [`Head`] with separate
    /// elements.
    pub const fn is_single(self) -> bool {
        matches!(self, Self::String | Self::Json)
    }
}

/// The value of a key that holds a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The collection number, which is part of every element key.
    pub collection: u64,
    /// How many elements it has.
    pub count: u64,
    /// Bytes of the longest element that it ever had. A [chunked] string counts its chunks here.
    pub longest: u32,
    /// Bits of [`Head::NOT_INTEGERS`], [`Head::HAS_GAPS`], [`Head::EXPIRING_FIELDS`].
    pub flags: u8,
    /// The lowest and the highest key of the ordered rows: a list's positions, or bounds on a sorted set's score
    /// bits, which need not be tight. `None` is unknown. A hash stores its [`FieldExpiries`] here.
    pub ends: Option<(u64, u64)>,
    /// Approximate total bytes of the elements. `None` for streams and for heads written by earlier versions.
    pub bytes: Option<u64>,
}

/// The fields of a hash that have expiries of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FieldExpiries {
    /// None of them expires earlier.
    pub first_ms: u64,
    /// Their number.
    pub count: u64,
}

impl Head {
    /// The set has had a non-integer member.
    pub const NOT_INTEGERS: u8 = 1;
    /// The positions of a list are not all one stride apart. For a hash: its field expiry resume row exists.
    pub const HAS_GAPS: u8 = 2;
    /// Fields of a hash may have expiries of their own. Releases without field expiry refuse such a head.
    pub const EXPIRING_FIELDS: u8 = 4;
    /// Rows outside the ends of a list, or before the first entry of a stream, may exist. They are not
    /// elements.
    pub const STALE_ROWS: u8 = 8;
    /// The rows are the [chunks](chunked) of a string.
    pub const CHUNKED_STRING: u8 = 16;

    /// Is this bit set?
    pub const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The field expiries of a hash, if it has any.
    pub const fn field_expiries(&self) -> Option<FieldExpiries> {
        match self.ends {
            Some((first_ms, count)) => Some(FieldExpiries { first_ms, count }),
            None => None,
        }
    }

    /// Sets [`Head::field_expiries`].
    pub fn set_field_expiries(&mut self, expiries: Option<FieldExpiries>) {
        self.ends = expiries.map(|expiries| (expiries.first_ms, expiries.count));
    }

    /// Total element bytes. For a head that lacks the total, such as an older one, estimates it from the
    /// longest element.
    pub const fn element_bytes(&self) -> u64 {
        match self.bytes {
            Some(bytes) => bytes,
            None => self.count.saturating_mul(self.longest as u64),
        }
    }

    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[form_of(self.flags), self.flags, 0, 0]);
        out.extend_from_slice(&self.longest.to_le_bytes());
        out.extend_from_slice(&self.collection.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        if let Some((first, last)) = self.ends {
            out.extend_from_slice(&first.to_le_bytes());
            out.extend_from_slice(&last.to_le_bytes());
        }
        if let Some(bytes) = self.bytes {
            out.extend_from_slice(&bytes.to_le_bytes());
        }
    }

    /// Decodes a head. A stream's trailing state is skipped; [`stream::State::of_value`] decodes it. So are
    /// the elements of a packed collection, whose number is 0.
    ///
    /// # Errors
    /// [`Malformed`] for another form, a wrong length or an unknown flag.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        if packed::is_packed(bytes) {
            return packed::split(bytes).map(|(head, _)| head);
        }

        let mut reader = Reader::new(bytes);
        let [form, flags, zero_low, zero_high] = reader.array::<4>(HEAD)?;
        if form != form_of(flags) {
            return Err(Malformed::new(0, "form of a collection's head"));
        }
        if flags & !(Self::NOT_INTEGERS | Self::HAS_GAPS | Self::EXPIRING_FIELDS | EXTENDED_FLAGS) != 0
            || zero_low != 0
            || zero_high != 0
        {
            return Err(Malformed::new(1, "flags of a collection's head"));
        }

        let longest = reader.u32(HEAD)?;
        let collection = reader.u64(HEAD)?;
        let count = reader.u64(HEAD)?;

        // Only the remaining length tells which optional fields follow.
        let ends = match reader.remaining() {
            0..=8 => None,
            stream::State::BYTES => {
                reader.take(stream::State::BYTES, HEAD)?;
                None
            }
            _ => Some((reader.u64(HEAD)?, reader.u64(HEAD)?)),
        };
        let bytes = if reader.remaining() == 0 { None } else { Some(reader.u64(HEAD)?) };
        reader.finish(HEAD)?;
        Ok(Self { collection, count, longest, flags, ends, bytes })
    }
}

const fn form_of(flags: u8) -> u8 {
    if flags & EXTENDED_FLAGS == 0 { FORM } else { EXTENDED_FORM }
}

/// The first bytes of all keys of a collection in `redis.elements` and `redis.scores`.
pub fn collection_prefix(space: u8, collection: u64) -> [u8; COLLECTION_PREFIX_BYTES] {
    let mut prefix = [0; COLLECTION_PREFIX_BYTES];
    prefix[0] = space;
    prefix[1..].copy_from_slice(&collection.to_be_bytes());
    prefix
}

/// Encodes a score as an order-preserving integer, treating -0 as 0. The score must not be NaN.
pub fn score_to_bits(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits ^ (1 << 63) } else { !bits }
}

/// The inverse of [`score_to_bits`].
pub fn score_from_bits(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits ^ (1 << 63) } else { !bits })
}

/// The key in `redis.expiries` of a key that expires.
#[inline]
pub fn expiry_key(space: u8, unix_ms: u64, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(9 + key.len());
    out.push(space);
    out.extend_from_slice(&unix_ms.to_be_bytes());
    out.extend_from_slice(key);
    out
}

/// Time and key of an [`expiry_key`].
///
/// # Errors
/// [`Malformed`] if it is too short.
pub fn split_expiry_key(bytes: &[u8]) -> Result<(u64, &[u8]), Malformed> {
    match bytes.split_first_chunk::<9>() {
        Some(([_, time @ ..], key)) => Ok((u64::from_be_bytes(*time), key)),
        None => Err(Malformed::new(0, "key of an expiry")),
    }
}

/// Space and collection of a `building` entry.
///
/// # Errors
/// [`Malformed`] for wrong lengths.
pub fn split_building(name: &[u8], value: &[u8]) -> Result<(u8, u64), Malformed> {
    let number = name.strip_prefix(SYSTEM_BUILDING).and_then(|n| n.try_into().ok());
    let number = number.ok_or(Malformed::new(0, "name of a collection that is built"))?;
    let [space] = value else { return Err(Malformed::new(0, "space of a collection that is built")) };
    Ok((*space, u64::from_be_bytes(number)))
}

/// Space, collection and key of a `stale` entry.
///
/// # Errors
/// [`Malformed`] for a wrong length or space.
pub fn split_stale<'v>(name: &[u8], value: &'v [u8]) -> Result<(u8, u64, &'v [u8]), Malformed> {
    let number = name.strip_prefix(SYSTEM_STALE).and_then(|n| <[u8; 8]>::try_from(n).ok());
    match (number, value) {
        (Some(number), [space, key @ ..]) if usize::from(*space) < SPACES => {
            Ok((*space, u64::from_be_bytes(number), key))
        }
        _ => Err(Malformed::new(0, "record of stale rows")),
    }
}

/// The number in `next`.
///
/// # Errors
/// [`Malformed`] for a wrong length.
pub fn decode_next(bytes: &[u8]) -> Result<u64, Malformed> {
    let bytes = bytes.try_into().map_err(|_| Malformed::new(0, "next collection number"))?;
    Ok(u64::from_le_bytes(bytes))
}

/// The value in `redis.expiries`. It identifies the elements to delete along with the key.
pub fn expiry_value(kind: Kind, collection: u64) -> [u8; 9] {
    let mut value = [0; 9];
    value[0] = kind as u8;
    value[1..].copy_from_slice(&collection.to_le_bytes());
    value
}

/// Kind and collection of an [`expiry_value`].
///
/// # Errors
/// [`Malformed`] for a wrong length or kind.
pub fn split_expiry_value(bytes: &[u8]) -> Result<(Kind, u64), Malformed> {
    let [kind, collection @ ..] = bytes else { return Err(Malformed::new(0, "value of an expiry")) };
    let kind = Kind::from_byte(*kind).ok_or(Malformed::new(0, "type of an expiry"))?;
    let collection = collection.try_into().map_err(|_| Malformed::new(1, "collection of an expiry"))?;
    Ok((kind, u64::from_le_bytes(collection)))
}

/// A replica's position in its master's replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Followed {
    /// The applied replication offset, in bytes.
    pub offset: u64,
    /// The database that the stream has selected there.
    pub db: u8,
    /// The replication id.
    pub history: [u8; 40],
}

impl Followed {
    /// The stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(49);
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.push(self.db);
        out.extend_from_slice(&self.history);
        out
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for a wrong length or database.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let offset = reader.u64("offset in a master's history")?;
        let [db] = reader.array::<1>("database of a master's stream")?;
        if usize::from(db) >= SPACES {
            return Err(Malformed::new(8, "database of a master's stream"));
        }
        let history = reader.array::<40>("name of a master's history")?;
        reader.finish("master's history")?;
        Ok(Self { offset, db, history })
    }
}

/// Reads `spaces`: which space each database has.
///
/// # Errors
/// [`Malformed`] unless every space occurs exactly once.
pub fn decode_spaces(bytes: &[u8]) -> Result<[u8; SPACES], Malformed> {
    let bytes = bytes.strip_suffix(&[packed::FORM]).filter(|rest| rest.len() == SPACES).unwrap_or(bytes);
    let spaces: [u8; SPACES] = bytes.try_into().map_err(|_| Malformed::new(0, "spaces of databases"))?;
    let mut seen = [false; SPACES];
    for (at, space) in spaces.iter().enumerate() {
        match seen.get_mut(usize::from(*space)) {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(Malformed::new(at, "space of a database")),
        }
    }
    Ok(spaces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_head_reads_back(
            collection: u64,
            count: u64,
            longest: u32,
            flags in 0..32u8,
            ends: Option<(u64, u64)>,
            bytes: Option<u64>,
        ) {
            let head = Head { collection, count, longest, flags, ends, bytes };
            let mut bytes = Vec::new();
            head.encode(&mut bytes);
            prop_assert_eq!(Head::decode(&bytes), Ok(head));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = Head::decode(&bytes);
            let _ = decode_spaces(&bytes);
            let _ = split_expiry_key(&bytes);
            let _ = split_expiry_value(&bytes);
            let _ = split_building(&bytes, &bytes);
            let _ = split_stale(&bytes, &bytes);
            let _ = decode_next(&bytes);
            let _ = counters::Row::decode(&bytes);
            let _ = Followed::decode(&bytes);
        }

        #[test]
        fn scores_sort_as_their_numbers(a: f64, b: f64) {
            prop_assume!(!a.is_nan() && !b.is_nan());
            let order = a.partial_cmp(&b).expect("no NaN");
            prop_assert_eq!(score_to_bits(a).cmp(&score_to_bits(b)), order);
            prop_assert_eq!(score_from_bits(score_to_bits(a)), a);
        }
    }

    #[test]
    fn a_replication_position_matches_the_golden_bytes() {
        let followed = Followed { offset: 258, db: 3, history: [b'a'; 40] };
        let bytes = followed.to_bytes();
        let golden: &[&[u8]] = &[&[2, 1, 0, 0, 0, 0, 0, 0], &[3], &[b'a'; 40]];
        assert_eq!(bytes, golden.concat());
        assert_eq!(Followed::decode(&bytes), Ok(followed));
        assert!(Followed::decode(&bytes[1..]).is_err());
    }

    #[test]
    fn a_head_matches_the_golden_bytes() {
        let mut bytes = Vec::new();
        Head { collection: 7, count: 2, longest: 5, flags: 1, ends: Some((3, 4)), bytes: Some(6) }
            .encode(&mut bytes);
        let golden: &[&[u8]] = &[
            &[1, 1, 0, 0],             // form, flags, zero
            &[5, 0, 0, 0],             // longest
            &[7, 0, 0, 0, 0, 0, 0, 0], // collection
            &[2, 0, 0, 0, 0, 0, 0, 0], // count
            &[3, 0, 0, 0, 0, 0, 0, 0], // first
            &[4, 0, 0, 0, 0, 0, 0, 0], // last
            &[6, 0, 0, 0, 0, 0, 0, 0], // bytes
        ];
        assert_eq!(bytes, golden.concat());
    }

    #[test]
    fn a_list_with_stale_rows_matches_the_golden_bytes() {
        let golden: &[&[u8]] = &[
            &[3, 8, 0, 0],             // form, flags, zero
            &[5, 0, 0, 0],             // longest
            &[7, 0, 0, 0, 0, 0, 0, 0], // collection
            &[1, 0, 0, 0, 0, 0, 0, 0], // count
            &[3, 0, 0, 0, 0, 0, 0, 0], // first
            &[3, 0, 0, 0, 0, 0, 0, 0], // last
        ];
        let mut bytes = golden.concat();
        let head = Head { collection: 7, count: 1, longest: 5, flags: 8, ends: Some((3, 3)), bytes: None };
        assert_eq!(Head::decode(&bytes), Ok(head));
        bytes[0] = 1;
        assert!(Head::decode(&bytes).is_err());
        assert_eq!(split_stale(b"stale\0\0\0\0\0\0\0\x07", b"\x02key"), Ok((2, 7, &b"key"[..])));
    }

    #[test]
    fn spaces_are_a_permutation() {
        let mut spaces: [u8; SPACES] = core::array::from_fn(|i| i as u8);
        spaces.swap(0, 5);
        assert_eq!(decode_spaces(&spaces), Ok(spaces));
        spaces[1] = 5;
        assert!(decode_spaces(&spaces).is_err());
        assert!(decode_spaces(&[0; 15]).is_err());
    }

    #[test]
    fn infinite_scores_stand_at_the_ends() {
        assert!(score_to_bits(f64::NEG_INFINITY) < score_to_bits(f64::MIN));
        assert!(score_to_bits(f64::INFINITY) > score_to_bits(f64::MAX));
        assert_eq!(score_to_bits(-0.0), score_to_bits(0.0));
    }
}
