//! Stores the chunked strings of Redis database 0 whole again, for a promotion.
//!
//! A standalone database splits them without being asked, because all of its readers join them. Some readers
//! of a cluster do not.

use std::collections::BTreeSet;

use nokv_core::engine::ReadMode;
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{
    self, COLLECTION_PREFIX_BYTES, FAMILY_ELEMENTS, FAMILY_EXPIRIES, FAMILY_SYSTEM, Kind, SYSTEM_CHUNKS,
};
use nokv_core::read::point::Value;
use nokv_core::vfs::Vfs;
use nokv_db::{CfId, Db, Entry, Result};

/// Converts the rows of a database. It must see the default column family first.
pub(super) struct Joiner<'d, V: Vfs> {
    source: &'d Db<V>,
    /// Whether the database chunked its strings by default. If not, the user has asked for the chunks, and
    /// they stay.
    chunks_by_default: bool,
    /// The row prefixes of the strings that were joined.
    joined: BTreeSet<[u8; COLLECTION_PREFIX_BYTES]>,
}

impl<'d, V: Vfs> Joiner<'d, V> {
    pub(super) fn new(source: &'d Db<V>) -> Result<Self> {
        let chunks_by_default = match source.cf(FAMILY_SYSTEM) {
            Some(system) => source.get_cf(system, SYSTEM_CHUNKS)?.is_some(),
            None => false,
        };
        // After a `SWAPDB`, the strings of this family are no longer those of database 0.
        let (family, _) = source.stored_key(ReadMode::Latest, CfId::DEFAULT, b"")?;
        let chunks_by_default = chunks_by_default && family == CfId::DEFAULT;
        Ok(Self { source, chunks_by_default, joined: BTreeSet::new() })
    }

    /// The entry to store for a row of the family `name`. `None` for a chunk that is no longer needed.
    pub(super) fn convert(
        &mut self,
        name: &str,
        cf: CfId,
        key: &[u8],
        entry: Entry,
    ) -> Result<Option<Entry>> {
        let is_chunked = || {
            matches!(
                StoredValue::collection(entry.meta, &entry.value),
                Some(StoredValue::ChunkedString { .. })
            )
        };
        if self.chunks_by_default && cf == CfId::DEFAULT && is_chunked() {
            return self.join(key, entry).map(Some);
        }

        if name == FAMILY_ELEMENTS && key.first_chunk().is_some_and(|prefix| self.joined.contains(prefix)) {
            return Ok(None);
        }

        // A row of the expiry index repeats its key's type and collection.
        if name == FAMILY_EXPIRIES
            && let Some(&space) = key.first()
            && let Ok((_, collection)) = redis::split_expiry_value(&entry.value)
            && self.joined.contains(&redis::collection_prefix(space, collection))
        {
            let value = Value::owned(redis::expiry_value(Kind::String, 0).to_vec());
            return Ok(Some(Entry { value, ..entry }));
        }
        Ok(Some(entry))
    }

    fn join(&mut self, key: &[u8], head: Entry) -> Result<Entry> {
        let rows = StoredValue::collection(head.meta, &head.value).and_then(|value| value.rows());
        // An expired string cannot be read. It keeps its chunks, which the cluster deletes with it.
        let (Some(rows), Some(string)) = (rows, self.source.get_entry(CfId::DEFAULT, key)?) else {
            return Ok(head);
        };
        self.joined.insert(redis::collection_prefix(0, rows.collection));
        Ok(string)
    }
}
