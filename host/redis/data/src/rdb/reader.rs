//! Decodes RDB lengths and strings. Lengths are checked against the remaining input before allocating.

use std::borrow::Cow;
use std::io::{Cursor, Read};

use super::lzf;
use crate::commands::args::STRING_BYTES_MAX;

/// Limit on the total decompressed size of a payload's LZF strings. It equals the maximum string length.
pub const UNPACKED_BYTES_MAX: usize = STRING_BYTES_MAX;
/// LZF's maximum expansion ratio: 264 bytes from 3.
const LZF_RATIO_MAX: u64 = 88;

/// Reads a payload from its start.
#[derive(Debug, Clone)]
pub struct Reader<'p> {
    rest: &'p [u8],
    unpacked_left: usize,
    is_over_limit: bool,
}

/// A length, or the tag of a special string encoding.
enum Length {
    Bytes(u64),
    Form(u8),
}

/// A string that is not decompressed yet.
pub(super) enum Encoded<'p> {
    Plain(Cow<'p, [u8]>),
    Compressed { packed: &'p [u8], len: usize },
}

impl<'p> Encoded<'p> {
    /// The length without compression.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Plain(bytes) => bytes.len(),
            Self::Compressed { len, .. } => *len,
        }
    }

    /// All bytes at once; `None` if they are corrupt.
    pub(super) fn into_bytes(self) -> Option<Cow<'p, [u8]>> {
        match self {
            Self::Plain(bytes) => Some(bytes),
            Self::Compressed { packed, len } => lzf::unpack(packed, len).map(Cow::Owned),
        }
    }

    pub(super) fn into_reader(self) -> Box<dyn Read + 'p> {
        match self {
            Self::Plain(bytes) => Box::new(Cursor::new(bytes)),
            Self::Compressed { packed, len } => Box::new(lzf::Unpacker::new(packed, len)),
        }
    }
}

impl<'p> Reader<'p> {
    pub const fn new(payload: &'p [u8]) -> Self {
        Self::unpacking_up_to(payload, UNPACKED_BYTES_MAX)
    }

    /// A reader whose LZF strings may decompress to `bytes_max` in total.
    pub const fn unpacking_up_to(payload: &'p [u8], bytes_max: usize) -> Self {
        Self { rest: payload, unpacked_left: bytes_max, is_over_limit: false }
    }

    /// Returns whether the last LZF string was rejected for exceeding the size limit, rather than as corrupt.
    pub const fn is_over_limit(&self) -> bool {
        self.is_over_limit
    }

    pub const fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*array)
    }

    pub fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub fn bytes(&mut self, len: u64) -> Option<&'p [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(usize::try_from(len).ok()?)?;
        self.rest = rest;
        Some(bytes)
    }

    fn length_or_form(&mut self) -> Option<Length> {
        let first = self.byte()?;
        Some(match (first >> 6, first) {
            (0, _) => Length::Bytes(u64::from(first)),
            (1, _) => Length::Bytes(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            (2, 0x80) => Length::Bytes(u64::from(u32::from_be_bytes(self.array()?))),
            (2, 0x81) => Length::Bytes(u64::from_be_bytes(self.array()?)),
            (3, _) => Length::Form(first & 0x3f),
            _ => return None,
        })
    }

    pub fn length(&mut self) -> Option<u64> {
        match self.length_or_form()? {
            Length::Bytes(len) => Some(len),
            Length::Form(_) => None,
        }
    }

    pub fn string(&mut self) -> Option<Cow<'p, [u8]>> {
        self.encoded()?.into_bytes()
    }

    pub(super) fn encoded(&mut self) -> Option<Encoded<'p>> {
        let text = |number: i32| Some(Encoded::Plain(number.to_string().into_bytes().into()));
        match self.length_or_form()? {
            Length::Bytes(len) => Some(Encoded::Plain(self.bytes(len)?.into())),
            Length::Form(0) => text(i8::from_le_bytes(self.array()?).into()),
            Length::Form(1) => text(i16::from_le_bytes(self.array()?).into()),
            Length::Form(2) => text(i32::from_le_bytes(self.array()?)),
            Length::Form(3) => {
                let packed = self.length()?;
                let len = self.length()?;
                let packed = self.bytes(packed)?;
                if len > packed.len() as u64 * LZF_RATIO_MAX {
                    return None;
                }
                let len = usize::try_from(len).ok()?;
                self.is_over_limit = len > self.unpacked_left;
                self.unpacked_left = self.unpacked_left.checked_sub(len)?;
                Some(Encoded::Compressed { packed, len })
            }
            Length::Form(_) => None,
        }
    }

    /// Bytes that are left.
    pub const fn left(&self) -> usize {
        self.rest.len()
    }

    /// Resets the decompression limit once the previous strings are no longer needed.
    pub const fn renew(&mut self) {
        self.unpacked_left = UNPACKED_BYTES_MAX;
    }

    /// Reads a score that is stored as text. Returns `None` for NaN.
    pub fn text_score(&mut self) -> Option<f64> {
        match self.byte()? {
            253 => None,
            254 => Some(f64::INFINITY),
            255 => Some(f64::NEG_INFINITY),
            len => score(self.bytes(u64::from(len))?),
        }
    }
}

/// Parses a score from text: any number but NaN.
pub fn score(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())
}
