//! The stored form of hash field expiry. Fields and values are stored as in any hash; the times are further
//! rows.
//!
//! ```text
//! head            flag EXPIRING_FIELDS: a field has had an expiry. `ends`, while one has: (first u64, fields u64)
//!                 flag HAS_GAPS: the resume row exists
//! redis.scores    collection prefix, time u64 BE, field    1u8           by time; a time's first byte is 0
//!                 collection prefix, 0xfe                  field         resume row
//!                 collection prefix, 0xff, field           time u64 LE   by field
//! redis.expiries  space u8, first u64 BE, key              "f"           index row
//! ```
//! 1. A field with an expiry has one row by time and one by field. `fields` counts such fields.
//! 2. No field expires before `first`. The resume row names the least field that may expire at `first`, so
//!    that a scan does not step over the tombstones of many fields with the same time.
//! 3. The index row exists unless the key expires no later than `first`. So it never collides with the key's
//!    own row.

use nokv_core::formats::Malformed;
use nokv_core::formats::redis::FieldExpiries;
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{COLLECTION_PREFIX_BYTES, Head, Kind};

/// The latest expiry of a field that Redis accepts, in Unix milliseconds.
pub const TIME_MAX: u64 = (1 << 46) - 1;
/// The value of a hash's row in `redis.expiries`. It distinguishes that row from the row of a key that
/// expires.
pub const INDEX_VALUE: &[u8] = b"f";

/// The value of a by-time row. It distinguishes the row from a sorted set's, whose value is empty.
pub(crate) const BY_TIME_VALUE: &[u8] = &[1];
/// The key suffix of the row that names the field at which a scan for expired fields resumes (rule 2 above).
/// All by-time rows sort before it.
pub(crate) const RESUME: &[u8] = &[0xfe];
const BY_FIELD: u8 = 0xff;

pub(crate) fn by_time(time: u64, field: &[u8]) -> Vec<u8> {
    [&time.to_be_bytes(), field].concat()
}

pub(crate) fn split_by_time(part: &[u8]) -> Result<(u64, &[u8]), Malformed> {
    let (time, field) = part.split_first_chunk().ok_or(Malformed::new(0, "row of a field's expiry"))?;
    Ok((u64::from_be_bytes(*time), field))
}

pub(crate) fn by_field(field: &[u8]) -> Vec<u8> {
    [&[BY_FIELD], field].concat()
}

/// Decodes the expiry time from the value of a by-field row.
pub(crate) fn time_of(value: &[u8]) -> Result<u64, Malformed> {
    value.try_into().map(u64::from_le_bytes).map_err(|_| Malformed::new(0, "expiry of a field"))
}

/// A lower bound on the field expiry times of a hash, if it has any.
pub const fn first(head: &Head) -> Option<u64> {
    match head.field_expiries() {
        Some(expiries) if head.has(Head::EXPIRING_FIELDS) => Some(expiries.first_ms),
        _ => None,
    }
}

/// Returns the bound of [`first`], given the type byte and value of any key.
pub fn first_of(kind: u8, value: &[u8]) -> Option<u64> {
    if kind != Kind::Hash as u8 {
        return None;
    }
    Some(StoredValue::collection(kind, value)?.field_expiries()?.first_ms)
}

/// The time of a hash's index row, if it has one. `expires_at` is the expiry of its key.
pub fn index_time(first: Option<u64>, expires_at: u64) -> Option<u64> {
    first.filter(|first| expires_at == 0 || *first < expires_at)
}

/// The expiry time in a row of `redis.scores`, if it is a by-field row.
fn time_in(row: &[u8], value: &[u8]) -> Option<u64> {
    if row.get(COLLECTION_PREFIX_BYTES) != Some(&BY_FIELD) {
        return None;
    }
    time_of(value).ok()
}

/// Applies `shift` to the time in a row of `redis.scores`. Returns the new key and value, or `None` if the
/// row holds no time.
pub fn shift_row(row: &[u8], value: &[u8], shift: impl Fn(u64) -> u64) -> Option<(Vec<u8>, Vec<u8>)> {
    if let Some(time) = time_in(row, value) {
        return Some((row.to_vec(), shift(time).to_le_bytes().to_vec()));
    }
    let (prefix, part) = row.split_at_checked(COLLECTION_PREFIX_BYTES)?;
    if value != BY_TIME_VALUE {
        return None;
    }
    let (time, field) = split_by_time(part).ok()?;
    Some(([prefix, &by_time(shift(time), field)].concat(), value.to_vec()))
}

/// Applies `shift` to the first field expiry in a hash's head. Returns the new value, or `None` if it holds
/// no time.
pub fn shift_head(kind: u8, value: &[u8], shift: impl Fn(u64) -> u64) -> Option<Vec<u8>> {
    let first = first_of(kind, value)?;
    let mut head = Head::decode(value).ok()?;
    head.set_field_expiries(head.field_expiries().map(|old| FieldExpiries { first_ms: shift(first), ..old }));
    let mut value = Vec::new();
    head.encode(&mut value);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_times_of_fields_are_shifted() {
        let row = |part: &[u8]| [&[0; COLLECTION_PREFIX_BYTES][..], part].concat();
        let shifted = |part: &[u8], value: &[u8]| shift_row(&row(part), value, |time| time + 1);
        assert_eq!(shifted(&by_time(7, b"a"), BY_TIME_VALUE), Some((row(b"\0\0\0\0\0\0\0\x08a"), vec![1])));
        assert_eq!(
            shifted(&by_field(b"a"), &7u64.to_le_bytes()),
            Some((row(b"\xffa"), vec![8, 0, 0, 0, 0, 0, 0, 0]))
        );
        assert_eq!(shifted(RESUME, b"8 bytes!"), None);
        // Members of sorted sets.
        assert_eq!((shifted(&[0; 9], b""), shifted(&[0xff; 9], b"")), (None, None));
    }
}
