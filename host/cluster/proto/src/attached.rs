//! Co-located ("attached") rows: rows that sort directly after the Redis key that owns them, so that one
//! region holds both.
//!
//! ```text
//! attached row := owner MARK 'e' row           an element; `row` is its key in the Redis server's table
//!               | owner MARK 's' row           a sorted-set score
//!               | owner MARK 'x' unix_ms u64   the owner's expiry
//!               | owner MARK 'r' digest        a [receipt](crate::receipt), which is never stored as a row
//! index entry  := expiry index key, MARK       an expiry index entry that refers to a co-located expiry
//! homed value  := 0x80 value | 0x81 length u16, key, value
//! ```
//! Integers are big-endian. A homed value is a collection's header, prefixed with its *home*: the key under
//! which its rows are stored. 0x80 means the collection's own key.
//!
//! 1. Co-located rows are ordinary MVCC rows. Scans and change feeds omit them unless the caller requests
//!    them.
//! 2. No user key contains [`MARK`]. Only the marker's first byte is zero, so its first occurrence ends the
//!    owner key.
//! 3. [`FENCE`] is written before the first co-located row.

/// Separates the owner key from the suffix of a co-located row.
pub const MARK: &[u8] = b"\0\x01\xf5nokv\xc0\x9e\xd3";
/// A key that every backup and export scans. Once it exists, stores reject such scans from clients that would
/// miss co-located rows.
pub const FENCE: &[u8] = b"\xcd";
/// Maximum length of a key whose elements are co-located with it. Each row repeats the key.
pub const HOME_BYTES_MAX: usize = 512;
/// Special value of `RegionReport::expires_at`: a co-located expiry is older than the GC safe point, and no
/// Redis server has handled it.
pub const OVERDUE: u64 = 1;

/// The tag byte that follows [`MARK`] in an element row.
pub const ELEMENT: u8 = b'e';
/// The tag byte of a sorted-set score row.
pub const SCORE: u8 = b's';
/// The tag byte of an expiry row.
pub const EXPIRY: u8 = b'x';

/// Bits set in the type byte of a collection with co-located rows. Data below cluster version 3 has none.
pub const HOMED_KIND: u8 = 0xd0;

/// The key-space prefixes of Redis keys, and of the expiry index.
const KEY_SPACES: [u8; 2] = [1, 201];
const EXPIRY_SPACE: u8 = 204;
/// Length of the prefix of an expiry index key: two space bytes and the expiry time.
const EXPIRY_PREFIX_BYTES: usize = 10;
const OWN_HOME: u8 = 0x80;
const OTHER_HOME: u8 = 0x81;

/// Builds the key of a row co-located with `owner`.
pub fn key(owner: &[u8], tag: u8, row: &[u8]) -> Vec<u8> {
    [owner, MARK, &[tag], row].concat()
}

/// Splits the key of a co-located row or expiry index entry at [`MARK`]. Returns `None` for any other key.
pub fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let from = match key.first()? {
        space if KEY_SPACES.contains(space) => 1,
        &EXPIRY_SPACE => EXPIRY_PREFIX_BYTES,
        _ => return None,
    };
    let at = from + key.get(from..)?.windows(MARK.len()).position(|bytes| bytes[0] == 0 && bytes == MARK)?;
    Some((&key[..at], &key[at + MARK.len()..]))
}

/// Returns the owner of a co-located row, or the key itself for any other key.
pub fn owner(key: &[u8]) -> &[u8] {
    split(key).map_or(key, |(owner, _)| owner)
}

/// Returns the smallest key greater than all co-located rows of `owner`.
pub fn behind(owner: &[u8]) -> Vec<u8> {
    let mut end = [owner, MARK].concat();
    end[owner.len() + MARK.len() - 1] += 1;
    end
}

/// Appends [`MARK`] to an expiry index key, which marks the entry as referring to a co-located expiry.
pub fn index_entry(key: &[u8]) -> Vec<u8> {
    [key, MARK].concat()
}

/// Returns whether `key` is an expiry index entry built by [`index_entry`].
pub fn is_index_entry(key: &[u8]) -> bool {
    key.first() == Some(&EXPIRY_SPACE) && split(key).is_some()
}

/// Returns the expiry time, in milliseconds, if `key` is a co-located expiry row.
pub fn expiry(key: &[u8]) -> Option<u64> {
    split(key)?.1.strip_prefix(&[EXPIRY])?.try_into().ok().map(u64::from_be_bytes)
}

/// Prefixes a collection header with its home, the key that owns its rows (at most [`HOME_BYTES_MAX`] bytes).
/// `None` means the collection's own key.
pub fn with_home(home: Option<&[u8]>, value: &[u8]) -> Vec<u8> {
    match home {
        None => [&[OWN_HOME], value].concat(),
        Some(home) => [&[OTHER_HOME][..], &(home.len() as u16).to_be_bytes(), home, value].concat(),
    }
}

/// The inverse of [`with_home`]. Returns `None` if the bytes have no valid home prefix.
pub fn split_home(bytes: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    match bytes {
        [OWN_HOME, value @ ..] => Some((None, value)),
        [OTHER_HOME, high, low, rest @ ..] => {
            let (home, value) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
            (home.len() <= HOME_BYTES_MAX).then_some((Some(home), value))
        }
        _ => None,
    }
}

/// Returns the type byte and value of a Redis key, with any home prefix removed. Returns `None` for a string,
/// and for a row that is not a Redis key.
pub fn without_home<'a>(key: &[u8], meta: u8, value: &'a [u8]) -> Option<(u8, &'a [u8])> {
    let plain = match split_home(value) {
        Some((_, plain)) => (meta ^ HOMED_KIND, plain),
        None => (meta, value),
    };
    (meta != 0 && KEY_SPACES.contains(key.first()?) && split(key).is_none()).then_some(plain)
}
