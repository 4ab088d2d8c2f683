//! The mapping from tables to column families and key prefixes.

use nokv_core::formats::batch::Op;
use nokv_core::formats::redis::families::NAMES;
use nokv_core::formats::{CfId, KeyRef, Kind, NEVER, Version, redis};
use nokv_core::write::WriteBatch;
use nokv_core::{MemIndex, Result, Vfs};
use nokv_db::{Db, IterOptions, WriteOptions};

use crate::store::backend::Table;
use crate::store::changes::Changes;

/// The column families of the Redis layer.
#[derive(Clone, Copy)]
pub(super) struct ColumnFamilies {
    keys: CfId,
    elements: CfId,
    scores: CfId,
    expiries: CfId,
    system: CfId,
}

/// A table's column family, and its key prefix if the family is shared.
#[derive(Clone, Copy)]
pub(super) struct TableLocation {
    pub(super) cf: CfId,
    pub(super) prefix: Option<u8>,
}

const INDEX_BATCH_BYTES: usize = 256 << 10;

/// Stands for a family that does not exist. No family has this id.
const MISSING: CfId = CfId(u32::MAX);

impl ColumnFamilies {
    /// Looks up the column families, and creates none.
    pub(super) fn existing<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Self {
        Self::from(NAMES.map(|name| db.cf(name).unwrap_or(MISSING)))
    }

    const fn from([keys, elements, scores, expiries, system]: [CfId; 5]) -> Self {
        Self { keys, elements, scores, expiries, system }
    }

    pub(super) fn has(&self, table: Table) -> bool {
        self.of(table).cf != MISSING
    }

    /// Looks up the column families, and creates those that are missing.
    pub(super) fn open<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Self> {
        for name in NAMES.iter().filter(|name| db.cf(name).is_none()) {
            db.create_cf(name)?;
        }
        let families = Self::existing(db);

        // Until a server has written, every start does this, so a crash leaves no key out.
        let system = IterOptions { cf: families.system, key_only: true, ..IterOptions::default() };
        if db.iter_stored(system)?.next().transpose()?.is_none() {
            match families.index_expiring_keys(db) {
                // The keys can be read without their rows.
                Err(error) if error.is_no_space() => tracing::warn!(%error, "expiring keys are not counted"),
                indexed => indexed?,
            }
        }
        Ok(families)
    }

    /// Gives the expiring keys that another program has written their rows in the expiry index. The server
    /// counts, evicts and announces such keys by those rows.
    fn index_expiring_keys<V: Vfs, I: MemIndex>(&self, db: &Db<V, I>) -> Result<()> {
        let batch_bytes = (db.options().mem_table_bytes / 4).min(INDEX_BATCH_BYTES);
        let mut keys = db.iter_stored(IterOptions { key_only: true, ..IterOptions::default() })?;
        keys.rewind()?;
        while keys.key().is_some() {
            let mut rows = WriteBatch::new();
            while let Some(key) = keys.key().filter(|_| rows.bytes() < batch_bytes) {
                let is_string = keys.meta() == Some(redis::Kind::String as u8);
                if is_string && keys.expires_at() != NEVER && key.len() <= redis::NAME_BYTES_MAX {
                    let row = redis::expiry_key(0, keys.expires_at(), key);
                    if db.get_stored(self.expiries, &row)?.is_none() {
                        rows.put(self.expiries, &row, redis::expiry_value(redis::Kind::String, 0))?;
                    }
                }
                keys.next_entry()?;
            }
            if !rows.is_empty() {
                db.write(rows, &WriteOptions::default())?;
            }
        }
        Ok(())
    }

    pub(super) const fn of(&self, table: Table) -> TableLocation {
        let (cf, prefix) = match table {
            Table::Keys(0) => (CfId::DEFAULT, None),
            Table::Keys(space) => (self.keys, Some(space)),
            Table::Elements => (self.elements, None),
            Table::Scores => (self.scores, None),
            Table::Expiries => (self.expiries, None),
            Table::System => (self.system, None),
        };
        TableLocation { cf, prefix }
    }

    pub(super) fn sum_of_ids(&self) -> u64 {
        [self.keys, self.elements, self.scores, self.expiries, self.system]
            .iter()
            .map(|cf| u64::from(cf.0))
            .sum()
    }

    /// Adds `changes` to `batch`.
    pub(super) fn fill(
        &self,
        batch: &mut WriteBatch,
        changes: &Changes,
        is_short_of_space: bool,
        set_expiry: &mut dyn FnMut(&mut WriteBatch, KeyRef<'_>, u64) -> Result<()>,
    ) -> Result<()> {
        let (mut low, mut high) = (Vec::new(), Vec::new());
        for range in changes.ranges() {
            let place = self.of(range.table);
            let lower = place.key(&range.lower, &mut low);
            let end = place.end();
            match (&range.upper, &end) {
                (Some(upper), _) => batch.delete_range(place.cf, lower, place.key(upper, &mut high))?,
                (None, Some(end)) => batch.delete_range(place.cf, lower, end)?,
                // The commit shortens this range, for which it may read the disk.
                (None, None) if is_short_of_space => batch.del_range(place.cf, lower..)?,
                // This bound is longer than any Redis key, so it sorts after all of them.
                (None, None) => batch.delete_range(place.cf, lower, [0xff; redis::NAME_BYTES_MAX + 1])?,
            }
        }

        for (table, writes) in changes.tables() {
            let place = self.of(table);
            for (key, put) in writes.iter() {
                let key = KeyRef::new(place.cf, place.key(key, &mut low));
                let op = match put {
                    Some(put) if put.keeps_value() => {
                        set_expiry(batch, key, put.expires_at)?;
                        continue;
                    }
                    Some(put) => Op {
                        kind: Kind::Put,
                        key,
                        version: Version::MAX,
                        meta: put.kind,
                        expires_at: put.expires_at,
                        value: &put.value,
                    },
                    None => Op {
                        kind: Kind::Delete,
                        key,
                        version: Version::MAX,
                        meta: 0,
                        expires_at: 0,
                        value: &[],
                    },
                };
                batch.push(&op)?;
            }
        }
        Ok(())
    }
}

impl TableLocation {
    /// Returns the stored form of `key`, built in `scratch` if it needs a prefix.
    pub(super) fn key<'a>(&self, key: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
        match self.prefix {
            None => key,
            Some(byte) => {
                scratch.clear();
                scratch.push(byte);
                scratch.extend_from_slice(key);
                scratch
            }
        }
    }

    /// Options of an iterator over `lower..upper`.
    pub(super) fn range(&self, lower: &[u8], upper: Option<&[u8]>) -> IterOptions {
        IterOptions {
            cf: self.cf,
            lower: Some(self.key(lower, &mut Vec::new()).to_vec()),
            upper: upper.map(|upper| self.key(upper, &mut Vec::new()).to_vec()).or_else(|| self.end()),
            ..IterOptions::default()
        }
    }

    /// The table's exclusive upper bound, if it shares its column family.
    fn end(&self) -> Option<Vec<u8>> {
        self.prefix.map(|byte| vec![byte + 1])
    }
}
