//! LZF compression: literal runs and back-references.
//!
//! ```text
//! 000nnnnn                          n + 1 bytes follow
//! lllooooo oooooooo                 l + 2 bytes again from o + 1 before; l < 7
//! 111ooooo llllllll oooooooo        l + 9 bytes
//! ```

use std::io::{self, ErrorKind, Read};

/// The farthest that a back-reference reaches.
const WINDOW_BYTES: usize = 8 << 10;
const LITERAL_BYTES_MAX: usize = 32;
const REFERENCE_BYTES_MAX: usize = 264;
/// The compressed bytes that an [`Unpacker`] takes at once. They expand to at most 1.4 MiB.
const STEP_BYTES: u64 = 16 << 10;

/// Decompresses to exactly `len` bytes. They are allocated up front, so the caller must check that `len` is
/// plausible.
pub(super) fn unpack(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    unpack_some(&mut packed, &mut out, len)?;
    (out.len() == len && packed.is_empty()).then_some(out)
}

/// Decompresses an input of any length in constant memory.
pub struct Unpacker<R> {
    input: R,
    /// Input that was read, and does not make a whole instruction yet.
    packed: Vec<u8>,
    /// The window, and then the output of the last step.
    out: Vec<u8>,
    /// The end of the part of `out` that has been read.
    position: usize,
    /// The bytes that are still to be decompressed.
    left: usize,
}

impl<R: Read> Unpacker<R> {
    /// Reading fails with [`ErrorKind::InvalidData`] unless all of `input` expands to exactly `len` bytes.
    pub const fn new(input: R, len: usize) -> Self {
        Self { input, packed: Vec::new(), out: Vec::new(), position: 0, left: len }
    }

    fn step(&mut self) -> io::Result<()> {
        self.out.drain(..self.out.len().saturating_sub(WINDOW_BYTES));
        self.position = self.out.len();
        (&mut self.input).take(STEP_BYTES).read_to_end(&mut self.packed)?;

        let mut rest = &self.packed[..];
        unpack_some(&mut rest, &mut self.out, self.position + self.left).ok_or(ErrorKind::InvalidData)?;
        self.packed.drain(..self.packed.len() - rest.len());
        let unpacked = self.out.len() - self.position;
        self.left -= unpacked;

        let has_excess = self.left == 0 && (!self.packed.is_empty() || self.input.read(&mut [0])? > 0);
        if unpacked == 0 || has_excess { Err(ErrorKind::InvalidData.into()) } else { Ok(()) }
    }
}

impl<R: Read> Read for Unpacker<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.position == self.out.len() && self.left > 0 {
            self.step()?;
        }
        let count = (&self.out[self.position..]).read(to)?;
        self.position += count;
        Ok(count)
    }
}

/// Runs the whole instructions at the start of `packed`. Fails if `out` would grow beyond `len` bytes.
fn unpack_some(packed: &mut &[u8], out: &mut Vec<u8>, len: usize) -> Option<()> {
    loop {
        let (mut left, high, low, rest) = match **packed {
            [control @ 0..0x20, ref rest @ ..] => {
                let Some((run, rest)) = rest.split_at_checked(usize::from(control) + 1) else { break };
                if out.len() + run.len() > len {
                    return None;
                }
                out.extend_from_slice(run);
                *packed = rest;
                continue;
            }
            [control @ 0xe0..=0xff, more, low, ref rest @ ..] => (usize::from(more) + 9, control, low, rest),
            [control @ 0x20..0xe0, low, ref rest @ ..] => (usize::from(control >> 5) + 2, control, low, rest),
            _ => break,
        };
        let from = out.len().checked_sub(usize::from(u16::from_be_bytes([high & 0x1f, low])) + 1)?;

        // Check before copying: one excess byte would double the allocation.
        if out.len() + left > len {
            return None;
        }

        // The source may overlap the output, which repeats the pattern.
        while left > 0 {
            let there = left.min(out.len() - from);
            out.extend_from_within(from..from + there);
            left -= there;
        }
        *packed = rest;
    }
    Some(())
}

/// Appends `bytes` to a compressed string. Only a repetition of one byte gets shorter, such as a hole of a
/// bitmap.
pub fn pack(bytes: &[u8], packed: &mut Vec<u8>) {
    let mut literals = bytes;
    if let [first, rest @ ..] = bytes
        && *rest == bytes[..rest.len()]
    {
        packed.extend([0, *first]);
        literals = rest;
        while literals.len() >= 9 {
            let len = literals.len().min(REFERENCE_BYTES_MAX);
            packed.extend([0xe0, (len - 9) as u8, 0]);
            literals = &literals[len..];
        }
    }

    for run in literals.chunks(LITERAL_BYTES_MAX) {
        packed.push(run.len() as u8 - 1);
        packed.extend_from_slice(run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streamed(packed: &[u8], len: usize) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        Unpacker::new(packed, len).read_to_end(&mut out).ok().map(|_| out)
    }

    #[test]
    fn steps_add_up_to_the_whole_also_across_far_references() {
        let mut packed = Vec::new();
        for n in 0..=255 {
            packed.push(31);
            packed.extend((0..32).map(|at| n ^ (at * 7)));
        }
        // Each repeats 264 bytes from 8,192 before. The steps end inside instructions.
        packed.extend([0xff, 0xff, 0xff].repeat(20_000));
        let len = WINDOW_BYTES + 20_000 * 264;

        assert!(streamed(&packed, len).is_some_and(|bytes| Some(bytes) == unpack(&packed, len)));
        assert_eq!([streamed(&packed, len - 1), streamed(&packed, len + 1)], [None, None]);
        assert_eq!(streamed(&packed[..packed.len() - 1], len), None);
        assert_eq!(streamed(&[&packed[..], &[0]].concat(), len), None);
    }

    #[test]
    fn packed_bytes_unpack_to_themselves() {
        for len in [1, 2, 9, 10, 265, 266, 273, 2048] {
            let parts = [vec![0; len], (0..len).map(|at| at as u8).collect(), vec![0xff; len]];
            let mut packed = Vec::new();
            parts.iter().for_each(|part| pack(part, &mut packed));
            assert_eq!(unpack(&packed, 3 * len), Some(parts.concat()));
        }
    }

    #[test]
    fn lzf_decodes_literals_and_back_references() {
        assert_eq!(unpack(&[0, b'a', 0xe0, 0, 0], 10), Some(b"a".repeat(10)));
        assert_eq!(unpack(&[1, b'a', b'b', 0x20, 1], 5), Some(b"ababa".to_vec()));
        assert_eq!(unpack(&[1, b'a', b'b', 0x20, 2], 5), None);
        assert_eq!(unpack(&[1, b'a'], 2), None);
        assert_eq!(unpack(&[0, b'a'], 2), None);
    }
}
