//! Reads a stream value piece by piece: a block of entries, the metadata, or a group with its pending
//! entries.

use std::io::Read;

use super::super::stream::Pieces;
use super::super::{TYPE_STREAM, TYPE_STREAM_3, TYPE_STREAM_4, TYPE_STREAM_5};
use super::{FileReader, Limit, Outcome, PIECE_BYTES, Taker};

impl<R: Read> FileReader<R> {
    /// Reads a stream of the RDB type `of`, and passes its elements to `take`.
    pub(super) fn stream(&mut self, of: u8, take: Taker<'_>) -> Outcome<()> {
        let mut pieces = Pieces::new(of);
        for _ in 0..self.length()? {
            let at = self.begin_piece();
            self.copy_limited(Limit::NAME)?;
            self.copy_string()?;
            self.decode_element(at, take, |reader, mut take| pieces.node(reader, &mut take))?;
        }
        let at = self.begin_piece();
        self.copy_lengths(if of == TYPE_STREAM { 4 } else { 9 })?;
        let groups = self.decode_element(at, take, |reader, mut take| pieces.state(reader, &mut take))?;
        for _ in 0..groups {
            let at = self.begin_piece();
            self.copy_group(of)?;
            self.decode_element(at, take, |reader, mut take| pieces.group(reader, &mut take))?;
        }
        if of >= TYPE_STREAM_4 {
            let at = self.begin_piece();
            self.copy_producers()?;
            self.decode_element(at, take, |reader, mut take| pieces.producers(reader, &mut take))?;
        }
        self.begin_piece();
        Ok(())
    }

    fn copy_producers(&mut self) -> Outcome<()> {
        self.copy_lengths(2)?;
        for _ in 0..self.copy_length()? {
            self.copy_limited(Limit::NAME)?;
            for _ in 0..self.copy_length()? {
                self.copy_limited(Limit::NAME)?;
                self.copy_lengths(2)?;
            }
        }
        self.copy_lengths(2)
    }

    fn copy_lengths(&mut self, count: usize) -> Outcome<()> {
        (0..count).try_for_each(|_| self.copy_length().map(drop))
    }

    /// Clears and shrinks the buffer, so that a huge piece does not pin memory. Returns the offset of the
    /// next piece.
    pub(super) fn begin_piece(&mut self) -> u64 {
        self.raw.clear();
        self.raw.shrink_to(PIECE_BYTES);
        self.offset
    }

    fn copy_group(&mut self, of: u8) -> Outcome<()> {
        self.copy_limited(Limit::NAME)?;
        self.copy_lengths(if of == TYPE_STREAM { 2 } else { 3 })?;
        for _ in 0..self.copy_length()? {
            self.copy(16 + 8)?;
            self.copy_length()?;
        }
        for _ in 0..self.copy_length()? {
            self.copy_limited(Limit::NAME)?;
            self.copy(if of >= TYPE_STREAM_3 { 16 } else { 8 })?;
            for _ in 0..self.copy_length()? {
                self.copy(16)?;
            }
        }
        if of == TYPE_STREAM_5 {
            for _ in 0..self.copy_length()? {
                self.copy(16)?;
            }
        }
        Ok(())
    }
}
