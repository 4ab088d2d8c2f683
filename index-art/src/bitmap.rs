//! A cursor's cache of the key bytes of a small node.

/// A bitmap of a small node's key bytes, so that iteration sorts them only once. Nodes are append-only, so
/// the bitmap is current while the count is unchanged.
#[derive(Debug, Clone, Copy)]
pub struct KeyBitmap {
    count: u16,
    bits: [u64; 4],
}

impl KeyBitmap {
    /// An empty cache.
    pub const NOTHING: Self = Self { count: 0, bits: [0; 4] };

    /// An empty bitmap, to be filled for a node with `count` key bytes.
    #[inline]
    pub const fn of(count: u16) -> Self {
        Self { count, ..Self::NOTHING }
    }

    /// The node's count when the bitmap was built.
    #[inline]
    pub const fn count(&self) -> u16 {
        self.count
    }

    /// Adds a key byte.
    #[inline]
    pub const fn add(&mut self, byte: u8) {
        self.bits[byte as usize / 64] |= 1 << (byte % 64);
    }

    /// The least byte from `first` on.
    #[inline]
    pub fn next(&self, first: u8) -> Option<u8> {
        let mut wanted = u64::MAX << (first % 64);
        for word in first / 64..4 {
            let bits = self.bits[word as usize] & wanted;
            if bits != 0 {
                return Some(word * 64 + bits.trailing_zeros() as u8);
            }
            wanted = u64::MAX;
        }
        None
    }

    /// The greatest byte up to `last`.
    #[inline]
    pub fn prev(&self, last: u8) -> Option<u8> {
        let mut wanted = u64::MAX >> (63 - last % 64);
        for word in (0..=last / 64).rev() {
            let bits = self.bits[word as usize] & wanted;
            if bits != 0 {
                return Some(word * 64 + 63 - bits.leading_zeros() as u8);
            }
            wanted = u64::MAX;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seen_bytes_are_in_order_both_ways() {
        for step in [1, 3, 7, 63, 64, 65, 255] {
            let mut bitmap = KeyBitmap::NOTHING;
            let there: alloc::vec::Vec<u8> = (0..=u8::MAX).step_by(step).skip(step / 3).collect();
            there.iter().for_each(|byte| bitmap.add(*byte));
            for byte in 0..=u8::MAX {
                assert_eq!(bitmap.next(byte), there.iter().copied().find(|b| *b >= byte));
                assert_eq!(bitmap.prev(byte), there.iter().rev().copied().find(|b| *b <= byte));
            }
        }
        assert_eq!((KeyBitmap::NOTHING.next(0), KeyBitmap::NOTHING.prev(255)), (None, None));
    }
}
