//! The files that Valkey 9.2 compresses as a whole, with `rdbcompression lz4` or `zstd`.
//!
//! ```text
//! file := "VCS" 1, codec (1: LZ4, 2: Zstandard), 0, 1, one frame that holds a dump
//! ```
//! The dump in the frame has no checksum of its own. The commands of an append-only file may follow the frame,
//! so nothing behind it is read.

use std::io::{self, Chain, Cursor, ErrorKind, Read};

use lz4_flex::frame::FrameDecoder as Lz4;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder as Zstd};

pub(super) const MAGIC: &str = "VCS\x01";
const HEADER_BYTES: u64 = 7;
/// Enough for Zstandard's level 19.
const WINDOW_BYTES_MAX: u64 = 8 << 20;

/// The bytes of a dump.
pub(super) enum Decompressed<R: Read> {
    Plain(Chain<Cursor<Vec<u8>>, R>),
    Lz4(Box<Lz4<R>>),
    Zstd(Box<Zstd<R, FrameDecoder>>),
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

impl<R: Read> Decompressed<R> {
    pub(super) fn new(mut input: R) -> io::Result<Self> {
        let mut header = Vec::new();
        (&mut input).take(HEADER_BYTES).read_to_end(&mut header)?;
        match header.strip_prefix(MAGIC.as_bytes()) {
            None => Ok(Self::Plain(Cursor::new(header).chain(input))),
            Some([1, 0, 1]) => Ok(Self::Lz4(Box::new(Lz4::new(input)))),
            Some([2, 0, 1]) => {
                let frame = Zstd::new_with_max_window_size(input, WINDOW_BYTES_MAX).map_err(invalid)?;
                Ok(Self::Zstd(Box::new(frame)))
            }
            Some(_) => Err(invalid("its compression is not known")),
        }
    }

    /// Reads the end of the frame after the whole dump, and verifies the frame's checksum.
    pub(super) fn end(&mut self) -> io::Result<()> {
        if !matches!(self, Self::Plain(_)) && self.read(&mut [0])? > 0 {
            return Err(invalid("its compressed frame goes on after the dump"));
        }
        if let Self::Zstd(frame) = self
            && let Some(stored) = frame.decoder.get_checksum_from_data()
            && frame.decoder.get_calculated_checksum() != Some(stored)
        {
            return Err(invalid("the checksum of its compressed frame is wrong"));
        }
        Ok(())
    }
}

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(input) => input.read(to),
            Self::Lz4(frame) => frame.read(to),
            Self::Zstd(frame) => frame.read(to),
        }
    }
}
