//! LZF decompression: literal runs and back-references.
//!
//! ```text
//! 000nnnnn                          n + 1 bytes follow
//! lllooooo oooooooo                 l + 2 bytes again from o + 1 before; l < 7
//! 111ooooo llllllll oooooooo        l + 9 bytes
//! ```

/// The farthest that a back-reference reaches.
const WINDOW_BYTES: usize = 8 << 10;

/// Decompresses to exactly `len` bytes. They are allocated up front, so the caller must check that `len` is
/// plausible.
pub(super) fn unpack(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    unpack_some(&mut packed, &mut out, len, usize::MAX)?;
    (out.len() == len).then_some(out)
}

/// Decompresses to exactly `len` bytes, and passes them to `take` in pieces of `piece_bytes`, each with its
/// offset. Returns false if `packed` is corrupt.
///
/// # Errors
/// That of `take`.
pub fn unpack_in_pieces<E>(
    mut packed: &[u8],
    len: usize,
    piece_bytes: usize,
    take: &mut impl FnMut(usize, &[u8]) -> Result<(), E>,
) -> Result<bool, E> {
    let mut out = Vec::new();
    for at in (0..len).step_by(piece_bytes) {
        let bytes = piece_bytes.min(len - at);
        if unpack_some(&mut packed, &mut out, len - at, piece_bytes + WINDOW_BYTES).is_none()
            || out.len() < bytes
        {
            return Ok(false);
        }
        take(at, &out[..bytes])?;
        out.drain(..bytes);
    }
    Ok(packed.is_empty())
}

/// Appends to `out` until it has `enough` bytes, or `packed` is used up. Fails beyond `len` bytes.
fn unpack_some(packed: &mut &[u8], out: &mut Vec<u8>, len: usize, enough: usize) -> Option<()> {
    while let [control, rest @ ..] = *packed
        && out.len() < enough
    {
        let control = usize::from(*control);
        if control < 32 {
            let (run, rest) = rest.split_at_checked(control + 1)?;
            if out.len() + run.len() > len {
                return None;
            }
            out.extend_from_slice(run);
            *packed = rest;
        } else {
            let (more, rest) = if control >> 5 == 7 {
                let (more, rest) = rest.split_first()?;
                (usize::from(*more), rest)
            } else {
                (0, rest)
            };
            let (low, rest) = rest.split_first()?;
            let back = ((control & 0x1f) << 8 | usize::from(*low)) + 1;
            let from = out.len().checked_sub(back)?;
            let mut left = (control >> 5) + more + 2;

            // Check before copying: one excess byte would double the allocation.
            if out.len() + left > len {
                return None;
            }

            // The source may overlap the output, which repeats the pattern.
            while left > 0 {
                let there = left.min(out.len() - from);
                out.extend_from_within(from..from + there);
                left -= there;
            }
            *packed = rest;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_add_up_to_the_whole_also_across_far_references() {
        let mut packed = Vec::new();
        for n in 0..=255 {
            packed.push(31);
            packed.extend((0..32).map(|at| n ^ (at * 7)));
        }
        // Each repeats 264 bytes from 8,192 before.
        packed.extend([0xff, 0xff, 0xff].repeat(200));
        let len = WINDOW_BYTES + 200 * 264;

        let in_pieces = |len| {
            let mut joined = Vec::new();
            let is_valid = unpack_in_pieces::<()>(&packed, len, 2048, &mut |at, bytes| {
                assert_eq!(at, joined.len());
                joined.extend_from_slice(bytes);
                Ok(())
            });
            (is_valid == Ok(true)).then_some(joined)
        };
        assert_eq!(in_pieces(len).map(Some), Some(unpack(&packed, len)));
        assert_eq!([in_pieces(len - 1), in_pieces(len + 1)], [None, None]);
    }

    #[test]
    fn lzf_decodes_literals_and_back_references() {
        assert_eq!(unpack(&[0, b'a', 0xe0, 0, 0], 10), Some(b"a".repeat(10)));
        assert_eq!(unpack(&[1, b'a', b'b', 0x20, 1], 5), Some(b"ababa".to_vec()));
        assert_eq!(unpack(&[1, b'a', b'b', 0x20, 2], 5), None);
        assert_eq!(unpack(&[1, b'a'], 2), None);
        assert_eq!(unpack(&[0, b'a'], 2), None);
    }
}
