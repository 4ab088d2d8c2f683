//! The encoding of values.
//!
//! ```text
//! value = one CBOR data item (RFC 8949), with structs as maps from field names
//!       | 0xff json                      0xff starts no CBOR item
//! ```
//!
//! Both describe themselves, so a struct can gain and lose fields, and most wrong types fail to decode. Every
//! value is decoded once before it is stored. JSON is for those that do not come back from CBOR: below
//! `flatten`, `tag` and `untagged`, serde buffers its input and then assumes a format like JSON.

use ciborium::de::Error as DecodeError;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::digest::{Digest, digest};
use super::wrong_type;
use crate::{Error, Result};

/// The first byte of a value in JSON.
const JSON: u8 = 0xff;
/// The maximum nesting depth of a value. It is below the decoder's limit of 256, so that whatever is stored
/// can be read.
const DEPTH_MAX: usize = 128;
/// An error message shows this much of a key.
const SHOWN_BYTES_MAX: usize = 80;

/// A result whose error is the end of a message.
type Coded<T> = std::result::Result<T, String>;

/// The type of [`read_back`] for a table's value type.
pub(super) type ReadBack = fn(&[u8]) -> Coded<Option<Digest>>;

/// Decodes a value, and returns its digest if it has one.
pub(super) fn read_back<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Coded<Option<Digest>> {
    Ok(digest(&from_bytes::<T>(bytes)?).ok())
}

pub(super) fn encode<T: Serialize + ?Sized>(table: &str, value: &T, read_back: ReadBack) -> Result<Vec<u8>> {
    to_readable(value, read_back)
        .map_err(|why| Error::InvalidArgument(format!("table {table}: cannot store the value: {why}")))
}

/// Encodes `value` as CBOR, or as JSON if CBOR does not read back the same.
fn to_readable<T: Serialize + ?Sized>(value: &T, read_back: ReadBack) -> Coded<Vec<u8>> {
    let original = digest(value).ok();
    let cbor = to_cbor(value).and_then(|bytes| match read_back(&bytes) {
        Ok(read) => Ok((bytes, read)),
        Err(why) => Err(format!("it could not be read back: {why}")),
    });
    if cbor.as_ref().is_ok_and(|(_, read)| *read == original) {
        return cbor.map(|(bytes, _)| bytes);
    }
    let mut json = vec![JSON];
    let from_json = serde_json::to_writer(&mut json, value).ok().and_then(|()| read_back(&json).ok());
    // Equality cannot be required: the type itself may change what it reads, for example with
    // `skip_deserializing`.
    let fragile = |digest: Option<Digest>| digest.map(|digest| digest.fragile);
    let is_whole = |read| fragile(read) >= fragile(original);
    if from_json.is_some_and(|read| is_whole(read) && !cbor.as_ref().is_ok_and(|(_, same)| *same == read)) {
        return Ok(json);
    }
    let (bytes, read) = cbor?;
    if !is_whole(read) {
        return Err("a part of it, such as Some(None) or Some(()), would be read back as None".to_owned());
    }
    Ok(bytes)
}

fn to_cbor<T: Serialize + ?Sized>(value: &T) -> Coded<Vec<u8>> {
    let mut bytes = Vec::with_capacity(128);
    ciborium::into_writer(value, &mut bytes).map_err(|error| match error {
        ciborium::ser::Error::Value(why) => why,
        ciborium::ser::Error::Io(error) => error.to_string(),
    })?;
    if is_too_deep(&bytes) {
        return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
    }
    Ok(bytes)
}

fn is_too_deep(bytes: &[u8]) -> bool {
    // Each level starts with the head of an array, a map or a tag. Values with few such bytes need no
    // parsing.
    bytes.iter().filter(|byte| matches!(**byte >> 5, 4..=6)).count() > DEPTH_MAX
        && matches!(
            ciborium::de::from_reader_with_recursion_limit::<IgnoredAny, _>(bytes, DEPTH_MAX),
            Err(DecodeError::RecursionLimitExceeded)
        )
}

/// Decodes the value of the row with the stored key `key`.
pub(super) fn decode<T: DeserializeOwned>(table: &str, key: &[u8], bytes: &[u8]) -> Result<T> {
    from_bytes(bytes).map_err(|why| {
        let key = shown(key);
        let name = std::any::type_name::<T>();
        wrong_type(table, format_args!("the value of key \"{key}\" is not of type {name}: {why}"))
    })
}

fn from_bytes<T: DeserializeOwned>(mut bytes: &[u8]) -> Coded<T> {
    if let [JSON, json @ ..] = bytes {
        return serde_json::from_slice(json).map_err(|error| error.to_string());
    }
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
    Err(why)
}

pub(super) fn shown(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii()
}
