//! A stream's idempotent producers in a dump. They follow their key in aux fields, which other servers skip.
//!
//! ```text
//! value of "nokv-idmp" := database u8, key length u16 little-endian, key, { row }
//! row                  := length u8, key suffix, length u8, value
//! ```
//! The rows are the stored ones. The stream types of Redis cannot hold them, because they need the names of
//! producers and requests, of which only hashes are stored.

use nokv_core::formats::redis::{Kind, SPACES};

use super::stream_writer::{Out, Scan};
use crate::fail::{Answer, Fail};
use crate::store::backend::Table;
use crate::store::keyspace::{Keyspace, part_of};
use crate::types::stream::producers;

/// The name of the aux fields.
pub const AUX_NAME: &[u8] = b"nokv-idmp";
/// A field ends with the first row that takes its rows above this size.
const ROWS_BYTES: usize = 64 << 10;

const DAMAGED: Fail = Fail::of("ERR Bad data format: the idempotent IDs of a stream are damaged");

/// Passes the value of each aux field of a stream to `out`. Most streams have none.
///
/// # Errors
/// A storage error, a damaged row, or the error of `out`.
pub fn write(db: u8, key: &[u8], scan: &mut Scan<'_>, out: &mut Out<'_>) -> Answer<()> {
    let key_length = u16::try_from(key.len()).map_err(|_| DAMAGED)?;
    let mut emit = |rows: &[u8]| out(&[&[db][..], &key_length.to_le_bytes(), key, rows].concat());

    let mut cursor = scan(&producers::SETTINGS, &producers::END)?;
    let mut rows = Vec::new();
    while cursor.advance()? {
        let value = cursor.entry()?.value;
        for bytes in [part_of(cursor.key()), &value] {
            rows.push(u8::try_from(bytes.len()).map_err(|_| DAMAGED)?);
            rows.extend_from_slice(bytes);
        }
        if rows.len() > ROWS_BYTES {
            emit(&std::mem::take(&mut rows))?;
        }
    }
    if rows.is_empty() { Ok(()) } else { emit(&rows) }
}

/// The decoded value of an aux field.
pub struct Rows<'v> {
    db: u8,
    key: &'v [u8],
    rows: Vec<(&'v [u8], &'v [u8])>,
}

impl<'v> Rows<'v> {
    /// Decodes and validates `value`.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(value: &'v [u8]) -> Answer<Self> {
        let (&[db, low, high], rest) = value.split_first_chunk().ok_or(DAMAGED)?;
        let (key, mut rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into()).ok_or(DAMAGED)?;
        if usize::from(db) >= SPACES {
            return Err(DAMAGED);
        }

        let mut rows = Vec::new();
        while !rest.is_empty() {
            let part = take_bytes(&mut rest).ok_or(DAMAGED)?;
            let value =
                take_bytes(&mut rest).filter(|value| producers::is_row(part, value)).ok_or(DAMAGED)?;
            rows.push((part, value));
        }
        Ok(Self { db, key, rows })
    }

    /// Adds the rows to their stream, unless that has expired.
    ///
    /// # Errors
    /// A storage error, or the key is not a stream.
    pub fn store(&self, keys: &mut Keyspace) -> Answer<()> {
        let Some(stream) = keys.collection(self.db, self.key, Kind::Stream)? else { return Ok(()) };
        for (part, value) in &self.rows {
            keys.txn().set(Table::Elements, &stream.element(part), value.to_vec());
        }
        keys.save_unseen(&stream)
    }
}

fn take_bytes<'v>(rest: &mut &'v [u8]) -> Option<&'v [u8]> {
    let (length, after) = rest.split_first()?;
    let (bytes, after) = after.split_at_checked(usize::from(*length))?;
    *rest = after;
    Some(bytes)
}
