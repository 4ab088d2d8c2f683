//! Attached rows: rows that belong to a Redis key and lie directly behind it, so that one region holds both.
//!
//! ```text
//! attached row := owner MARK 'e' row           an element; `row` is its key in the table of the Redis server
//!               | owner MARK 's' row           a score
//!               | owner MARK 'x' unix_ms u64   the owner's expiry
//! hint         := key in the order of expiry, MARK
//! homed value  := 0x80 value | 0x81 length u16, key, value      names the owner of a collection's rows; 0x80: its own key
//! ```
//! Integers are big-endian.
//!
//! 1. They are ordinary versioned rows. Scans and feeds leave them out unless the caller asks for them.
//! 2. No key of a user contains [`MARK`]. Only its first byte is zero, so its first occurrence ends the owner.
//! 3. [`FENCE`] is written before the first of them.

/// The level from which stores know attached rows.
pub const LEVEL: u32 = 3;
/// Stands between a key and its rows.
pub const MARK: &[u8] = b"\0\x01\xf5nokv\xc0\x9e\xd3";
/// Every backup and export reads across this key. Once it exists, stores refuse that to callers that would miss attached rows.
pub const FENCE: &[u8] = b"\xcd";
/// The longest key that gets elements attached. Each row repeats it.
pub const HOME_BYTES_MAX: usize = 512;
/// As the next expiry in a region's report: an attached expiry is older than the history, and no server has acted on it.
pub const OVERDUE: u64 = 1;

/// The byte behind the mark of an element.
pub const ELEMENT: u8 = b'e';
/// That of a score.
pub const SCORE: u8 = b's';
/// That of an expiry.
pub const EXPIRY: u8 = b'x';

/// Bits in the kind byte of a homed head. Earlier releases do not know that kind, so they refuse a command before it changes anything.
pub const HOMED_KIND: u8 = 0xd0;

/// The spaces of Redis keys, and that of the order of expiry.
const KEY_SPACES: [u8; 2] = [1, 201];
const EXPIRY_SPACE: u8 = 204;
/// Bytes before the key in that order: two spaces and a time.
const EXPIRY_PREFIX_BYTES: usize = 10;
const OWN_HOME: u8 = 0x80;
const OTHER_HOME: u8 = 0x81;

/// The key of a row of `owner`.
pub fn key(owner: &[u8], tag: u8, row: &[u8]) -> Vec<u8> {
    [owner, MARK, &[tag], row].concat()
}

/// The owner of an attached row or a hint, and what follows the mark. `None` for any other key.
pub fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let from = match key.first()? {
        space if KEY_SPACES.contains(space) => 1,
        &EXPIRY_SPACE => EXPIRY_PREFIX_BYTES,
        _ => return None,
    };
    let at = from + key.get(from..)?.windows(MARK.len()).position(|bytes| bytes[0] == 0 && bytes == MARK)?;
    Some((&key[..at], &key[at + MARK.len()..]))
}

/// The owner of an attached row. Any other key is its own.
pub fn owner(key: &[u8]) -> &[u8] {
    split(key).map_or(key, |(owner, _)| owner)
}

/// The first key behind all rows of `owner`.
pub fn behind(owner: &[u8]) -> Vec<u8> {
    let mut end = [owner, MARK].concat();
    end[owner.len() + MARK.len() - 1] += 1;
    end
}

/// The key of the hint that stands for this key in the order of expiry.
pub fn hint(key: &[u8]) -> Vec<u8> {
    [key, MARK].concat()
}

/// Is this the key of a hint?
pub fn is_hint(key: &[u8]) -> bool {
    key.first() == Some(&EXPIRY_SPACE) && split(key).is_some()
}

/// The time of an attached expiry, in Unix milliseconds.
pub fn expiry(key: &[u8]) -> Option<u64> {
    split(key)?.1.strip_prefix(&[EXPIRY])?.try_into().ok().map(u64::from_be_bytes)
}

/// A homed value. `home` has at most [`HOME_BYTES_MAX`] bytes; `None`: the value's own key.
pub fn with_home(home: Option<&[u8]>, value: &[u8]) -> Vec<u8> {
    match home {
        None => [&[OWN_HOME], value].concat(),
        Some(home) => [&[OTHER_HOME][..], &(home.len() as u16).to_be_bytes(), home, value].concat(),
    }
}

/// The arguments of [`with_home`], if these bytes can be its result.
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

/// The kind byte and value of a Redis key, without the home if it has one. `None` for a string, and for a row that is no
/// Redis key.
pub fn without_home<'a>(key: &[u8], meta: u8, value: &'a [u8]) -> Option<(u8, &'a [u8])> {
    let plain = match split_home(value) {
        Some((_, plain)) => (meta ^ HOMED_KIND, plain),
        None => (meta, value),
    };
    (meta != 0 && KEY_SPACES.contains(key.first()?) && split(key).is_none()).then_some(plain)
}
