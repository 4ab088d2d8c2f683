//! The size limits and version rules for data that enters a cluster in bulk: by promotion, restore, import or
//! a master's snapshot. Callers check all data before they change anything.

use nokv_client::PAIR_BYTES_MAX;
use nokv_db::core::formats::redis::value::StoredValue;
use nokv_db::core::formats::redis::{COLLECTION_PREFIX_BYTES, Kind, NAME_BYTES_MAX};
use nokv_proto::attached;
use nokv_redis::rdb::Element;

use crate::rows::{collection_of, owner_of};

/// The overhead that the cluster client adds to key and value when it checks the size limit.
const MUTATION_BYTES: usize = 32;
/// The bytes between the owner and the part in the key of a co-located row.
const ELEMENT_KEY_BYTES: usize = attached::MARK.len() + 1 + COLLECTION_PREFIX_BYTES;

/// Checks the size of a row, or the length of the chunked string whose head it is.
///
/// # Errors
/// The limit that the row exceeds.
pub fn check_row(key: &[u8], meta: u8, value: &[u8]) -> Result<(), String> {
    match collection_of(key, meta, value) {
        Some(StoredValue::ChunkedString { len: Some(len), .. }) => {
            check_bytes(usize::try_from(len).unwrap_or(usize::MAX))
        }
        _ => check_size(key.len(), value.len()),
    }
}

/// Checks a Redis key, and returns the length of its cluster key.
pub(crate) fn check_key(space: u8, name: &[u8]) -> Result<usize, String> {
    check_name(name.len())?;
    owner_of(space, name).map(|key| key.len()).map_err(|error| error.to_string())
}

/// Checks an element of a dump. `key_bytes` is the result of [`check_key`].
pub(crate) fn check_element(key_bytes: usize, kind: Kind, element: &Element<'_>) -> Result<(), String> {
    let (part_bytes, value_bytes) = match element {
        Element::Single(value) if kind.is_single() => return check_size(key_bytes, value.len()),
        // It is stored in chunks, so it has the limit of `APPEND`, whatever its key.
        Element::Piece { len, .. } => return check_bytes(*len),
        Element::Single(value) if kind == Kind::List => (size_of::<u64>(), value.len()),
        Element::Single(member) | Element::Scored(member, _) => return check_name(member.len()),
        Element::Pair(field, value) | Element::Expiring(field, value, _) => {
            check_name(field.len())?;
            (field.len(), value.len())
        }
        Element::Part(part, value) => (part.len(), value.len()),
        Element::State(_) => return Ok(()),
    };
    check_size(key_bytes + ELEMENT_KEY_BYTES + part_bytes, value_bytes)
}

fn check_name(bytes: usize) -> Result<(), String> {
    if bytes > NAME_BYTES_MAX {
        return Err(format!("a key, field or member of {bytes} bytes exceeds the limit of {NAME_BYTES_MAX}"));
    }
    Ok(())
}

fn check_size(key_bytes: usize, value_bytes: usize) -> Result<(), String> {
    check_bytes(value_bytes.saturating_add(MUTATION_BYTES + key_bytes))
}

fn check_bytes(bytes: usize) -> Result<(), String> {
    if bytes > PAIR_BYTES_MAX {
        return Err(format!("a value exceeds the cluster's limit of {PAIR_BYTES_MAX} bytes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nokv_db::core::formats::redis::{Head, chunked};

    use super::*;

    fn head(flags: u8, bytes: usize) -> Vec<u8> {
        let ends = Some((5, 1));
        let bytes = Some(bytes as u64);
        let mut value = Vec::new();
        Head { collection: 7, count: 1, longest: 0, flags, ends, bytes }.encode(&mut value);
        value
    }

    #[test]
    fn a_string_in_chunks_has_the_limit_of_append_and_a_whole_one_that_of_its_row() {
        for (excess, fits) in [(0, true), (1, false)] {
            let len = PAIR_BYTES_MAX + excess;
            let piece = Element::Piece { len, at: 0, bytes: b"" };
            let checks = [
                check_row(b"\x01k", 0, &vec![0; len - MUTATION_BYTES - 2]),
                check_row(b"\x01k", chunked::KIND as u8, &head(Head::CHUNKED_STRING, len)),
                check_element(check_key(0, b"k").expect("a key"), Kind::String, &piece),
            ];
            assert_eq!(checks.map(|check| check.is_ok()), [fits; 3]);
        }
    }

    #[test]
    fn long_names_and_reserved_bytes_are_refused() {
        let long = vec![b'x'; NAME_BYTES_MAX + 1];
        assert!(check_key(1, &long[1..]).is_ok());
        assert!(check_key(1, &long).is_err() && check_key(1, attached::MARK).is_err());
        assert!(check_element(2, Kind::SortedSet, &Element::Scored(&long, 0.0)).is_err());
        assert!(check_element(2, Kind::List, &Element::Single(&long)).is_ok());
    }
}
