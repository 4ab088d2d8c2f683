//! The handle of a column family, and the calls that create, find and drop families.

use nokv_core::formats::CfId;
use nokv_core::keys::{AsFamily, KeyRange, Prefix};
use nokv_core::read::point::Value;
use nokv_core::{Error, MemIndex, Result, Vfs};

use crate::sync::atomic::Ordering;
use crate::{BuiltinIndex, CfOptions, Db, Expiry, Iter, IterOptions, StdFs};

/// The start of the names of the families that hold typed tables.
pub(crate) const TABLE_PREFIX: &str = "table.";

/// A column family: a named key space, from [`Db::family`]. It reads and writes as [`Db`] does in the default
/// family. Like `Db`, it is a cheap handle that threads can share, and it keeps the database open.
///
/// Snapshots, transactions and batches span all families, so their methods take `&family` first.
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
/// let log = db.family("log")?;
/// log.set("ada/1", "login")?;
/// log.set("ada/2", "logout")?;
/// let (_, latest) = log.prefix("ada/")?.next_back().expect("a row")?;
/// assert_eq!(latest, "logout");
///
/// let before = db.snapshot()?;
/// log.del_range(..)?;
/// assert!(log.get("ada/1")?.is_none() && before.get(&log, "ada/1")?.is_some());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Its methods fail as those of `Db` do, and with [`Error::UnknownFamily`] once the family is dropped. So
/// do reads of it at an earlier snapshot.
pub struct Family<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    pub(crate) db: Db<V, I>,
    pub(crate) id: CfId,
}

impl<V: Vfs, I: MemIndex> Family<V, I> {
    /// Reads `key`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>> {
        self.db.get_cf(self.id, key)
    }

    /// Iterates over the keys in `range`, from either end.
    pub fn range(&self, range: impl KeyRange) -> Result<Iter<V, I>> {
        self.db.iter(IterOptions::of(self.id, &range))
    }

    /// Iterates over the keys that start with `prefix`, from either end.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Iter<V, I>> {
        self.range(Prefix(prefix))
    }

    /// Sets `key` to `value`.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.db.set_cf(self.id, key, value)
    }

    /// Sets `key` to `value` with an expiry time, as [`Db::set_with_ttl`] does.
    pub fn set_with_ttl(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, expiry: Expiry) -> Result<()> {
        let at = self.db.expires_at(expiry);
        self.db.write_one(self.id, |batch| batch.put_expiring(self.id, key, value, at))
    }

    /// Removes `key`.
    pub fn del(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.db.del_cf(self.id, key)
    }

    /// Removes all keys in `range` with one write, as [`Db::del_range`] does.
    pub fn del_range(&self, range: impl KeyRange) -> Result<()> {
        self.db.del_range_cf(self.id, range)
    }

    /// The family's number, for [`IterOptions::cf`] and [`CoreApi`](crate::CoreApi). It stays the same after a
    /// reopen, and is never used again.
    pub const fn id(&self) -> CfId {
        self.id
    }
}

impl<V: Vfs, I: MemIndex> AsFamily for Family<V, I> {
    fn id(&self) -> CfId {
        self.id
    }

    fn database(&self) -> Option<u64> {
        Some(self.db.inner.engine.identity())
    }
}

impl<V: Vfs, I: MemIndex> Clone for Family<V, I> {
    fn clone(&self) -> Self {
        Self { db: self.db.clone(), id: self.id }
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Family<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Family").field("db", &self.db).field("id", &self.id).finish()
    }
}

/// # Column families
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Opens the column family `name`, and creates it if it is missing. `default` is the family of
    /// [`Db::get`] and [`Db::set`]. It always exists, as do `lock` and `write`, which only a cluster uses.
    ///
    /// # Errors
    /// As [`Db::create_cf`], also for a name that starts with `table.`; [`Error::UnknownFamily`] if it is
    /// missing and the database is read-only.
    pub fn family(&self, name: &str) -> Result<Family<V, I>> {
        self.check(CfId::DEFAULT)?;
        if name.starts_with(TABLE_PREFIX) {
            return Err(Error::InvalidArgument(format!(
                "the column family {name} is reserved for a typed table"
            )));
        }
        let id = match self.cf(name) {
            Some(id) => id,
            None if self.inner.options.read_only => return Err(Error::UnknownFamily(name.to_owned())),
            None => match self.create_cf(name) {
                // Another thread may have created it meanwhile.
                Err(error @ Error::InvalidArgument(_)) => self.cf(name).ok_or(error)?,
                created => created?,
            },
        };
        Ok(Family { db: self.clone(), id })
    }

    /// Creates a column family that must not exist yet, and returns its number. The change is durable on return.
    ///
    /// Creating a column family takes time linear in their number. Column family names have up to 128
    /// letters, digits, `_`, `-` and `.`, and cannot start with `.`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the name is invalid or already in use.
    pub fn create_cf(&self, name: &str) -> Result<CfId> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        let family = self.inner.engine.create_family(name)?;
        self.inner.has_redis_families.fetch_or(crate::redis_view::is_of_redis(name), Ordering::Relaxed);
        Ok(family)
    }

    /// The number of the column family `name`, if it exists.
    pub fn cf(&self, name: &str) -> Option<CfId> {
        self.inner.engine.families().get(name)
    }

    /// The names and ids of all column families, sorted by name.
    pub fn cfs(&self) -> Vec<(String, CfId)> {
        self.inner.engine.families().iter().map(|(name, id)| (name.to_string(), id)).collect()
    }

    /// Drops a column family and all its data. The change is durable on return.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`] if it does not exist; [`Error::InvalidArgument`] for a built-in column
    /// family.
    pub fn drop_cf(&self, name: &str) -> Result<()> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        self.inner.engine.drop_family(name)
    }

    /// Sets how the data of one column family is written, until the database is closed. Call it after each
    /// open. Data that was written with other options stays readable.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`]; [`Error::InvalidArgument`] for a size out of range or a codec that is not
    /// compiled in.
    pub fn set_cf_options(&self, cf: impl AsFamily, options: CfOptions) -> Result<()> {
        let cf = self.own(&cf)?;
        self.check(cf)?;
        self.inner.engine.set_family_options(cf, options)
    }

    /// The number of `family`, unless it is a handle of another database.
    #[inline]
    pub(crate) fn own(&self, family: &impl AsFamily) -> Result<CfId> {
        self.inner.engine.own_family(family)
    }
}
