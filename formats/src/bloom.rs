//! The description of a Redis Bloom filter, stored in the element with the empty name. It is also the first
//! chunk of `BF.SCANDUMP`, as in RedisBloom.
//!
//! ```text
//! filter := items u64, layers u32, options u32, growth u32, layers x layer, [seed u64]       little-endian
//! layer  := bytes u64, bits u64, items u64, error f64, bits_per_item f64, hashes u32, capacity u64, power u8
//! ```
//! `options` has bit 2 for hashes of 64 bits, bit 3 for a non-scaling filter, bit 31 if there is a seed, and
//! bits 0 and 1 for how the size was chosen. With a `power` other than 0, a layer has `2^power` usable bits.

use alloc::vec::Vec;

use crate::bytes::{Malformed, Reader};

const WHAT: &str = "description of a Bloom filter";
/// Bytes of a layer's description.
const LAYER_BYTES: usize = 53;

/// A fixed-size sub-filter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Layer {
    /// Its size.
    pub bytes: u64,
    /// Its size in bits.
    pub bits: u64,
    /// Items that were added to it.
    pub items: u64,
    /// The target false positive rate at full capacity.
    pub error: f64,
    /// Bits for each item.
    pub bits_per_item: f64,
    /// Bits that an item sets.
    pub hashes: u32,
    /// Items that it has room for.
    pub capacity: u64,
    /// If non-zero, only `2^power` bits are used.
    pub power: u8,
}

/// A filter.
#[derive(Debug, Clone, PartialEq)]
pub struct Filter {
    /// Items that were added.
    pub items: u64,
    /// Bits of [`Filter::HASHES_64`] and [`Filter::FIXED`], and others.
    pub options: u32,
    /// How many times larger the next layer is than the last one.
    pub growth: u32,
    /// The layers, the newest last.
    pub layers: Vec<Layer>,
    /// The seed of its hashes, if it is not the default.
    pub seed: Option<u64>,
}

impl Filter {
    /// The size of a layer was not rounded up to a power of two.
    pub const EXACT_SIZE: u32 = 1;
    /// Hashes have 64 bits.
    pub const HASHES_64: u32 = 1 << 2;
    /// The filter is non-scaling.
    pub const FIXED: u32 = 1 << 3;
    const ALL: u32 = 15;
    const HAS_SEED: u32 = 1 << 31;

    /// The stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(28 + LAYER_BYTES * self.layers.len());
        out.extend_from_slice(&self.items.to_le_bytes());
        out.extend_from_slice(&(self.layers.len() as u32).to_le_bytes());
        let seed = if self.seed.is_some() { Self::HAS_SEED } else { 0 };
        out.extend_from_slice(&(self.options | seed).to_le_bytes());
        out.extend_from_slice(&self.growth.to_le_bytes());
        for layer in &self.layers {
            for number in [layer.bytes, layer.bits, layer.items] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            out.extend_from_slice(&layer.error.to_le_bytes());
            out.extend_from_slice(&layer.bits_per_item.to_le_bytes());
            out.extend_from_slice(&layer.hashes.to_le_bytes());
            out.extend_from_slice(&layer.capacity.to_le_bytes());
            out.push(layer.power);
        }
        if let Some(seed) = self.seed {
            out.extend_from_slice(&seed.to_le_bytes());
        }
        out
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for a wrong length, no layer, an unknown option, or numbers that contradict each other.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let wrong = || Malformed::new(0, WHAT);
        let mut reader = Reader::new(bytes);
        let items = reader.u64(WHAT)?;
        let count = reader.u32(WHAT)? as usize;
        let options = reader.u32(WHAT)?;
        let growth = reader.u32(WHAT)?;

        let has_seed = options & Self::HAS_SEED != 0;
        let options = options & !Self::HAS_SEED;
        let rest = reader.remaining() - if has_seed { 8.min(reader.remaining()) } else { 0 };
        if count == 0 || count.checked_mul(LAYER_BYTES) != Some(rest) || options & !Self::ALL != 0 {
            return Err(wrong());
        }

        let mut layers = Vec::with_capacity(count);
        for _ in 0..count {
            let layer = Layer {
                bytes: reader.u64(WHAT)?,
                bits: reader.u64(WHAT)?,
                items: reader.u64(WHAT)?,
                error: f64::from_bits(reader.u64(WHAT)?),
                bits_per_item: f64::from_bits(reader.u64(WHAT)?),
                hashes: reader.u32(WHAT)?,
                capacity: reader.u64(WHAT)?,
                power: reader.array::<1>(WHAT)?[0],
            };

            let is_sized = layer.bits != 0 && layer.bytes.checked_mul(8) == Some(layer.bits);
            let has_power = layer.power == 0 || (layer.power < 64 && layer.bits >= 1 << layer.power);
            let is_sound = is_sized && has_power && layer.hashes != 0;
            if !is_sound || layer.error.is_nan() || layer.error <= 0.0 || layer.error >= 1.0 {
                return Err(wrong());
            }
            layers.push(layer);
        }

        let seed = if has_seed { Some(reader.u64(WHAT)?) } else { None };
        reader.finish(WHAT)?;

        let sum = layers.iter().try_fold(0u64, |sum, layer| sum.checked_add(layer.items));
        if sum != Some(items) {
            return Err(wrong());
        }
        Ok(Self { items, options, growth, layers, seed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    fn filter(seed: Option<u64>) -> Filter {
        let layer = |items| Layer {
            bytes: 8,
            bits: 64,
            items,
            error: 0.5,
            bits_per_item: 2.0,
            hashes: 1,
            capacity: 3,
            power: 6,
        };
        Filter { items: 5, options: 5, growth: 2, layers: vec![layer(3), layer(2)], seed }
    }

    #[test]
    fn a_filter_matches_the_golden_bytes() {
        let mut one = filter(Some(7));
        one.layers.pop();
        one.items = 3;
        let golden: &[&[u8]] = &[
            &[3, 0, 0, 0, 0, 0, 0, 0],       // items
            &[1, 0, 0, 0],                   // layers
            &[5, 0, 0, 0x80],                // options, with a seed
            &[2, 0, 0, 0],                   // growth
            &[8, 0, 0, 0, 0, 0, 0, 0],       // bytes
            &[64, 0, 0, 0, 0, 0, 0, 0],      // bits
            &[3, 0, 0, 0, 0, 0, 0, 0],       // items
            &[0, 0, 0, 0, 0, 0, 0xe0, 0x3f], // error 0.5
            &[0, 0, 0, 0, 0, 0, 0, 0x40],    // bits for each item, 2.0
            &[1, 0, 0, 0],                   // hashes
            &[3, 0, 0, 0, 0, 0, 0, 0],       // capacity
            &[6],                            // power
            &[7, 0, 0, 0, 0, 0, 0, 0],       // seed
        ];
        assert_eq!(one.to_bytes(), golden.concat());
    }

    #[test]
    fn a_filter_round_trips_and_inconsistent_fields_are_rejected() {
        for seed in [None, Some(9)] {
            assert_eq!(Filter::decode(&filter(seed).to_bytes()), Ok(filter(seed)));
        }
        let with = |change: fn(&mut Filter)| {
            let mut filter = filter(None);
            change(&mut filter);
            Filter::decode(&filter.to_bytes()).is_err()
        };
        assert!(with(|filter| filter.items = 6));
        assert!(with(|filter| filter.options = 16));
        assert!(with(|filter| filter.layers.clear()));
        assert!(with(|filter| filter.layers[0].bits = 65));
        assert!(with(|filter| filter.layers[0].power = 7));
        assert!(with(|filter| filter.layers[0].error = f64::NAN));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>, at in 0..134usize, byte: u8) {
            let _ = Filter::decode(&bytes);
            let mut damaged = filter(Some(1)).to_bytes();
            damaged[at] = byte;
            let _ = Filter::decode(&damaged);
        }
    }
}
