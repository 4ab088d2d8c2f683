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

/// Checks the size of a row. A chunked string counts with its length, because commands also write it whole.
///
/// # Errors
/// The limit that the row exceeds.
pub fn check_row(key: &[u8], meta: u8, value: &[u8]) -> Result<(), String> {
    let length = match collection_of(key, meta, value) {
        Some(StoredValue::ChunkedString { len, .. }) => len,
        _ => None,
    };
    check_size(key.len(), length.map_or(value.len(), |length| usize::try_from(length).unwrap_or(usize::MAX)))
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
        Element::Piece { len, .. } => return check_size(key_bytes, *len),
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
    if value_bytes.saturating_add(MUTATION_BYTES + key_bytes) > PAIR_BYTES_MAX {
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
    fn whole_chunked_and_dumped_strings_have_the_same_limit() {
        let longest = PAIR_BYTES_MAX - MUTATION_BYTES - 2;
        for len in [longest, longest + 1] {
            let value = vec![0; len];
            let checks = [
                check_row(b"\x01k", 0, &value),
                check_row(b"\x01k", chunked::KIND as u8, &head(Head::CHUNKED_STRING, len)),
                check_element(check_key(0, b"k").expect("a key"), Kind::String, &Element::Single(&value)),
            ];
            assert_eq!(checks.map(|check| check.is_ok()), [len == longest; 3]);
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
