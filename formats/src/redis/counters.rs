//! The counters of a key space, which `DBSIZE`, `INFO` and `maxmemory` use.
//!
//! ```text
//! name   := '#', number u8          in `redis.system`; rows 0 to 15 hold the totals of that space
//! row    := form u8 = 2, writes varint, totals
//! totals := keys, bytes, expiring, expiry_sum low, expiry_sum high, volatile_hashes      varints; trailing zeros are omitted
//! ```
//! Form 1 has the same fields, but larger sizes of collections. A row keeps it until the keys are counted again.
//!
//! The names sort before all other system entries, so no scan of those steps over their many versions.

use alloc::vec::Vec;
use core::ops::{AddAssign, SubAssign};

use crate::bytes::{Malformed, Reader};
use crate::varint;
use crate::versions::REDIS_COUNTERS;

/// Accounted overhead per key.
pub const ENTRY_BYTES: u64 = 32;
/// The first byte of a row's name.
pub const PREFIX: u8 = b'#';

/// Sums over the keys of a space, or a change of those sums. The arithmetic wraps, because stored values are
/// input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of keys.
    pub keys: i64,
    /// The logical size, which `maxmemory` limits.
    pub bytes: i64,
    /// The number of keys with an expiry.
    pub expiring: i64,
    /// The sum of their expiry times, in milliseconds.
    pub expiry_sum: i128,
    /// The number of hashes that have a field with an expiry.
    pub volatile_hashes: i64,
}

impl Totals {
    /// No keys.
    pub const ZERO: Self = Self { keys: 0, bytes: 0, expiring: 0, expiry_sum: 0, volatile_hashes: 0 };

    /// The contribution of one key that expires at `unix_ms` to the totals.
    pub const fn of_expiry(unix_ms: u64) -> Self {
        Self { expiring: 1, expiry_sum: unix_ms as i128, ..Self::ZERO }
    }

    /// Returns whether some set of keys could have these totals.
    pub const fn are_plausible(&self) -> bool {
        self.bytes >= 0 && self.volatile_hashes >= 0 && 0 <= self.expiring && self.expiring <= self.keys
    }

    /// The mean time that the expiring keys have left.
    pub fn mean_ttl_ms(&self, now_ms: u64) -> u64 {
        let mean = self.expiry_sum / i128::from(self.expiring.max(1));
        u64::try_from(mean).unwrap_or(0).saturating_sub(now_ms)
    }

    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let low = self.expiry_sum as i64;
        let high = (self.expiry_sum >> 64) as i64;
        let fields = [self.keys, self.bytes, self.expiring, low, high, self.volatile_hashes];
        let used = fields.iter().rposition(|field| *field != 0).map_or(0, |last| last + 1);
        for field in fields.iter().take(used) {
            varint::encode(field.cast_unsigned(), out);
        }
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for a truncated number or further bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let mut fields = [0; 6];
        for field in &mut fields {
            if !reader.is_empty() {
                *field = reader.varint("counters of keys")?.cast_signed();
            }
        }
        reader.finish("counters of keys")?;
        let [keys, bytes, expiring, low, high, volatile_hashes] = fields;
        let expiry_sum = i128::from(high) << 64 | i128::from(low.cast_unsigned());
        Ok(Self { keys, bytes, expiring, expiry_sum, volatile_hashes })
    }
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.wrapping_add(other.keys);
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.expiring = self.expiring.wrapping_add(other.expiring);
        self.expiry_sum = self.expiry_sum.wrapping_add(other.expiry_sum);
        self.volatile_hashes = self.volatile_hashes.wrapping_add(other.volatile_hashes);
    }
}

impl SubAssign for Totals {
    fn sub_assign(&mut self, other: Self) {
        self.keys = self.keys.wrapping_sub(other.keys);
        self.bytes = self.bytes.wrapping_sub(other.bytes);
        self.expiring = self.expiring.wrapping_sub(other.expiring);
        self.expiry_sum = self.expiry_sum.wrapping_sub(other.expiry_sum);
        self.volatile_hashes = self.volatile_hashes.wrapping_sub(other.volatile_hashes);
    }
}

/// A counter row of an embedded database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Row {
    /// The number of the database's writes that this row accounts for.
    pub writes: u64,
    /// The totals of its space.
    pub totals: Totals,
    /// Whether it has form 1.
    pub has_former_sizes: bool,
}

impl Row {
    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(if self.has_former_sizes { 1 } else { REDIS_COUNTERS });
        varint::encode(self.writes, out);
        self.totals.encode(out);
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for another form or a wrong length.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let form = reader.u8("counter row")?;
        if !(1..=REDIS_COUNTERS).contains(&form) {
            return Err(Malformed::new(0, "form of a counter row"));
        }
        let writes = reader.varint("counter row")?;
        let totals = Totals::decode(reader.take(reader.remaining(), "counter row")?)?;
        Ok(Self { writes, totals, has_former_sizes: form == 1 && totals != Totals::ZERO })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_row_reads_back(writes: u64, fields: [Option<i64>; 4], expiry_sum: i128) {
            let [keys, bytes, expiring, volatile_hashes] = fields.map(Option::unwrap_or_default);
            let totals = Totals { keys, bytes, expiring, expiry_sum, volatile_hashes };
            let row = Row { writes, totals, has_former_sizes: keys % 2 == 1 };
            let mut stored = Vec::new();
            row.encode(&mut stored);
            prop_assert_eq!(Row::decode(&stored), Ok(row));
        }
    }

    #[test]
    fn a_row_matches_the_golden_bytes() {
        let mut stored = Vec::new();
        Row { writes: 300, totals: Totals { keys: 2, bytes: 70, ..Totals::of_expiry(9) }, ..Row::default() }
            .encode(&mut stored);
        let golden: &[&[u8]] = &[
            &[2],       // form
            &[0xac, 2], // writes
            &[2, 70],   // keys, bytes
            &[1, 9],    // expiring, expiry_sum low
        ];
        assert_eq!(stored, golden.concat());
    }
}
