//! Converts between values and the bytes of their records.

use alloc::vec::Vec;

use nokv_formats::compressed_value::{self, Decoder, FRAME_BYTES};
use nokv_formats::key::VALUE_BYTES_MAX;
use nokv_formats::vlog::{Record, RecordLocation};
use nokv_formats::{KeyRef, ValuePtr, Version};

use crate::buffer::resize_zeroed;
use crate::error::{Error, Result};
use crate::table::compress::{self, Compression, LZ4_RATIO_MAX};

/// A value as its record holds it. It is compressed exactly if `bytes` are fewer than `value_len`.
#[derive(Clone, Copy)]
pub(crate) struct StoredValue<'a> {
    pub bytes: &'a [u8],
    pub value_len: usize,
}

/// Returns the compressed form of `value`, if that saves an eighth. An incompressible first frame ends the
/// attempt.
pub(crate) fn compress(codec: Compression, value: &[u8]) -> Option<Vec<u8>> {
    if value.len() > VALUE_BYTES_MAX {
        return None;
    }
    let (head, rest) = value.split_first_chunk()?;
    let mut out = Vec::new();
    let mut frame = Vec::new();
    compressed_value::begin(head, codec, value.len() as u32, &mut out);
    for (number, raw) in rest.chunks(FRAME_BYTES).enumerate() {
        let has_shrunk = compress::compress(codec, raw, &mut frame);
        if !has_shrunk && number == 0 {
            return None;
        }
        compressed_value::push_frame(if has_shrunk { &frame } else { raw }, &mut out);
    }
    (out.len() <= value.len() - value.len() / 8).then_some(out)
}

/// Decompresses the value of the record at `position` in `path`. A false length cannot make it allocate more
/// than a constant multiple of `stored`.
pub(super) fn decompress(path: &str, position: u64, stored: &[u8]) -> Result<Vec<u8>> {
    let malformed = |m| Error::malformed(path, position, m);
    let mut decoder = Decoder::new(stored).map_err(malformed)?;
    let codec = compress::codec_of(decoder.codec, path)?;
    let mut value = Vec::with_capacity(
        decoder.value_len.min(stored.len().saturating_mul(LZ4_RATIO_MAX)) + crate::table::values::TAG_BYTES,
    );
    value.extend_from_slice(&decoder.head);
    while let Some((frame, raw_len)) = decoder.next_frame().map_err(malformed)? {
        if frame.len() == raw_len {
            value.extend_from_slice(frame);
            continue;
        }
        let start = value.len();
        resize_zeroed(&mut value, start + raw_len);
        if !compress::decompress_into(codec, frame, &mut value[start..]) {
            return Err(Error::corrupt(path, position, "the value cannot be decompressed"));
        }
    }
    Ok(value)
}

/// Verifies that `record` is the one that `ptr` names for this entry, and returns its value as stored.
pub(super) fn verify<'a>(
    path: &str,
    ptr: &ValuePtr,
    key: KeyRef<'_>,
    version: Version,
    record: &'a [u8],
) -> Result<StoredValue<'a>> {
    let location = RecordLocation { bucket: ptr.bucket, segment: ptr.segment, offset: ptr.position() };
    let (record, is_compressed) =
        Record::decode_stored(record, location).map_err(|m| Error::malformed(path, location.offset, m))?;
    let value = StoredValue { bytes: record.value, value_len: ptr.value_len as usize };
    let has_length = !is_compressed
        || (value.bytes.len() < value.value_len
            && Decoder::new(value.bytes).is_ok_and(|decoder| decoder.value_len == value.value_len));
    let found = (record.key, record.version, value.bytes.len(), is_compressed);
    if found != (key, version, ptr.stored_len() as usize, ptr.is_compressed()) || !has_length {
        return Err(Error::corrupt(path, location.offset, "the record belongs to another entry"));
    }
    Ok(value)
}

/// Verifies the record in `buf`, and leaves its value at the end of `buf`. Returns where the value starts.
pub(crate) fn decode_value(
    path: &str,
    ptr: &ValuePtr,
    key: KeyRef<'_>,
    version: Version,
    buf: &mut Vec<u8>,
) -> Result<usize> {
    let StoredValue { bytes, value_len } = verify(path, ptr, key, version, buf)?;
    if ptr.is_compressed() {
        *buf = decompress(path, ptr.position(), bytes)?;
    }
    Ok(buf.len() - value_len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nokv_formats::compressed_value::HEAD_BYTES;

    fn codecs() -> impl Iterator<Item = Compression> {
        [Compression::Lz4, Compression::Zstd].into_iter().filter(|codec| compress::is_available(*codec))
    }

    fn text(len: usize) -> Vec<u8> {
        (0..len).map(|n| (n % 7 + n / 500) as u8).collect()
    }

    fn noise(len: usize) -> Vec<u8> {
        let hash =
            |n: usize| nokv_formats::key::key_hash(KeyRef::new(nokv_formats::CfId(0), &n.to_le_bytes()));
        (0..len).map(|n| hash(n) as u8).collect()
    }

    #[test]
    fn decompress_restores_values_around_frame_boundaries_and_with_incompressible_frames() {
        let boundary = HEAD_BYTES + FRAME_BYTES;
        let mixed = [text(boundary), noise(FRAME_BYTES), text(999)].concat();
        for value in [text(200), text(boundary - 1), text(boundary), text(boundary + 1), mixed] {
            for codec in codecs() {
                assert!(decompress("", 0, &compress(codec, &value).unwrap()).unwrap() == value);
            }
        }
    }

    #[test]
    fn compress_declines_short_and_random_values() {
        for value in [text(0), text(HEAD_BYTES), text(30), noise(9000)] {
            assert!(codecs().all(|codec| compress(codec, &value).is_none()));
        }
    }

    #[test]
    fn decompress_fails_for_a_truncated_or_extended_value_and_for_a_false_length() {
        for stored in codecs().map(|codec| compress(codec, &text(9000)).unwrap()) {
            let fails = |bytes: &[u8]| decompress("", 0, bytes).is_err_and(|error| error.is_corrupt());
            assert!((0..stored.len()).all(|len| fails(&stored[..len])));
            assert!(fails(&[&stored[..], &[0; 4]].concat()));
            for len in [0_u32, 8999, 9001, 1 << 30, u32::MAX] {
                let mut wrong = stored.clone();
                wrong[HEAD_BYTES + 1..][..4].copy_from_slice(&len.to_le_bytes());
                assert!(fails(&wrong), "{len}");
            }
        }
    }

    #[test]
    fn decompress_returns_an_error_or_the_claimed_length_after_any_flipped_bit() {
        for stored in codecs().map(|codec| compress(codec, &text(9000)).unwrap()) {
            for bit in 0..8 * stored.len() {
                let mut wrong = stored.clone();
                wrong[bit / 8] ^= 1 << (bit % 8);
                assert!(decompress("", 0, &wrong).ok().is_none_or(|value| value.len() == 9000));
            }
        }
    }
}
