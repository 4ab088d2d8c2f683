//! HyperLogLog cardinality estimators, stored as strings in Redis's format.
//!
//! ```text
//! hll    := "HYLL", encoding u8 (0 dense, 1 sparse), zero u24, cardinality u64, registers
//! dense  := 16384 x 6 bits, the lowest bits of a byte first
//! sparse := runs of registers, see `sparse.rs`
//! ```
//! 1. Bit 63 of the little-endian `cardinality` says that it is out of date.
//! 2. The strings are untrusted, since clients can write them. Invalid data yields [`DAMAGED`] or [`NO_HLL`].
//! 3. The same elements in the same order produce the same bytes as in Redis.

mod estimate;
mod hash;
mod in_place;
mod selftest;
mod sparse;

pub use estimate::estimate;
pub use hash::murmur;
pub(crate) use in_place::DenseHeader;
pub use selftest::selftest;

use crate::fail::{Answer, Fail};

/// The number of registers: 14 bits of an element's hash choose one.
pub const REGISTERS: usize = 1 << 14;
/// Bytes before the registers.
const HEADER_BYTES: usize = 16;
/// Bytes of a dense string.
pub(crate) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const ENCODING_AT: usize = 4;
/// The offset of the byte whose `STALE` bit marks the cached cardinality as out of date.
const STALE_AT: usize = 15;
const STALE: u8 = 0x80;

/// The error for corrupt registers.
pub const DAMAGED: Fail = Fail::of("INVALIDOBJ Corrupted HLL object detected");
/// The error for a string that is not a HyperLogLog.
pub const NO_HLL: Fail = Fail::of("WRONGTYPE Key is not a valid HyperLogLog string value.");

/// Unpacked registers, one byte each, for merging and estimation.
pub type Registers = [u8; REGISTERS];

/// A HyperLogLog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hll(Vec<u8>);

impl Hll {
    /// Creates an empty HyperLogLog.
    pub fn new() -> Self {
        let mut bytes = b"HYLL\x01".to_vec();
        bytes.resize(HEADER_BYTES, 0);
        sparse::push_zeros(&mut bytes, REGISTERS);
        Self(bytes)
    }

    /// Wraps a string after validating its header.
    ///
    /// # Errors
    /// [`NO_HLL`].
    pub fn from_bytes(bytes: Vec<u8>) -> Answer<Self> {
        let is_one = bytes.len() >= HEADER_BYTES
            && bytes.starts_with(b"HYLL")
            && match bytes[ENCODING_AT] {
                DENSE => bytes.len() == DENSE_BYTES,
                SPARSE => true,
                _ => false,
            };
        if is_one { Ok(Self(bytes)) } else { Err(NO_HLL) }
    }

    /// The string.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Returns whether the encoding is sparse.
    pub fn is_sparse(&self) -> bool {
        self.0[ENCODING_AT] == SPARSE
    }

    fn registers(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Adds an element; false if that changes nothing. A sparse string that would be longer than `sparse_max`
    /// bytes becomes a dense one.
    ///
    /// # Errors
    /// [`DAMAGED`].
    pub fn add(&mut self, element: &[u8], sparse_max: usize) -> Answer<bool> {
        let (register, value) = hash::register_and_rank(element);
        self.raise(register, value, sparse_max)
    }

    /// Gives a register at least this value.
    fn raise(&mut self, register: usize, value: u8, sparse_max: usize) -> Answer<bool> {
        if self.is_sparse() {
            match sparse::raise(&mut self.0, HEADER_BYTES, register, value, sparse_max)? {
                sparse::Raised::Same => return Ok(false),
                sparse::Raised::Changed => {
                    self.set_stale();
                    return Ok(true);
                }
                sparse::Raised::NoRoom => drop(self.make_dense()?),
            }
        }
        let is_higher = value > dense_get(self.registers(), register);
        if is_higher {
            dense_set(&mut self.0[HEADER_BYTES..], register, value);
        }
        Ok(is_higher)
    }

    /// Converts to the dense encoding. Returns false if it was already dense.
    ///
    /// # Errors
    /// [`DAMAGED`].
    pub fn make_dense(&mut self) -> Answer<bool> {
        if !self.is_sparse() {
            return Ok(false);
        }
        let mut dense = self.0[..HEADER_BYTES].to_vec();
        dense[ENCODING_AT] = DENSE;
        dense.resize(DENSE_BYTES, 0);
        for run in sparse::checked(self.registers())? {
            if run.value != 0 {
                for at in run.registers() {
                    dense_set(&mut dense[HEADER_BYTES..], at, run.value);
                }
            }
        }
        self.0 = dense;
        Ok(true)
    }

    /// Merges the registers into `all`, keeping the maximum of each.
    ///
    /// # Errors
    /// [`DAMAGED`].
    pub fn merge_into(&self, all: &mut Registers) -> Answer<()> {
        if self.is_sparse() {
            for run in sparse::checked(self.registers())?.into_iter().filter(|run| run.value != 0) {
                all[run.registers()].iter_mut().for_each(|to| *to = run.value.max(*to));
            }
        } else {
            // Eight registers are six bytes. In two passes, the compiler can use vector instructions.
            let mut own = [0; REGISTERS];
            for (&[a, b, c, d, e, f], to) in self.registers().as_chunks().0.iter().zip(own.as_chunks_mut().0)
            {
                *to = spread(u64::from_le_bytes([a, b, c, d, e, f, 0, 0])).to_le_bytes();
            }
            for (to, value) in all.iter_mut().zip(own) {
                *to = value.max(*to);
            }
        }
        Ok(())
    }

    /// Raises each register to at least its value in `all`.
    ///
    /// # Errors
    /// [`DAMAGED`].
    pub fn take_over(&mut self, all: &Registers, sparse_max: usize) -> Answer<()> {
        for (at, value) in all.iter().enumerate().filter(|(_, value)| **value != 0) {
            if !self.is_sparse() {
                break;
            }
            self.raise(at, *value, sparse_max)?;
        }

        // Dense registers are packed four at a time.
        if !self.is_sparse() {
            let mut raised = *all;
            self.merge_into(&mut raised)?;
            let (threes, _) = self.0[HEADER_BYTES..].as_chunks_mut::<3>();
            for (to, [a, b, c, d]) in threes.iter_mut().zip(raised.as_chunks::<4>().0) {
                *to = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
            }
        }
        self.set_stale();
        Ok(())
    }

    /// Invalidates the cached cardinality.
    pub fn set_stale(&mut self) {
        self.0[STALE_AT] |= STALE;
    }

    /// The stored cardinality, if it is up to date.
    pub fn stored_count(&self) -> Option<u64> {
        stored_count(&self.0)
    }

    /// Estimates the cardinality, and stores it.
    ///
    /// # Errors
    /// [`DAMAGED`].
    pub fn count(&mut self) -> Answer<u64> {
        let mut all = [0; REGISTERS];
        self.merge_into(&mut all)?;
        let count = estimate(&all);
        self.0[8..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        Ok(count)
    }

    /// Formats the sparse encoding for `PFDEBUG DECODE`.
    ///
    /// # Errors
    /// [`DAMAGED`], or the encoding is dense.
    pub fn shown(&self) -> Answer<String> {
        if !self.is_sparse() {
            return Err(Fail::of("ERR HLL encoding is not sparse"));
        }
        Ok(sparse::shown(&sparse::checked(self.registers())?))
    }
}

impl Default for Hll {
    fn default() -> Self {
        Self::new()
    }
}

fn stored_count(header: &[u8]) -> Option<u64> {
    let count = header[8..HEADER_BYTES].try_into().map(u64::from_le_bytes).ok()?;
    (header[STALE_AT] & STALE == 0).then_some(count)
}

/// Moves each of the eight lowest groups of six bits into a byte of its own.
const fn spread(bits: u64) -> u64 {
    let fours = (bits & 0xff_ffff) | (bits & 0xffff_ff00_0000) << 8;
    let twos = (fours & 0x0000_0fff_0000_0fff) | (fours & 0x00ff_f000_00ff_f000) << 4;
    (twos & 0x003f_003f_003f_003f) | (twos & 0x0fc0_0fc0_0fc0_0fc0) << 2
}

/// Where the bits of a register begin: byte and bit.
const fn dense_offset(register: usize) -> (usize, usize) {
    (register * 6 / 8, register * 6 % 8)
}

fn dense_get(registers: &[u8], at: usize) -> u8 {
    let (byte, bit) = dense_offset(at);
    let high = registers.get(byte + 1).copied().unwrap_or(0);
    (u16::from_le_bytes([registers[byte], high]) >> bit) as u8 & 63
}

fn dense_set(registers: &mut [u8], at: usize, value: u8) {
    let (byte, bit) = dense_offset(at);
    let mask = (63u16 << bit).to_le_bytes();
    let value = (u16::from(value) << bit).to_le_bytes();
    registers[byte] = registers[byte] & !mask[0] | value[0];
    if let Some(next) = registers.get_mut(byte + 1) {
        *next = *next & !mask[1] | value[1];
    }
}

#[cfg(test)]
mod tests;
