//! Bloom filters in RedisBloom's RDB encoding. Stored filters use the module's hashes and bit positions, so
//! the bits are copied unchanged.
//!
//! ```text
//! filter := items, layers, options, growth (from version 4), layers x layer
//! layer  := capacity, error f64, hashes, bits_per_item f64, bits, power, string: the bits, items
//! ```
//! The names are those of `formats::bloom`. Only one block of a layer is held here at a time.

use nokv_core::formats::bloom::{Filter, Layer};

use super::{BLOOM, DOUBLE, END, Fields, STRING, Sink, Taker, UNSIGNED, refused, write_lengths};
use crate::fail::{Answer, Fail};
use crate::rdb::value::{DAMAGED, Element};
use crate::store::backend::Cursor;
use crate::store::keyspace::part_of;
use crate::types::bloom::{self, BLOCK_BYTES, LAYER_BYTES_MAX, SEED, name};

const VERSION: u64 = 4;
/// The expansion factor assumed before encoding version 4, which added the field.
const OLD_GROWTH: u32 = 2;
const ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

pub(super) fn read(fields: &mut Fields<'_>, version: u64, take: Taker<'_>) -> Answer<()> {
    let items: u64 = fields.integer()?;
    let count: u32 = fields.integer()?;
    let options: u32 = fields.integer()?;
    let growth = if version < VERSION { OLD_GROWTH } else { fields.integer()? };
    if options & Filter::HASHES_64 == 0 {
        return Err(refused("a Bloom filter has the 32-bit hashes of RedisBloom 1"));
    }

    let mut layers = Vec::new();
    for at in 0..count {
        // The initializers run in source order, which must match the serialized order.
        layers.push(Layer {
            capacity: fields.integer()?,
            error: fields.double()?,
            hashes: fields.integer()?,
            bits_per_item: fields.double()?,
            bits: fields.integer()?,
            power: fields.integer()?,
            bytes: read_bits(fields, at, take)?,
            items: fields.integer()?,
        });
    }

    let description = Filter { items, options, growth, layers, seed: None }.to_bytes();
    bloom::checked(&description).map_err(|_| refused("the description of a Bloom filter is not valid"))?;
    take(Element::Pair(b"", &description))
}

/// Emits the non-zero blocks of a layer, and returns the layer's size in bytes.
fn read_bits(fields: &mut Fields<'_>, layer: u32, take: Taker<'_>) -> Answer<u64> {
    let mut block = ZEROS;
    let mut bytes = 0_u64;
    let mut flush = |block: &mut [u8; ZEROS.len()], end: u64| {
        if end > LAYER_BYTES_MAX {
            return Err(DAMAGED);
        }
        let block = std::mem::replace(block, ZEROS);
        let name = name((layer, ((end - 1) / BLOCK_BYTES) as u32));
        if block == ZEROS { Ok(()) } else { take(Element::Pair(&name, &block)) }
    };

    fields.pieces(&mut |mut piece| {
        while !piece.is_empty() {
            let start = (bytes % BLOCK_BYTES) as usize;
            let (now, later) = piece.split_at(piece.len().min(ZEROS.len() - start));
            block[start..start + now.len()].copy_from_slice(now);
            bytes += now.len() as u64;
            piece = later;
            if bytes.is_multiple_of(BLOCK_BYTES) {
                flush(&mut block, bytes)?;
            }
        }
        Ok(())
    })?;

    if !bytes.is_multiple_of(BLOCK_BYTES) {
        flush(&mut block, bytes)?;
    }
    Ok(bytes)
}

/// Writes the filter of `key`, from a new cursor over all of its elements.
///
/// # Errors
/// A storage operation or `out` failed, or the filter is corrupt or has a custom seed, which RDB cannot hold.
pub fn write_bloom(key: &[u8], elements: &mut dyn Cursor, out: Sink<'_>) -> Answer<()> {
    if !elements.advance()? || !part_of(elements.key()).is_empty() {
        return Err(bloom::DAMAGED);
    }
    let filter = Filter::decode(&elements.entry()?.value)?;
    if filter.seed.is_some_and(|seed| seed != SEED) {
        let key = key.escape_ascii();
        return Err(Fail::text(format!(
            "ERR the Bloom filter {key} has a custom seed, which a dump cannot hold"
        )));
    }

    write_lengths(&[BLOOM | VERSION], out)?;
    for number in [filter.items, filter.layers.len() as u64, filter.options.into(), filter.growth.into()] {
        write_lengths(&[UNSIGNED, number], out)?;
    }

    let mut has_block = elements.advance()?;
    for (at, layer) in (0..).zip(&filter.layers) {
        for (number, double) in [(layer.capacity, layer.error), (layer.hashes.into(), layer.bits_per_item)] {
            write_lengths(&[UNSIGNED, number, DOUBLE], out)?;
            out(&double.to_le_bytes())?;
        }
        write_lengths(&[UNSIGNED, layer.bits, UNSIGNED, layer.power.into(), STRING, layer.bytes], out)?;

        // A block of zeros is not stored, but the dump needs all bits.
        for block in 0..layer.bytes.div_ceil(BLOCK_BYTES) {
            let len = (layer.bytes - block * BLOCK_BYTES).min(BLOCK_BYTES) as usize;
            if has_block && part_of(elements.key()) == name((at, block as u32)) {
                out(elements.entry()?.value.get(..len).ok_or(bloom::DAMAGED)?)?;
                has_block = elements.advance()?;
            } else {
                out(&ZEROS[..len])?;
            }
        }
        write_lengths(&[UNSIGNED, layer.items], out)?;
    }

    if has_block { Err(bloom::DAMAGED) } else { write_lengths(&[END], out) }
}
