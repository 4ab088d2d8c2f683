//! The codecs of data blocks and large values, each compiled in or not.

use alloc::vec::Vec;

use nokv_formats::block::COMPRESSED_RAW_BYTES_MAX;
pub use nokv_formats::block::Codec as Compression;

use crate::error::{Error, Result};

#[cfg(feature = "zstd")]
const ZSTD_LEVEL: i32 = 3;
/// LZ4 cannot shrink by more than this factor.
pub(crate) const LZ4_RATIO_MAX: usize = 256;

/// Is the codec compiled in?
pub const fn is_available(codec: Compression) -> bool {
    match codec {
        Compression::None => true,
        Compression::Lz4 => cfg!(feature = "lz4"),
        Compression::Zstd => cfg!(feature = "zstd"),
    }
}

/// The codec with the number `tag`, which was read from `file`.
pub(crate) fn codec_of(tag: u8, file: &str) -> Result<Compression> {
    let what = match Compression::from_u8(tag) {
        Some(codec) if is_available(codec) => return Ok(codec),
        Some(codec) => name(codec).into(),
        None => alloc::format!("codec number {tag}"),
    };
    Err(Error::Unsupported { what, file: file.into() })
}

/// The name of a codec, as errors show it.
pub(crate) const fn name(codec: Compression) -> &'static str {
    match codec {
        Compression::None => "no codec",
        Compression::Lz4 => "codec lz4",
        Compression::Zstd => "codec zstd",
    }
}

/// After this many consecutive incompressible blocks, only one in this many is attempted.
const INCOMPRESSIBLE_MAX: u64 = 8;

/// Compression backoff. Incompressible data comes in long runs, and attempting it takes a third of compaction
/// time.
#[derive(Default, Clone, Copy)]
pub(crate) struct Backoff {
    /// Blocks since the last one that shrank.
    plain: u64,
}

impl Backoff {
    /// Lets `compress` try the next block, if that is worth it. True if it shrank.
    pub(crate) fn try_next(&mut self, compress: impl FnOnce() -> bool) -> bool {
        // Multiples of the golden ratio: the gaps vary, so no pattern of blocks is always missed.
        let is_picked = self.plain.wrapping_mul(0x9e37_79b9_7f4a_7c15) < u64::MAX / INCOMPRESSIBLE_MAX;
        let shrank = (self.plain < INCOMPRESSIBLE_MAX || is_picked) && compress();
        self.plain = if shrank { 0 } else { self.plain + 1 };
        shrank
    }
}

/// Compresses `raw` into `out`, which it overwrites. False if that would not save an eighth; `out` then holds
/// nothing of use.
pub(crate) fn compress(codec: Compression, raw: &[u8], out: &mut Vec<u8>) -> bool {
    if codec == Compression::None || raw.len() > COMPRESSED_RAW_BYTES_MAX {
        return false;
    }

    let worth = (raw.len() - raw.len() / 8).saturating_sub(4);
    out.clear();
    let len = match codec {
        #[cfg(feature = "lz4")]
        Compression::Lz4 => {
            out.resize(lz4_flex::block::get_maximum_output_size(raw.len()), 0);
            lz4_flex::block::compress_into(raw, out).ok()
        }
        #[cfg(feature = "zstd")]
        Compression::Zstd => {
            out.resize(worth, 0);
            zstd::bulk::compress_to_buffer(raw, &mut out[..], ZSTD_LEVEL).ok()
        }
        _ => None,
    };

    match len {
        Some(len) if len <= worth => {
            out.truncate(len);
            true
        }
        _ => false,
    }
}

/// Decompresses `bytes` into `out`, which it overwrites, to exactly `raw_len` bytes. False if that is not
/// what they hold. The codec is available and `raw_len` is capped.
pub(super) fn decompress(codec: Compression, bytes: &[u8], raw_len: usize, out: &mut Vec<u8>) -> bool {
    // What is in `out` already need not be zeroed before it is overwritten.
    super::block::reserve_block(out, raw_len);
    out.resize(raw_len, 0);
    decompress_into(codec, bytes, out)
}

/// Fills `out` from `bytes`. False unless they hold exactly that much.
pub(crate) fn decompress_into(codec: Compression, bytes: &[u8], out: &mut [u8]) -> bool {
    match codec {
        #[cfg(feature = "lz4")]
        Compression::Lz4 => lz4_flex::block::decompress_into(bytes, out).ok() == Some(out.len()),
        #[cfg(feature = "zstd")]
        Compression::Zstd => zstd::bulk::decompress_to_buffer(bytes, out).ok() == Some(out.len()),
        _ => {
            let _ = (bytes, out);
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_backs_off_on_incompressible_blocks_and_resumes_after_them() {
        let mut backoff = Backoff::default();
        let mut failed_tries = 0;
        for _ in 0..801 {
            backoff.try_next(|| {
                failed_tries += 1;
                false
            });
        }
        assert!((100..=110).contains(&failed_tries), "{failed_tries}");
        assert!((0..100).filter(|_| !backoff.try_next(|| true)).count() <= 13);
    }

    #[test]
    fn backoff_finds_periodic_compressible_blocks() {
        for (period, shrinks) in [(2, 0), (2, 1), (7, 3), (8, 1), (8, 5)] {
            let mut backoff = Backoff { plain: INCOMPRESSIBLE_MAX };
            let shrunk = (0..100 * period).filter(|n| backoff.try_next(|| n % period == shrinks)).count();
            assert!(shrunk >= 90, "{shrunk} of 100, one in {period}");
        }
    }
}
