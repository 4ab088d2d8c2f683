//! The frames and errors of the channel.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::crc::extend;

use crate::error::{Error, ErrorKind, IoOp, Result};
use crate::vfs::{IoError, IoErrorKind};

/// The first bytes written to a new store's file, to detect a wrapper that transforms data. They are
/// compressible, so that a compressing wrapper changes them too.
pub const HELLO: &[u8] = &[b'N'; 512];
/// The offset at which a read is a call to the server. It lies beyond all that is written.
pub const CALL_AT: u64 = 1 << 30;
pub const FRAME_BYTES: usize = 128;
/// The payload limit of a frame: its size without flags, length and checksum.
pub const DATA_BYTES_MAX: usize = FRAME_BYTES - 6;

/// Flags of a frame. An empty one without flags fetches more of the reply.
pub const FIRST: u8 = 1;
pub const LAST: u8 = 2;

pub const PING: u8 = 1;
pub const OPEN: u8 = 2;
pub const GET: u8 = 3;
pub const SCAN: u8 = 4;
pub const STATUS: u8 = 5;

pub fn frame(seed: u32, flags: u8, data: &[u8]) -> [u8; FRAME_BYTES] {
    let mut frame = [0; FRAME_BYTES];
    frame[0] = flags;
    frame[1] = data.len() as u8;
    frame[2..][..data.len()].copy_from_slice(data);
    let (body, crc) = frame.split_at_mut(FRAME_BYTES - 4);
    crc.copy_from_slice(&extend(seed, body).to_le_bytes());
    frame
}

/// The flags and data of an intact frame.
pub fn parse_frame(seed: u32, frame: &[u8]) -> Option<(u8, &[u8])> {
    let (body, crc) = frame.split_last_chunk()?;
    let ([flags, len], data) = body.split_first_chunk()?;
    let is_intact = frame.len() == FRAME_BYTES && extend(seed, body) == u32::from_le_bytes(*crc);
    is_intact.then_some((*flags, data.get(..usize::from(*len))?))
}

pub fn garbled() -> Error {
    Error::corrupt(super::PATH, 0, "a Vfs wrapper changed the data of a store on flash")
}

pub fn encode_reply(reply: Result<Vec<u8>>) -> Vec<u8> {
    let (tag, number, text) = match reply {
        Ok(data) => return [&[0], &data[..]].concat(),
        Err(error) if error.is_no_space() => (1, 0, String::new()),
        Err(Error::Io { file, source: IoError { kind: IoErrorKind::Other, code }, .. }) => {
            (2, code as u64, file)
        }
        Err(Error::Corrupt { offset, what, .. }) => (3, offset, what.into()),
        Err(Error::Locked { file, .. }) => (4, 0, file),
        Err(Error::ReadOnly(cause)) => (5, 0, cause.to_string()),
        Err(Error::OutcomeUnknown(cause)) => (6, 0, cause),
        Err(Error::Unsupported { what, .. }) => (7, 0, what),
        Err(error) if error.kind() == ErrorKind::TooLarge => (8, 0, error.to_string()),
        Err(Error::InvalidArgument(text)) => (9, 0, text),
        Err(error) => (9, 0, error.to_string()),
    };
    [&[tag], &number.to_le_bytes()[..], text.as_bytes()].concat()
}

pub fn decode_reply(mut reply: Vec<u8>) -> Result<Vec<u8>> {
    if reply.first() == Some(&0) {
        reply.remove(0);
        return Ok(reply);
    }
    let ([tag, number @ ..], text) = reply.split_first_chunk::<9>().ok_or_else(garbled)?;
    let number = u64::from_le_bytes(*number);
    let text = String::from_utf8_lossy(text).into_owned();
    Err(match tag {
        1 => Error::io(IoOp::Write.name(), "flash", IoError::new(IoErrorKind::NoSpace)),
        2 => Error::io("access", text, IoError { kind: IoErrorKind::Other, code: number as i32 }),
        3 => Error::corrupt("flash", number, text),
        4 => Error::Locked { file: text, pid: None },
        5 => Error::read_only(&text),
        6 => Error::OutcomeUnknown(text),
        7 => Error::Unsupported { what: text, file: "flash".into() },
        8 => Error::Other { kind: ErrorKind::TooLarge, message: text },
        _ => Error::InvalidArgument(text),
    })
}
