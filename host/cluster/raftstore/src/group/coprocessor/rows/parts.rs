//! Reads a large string for a command that needs only a part of it, without copying it from the cache.

use nokv_proto::Bytes;
use nokv_proto::v1::Value;

use super::{CoprocessorRows, Extent, NeedsTransaction};
use crate::read::{VERSION_HEAD_BYTES, value_of};

/// A shared string is charged its length divided by this. The command may still look at all of it, which is
/// that much cheaper than returning it.
const SHARED_DIVISOR: usize = 32;

impl CoprocessorRows {
    /// Reads a key like [`CoprocessorRows::get_owned`]. The bytes of a large string are returned beside its
    /// value, which is then empty.
    ///
    /// # Errors
    /// As [`CoprocessorRows::get`].
    pub fn get_for_part(
        &mut self,
        key: Bytes,
    ) -> Result<Option<(Value, Option<nokv_db::Value>)>, NeedsTransaction> {
        let head = self.newest_head(key.clone(), Extent::UnverifiedHead)?;
        let Some((head, unread)) = head.filter(|(head, _)| !head.deleted) else { return Ok(None) };
        if unread == 0 {
            return Ok(Some((head, None)));
        }

        // The checksum of the whole value covers the head.
        let stored = self.applied.stored_value(&key)?.ok_or(NeedsTransaction)?;
        let stored_head = stored.value.get(..VERSION_HEAD_BYTES).ok_or(NeedsTransaction)?;
        if value_of(stored_head, stored.version.0, stored.meta)? != head {
            return Err(NeedsTransaction);
        }

        let bytes = stored.value.without_prefix(VERSION_HEAD_BYTES - head.value.len());
        self.charge(if bytes.is_pinned() { bytes.len() / SHARED_DIVISOR } else { bytes.len() })?;
        Ok(Some((Value { value: Bytes::new(), ..head }, Some(bytes))))
    }
}
