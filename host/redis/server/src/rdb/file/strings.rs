//! Streams long strings and bitmaps from a file, so that they load within the memory budget.

use std::io::{self, BufReader, Read};

use nokv_redis_data::rdb::lzf::Unpacker;
use nokv_redis_data::rdb::strings::{PIECE_BYTES, pass_bitmap, pass_string};

use super::{FileReader, Length, Limit, Outcome, Taker, Trouble};
use crate::fail::Answer;

/// The header of a string in a file.
struct Header {
    offset: u64,
    is_compressed: bool,
    /// Its length in the file, and without compression.
    stored: u64,
    len: usize,
}

/// The bytes that follow a [`Header`].
struct Stored<'f, R: Read> {
    file: &'f mut FileReader<R>,
    left: u64,
    /// Why the file could not be read, which the decoders' errors cannot carry.
    trouble: Option<Trouble>,
}

impl<R: Read> Read for Stored<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let len = self.left.min(to.len() as u64) as usize;
        self.file.fill(&mut to[..len]).map_err(|trouble| {
            self.trouble = Some(trouble);
            io::ErrorKind::InvalidData
        })?;
        self.left -= len as u64;
        Ok(len)
    }
}

impl<R: Read> FileReader<R> {
    fn copy_header(&mut self, limit: Limit) -> Outcome<Header> {
        let offset = self.offset;
        let form = self.copy_length_or_form()?;
        let is_compressed = matches!(form, Length::Form(3));
        let (stored, len) = self.string_lengths(offset, form, limit)?;
        Ok(Header { offset, is_compressed, stored, len: len as usize })
    }

    /// Passes a long string to `take` in pieces, and returns true. Copies any other string to the current
    /// element.
    pub(super) fn long_string(&mut self, take: Taker<'_>) -> Outcome<bool> {
        let header = self.copy_header(Limit::VALUE)?;
        if header.len <= PIECE_BYTES {
            return self.copy(header.stored).map(|()| false);
        }
        self.decode_string(&header, take, &|string, take| pass_string(string, header.len, take))?;
        Ok(true)
    }

    /// Passes a bitmap of `len` bytes to `take`, as a string.
    pub(super) fn bitmap(&mut self, len: usize, take: Taker<'_>) -> Outcome<()> {
        let header = self.copy_header(Limit::BITMAP)?;
        self.decode_string(&header, take, &|roaring, take| {
            pass_bitmap(&mut BufReader::new(roaring), len, take)
        })
    }

    /// Skips a string of any length.
    pub(super) fn skip_string(&mut self) -> Outcome<()> {
        self.raw.clear();
        let mut left = self.copy_header(Limit(u64::MAX, ""))?.stored;
        while left > 0 {
            self.raw.clear();
            self.copy(left.min(PIECE_BYTES as u64))?;
            left -= self.raw.len() as u64;
        }
        Ok(())
    }

    /// Gives the decompressed bytes of a string to `decode`, which must read them all.
    fn decode_string(
        &mut self,
        header: &Header,
        take: Taker<'_>,
        decode: &dyn Fn(&mut dyn Read, Taker<'_>) -> Answer<()>,
    ) -> Outcome<()> {
        let mut has_taker_failed = false;
        let take: Taker<'_> = &mut |element| take(element).inspect_err(|_| has_taker_failed = true);
        let mut stored = Stored { file: self, left: header.stored, trouble: None };
        let decoded = if header.is_compressed {
            decode(&mut Unpacker::new(&mut stored, header.len), take)
        } else {
            decode(&mut stored, take)
        };

        match (stored.trouble, decoded) {
            (Some(trouble), _) => Err(trouble),
            (None, Ok(())) => Ok(()),
            (None, Err(fail)) if has_taker_failed => Err(Trouble::Taker(fail)),
            (None, Err(_)) => Err(self.damaged(header.offset, "an element is damaged")),
        }
    }
}
