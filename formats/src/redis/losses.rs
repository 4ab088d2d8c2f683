//! The file in which a repair of the engine leaves the key ranges that lost entries, for the repair of the
//! Redis data.
//!
//! ```text
//! file  := frame                   a record frame of walfs
//! data  := form u8 = 1, range*
//! range := key key                 inclusive bounds
//! key   := family varint, length varint, bytes
//! ```
//! While the file exists, the Redis data has not been repaired.

use alloc::vec::Vec;

use crate::bytes::{Malformed, Reader};
use crate::key::{CfId, KeyBuf};
use crate::varint;
use crate::walfs::{Found, begin_frame, finish_frame, frame_at};

/// The name of the file in the database's directory.
pub const FILE_NAME: &str = "REDIS-REPAIR";

const FORM: u8 = 1;
const WHAT: &str = "key ranges that a repair has lost";

/// An inclusive key range in which entries may have been lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostRange {
    /// The first key of the range.
    pub first: KeyBuf,
    /// The last key of the range.
    pub last: KeyBuf,
}

impl LostRange {
    /// All keys of all families.
    pub fn everything() -> Self {
        Self { first: KeyBuf::default(), last: KeyBuf { cf: CfId(u32::MAX), user_key: Vec::new() } }
    }
}

/// The contents of the file.
pub fn encode(ranges: &[LostRange]) -> Vec<u8> {
    let mut out = Vec::new();
    begin_frame(&mut out);
    out.push(FORM);
    for key in ranges.iter().flat_map(|range| [&range.first, &range.last]) {
        varint::encode(key.cf.0.into(), &mut out);
        varint::encode(key.user_key.len() as u64, &mut out);
        out.extend_from_slice(&key.user_key);
    }
    finish_frame(&mut out, 0);
    out
}

/// Reads the contents of the file.
///
/// # Errors
/// [`Malformed`] for a wrong checksum, form or length.
pub fn decode(bytes: &[u8]) -> Result<Vec<LostRange>, Malformed> {
    let Found::Record(frame) = frame_at(bytes, 0) else { return Err(Malformed::new(0, WHAT)) };
    let mut reader = Reader::new(frame.payload);
    if reader.u8(WHAT)? != FORM {
        return Err(Malformed::new(0, WHAT));
    }
    let key = |reader: &mut Reader<'_>| {
        Ok(KeyBuf { cf: CfId(reader.varint_u32(WHAT)?), user_key: reader.prefixed(WHAT)?.to_vec() })
    };
    let mut ranges = Vec::new();
    while !reader.is_empty() {
        ranges.push(LostRange { first: key(&mut reader)?, last: key(&mut reader)? });
    }
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_read_back_and_a_cut_file_is_refused() {
        let key = |user_key: &[u8]| KeyBuf { cf: CfId(4), user_key: user_key.to_vec() };
        let ranges = [LostRange { first: key(b"a"), last: key(b"bc") }, LostRange::everything()];
        let bytes = encode(&ranges);
        assert_eq!(&bytes[8..16], b"\x01\x04\x01a\x04\x02bc");
        assert_eq!(decode(&bytes), Ok(ranges.to_vec()));
        assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_err()));
    }
}
