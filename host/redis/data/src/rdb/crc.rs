//! The checksum of RDB files and `DUMP` payloads: CRC-64/REDIS (Jones polynomial, reflected, initial value
//! 0).

use crc::{CRC_64_REDIS, Crc, Table};

/// The CRC implementation. It uses slicing-by-16, with 32 KiB of tables.
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Returns the CRC of `bytes`.
pub fn crc64(bytes: &[u8]) -> u64 {
    CRC.checksum(bytes)
}

/// Extends `before`, the CRC of the preceding data, with `bytes`.
pub fn crc64_on(before: u64, bytes: &[u8]) -> u64 {
    // The `crc` crate reflects the initial value, but `before` is already reflected.
    let mut digest = CRC.digest_with_initial(before.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_check_value_of_the_polynomial() {
        assert_eq!(super::crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn a_checksum_continues_at_any_offset() {
        let bytes: Vec<u8> = (1..=100).collect();
        for at in 0..=bytes.len() {
            let (first, rest) = bytes.split_at(at);
            assert_eq!(super::crc64_on(super::crc64(first), rest), super::crc64(&bytes), "{at}");
        }
    }
}
