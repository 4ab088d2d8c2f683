//! Hashes with field expiry in a file, a field or a packed block at a time.

use std::io::Read;

use nokv_redis_data::rdb::TYPE_HASH_VALKEY;
use nokv_redis_data::rdb::hash_expiry::{has_base, is_packed, piece};

use super::{FileReader, Limit, Outcome, Taker};

impl<R: Read> FileReader<R> {
    /// Reads a hash with field expiry, of the RDB type `of`, and passes its elements to `take`.
    pub(super) fn expiring_hash(&mut self, of: u8, take: Taker<'_>) -> Outcome<()> {
        let base = if has_base(of) { u64::from_le_bytes(self.array()?) } else { 0 };
        let count = if is_packed(of) { 1 } else { self.length()? };
        for _ in 0..count {
            let at = self.begin_piece();
            if is_packed(of) {
                self.copy_string()?;
            } else if of == TYPE_HASH_VALKEY {
                self.copy_limited(Limit::NAME)?;
                self.copy_string()?;
                self.copy(8)?;
            } else {
                self.copy_length()?;
                self.copy_limited(Limit::NAME)?;
                self.copy_string()?;
            }
            self.decode_element(at, take, |reader, mut take| piece(reader, of, base, &mut take))?;
        }
        self.begin_piece();
        Ok(())
    }
}
