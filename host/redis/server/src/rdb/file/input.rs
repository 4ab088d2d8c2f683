//! Reads bytes, lengths and strings, and keeps the offset and the checksum.
//!
//! The `copy` functions append the encoded bytes to the current element, which is decoded as a whole.

use std::borrow::Cow;
use std::io::Read;

use nokv_redis_data::rdb::reader::Reader;

use super::{
    ELEMENT_BYTES_MAX, FileReader, Length, Limit, Outcome, PIECE_BYTES, SPARE_BYTES, TRUNCATED, Trouble,
};
use crate::rdb::crc64_on;

impl<R: Read> FileReader<R> {
    pub(super) fn damaged(&self, at: u64, what: &'static str) -> Trouble {
        let _ = self;
        Trouble::File { offset: at, what: what.into() }
    }

    /// Fills `to` completely, and updates the offset and CRC.
    pub(super) fn fill(&mut self, to: &mut [u8]) -> Outcome<()> {
        let mut done = 0;
        while done < to.len() {
            match self.input.read(&mut to[done..]) {
                Ok(0) => return Err(self.damaged(self.offset + done as u64, TRUNCATED)),
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let what = format!("the file cannot be read ({error})").into();
                    return Err(Trouble::File { offset: self.offset + done as u64, what });
                }
            }
        }
        self.offset += done as u64;
        self.crc = crc64_on(self.crc, to);
        Ok(())
    }

    pub(super) fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    pub(super) fn byte(&mut self) -> Outcome<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Appends `len` input bytes to the current element.
    pub(super) fn copy(&mut self, len: u64) -> Outcome<()> {
        let end = usize::try_from(len).ok().and_then(|len| self.raw.len().checked_add(len));
        let end = end.filter(|end| *end <= ELEMENT_BYTES_MAX);
        let end = end.ok_or_else(|| {
            self.damaged(self.offset, "an element or a consumer group is longer than 544 MiB")
        })?;
        let mut raw = std::mem::take(&mut self.raw);
        while raw.len() < end {
            let from = raw.len();
            let to = end.min(raw.len() + PIECE_BYTES);
            if to + SPARE_BYTES > raw.capacity() {
                raw.reserve_exact((2 * to).min(ELEMENT_BYTES_MAX) + SPARE_BYTES - from);
            }
            raw.resize(to, 0);
            self.fill(&mut raw[from..])?;
        }
        self.raw = raw;
        Ok(())
    }

    pub(super) fn copy_byte(&mut self) -> Outcome<u8> {
        let byte = self.byte()?;
        self.raw.push(byte);
        Ok(byte)
    }

    /// Copies a length or a special string encoding.
    pub(super) fn copy_length_or_form(&mut self) -> Outcome<Length> {
        let at = self.offset;
        let first = self.copy_byte()?;
        Ok(match (first >> 6, first) {
            (0, _) => Length::Bytes(u64::from(first)),
            (1, _) => Length::Bytes(u64::from(first & 0x3f) << 8 | u64::from(self.copy_byte()?)),
            (2, 0x80) => {
                let bytes: [u8; 4] = self.array()?;
                self.raw.extend_from_slice(&bytes);
                Length::Bytes(u64::from(u32::from_be_bytes(bytes)))
            }
            (2, 0x81) => {
                let bytes: [u8; 8] = self.array()?;
                self.raw.extend_from_slice(&bytes);
                Length::Bytes(u64::from_be_bytes(bytes))
            }
            (3, _) => Length::Form(first & 0x3f),
            _ => return Err(self.damaged(at, "a length is damaged")),
        })
    }

    pub(super) fn copy_length(&mut self) -> Outcome<u64> {
        let at = self.offset;
        match self.copy_length_or_form()? {
            Length::Bytes(len) => Ok(len),
            Length::Form(_) => Err(self.damaged(at, "a length is damaged")),
        }
    }

    pub(super) fn copy_string(&mut self) -> Outcome<()> {
        self.copy_limited(Limit::VALUE)
    }

    pub(super) fn copy_limited(&mut self, limit: Limit) -> Outcome<()> {
        let at = self.offset;
        let start = self.copy_length_or_form()?;
        self.copy_contents(at, start, limit)
    }

    /// Copies the rest of the string that began at `at` with `start`.
    pub(super) fn copy_contents(&mut self, at: u64, start: Length, limit: Limit) -> Outcome<()> {
        let (stored, _) = self.string_lengths(at, start, limit)?;
        self.copy(stored)
    }

    /// Copies the rest of a string's header. Returns its length in the file, and without compression.
    pub(super) fn string_lengths(
        &mut self,
        at: u64,
        start: Length,
        Limit(bytes_max, too_long): Limit,
    ) -> Outcome<(u64, u64)> {
        let (stored, len) = match start {
            Length::Bytes(len) => (len, len),
            Length::Form(form @ 0..=2) => (1 << form, 0),
            Length::Form(3) => (self.copy_length()?, self.copy_length()?),
            Length::Form(_) => return Err(self.damaged(at, "the form of a string is not known")),
        };
        if stored.max(len) > bytes_max {
            return Err(self.damaged(at, too_long));
        }
        Ok((stored, len))
    }

    pub(super) fn length(&mut self) -> Outcome<u64> {
        self.raw.clear();
        self.copy_length()
    }

    pub(super) fn string(&mut self, limit: Limit) -> Outcome<Vec<u8>> {
        let at = self.offset;
        self.raw.clear();
        self.copy_limited(limit)?;
        let string = Reader::new(&self.raw).string().map(Cow::into_owned);
        string.ok_or_else(|| self.damaged(at, "a string is damaged"))
    }
}
