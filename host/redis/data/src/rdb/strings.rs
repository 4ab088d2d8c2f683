//! Strings and bitmaps, which may be longer than memory. Payloads and files pass them on in the same
//! [pieces](Element::Piece).
//!
//! ```text
//! type 33  := length in bytes, string: roaring       a bitmap of Redis 8.12; here it is a string
//! roaring  := buckets u64, { upper 32 bits u32, header, { container } }
//! header   := (12346 u32, count u32 | 12347 u16, count - 1 u16, one bit for each container: it has runs),
//!             { upper 16 bits u16, bits - 1 u16 }, [ { offset u32 } ]
//! ```
//! That is the portable Roaring format for 64 bits. A header with runs and fewer than four containers has no
//! offsets. The library decodes a whole bitmap at once, so it is given one container at a time.

use std::io::Read;

use nokv_core::formats::redis::Head;
use nokv_core::formats::redis::chunked::{self, CHUNK_BYTES};
use roaring::RoaringBitmap;

use super::reader::Reader;
use super::value::{DAMAGED, Element, encoded, open};
use super::writer::push_length;
use super::{Body, TYPE_BITMAP, TYPE_STRING, lzf};
use crate::commands::args::STRING_BYTES_MAX;
use crate::fail::Answer;
use crate::store::backend::Cursor;
use crate::store::keyspace::{in_order, is_split};

/// A longer string comes in pieces of this size, and is stored in chunks. Nothing shows whether a string is
/// read whole or in parts, and up to this size a whole one is cheap in both ways.
pub const PIECE_BYTES: usize = 64 << 10;

const COOKIE: u16 = 12_346;
const COOKIE_WITH_RUNS: u16 = 12_347;
const CONTAINER_BYTES: usize = (1 << 16) / 8;
const CONTAINERS_MAX: usize = 1 << 16;
/// The first byte of an LZF string.
const COMPRESSED: u8 = 0xc3;

type Taker<'t> = &'t mut dyn FnMut(Element<'_>) -> Answer<()>;

/// Reads a payload's value of the type string.
pub(super) fn read_string(reader: &mut Reader<'_>, take: Taker<'_>) -> Answer<()> {
    let string = encoded(reader)?;
    match string.len() {
        ..=PIECE_BYTES => take(Element::Single(&string.into_bytes().ok_or(DAMAGED)?)),
        len => pass_string(&mut string.into_reader(), len, take),
    }
}

/// Reads a payload's value of the type bitmap.
pub(super) fn read_bitmap(reader: &mut Reader<'_>, take: Taker<'_>) -> Answer<()> {
    let len = reader.length().and_then(bitmap_len).ok_or(DAMAGED)?;
    pass_bitmap(&mut encoded(reader)?.into_reader(), len, take)
}

/// The declared length of a bitmap, unless no string can be that long.
pub fn bitmap_len(declared: u64) -> Option<usize> {
    usize::try_from(declared).ok().filter(|len| *len <= STRING_BYTES_MAX)
}

/// The declared length of a payload's string or bitmap.
pub(crate) fn len_of(body: Body<'_>) -> Option<usize> {
    match open(body).ok()? {
        (TYPE_STRING, mut reader) => Some(reader.encoded()?.len()),
        (TYPE_BITMAP, mut reader) => bitmap_len(reader.length()?),
        _ => None,
    }
}

/// Passes the `len` bytes of `string` to `take`, in pieces.
///
/// # Errors
/// `string` or `take` failed.
pub fn pass_string(string: &mut dyn Read, len: usize, take: Taker<'_>) -> Answer<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    for at in (0..len).step_by(PIECE_BYTES) {
        let bytes = &mut buffer[..PIECE_BYTES.min(len - at)];
        string.read_exact(bytes).map_err(|_| DAMAGED)?;
        take(Element::Piece { len, at, bytes })?;
    }
    Ok(())
}

/// Passes the string of `len` bytes that has the bits of `roaring` to `take`.
///
/// # Errors
/// The bitmap is corrupt, or `take` failed.
pub fn pass_bitmap(roaring: &mut dyn Read, len: usize, take: Taker<'_>) -> Answer<()> {
    let mut pass = |at: usize, bytes: &[u8]| {
        take(if is_split(len) { Element::Piece { len, at, bytes } } else { Element::Single(bytes) })
    };

    // Containers must ascend, and lie within the string. `end` is where the next one may begin.
    let mut end = None;
    for _ in 0..u64::from_le_bytes(array(roaring)?) {
        let bucket = u32::from_le_bytes(array(roaring)?);
        for container in Container::read_header(roaring)? {
            let at = container.index * CONTAINER_BYTES;
            if bucket != 0 || !(end.unwrap_or(0)..len).contains(&at) {
                return Err(DAMAGED);
            }
            let mut bytes = vec![0; CONTAINER_BYTES.min(len - at)];
            container.read_into(roaring, &mut bytes)?;
            pass(at, &bytes)?;
            end = Some(at + bytes.len());
        }
    }
    if roaring.read(&mut [0]).map_err(|_| DAMAGED)? > 0 {
        return Err(DAMAGED);
    }

    if end == Some(len) {
        return Ok(());
    }
    let last = len.saturating_sub(1) / CONTAINER_BYTES * CONTAINER_BYTES;
    pass(last, &vec![0; len - last])
}

fn array<const N: usize>(input: &mut dyn Read) -> Answer<[u8; N]> {
    let mut array = [0; N];
    input.read_exact(&mut array).map_err(|_| DAMAGED)?;
    Ok(array)
}

/// What a header says of one container, which holds up to 65,536 bits.
struct Container {
    index: usize,
    /// The number of its bits that are set, less one, as the header has it.
    cardinality: [u8; 2],
    has_runs: bool,
}

impl Container {
    fn read_header(roaring: &mut dyn Read) -> Answer<Vec<Self>> {
        let cookie = u16::from_le_bytes(array(roaring)?);
        let count = match (cookie, u16::from_le_bytes(array(roaring)?)) {
            (COOKIE_WITH_RUNS, last) => usize::from(last) + 1,
            (COOKIE, 0) => u32::from_le_bytes(array(roaring)?) as usize,
            _ => return Err(DAMAGED),
        };
        if count > CONTAINERS_MAX {
            return Err(DAMAGED);
        }
        let mut run_flags = vec![0; count.div_ceil(8)];
        if cookie == COOKIE_WITH_RUNS {
            roaring.read_exact(&mut run_flags).map_err(|_| DAMAGED)?;
        }

        let mut containers = Vec::new();
        for at in 0..count {
            let index = usize::from(u16::from_le_bytes(array(roaring)?));
            let has_runs = run_flags[at / 8] >> (at % 8) & 1 == 1;
            containers.push(Self { index, cardinality: array(roaring)?, has_runs });
        }
        if cookie == COOKIE || count >= 4 {
            (0..count).try_for_each(|_| array::<4>(roaring).map(drop))?;
        }
        Ok(containers)
    }

    /// Reads the container, and sets its bits in `bytes`.
    fn read_into(&self, roaring: &mut dyn Read, bytes: &mut [u8]) -> Answer<()> {
        // The header of a bitmap that has only this container, as its first.
        let [low, high] = COOKIE_WITH_RUNS.to_le_bytes();
        let header = [low, high, 0, 0, self.has_runs.into(), 0, 0, self.cardinality[0], self.cardinality[1]];
        let bits = RoaringBitmap::deserialize_from(header.as_slice().chain(roaring)).map_err(|_| DAMAGED)?;
        if bits.max().is_none_or(|bit| bit as usize / 8 >= bytes.len()) {
            return Err(DAMAGED);
        }

        if !self.has_runs {
            bits.iter().for_each(|bit| bytes[bit as usize / 8] |= 0x80 >> (bit % 8));
            return Ok(());
        }
        let mut bits = bits.iter();
        while let Some(run) = bits.next_range() {
            let [first, last] = [*run.start() as usize, *run.end() as usize];
            for (at, byte) in (first / 8..).zip(&mut bytes[first / 8..=last / 8]) {
                let from_first = 0xff >> first.saturating_sub(8 * at);
                let to_last = 0xff << (8 * at + 7).saturating_sub(last);
                *byte |= from_first & to_last;
            }
        }
        Ok(())
    }
}

/// The type and value of a payload for a chunked string. A long one that is mostly holes is compressed.
pub(crate) fn write_chunked(head: &Head, chunks: &mut dyn Cursor) -> Answer<Vec<u8>> {
    let len = chunked::checked_len(head.bytes)?;
    let is_sparse = len > PIECE_BYTES && (head.longest as usize) < len / CHUNK_BYTES / 2;
    let mut body = vec![TYPE_STRING];
    let mut packed = Vec::new();
    if !is_sparse {
        push_length(&mut body, len as u64);
        // A payload's footer follows.
        body.reserve_exact(len + super::FOOTER_BYTES);
    }

    in_order(
        head,
        chunks,
        &mut (),
        |(), _| Ok(()),
        |(), bytes| {
            if is_sparse {
                lzf::pack(bytes, &mut packed)
            } else {
                body.extend_from_slice(bytes)
            }
            Ok(())
        },
    )?;

    if is_sparse {
        body.push(COMPRESSED);
        push_length(&mut body, packed.len() as u64);
        push_length(&mut body, len as u64);
        body.append(&mut packed);
    }
    Ok(body)
}
