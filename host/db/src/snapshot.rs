//! Snapshots, and the reads at them.

use nokv_core::engine::ReadMode;
use nokv_core::formats::{CfId, KeyRef, Seq, Version};
use nokv_core::keys::{AsFamily, KeyRange, Prefix};
use nokv_core::read::point::Value;
use nokv_core::{MemIndex, Result, Vfs};

use crate::{BuiltinIndex, Db, Iter, IterOptions, StdFs};

/// A point-in-time view of the database, from [`Db::snapshot`]: reads see exactly the writes committed before
/// it was taken. It blocks no writer, but the data that it sees stays on disk until it is dropped.
///
/// Each method takes the column family first: [`CfId::DEFAULT`], or a reference to a [`Family`](crate::Family).
///
/// # Errors
/// Its methods fail as those of [`Db`] do. A snapshot does not keep the database open: after a close, they
/// fail with [`Closed`](crate::Error::Closed), also if the directory was opened again.
pub struct Snapshot<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(crate) point: nokv_core::engine::Snapshot<V, I>,
    db: Db<V, I>,
}

impl<V: Vfs, I: MemIndex> Snapshot<V, I> {
    pub(crate) fn take(db: &Db<V, I>) -> Result<Self> {
        db.check(CfId::DEFAULT)?;
        Ok(Self { point: db.inner.engine.snapshot(), db: Db { inner: db.inner.clone(), _closer: None } })
    }

    /// Reads `key`.
    pub fn get(&self, cf: impl AsFamily, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        Ok(self.db.get_at(self, cf, key, Version::MAX)?.map(|entry| entry.value))
    }

    /// Iterates over the keys in `range`, from either end. The iterator may outlive the snapshot.
    pub fn range(&self, cf: impl AsFamily, range: impl KeyRange) -> Result<Iter<V, I>> {
        self.iter(IterOptions::of(self.db.own(&cf)?, &range))
    }

    /// Iterates over the keys that start with `prefix`, from either end.
    pub fn prefix(&self, cf: impl AsFamily, prefix: impl AsRef<[u8]>) -> Result<Iter<V, I>> {
        self.range(cf, Prefix(prefix))
    }

    /// Like [`Snapshot::range`], with further options.
    pub fn iter(&self, options: IterOptions) -> Result<Iter<V, I>> {
        self.db.iter_at(self, options)
    }

    /// The sequence number of the last write visible to this snapshot.
    pub const fn seq(&self) -> Seq {
        self.point.seq()
    }

    /// `None` if `key` is absent. Otherwise its expiry time in Unix milliseconds, if it has one. It does not read
    /// the value log.
    #[doc(hidden)]
    pub fn expiry_of(&self, cf: CfId, key: &[u8]) -> Result<Option<Option<u64>>> {
        self.db.check(cf)?;
        self.expiry_in_any_family(cf, key)
    }

    /// As [`Snapshot::expiry_of`], also for a family that has been dropped.
    pub(crate) fn expiry_in_any_family(&self, cf: CfId, key: &[u8]) -> Result<Option<Option<u64>>> {
        let (cf, key) = self.db.stored_key(self.read_mode(), cf, key)?;
        let hit =
            self.db.inner.engine.get_unread_in(self.read_mode(), KeyRef::new(cf, &key), Version::MAX)?;
        let stored = hit.map(|hit| crate::expiry_of(hit.expires_at));
        Ok(stored.filter(|at| at.is_none_or(|at| at > self.point.time_ms())))
    }

    /// The mode that reads at this snapshot.
    #[doc(hidden)]
    pub const fn read_mode(&self) -> ReadMode<'_, V, I> {
        ReadMode::At(&self.point)
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Snapshot<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("db", &self.db).field("seq", &self.seq()).finish()
    }
}
