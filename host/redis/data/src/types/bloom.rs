//! Scalable Bloom filters. A full filter grows by adding a layer.
//!
//! ```text
//! element ""                     the description: `formats::bloom`
//! element layer u32, block u32   256 bytes of the layer; a block of zeros is not stored
//! ```
//! 1. An item sets bits scattered across a layer. Only the blocks with bits that change are written.
//! 2. Hashing and bit layout match RedisBloom, so dumps are compatible in both directions.

use std::collections::BTreeMap;

use nokv_core::formats::bloom::{Filter, Layer};

use super::hll::murmur;
use crate::fail::{Answer, Fail};
use crate::store::backend::Table;
use crate::store::keyspace::{Collection, Keyspace, part_of};

pub(crate) const BLOCK_BYTES: u64 = 256;
/// Maximum size of a layer in bytes.
pub(crate) const LAYER_BYTES_MAX: u64 = 1 << 40;
/// Maximum hash functions per layer: the number that the smallest positive error rate needs.
const HASHES_MAX: u32 = 1075;
/// Ratio of a layer's false positive rate to that of the previous layer.
const TIGHTER: f64 = 0.5;
/// RedisBloom's exact constant. A different precision would give different sizes.
#[expect(clippy::approx_constant, reason = "filters have to come out as the module makes them")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The default hash seed.
pub(crate) const SEED: u64 = 0xc6a4_a793_5bd1_e995;

pub(crate) const DAMAGED: Fail = Fail::of("ERR storage: a stored Bloom filter is damaged");
const BAD_DATA: Fail = Fail::of("ERR received bad data");
const TOO_LARGE: Fail = Fail::of("ERR could not create filter");
/// The error for adding to a full non-scaling filter.
pub const FULL: Fail = Fail::of("ERR non scaling filter is full");

/// Parameters of a new filter.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// Capacity of the first layer, in items.
    pub capacity: u64,
    /// The false positive rate, from 0 to 1.
    pub error: f64,
    /// The expansion factor between layers; 0 for a non-scaling filter.
    pub growth: u32,
}

fn layer(capacity: u64, error: f64) -> Answer<Layer> {
    let bits_per_item = -error.ln() / LN_2_SQUARED;
    let bits = ((capacity as f64 * bits_per_item) as u64).max(1);
    let bytes =
        bits.div_ceil(64).checked_mul(8).filter(|bytes| *bytes <= LAYER_BYTES_MAX).ok_or(TOO_LARGE)?;
    let hashes = (LN_2 * bits_per_item).ceil() as u32;
    Ok(Layer { bytes, bits: 8 * bytes, items: 0, error, bits_per_item, hashes, capacity, power: 0 })
}

/// Decodes and validates an untrusted filter description.
pub(crate) fn checked(description: &[u8]) -> Answer<Filter> {
    let filter = Filter::decode(description).map_err(|_| BAD_DATA)?;
    let is_sound = |layer: &Layer| {
        layer.bytes <= LAYER_BYTES_MAX && f64::from(layer.hashes) == (LN_2 * layer.bits_per_item).ceil()
    };
    if filter.options & Filter::HASHES_64 == 0 || !filter.layers.iter().all(is_sound) {
        return Err(BAD_DATA);
    }
    if filter.layers.iter().any(|layer| layer.hashes > HASHES_MAX) {
        return Err(Fail::text(format!(
            "ERR received bad data: a layer exceeds the limit of {HASHES_MAX} hashes"
        )));
    }
    Ok(filter)
}

/// A cached block.
struct Block {
    bytes: Vec<u8>,
    is_stored: bool,
    has_changed: bool,
}

/// A filter that a command works on.
pub struct Bloom<'k> {
    of: Collection<'k>,
    /// The filter's parameters and layers.
    pub filter: Filter,
    blocks: BTreeMap<(u32, u32), Block>,
}

impl<'k> Bloom<'k> {
    /// Opens the filter stored in a collection.
    ///
    /// # Errors
    /// A storage operation failed, or the filter is corrupt.
    pub fn open(keys: &mut Keyspace, of: Collection<'k>) -> Answer<Self> {
        let stored = keys.txn().get(Table::Elements, &of.element(b""))?.ok_or(DAMAGED)?;
        let filter = Filter::decode(&stored.value)?;
        Ok(Self { of, filter, blocks: BTreeMap::new() })
    }

    /// Creates an empty filter.
    ///
    /// # Errors
    /// The filter would be too large.
    pub fn new(of: Collection<'k>, wanted: Wanted) -> Answer<Self> {
        let is_fixed = wanted.growth == 0;
        let error = if is_fixed { wanted.error } else { wanted.error * TIGHTER };
        let options = Filter::HASHES_64 | Filter::EXACT_SIZE | if is_fixed { Filter::FIXED } else { 0 };
        let layers = vec![layer(wanted.capacity, error)?];
        let filter = Filter { items: 0, options, growth: wanted.growth, layers, seed: None };
        Ok(Self { of, filter, blocks: BTreeMap::new() })
    }

    /// Creates an empty filter from the description in a dump.
    ///
    /// # Errors
    /// The description is invalid or uses legacy 32-bit hashes.
    pub fn described(of: Collection<'k>, description: &[u8]) -> Answer<Self> {
        let filter = checked(description)?;
        Ok(Self { of, filter, blocks: BTreeMap::new() })
    }

    fn block(&mut self, keys: &mut Keyspace, at: (u32, u32)) -> Answer<&mut Block> {
        use std::collections::btree_map::Entry;
        match self.blocks.entry(at) {
            Entry::Occupied(block) => Ok(block.into_mut()),
            Entry::Vacant(place) => {
                // Charge the block twice: for this cache and for its pending write. One item touches up to a
                // thousand blocks.
                keys.budget().work(2 * BLOCK_BYTES as usize)?;
                let stored = keys.txn().get(Table::Elements, &self.of.element(&name(at)))?;
                let is_stored = stored.is_some();
                let bytes =
                    stored.map_or_else(|| vec![0; BLOCK_BYTES as usize], |stored| stored.value.into_vec());
                if bytes.len() as u64 != BLOCK_BYTES {
                    return Err(DAMAGED);
                }
                Ok(place.insert(Block { bytes, is_stored, has_changed: false }))
            }
        }
    }

    /// The bits that an item with hashes `(a, b)` sets in layer `at`, each as block, byte offset and bit
    /// mask.
    fn places(&self, at: usize, (a, b): (u64, u64)) -> impl Iterator<Item = ((u32, u32), usize, u8)> + use<> {
        let layer = self.filter.layers[at];
        let bits = if layer.power == 0 { layer.bits } else { 1 << layer.power };
        (0..u64::from(layer.hashes)).map(move |n| {
            let bit = a.wrapping_add(n.wrapping_mul(b)) % bits;
            let byte = bit / 8;
            ((at as u32, (byte / BLOCK_BYTES) as u32), (byte % BLOCK_BYTES) as usize, 1 << (bit % 8))
        })
    }

    fn hashes(&self, item: &[u8]) -> (u64, u64) {
        let a = murmur(item, self.filter.seed.unwrap_or(SEED));
        (a, murmur(item, a))
    }

    /// Returns whether the filter may contain `item`.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn has(&mut self, keys: &mut Keyspace, item: &[u8]) -> Answer<bool> {
        let hashes = self.hashes(item);
        // Most items are in the newest layer, the largest one.
        for at in (0..self.filter.layers.len()).rev() {
            let mut has_all = true;
            for (block, byte, mask) in self.places(at, hashes) {
                if self.block(keys, block)?.bytes[byte] & mask == 0 {
                    has_all = false;
                    break;
                }
            }
            if has_all {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds an item. Returns false if it may already be present.
    ///
    /// # Errors
    /// A storage error, or [`FULL`].
    pub fn add(&mut self, keys: &mut Keyspace, item: &[u8]) -> Answer<bool> {
        if self.has(keys, item)? {
            return Ok(false);
        }
        let last = *self.filter.layers.last().ok_or(DAMAGED)?;
        if last.items >= last.capacity {
            if self.filter.options & Filter::FIXED != 0 {
                return Err(FULL);
            }
            let capacity = last.capacity.checked_mul(u64::from(self.filter.growth)).filter(|n| *n > 0);
            self.filter.layers.push(layer(capacity.ok_or(TOO_LARGE)?, last.error * TIGHTER)?);
        }
        let at = self.filter.layers.len() - 1;
        for (block, byte, mask) in self.places(at, self.hashes(item)) {
            let block = self.block(keys, block)?;
            block.has_changed |= block.bytes[byte] & mask == 0;
            block.bytes[byte] |= mask;
        }
        self.filter.layers[at].items += 1;
        self.filter.items += 1;
        Ok(true)
    }

    /// Writes the description and the modified blocks.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn save(mut self, keys: &mut Keyspace) -> Answer<()> {
        let description = self.filter.to_bytes();
        let is_new = !self.of.exists;
        write(keys, &mut self.of, b"", description, !is_new);
        for (at, block) in std::mem::take(&mut self.blocks) {
            if block.has_changed {
                write(keys, &mut self.of, &name(at), block.bytes, block.is_stored);
            }
        }
        keys.save(&self.of)
    }

    /// Maps an offset in the concatenated layers to a layer and an offset within it.
    fn layer_at(&self, mut place: u64) -> Option<(usize, u64)> {
        for (at, layer) in self.filter.layers.iter().enumerate() {
            if place < layer.bytes {
                return Some((at, place));
            }
            place -= layer.bytes;
        }
        None
    }

    /// Reads up to `most` bytes of one layer, starting at dump offset `place`. Empty past the last layer.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn dump(&self, keys: &mut Keyspace, place: u64, most: u64) -> Answer<Vec<u8>> {
        let Some((layer, from)) = self.layer_at(place) else { return Ok(Vec::new()) };
        let to = from.saturating_add(most).min(self.filter.layers[layer].bytes);
        let mut out = vec![0; (to - from) as usize];
        let key = |byte: u64| self.of.element(&name((layer as u32, (byte / BLOCK_BYTES) as u32)));
        let mut cursor =
            keys.txn().scan(Table::Elements, &key(from), Some(&key(to + BLOCK_BYTES - 1)), false)?;
        while cursor.advance()? {
            let number = part_of(cursor.key()).last_chunk::<4>().ok_or(DAMAGED)?;
            let start = u64::from(u32::from_be_bytes(*number)) * BLOCK_BYTES;
            let bytes = cursor.entry()?.value;
            for (at, byte) in (start..).zip(bytes.iter()) {
                if (from..to).contains(&at) {
                    out[(at - from) as usize] = *byte;
                }
            }
        }
        Ok(out)
    }

    /// Loads a chunk of a dump at offset `place`.
    ///
    /// # Errors
    /// A storage operation failed, or the chunk does not lie within a layer.
    pub fn load(&mut self, keys: &mut Keyspace, place: u64, bytes: &[u8]) -> Answer<()> {
        let no_link = Fail::of("ERR invalid offset - no link found");
        let (layer, from) = self.layer_at(place).ok_or(no_link)?;
        if bytes.len() as u64 > self.filter.layers[layer].bytes - from {
            return Err(Fail::of("ERR invalid chunk - Too big for current filter"));
        }
        let mut rest = bytes;
        let mut at = from;
        while !rest.is_empty() {
            let start = (at % BLOCK_BYTES) as usize;
            let (now, later) = rest.split_at(rest.len().min(BLOCK_BYTES as usize - start));
            let block = self.block(keys, (layer as u32, (at / BLOCK_BYTES) as u32))?;
            let part = &mut block.bytes[start..start + now.len()];
            block.has_changed |= part != now;
            part.copy_from_slice(now);
            at += now.len() as u64;
            rest = later;
        }
        Ok(())
    }
}

/// The name of the element that holds a block.
pub(crate) fn name((layer, block): (u32, u32)) -> [u8; 8] {
    (u64::from(layer) << 32 | u64::from(block)).to_be_bytes()
}

/// Writes one element of a filter, and counts it in the head unless it already exists (`stands`).
fn write(keys: &mut Keyspace, of: &mut Collection<'_>, part: &[u8], value: Vec<u8>, stands: bool) {
    if !stands {
        of.head.count += 1;
        of.note_length(value.len());
    }
    keys.put_entry(Table::Elements, &of.element(part), value, stands);
}
