//! Decompresses gzip, bzip2, xz, zstd and lz4 input, detected by magic bytes.
//!
//! 1. Concatenated streams, as from `cat a.gz b.gz`, are read as one. Zeros after the last are padding.
//! 2. A header cannot force a large allocation: the window is limited to [`WINDOW_BYTES_MAX`].
//! 3. A truncated file is an error, not a shorter input.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use lz4_flex::frame::FrameDecoder as Lz4Frame;
use lzma_rust2::XzReader;
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder as ZstdFrame};

use super::source::BUFFER_BYTES;

/// The most bytes needed to detect the compression format, and those that all but bzip2 need.
pub const MAGIC_BYTES: usize = 10;
const SHORT_MAGIC_BYTES: usize = 6;

/// The largest back-reference window, enough for `xz -9` and `zstd --long=27`.
const WINDOW_BYTES_MAX: u64 = 128 << 20;

const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const LZ4: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// Returns a reader of the decompressed input, and whether the input was compressed. `magic` holds its first
/// bytes.
pub fn decompress(magic: &[u8], compressed: impl BufRead + 'static) -> (Box<dyn BufRead>, bool) {
    let decompressed: Box<dyn Read> = if magic.starts_with(&[0x1f, 0x8b]) {
        Box::new(Streams::new(compressed, GzDecoder::new, GzDecoder::into_inner))
    } else if is_bzip2(magic) {
        Box::new(Streams::new(compressed, BzDecoder::new, BzDecoder::into_inner))
    } else if magic.starts_with(b"\xfd7zXZ\0") {
        let kib = u32::try_from(WINDOW_BYTES_MAX >> 10).unwrap_or(u32::MAX) + 1024;
        Box::new(XzReader::new_mem_limit(compressed, true, kib))
    } else if magic.starts_with(&ZSTD) || is_skippable(magic) {
        Box::new(Zstd::new(compressed))
    } else if magic.starts_with(&LZ4) {
        Box::new(Lz4::new(compressed))
    } else {
        return (Box::new(compressed), false);
    };
    (Box::new(BufReader::with_capacity(BUFFER_BYTES, decompressed)), true)
}

/// Whether the start of an input is long enough for [`decompress`]. A pipe may deliver no more for a long
/// time.
pub fn shows_format(start: &[u8]) -> bool {
    start.len() >= if start.starts_with(b"BZh") { MAGIC_BYTES } else { SHORT_MAGIC_BYTES }
}

/// Text can start with `BZh9` too, so the start of a block or of the end marker must follow. A cut header
/// counts.
fn is_bzip2(magic: &[u8]) -> bool {
    match magic {
        [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..] => {
            b"1AY&SY".starts_with(rest) || b"\x17rE8P\x90".starts_with(rest)
        }
        _ => magic == b"BZh",
    }
}

/// Detects a skippable frame, shared by zstd and lz4: four magic bytes, a length, and that many bytes.
fn is_skippable(magic: &[u8]) -> bool {
    matches!(magic, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

/// Skips the zeros that tapes and block devices add after the last stream. Returns whether the input has
/// ended.
fn is_at_end(compressed: &mut impl BufRead) -> io::Result<bool> {
    let mut is_padded = false;
    loop {
        // The caller has no decoder at this point, so it could not repeat an interrupted read.
        let padding = match compressed.fill_buf() {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other?,
        };
        if !is_padded && padding.first().is_some_and(|byte| *byte != 0) {
            return Ok(false);
        }
        is_padded = true;
        if padding.iter().any(|byte| *byte != 0) {
            return Err(invalid("data follows the padding after the compressed stream"));
        }
        match padding.len() {
            0 => return Ok(true),
            len => compressed.consume(len),
        }
    }
}

/// Decompresses a sequence of gzip or bzip2 streams, with one decoder for each.
struct Streams<R, D> {
    decoder: Option<D>,
    open: fn(R) -> D,
    close: fn(D) -> R,
}

impl<R, D> Streams<R, D> {
    fn new(compressed: R, open: fn(R) -> D, close: fn(D) -> R) -> Self {
        Self { decoder: Some(open(compressed)), open, close }
    }
}

impl<R: BufRead, D: Read> Read for Streams<R, D> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let read = decoder.read(buf)?;
            if read > 0 || buf.is_empty() {
                return Ok(read);
            }
            if let Some(mut compressed) = self.decoder.take().map(self.close)
                && !is_at_end(&mut compressed)?
            {
                self.decoder = Some((self.open)(compressed));
            }
        }
        Ok(0)
    }
}

/// Returns the magic of the next frame that is not skippable, or `None` at the end.
fn next_frame(compressed: &mut impl BufRead) -> io::Result<Option<[u8; 4]>> {
    while !is_at_end(compressed)? {
        let mut magic = [0; 4];
        compressed.read_exact(&mut magic)?;
        if !is_skippable(&magic) {
            return Ok(Some(magic));
        }
        let mut len = [0; 4];
        compressed.read_exact(&mut len)?;
        let len = u64::from(u32::from_le_bytes(len));
        if io::copy(&mut compressed.take(len), &mut io::sink())? < len {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(None)
}

/// Decompresses a sequence of zstd frames.
struct Zstd<R> {
    compressed: R,
    frame: ZstdFrame,
    is_open: bool,
}

impl<R: BufRead> Zstd<R> {
    fn new(compressed: R) -> Self {
        let mut frame = ZstdFrame::new();
        frame.set_max_window_size(WINDOW_BYTES_MAX);
        Self { compressed, frame, is_open: false }
    }
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if buf.is_empty() {
            return Ok(0);
        }

        loop {
            if !self.is_open {
                let Some(magic) = next_frame(&mut self.compressed)? else { return Ok(0) };
                self.frame.init((&magic[..]).chain(&mut self.compressed)).map_err(invalid)?;
                self.is_open = true;
            }

            while self.frame.can_collect() == 0 && !self.frame.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                self.frame.decode_blocks(&mut self.compressed, one).map_err(invalid)?;
            }
            let read = self.frame.read(buf)?;
            if read > 0 {
                return Ok(read);
            }

            let stored = self.frame.get_checksum_from_data();
            if stored.is_some() && stored != self.frame.get_calculated_checksum() {
                return Err(invalid("the checksum does not match"));
            }
            self.is_open = false;
        }
    }
}

/// Decompresses a sequence of lz4 frames.
struct Lz4<R: BufRead> {
    /// Reads the frame's magic, which is already consumed, and then the input.
    frame: Option<Lz4Frame<io::Chain<io::Cursor<[u8; 4]>, R>>>,
    /// Holds the input between frames, while there is no decoder.
    compressed: Option<R>,
}

impl<R: BufRead> Lz4<R> {
    fn new(compressed: R) -> Self {
        Self { frame: None, compressed: Some(compressed) }
    }
}

impl<R: BufRead> Read for Lz4<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if buf.is_empty() {
            return Ok(0);
        }

        loop {
            if let Some(mut compressed) = self.compressed.take() {
                let Some(magic) = next_frame(&mut compressed)? else { return Ok(0) };
                self.frame = Some(Lz4Frame::new(io::Cursor::new(magic).chain(compressed)));
            }

            let Some(frame) = &mut self.frame else { return Ok(0) };
            let read = frame.read(buf)?;
            if read > 0 {
                return Ok(read);
            }
            self.compressed = self.frame.take().map(|frame| frame.into_inner().into_inner().1);
        }
    }
}
