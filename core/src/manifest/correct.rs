//! Reads what follows the valid prefix of a damaged manifest, for repair.
//!
//! 1. A frame with one wrong bit is corrected: CRC-32C tells all such errors apart, and from any with two
//!    wrong bits. The caller still validates the group, which exposes a chance match after wider damage.
//! 2. Of a frame with wider damage, only the names of column families are used.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::CfId;
use nokv_formats::bytes::Reader;
use nokv_formats::crc::crc32c;
use nokv_formats::walfs::{FRAME_HEAD_BYTES, TRAILER, frame_len};

use crate::error::Result;
use crate::frames::Frames;
use crate::vfs::VfsFile;
use nokv_formats::key::is_family_name;

/// The most bytes that are read after the offset of the damage.
const READ_BYTES_MAX: usize = 64 << 20;
/// The reflected polynomial of CRC-32C.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Bytes of a frame before those that its checksum covers.
const CRC_BYTES: usize = 4;
/// The tag of the edit that creates a family.
const CREATE_FAMILY: u8 = 9;

/// The bytes of the file from `at` on.
pub(super) fn read_rest<F: VfsFile>(frames: &mut Frames<F>, at: u64) -> Result<Vec<u8>> {
    let mut rest = Vec::new();
    while rest.len() < READ_BYTES_MAX {
        let piece = frames.bytes(at + rest.len() as u64, READ_BYTES_MAX)?;
        if piece.is_empty() {
            break;
        }
        rest.extend_from_slice(piece);
    }
    Ok(rest)
}

/// If exactly one bit of the frame at the start of `bytes` is wrong, returns its correct data and the frame's
/// length.
pub(super) fn corrected(bytes: &[u8]) -> Option<(Vec<u8>, usize)> {
    let (crc, rest) = bytes.split_first_chunk::<CRC_BYTES>()?;
    let crc = u32::from_le_bytes(*crc);
    let stored_len = u32::from_le_bytes(*rest.first_chunk()?);

    // The wrong bit may be in the length itself, so try each single flip of it too.
    let lengths = (0..u32::BITS).map(|bit| stored_len ^ (1 << bit));
    [stored_len].into_iter().chain(lengths).find_map(|len| {
        let data_len = usize::try_from(len).ok()?;
        let frame = bytes.get(..frame_len(data_len)?)?;
        let (data, tail) = frame.get(FRAME_HEAD_BYTES..)?.split_at_checked(data_len)?;
        let expected = TRAILER.into_iter().chain(core::iter::repeat(0));
        let in_tail: u32 = tail.iter().zip(expected).map(|(byte, right)| (byte ^ right).count_ones()).sum();
        let wrong_bits = in_tail + u32::from(len != stored_len);
        if wrong_bits > 1 {
            return None;
        }

        let mut checked = [&len.to_le_bytes()[..], data].concat();
        let syndrome = crc32c(&checked) ^ crc;
        match (wrong_bits, syndrome.count_ones()) {
            (1, 0) | (0, 1) => {}
            (0, _) => {
                let bit = wrong_bit(syndrome, checked.len())?;
                if bit < 32 {
                    return None;
                }
                *checked.get_mut(bit / 8)? ^= 1 << (bit % 8);
            }
            _ => return None,
        }
        Some((checked.split_off(FRAME_HEAD_BYTES - CRC_BYTES), frame.len()))
    })
}

/// The bit of a message of `len` bytes whose flip changes the checksum by `syndrome`.
fn wrong_bit(syndrome: u32, len: usize) -> Option<usize> {
    let mut change = 1;
    (0..len * 8).rev().find(|_| {
        change = (change >> 1) ^ if change & 1 == 1 { POLYNOMIAL } else { 0 };
        change == syndrome
    })
}

/// Searches unchecked bytes for edits that create families. The first one for each id counts, because a group
/// lists its families before any key.
pub(super) fn family_names(bytes: &[u8]) -> BTreeMap<CfId, String> {
    let edit = |at: usize| {
        let mut reader = Reader::new(bytes.get(at..)?.strip_prefix(&[CREATE_FAMILY])?);
        let mut body = Reader::new(reader.prefixed("").ok()?);
        let id = CfId(body.varint_u32("").ok()?);
        let name = body.take(body.remaining(), "").ok().filter(|name| is_family_name(name))?;
        Some((id, core::str::from_utf8(name).ok()?))
    };
    let mut names = BTreeMap::new();
    for (id, name) in (0..bytes.len()).filter_map(edit) {
        names.entry(id).or_insert_with(|| name.to_string());
    }
    names
}
