//! A coprocessor request's read access to the engine. No entry is applied while a request runs.

use nokv_db::core::formats::KeyRef;
use nokv_db::core::formats::cluster::decode_outcome;
use nokv_db::core::prefetch::KEYS_MAX;
use nokv_db::{CfId, Db, Entry, Error, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_percolator::FinalStatus;
use nokv_proto::Bytes;
use nokv_proto::v1::Value;

use crate::data::{Data, value_head};
use crate::links;
use crate::read::value_of;

/// Encoded size of a committed transaction's status, in bytes.
const COMMITTED_BYTES: usize = 9;

/// Read access to applied rows, including their values.
pub trait Applied: Data + Send + Sync {
    /// The newest version of a key.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
    fn value(&self, key: &[u8]) -> Result<Option<Value>>;

    /// Moves what the lookups of `keys` will read into the CPU's cache, so that their misses overlap.
    fn prefetch(&self, keys: &[&[u8]]);

    /// Like [`Applied::value`], but may omit the end of a string. Also returns the number of omitted bytes.
    fn value_head(&self, key: &[u8]) -> Result<Option<(Value, u64)>> {
        Ok(self.value(key)?.map(|value| (value, 0)))
    }

    /// The newest version of a key in its stored form, which may share the memory of a cache.
    ///
    /// # Errors
    /// As [`Applied::value`].
    fn stored_value(&self, key: &[u8]) -> Result<Option<Entry>>;

    /// Calls `take` with the newest version of each key in `start..end`, until it returns false.
    ///
    /// # Errors
    /// As [`Applied::value`].
    fn values(
        &self,
        range: (&[u8], &[u8]),
        reverse: bool,
        take: &mut dyn FnMut(Bytes, Value) -> bool,
    ) -> Result<()>;

    /// The first `most` locked keys in `start..end`.
    ///
    /// # Errors
    /// As [`Applied::value`].
    fn locked(&self, range: (&[u8], &[u8]), most: usize) -> Result<Vec<Vec<u8>>>;

    /// Like [`Data::outcome`], but also returns the stored coprocessor reply.
    ///
    /// # Errors
    /// As [`Applied::value`].
    fn outcome_with_reply(&self, first_key: &[u8], start: u64) -> Result<Option<(FinalStatus, Bytes)>>;
}

/// Splits a transaction status record (a row of the `write` column family) into the status and the stored
/// reply to the transaction's coprocessor request.
fn split_outcome(row: &[u8]) -> Result<(FinalStatus, &[u8])> {
    let (outcome, reply) = row.split_at(row.len().min(COMMITTED_BYTES));
    let commit = decode_outcome(outcome).map_err(|m| Error::malformed("family write", 0, m))?;
    Ok((commit.map_or(FinalStatus::RolledBack, FinalStatus::Committed), reply))
}

/// Decodes the result of looking up the status record of the transaction that started at `start`.
pub(crate) fn outcome_of(entry: Option<Entry>, start: u64) -> Result<Option<(FinalStatus, Bytes)>> {
    let Some(entry) = entry.filter(|entry| entry.version.0 == start && entry.meta != links::AT_SECONDARY)
    else {
        return Ok(None);
    };
    let (outcome, reply) = split_outcome(&entry.value)?;
    let reply = if entry.meta == links::AT_PRIMARY { &[] } else { reply };
    Ok(Some((outcome, Bytes::copy_from_slice(reply))))
}

fn between((start, end): (&[u8], &[u8])) -> IterOptions {
    IterOptions { lower: Some(start.to_vec()), upper: Some(end.to_vec()), ..Default::default() }
}

impl<V: Vfs, I: MemIndex> Applied for Db<V, I> {
    fn prefetch(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(KEYS_MAX) {
            self.engine().prefetch(keys.iter().map(|key| KeyRef::new(CfId::DEFAULT, key)));
        }
    }

    fn value_head(&self, key: &[u8]) -> Result<Option<(Value, u64)>> {
        value_head(self, None, key)
    }

    fn value(&self, key: &[u8]) -> Result<Option<Value>> {
        self.stored_value(key)?.map(|entry| value_of(&entry.value, entry.version.0, entry.meta)).transpose()
    }

    fn stored_value(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.get_versioned_entry(CfId::DEFAULT, key, Version::MAX)
    }

    fn values(
        &self,
        range: (&[u8], &[u8]),
        reverse: bool,
        take: &mut dyn FnMut(Bytes, Value) -> bool,
    ) -> Result<()> {
        let mut iter = self.iter_at_version(None, IterOptions { reverse, ..between(range) }, Version::MAX)?;
        iter.rewind()?;
        while iter.valid() {
            if let (Some(key), Some(entry)) = (iter.key().map(Bytes::copy_from_slice), iter.entry()?)
                && !take(key, value_of(&entry.value, entry.version.0, entry.meta)?)
            {
                break;
            }
            if reverse { iter.prev_entry()? } else { iter.next_entry()? }
        }
        Ok(())
    }

    fn locked(&self, range: (&[u8], &[u8]), most: usize) -> Result<Vec<Vec<u8>>> {
        let locks = self.iter(IterOptions { cf: CfId::LOCK, ..between(range) })?;
        locks.take(most).map(|row| row.map(|(key, _)| key)).collect()
    }

    fn outcome_with_reply(&self, first_key: &[u8], start: u64) -> Result<Option<(FinalStatus, Bytes)>> {
        outcome_of(self.get_versioned_entry(CfId::WRITE, first_key, Version(start))?, start)
    }
}
