//! The payload format of `FUNCTION DUMP` and `FUNCTION RESTORE`.
//!
//! ```text
//! payload := (245 u8, string)*, version u16, crc u64      each string is the text of a library
//! ```

use super::crc::crc64;
use super::reader::Reader;
use super::writer::push_string;
use crate::fail::{Answer, Fail};

const LIBRARY: u8 = 245;
/// The first version with functions.
pub(super) const VERSION: u16 = 10;
/// Maximum source size of one library in an RDB file, and of all compressed libraries in a payload together.
pub(super) const CODE_BYTES_MAX: usize = 64 << 20;

/// A payload of these libraries.
pub fn write<'l>(libraries: impl Iterator<Item = &'l [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for code in libraries {
        payload.push(LIBRARY);
        push_string(&mut payload, code);
    }
    payload.extend_from_slice(&VERSION.to_le_bytes());
    let crc = crc64(&payload);
    payload.extend_from_slice(&crc.to_le_bytes());
    payload
}

/// Decodes the library sources of a payload.
///
/// # Errors
/// The payload is invalid, or expands beyond the size limit.
pub fn read(payload: &[u8]) -> Answer<Vec<Vec<u8>>> {
    let body = nokv_redis_data::rdb::body(payload)
        .ok_or(Fail::of("ERR DUMP payload version or checksum are wrong"))?;
    let mut reader = Reader::unpacking_up_to(body.bytes, CODE_BYTES_MAX);
    let mut libraries = Vec::new();
    while !reader.is_at_end() {
        if reader.byte() != Some(LIBRARY) {
            return Err(Fail::of("ERR given type is not a function"));
        }
        let code = reader.string();
        let code = code.ok_or(Fail::of(if reader.is_over_limit() {
            "ERR failed loading the given functions payload: it expands to more than 64 MiB"
        } else {
            "ERR failed loading the given functions payload"
        }))?;
        libraries.push(code.into_owned());
    }
    Ok(libraries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_payload_round_trips_and_corruption_is_detected() {
        let codes: [&[u8]; 2] = [b"#!lua name=a\n", &[b'x'; 300]];
        let payload = write(codes.into_iter());
        assert_eq!(read(&payload).expect("libraries"), codes);
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged).is_err(), "{at}");
        }
    }
}
