//! Reads a long string in pieces, so that a sparse bitmap loads within the memory budget.

use std::io::Read;

use nokv_redis_data::rdb::lzf;
use nokv_redis_data::rdb::value::Element;

use super::{FileReader, Length, Limit, Outcome, PIECE_BYTES, Taker};

/// A longer string is passed on in pieces, and stored in chunks. A shorter one reads faster if it is whole.
const WHOLE_BYTES_MAX: u64 = 8 << 20;

impl<R: Read> FileReader<R> {
    /// Passes a long string to `take` as [`Element::Piece`]s, and returns true. Copies any other string to
    /// the current element.
    pub(super) fn long_string(&mut self, take: Taker<'_>) -> Outcome<bool> {
        let start = self.offset;
        let form = self.copy_length_or_form()?;
        let is_compressed = matches!(form, Length::Form(3));
        let (stored, len) = self.string_lengths(start, form, Limit::VALUE)?;
        if len <= WHOLE_BYTES_MAX {
            return self.copy(stored).map(|()| false);
        }

        let len = len as usize;
        if is_compressed {
            self.raw.clear();
            self.copy(stored)?;
            let is_valid = lzf::unpack_in_pieces(&self.raw, len, PIECE_BYTES, &mut |at, bytes| {
                take(Element::Piece { len, at, bytes })
            })?;
            return if is_valid { Ok(true) } else { Err(self.damaged(start, "an element is damaged")) };
        }

        for at in (0..len).step_by(PIECE_BYTES) {
            self.raw.clear();
            self.copy(PIECE_BYTES.min(len - at) as u64)?;
            take(Element::Piece { len, at, bytes: &self.raw })?;
        }
        Ok(true)
    }
}
