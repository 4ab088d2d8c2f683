//! The one way to read untrusted bytes: a cursor that cannot run past its end.

use core::fmt;

use crate::varint;

/// A decoding error. `offset` counts from the start of the decoded buffer;
/// the caller, who knows the file, turns it into `Corrupt {file, offset, what}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed {
    /// The byte offset of the error in the decoded buffer.
    pub offset: u64,
    /// What was expected there.
    pub what: &'static str,
}

impl Malformed {
    /// An error saying that `what` was expected at `offset`.
    #[inline]
    pub const fn new(offset: usize, what: &'static str) -> Self {
        Self { offset: offset as u64, what }
    }
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected {} at byte {}", self.what, self.offset)
    }
}

impl core::error::Error for Malformed {}

/// Files are preallocated with zeros, which are compared in chunks of this size.
const ZEROS: [u8; 512] = [0; 512];

/// How many zeros `bytes` starts with.
pub fn zeros_before(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let Some((first, behind)) = rest.split_first_chunk()
        && *first == ZEROS
    {
        rest = behind;
    }
    let more = rest.iter().position(|byte| *byte != 0).unwrap_or(rest.len());
    bytes.len() - rest.len() + more
}

/// How long `bytes` is without the zeros at its end.
pub fn used_len(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let Some((before, last)) = rest.split_last_chunk()
        && *last == ZEROS
    {
        rest = before;
    }
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// A cursor over untrusted bytes. Every read checks what remains.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    whole: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte of `whole`.
    pub const fn new(whole: &'a [u8]) -> Self {
        Self { whole, at: 0 }
    }

    /// How many bytes were taken so far.
    pub const fn offset(&self) -> usize {
        self.at
    }

    /// How many bytes are left.
    pub const fn remaining(&self) -> usize {
        self.whole.len() - self.at
    }

    /// True when nothing is left.
    pub const fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// A [`Malformed`] at the current offset.
    pub const fn malformed(&self, what: &'static str) -> Malformed {
        Malformed::new(self.at, what)
    }

    /// Takes `len` bytes.
    #[inline]
    pub fn take(&mut self, len: usize, what: &'static str) -> Result<&'a [u8], Malformed> {
        match self.whole.get(self.at..).and_then(|rest| rest.get(..len)) {
            Some(bytes) => {
                self.at += len;
                Ok(bytes)
            }
            None => Err(self.malformed(what)),
        }
    }

    /// Takes a fixed number of bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], Malformed> {
        match self.whole.get(self.at..).and_then(|rest| rest.first_chunk::<N>()) {
            Some(bytes) => {
                self.at += N;
                Ok(*bytes)
            }
            None => Err(self.malformed(what)),
        }
    }

    /// Takes one byte.
    #[inline]
    pub fn u8(&mut self, what: &'static str) -> Result<u8, Malformed> {
        Ok(self.array::<1>(what)?[0])
    }

    /// Takes a little-endian `u16`.
    #[inline]
    pub fn u16(&mut self, what: &'static str) -> Result<u16, Malformed> {
        Ok(u16::from_le_bytes(self.array(what)?))
    }

    /// Takes a little-endian `u32`.
    #[inline]
    pub fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.array(what)?))
    }

    /// Takes a little-endian `u64`.
    #[inline]
    pub fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.array(what)?))
    }

    /// Takes a little-endian `u128`.
    pub fn u128(&mut self, what: &'static str) -> Result<u128, Malformed> {
        Ok(u128::from_le_bytes(self.array(what)?))
    }

    /// Takes a varint of at most 64 bits.
    #[inline]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, Malformed> {
        match varint::decode(&self.whole[self.at..]) {
            Some((value, used)) => {
                self.at += used;
                Ok(value)
            }
            None => Err(self.malformed(what)),
        }
    }

    /// Takes a varint that must fit 32 bits.
    #[inline]
    pub fn varint_u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        let start = self.at;
        let value = self.varint(what)?;
        u32::try_from(value).map_err(|_| Malformed::new(start, what))
    }

    /// Takes a length varint and then that many bytes; the length is checked against what remains.
    #[inline]
    pub fn prefixed(&mut self, what: &'static str) -> Result<&'a [u8], Malformed> {
        if let Some([len @ ..0x80, rest @ ..]) = self.whole.get(self.at..)
            && let Some(bytes) = rest.get(..usize::from(*len))
        {
            self.at += 1 + bytes.len();
            return Ok(bytes);
        }
        self.prefixed_long(what)
    }

    #[inline(never)]
    fn prefixed_long(&mut self, what: &'static str) -> Result<&'a [u8], Malformed> {
        let start = self.at;
        let len = self.varint(what)?;
        match usize::try_from(len) {
            Ok(len) if len <= self.remaining() => self.take(len, what),
            _ => Err(Malformed::new(start, what)),
        }
    }

    /// An error unless everything was taken.
    pub fn finish(&self, what: &'static str) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(self.malformed(what)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_counted_at_both_ends() {
        for len in [0, 1, 511, 512, 513, 2_000] {
            let mut bytes = alloc::vec![0; len];
            assert_eq!((used_len(&bytes), zeros_before(&bytes)), (0, len));
            for used in (1..=len).step_by(97) {
                bytes.fill(0);
                bytes[used - 1] = 1;
                assert_eq!((used_len(&bytes), zeros_before(&bytes)), (used, used - 1));
            }
        }
    }
}
