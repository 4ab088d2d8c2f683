//! The encoding of values: one CBOR data item (RFC 8949), with structs as maps from field names.
//!
//! CBOR describes itself, so a struct can gain and lose fields, and most wrong types fail to decode.

use ciborium::de::Error as DecodeError;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::wrong_type;
use crate::{Error, Result};

/// Below the decoder's limit of 256, so that whatever is stored can be read.
const DEPTH_MAX: usize = 128;
/// An error message shows this much of a key.
const SHOWN_BYTES_MAX: usize = 80;

pub(super) fn encode<T: Serialize + ?Sized>(table: &str, value: &T) -> Result<Vec<u8>> {
    let invalid = |why| Error::InvalidArgument(format!("table {table}: cannot store the value: {why}"));
    let mut bytes = Vec::with_capacity(128);
    ciborium::into_writer(value, &mut bytes).map_err(|error| match error {
        ciborium::ser::Error::Value(why) => invalid(why),
        ciborium::ser::Error::Io(error) => invalid(error.to_string()),
    })?;
    if is_too_deep(&bytes) {
        return Err(invalid(format!("it is nested more than {DEPTH_MAX} levels deep")));
    }
    Ok(bytes)
}

fn is_too_deep(bytes: &[u8]) -> bool {
    // Each level starts with the head of an array, a map or a tag. Values with few such bytes need no parsing.
    bytes.iter().filter(|byte| matches!(**byte >> 5, 4..=6)).count() > DEPTH_MAX
        && matches!(
            ciborium::de::from_reader_with_recursion_limit::<IgnoredAny, _>(bytes, DEPTH_MAX),
            Err(DecodeError::RecursionLimitExceeded)
        )
}

/// Decodes the value of the row with the stored key `key`.
pub(super) fn decode<T: DeserializeOwned>(table: &str, key: &[u8], mut bytes: &[u8]) -> Result<T> {
    // The decoder rejects a borrowed string that is longer than its buffer.
    let mut buffer = vec![0; bytes.len()];
    let why = match ciborium::de::from_reader_with_buffer(&mut bytes, &mut buffer) {
        Ok(value) if bytes.is_empty() => return Ok(value),
        // The decoder itself does not notice a tuple with more elements than the type has.
        Ok(_) => "it has more elements".to_owned(),
        Err(DecodeError::Semantic(_, why)) => why,
        Err(DecodeError::RecursionLimitExceeded) => "it is nested too deeply".to_owned(),
        Err(DecodeError::Io(_) | DecodeError::Syntax(_)) => "it is not CBOR".to_owned(),
    };
    let (key, name) = (shown(key), std::any::type_name::<T>());
    Err(wrong_type(table, format_args!("the value of key \"{key}\" is not of type {name}: {why}")))
}

pub(super) fn shown(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii()
}
