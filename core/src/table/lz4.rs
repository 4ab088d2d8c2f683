//! A decoder of the LZ4 block format that can stop early, which `lz4_flex` cannot. Whole blocks are decoded
//! by that crate.
//!
//! ```text
//! block    := sequence*, token, [more], literals          the last sequence has no match
//! sequence := token, [more], literals, distance u16, [more]
//! token    := literal count << 4 | match length - 4       15 in either half: add `more`
//! more     := 255*, a lower byte                          their sum
//! ```
//! A match copies from `distance` bytes before the end of the output, and may overlap itself.

use alloc::vec::Vec;

use nokv_formats::Malformed;
use nokv_formats::block::LazyPayload;

const MATCH_BYTES_MIN: usize = 4;
/// The value of a token's half that says that more length bytes follow.
const LONG: usize = 15;
/// Short literals and matches are copied as arrays of these sizes, which needs no call. What they overwrite
/// behind their end is not decoded yet.
const SHORT_LITERAL_BYTES: usize = 16;
const SHORT_MATCH_BYTES: usize = LONG - 1 + MATCH_BYTES_MIN;

pub(super) struct PartialDecoder<'a> {
    /// The compressed sequences that are not decoded yet.
    input: &'a [u8],
    /// The output buffer, allocated at the length of the whole payload.
    output: Vec<u8>,
    decoded_bytes: usize,
}

impl<'a> PartialDecoder<'a> {
    pub(super) fn new(input: &'a [u8], raw_len: usize) -> Self {
        let mut output = Vec::new();
        super::block::reserve_block(&mut output, raw_len);
        output.resize(raw_len, 0);
        Self { input, output, decoded_bytes: 0 }
    }

    /// Returns the payload. It is valid as far as it was decoded; the rest has arbitrary bytes.
    pub(super) fn into_output(self) -> Vec<u8> {
        self.output
    }

    /// Decodes sequences until `len` bytes are known. `None` if they are malformed, or too few.
    #[inline(never)]
    fn decode_to(&mut self, len: usize) -> Option<()> {
        let output = &mut self.output[..];
        let mut input = self.input;
        let mut at = self.decoded_bytes;
        while at < len {
            let token = usize::from(*input.split_off_first()?);
            at = copy_literals(&mut input, token >> 4, output, at)?;
            if !input.is_empty() {
                at = copy_match(&mut input, token & LONG, output, at)?;
            }
        }
        self.input = input;
        self.decoded_bytes = at;
        Some(())
    }
}

impl LazyPayload for PartialDecoder<'_> {
    #[inline(always)]
    fn known_to(&mut self, len: usize) -> Result<&[u8], Malformed> {
        let len = len.min(self.output.len());
        if self.decoded_bytes < len {
            self.decode_to(len).ok_or(Malformed::new(0, "compressed block"))?;
        }
        Ok(&self.output)
    }
}

/// Completes a length from a token.
#[inline(always)]
fn read_length(input: &mut &[u8], mut length: usize) -> Option<usize> {
    let mut has_more = length == LONG;
    while has_more {
        let byte = *input.split_off_first()?;
        length = length.checked_add(usize::from(byte))?;
        has_more = byte == u8::MAX;
    }
    Some(length)
}

/// Copies the literals of a sequence to `output[at..]`. Returns the new end of the output.
#[inline(always)]
fn copy_literals(input: &mut &[u8], count: usize, output: &mut [u8], at: usize) -> Option<usize> {
    let free = output.get_mut(at..)?;
    if count < LONG
        && let Some(from) = input.first_chunk::<SHORT_LITERAL_BYTES>()
        && let Some(to) = free.first_chunk_mut()
    {
        *to = *from;
        *input = &input[count..];
        return Some(at + count);
    }
    let count = read_length(input, count)?;
    free.get_mut(..count)?.copy_from_slice(input.split_off(..count)?);
    Some(at + count)
}

/// Copies the match of a sequence to `output[at..]`. Returns the new end of the output.
#[inline(always)]
fn copy_match(input: &mut &[u8], length: usize, output: &mut [u8], at: usize) -> Option<usize> {
    let (distance, rest) = input.split_first_chunk()?;
    *input = rest;
    let distance = usize::from(u16::from_le_bytes(*distance));
    if distance == 0 {
        return None;
    }
    let from = at.checked_sub(distance)?;

    if length < LONG && length + MATCH_BYTES_MIN <= distance && at + SHORT_MATCH_BYTES <= output.len() {
        output.copy_within(from..from + SHORT_MATCH_BYTES, at);
        return Some(at + length + MATCH_BYTES_MIN);
    }

    let length = read_length(input, length)?.checked_add(MATCH_BYTES_MIN)?;
    let end = at.checked_add(length).filter(|end| *end <= output.len())?;
    if distance == 1 {
        let byte = output[from];
        output[at..end].fill(byte);
        return Some(end);
    }
    // A match that overlaps itself repeats its start, so each copy can be as long as all before it.
    let mut filled = at;
    while filled < end {
        let bytes = (filled - from).min(end - filled);
        output.copy_within(from..from + bytes, filled);
        filled += bytes;
    }
    Some(end)
}

#[cfg(all(test, feature = "lz4"))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Random pieces, each repeated: literals and matches of all lengths, and matches that overlap
    /// themselves.
    fn compressible() -> impl Strategy<Value = Vec<u8>> {
        let piece = (prop::collection::vec(0..4_u8, 1..40), prop_oneof![1..4_usize, 1..90_usize]);
        let noise = prop::collection::vec(any::<u8>(), 0..300);
        prop::collection::vec(
            prop_oneof![4 => piece.prop_map(|(bytes, times)| bytes.repeat(times)), 1 => noise],
            0..12,
        )
        .prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn each_decoded_prefix_equals_the_original(raw in compressible(), step in 1..700_usize) {
            let compressed = lz4_flex::block::compress(&raw);
            let mut decoder = PartialDecoder::new(&compressed, raw.len());
            for len in (0..raw.len()).step_by(step).chain([raw.len()]) {
                prop_assert_eq!(&decoder.known_to(len).unwrap()[..len], &raw[..len]);
            }
        }

        #[test]
        fn damaged_input_fails_or_decodes_as_in_the_library(
            raw in compressible(),
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
        ) {
            let mut compressed = lz4_flex::block::compress(&raw);
            for (at, byte) in changes {
                *at.get_mut(&mut compressed) = byte;
            }
            let mut decoder = PartialDecoder::new(&compressed, raw.len());
            let ours = decoder.known_to(raw.len()).ok();
            let mut theirs = alloc::vec![0; raw.len()];
            if lz4_flex::block::decompress_into(&compressed, &mut theirs).ok() == Some(raw.len()) {
                prop_assert!(ours.is_none_or(|ours| ours == theirs));
            }
        }
    }

    #[test]
    fn input_that_ends_early_is_malformed() {
        let compressed = lz4_flex::block::compress(&[7; 100]);
        assert!(PartialDecoder::new(&compressed, 101).known_to(101).is_err());
        assert!(PartialDecoder::new(&compressed[..3], 100).known_to(100).is_err());
    }
}
