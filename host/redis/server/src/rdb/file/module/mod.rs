//! Reads the value of a module from a file. A string that is not compressed is passed on in pieces, so a
//! layer of a Bloom filter may be larger than memory.

use std::borrow::Cow;
use std::io::Read;

use super::{FileReader, Length, Limit, Outcome, PIECE_BYTES, Taker, Trouble};
use crate::fail::Answer;
use crate::rdb::module::{self, Input, Sink};
use crate::rdb::reader::Reader;
use crate::rdb::value::{DAMAGED, exceeded_limit};

/// The file as the module's decoder sees it.
struct FileInput<'r, R: Read> {
    file: &'r mut FileReader<R>,
    /// Why the file could not be read, which the decoder's error type cannot carry.
    trouble: Option<Trouble>,
}

impl<R: Read> FileInput<'_, R> {
    fn read<T>(&mut self, read: impl FnOnce(&mut FileReader<R>) -> Outcome<T>) -> Answer<T> {
        read(self.file).map_err(|trouble| {
            self.trouble = Some(trouble);
            DAMAGED
        })
    }
}

impl<R: Read> Input for FileInput<'_, R> {
    fn length(&mut self) -> Answer<u64> {
        self.read(FileReader::length)
    }

    fn double(&mut self) -> Answer<f64> {
        self.read(FileReader::array).map(f64::from_le_bytes)
    }

    fn string(&mut self, sink: Sink<'_>) -> Answer<()> {
        let at = self.file.offset;
        self.file.raw.clear();
        let mut left = match self.read(FileReader::copy_length_or_form)? {
            Length::Bytes(len) => len,
            form => {
                self.read(|file| file.copy_contents(at, form, Limit::VALUE))?;
                return Reader::new(&self.file.raw).string().map_or(Err(DAMAGED), |string| sink(&string));
            }
        };
        while left > 0 {
            let len = left.min(PIECE_BYTES as u64);
            self.file.raw.clear();
            self.read(|file| file.copy(len))?;
            sink(&self.file.raw)?;
            left -= len;
        }
        Ok(())
    }
}

impl<R: Read> FileReader<R> {
    /// Reads the value that follows the module id `id`, and passes its elements to `take`.
    pub(super) fn module(&mut self, id: u64, take: Taker<'_>) -> Outcome<()> {
        let offset = self.offset;
        let mut has_taker_failed = false;
        let mut input = FileInput { file: self, trouble: None };
        let read = module::read(id, &mut input, &mut |element| {
            take(element).inspect_err(|_| has_taker_failed = true)
        });
        let trouble = input.trouble;
        self.raw.clear();
        self.raw.shrink_to(PIECE_BYTES);
        read.map_err(|fail| match (trouble, exceeded_limit(&fail)) {
            (Some(trouble), _) => trouble,
            // A value that is intact but cannot be stored is reported with its key.
            (None, why) if has_taker_failed || why.is_some() => Trouble::Taker(fail),
            _ => Trouble::File { offset, what: Cow::Borrowed("a module's value is damaged") },
        })
    }
}

#[cfg(test)]
mod tests;
