//! Iteration over all MVCC versions in a key range, used to copy the range to another database. See
//! [`Db::versions`].

use std::sync::Arc;

use nokv_core::engine::{Engine, Pin, PinOwner};
use nokv_core::formats::{CfId, Seq, Version};
use nokv_core::read::point::Value;
use nokv_core::{MemIndex, Result, Vfs};

use super::redis_view::RedisView;
use super::{BuiltinIndex, Db, Snapshot, StdFs, expiry_of};

/// One stored version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredVersion {
    /// The key that this version belongs to.
    pub key: Vec<u8>,
    /// MVCC version; [`Version::MAX`] for a plain write.
    pub version: Version,
    /// The application-defined metadata byte.
    pub meta: u8,
    /// Expiry time in milliseconds since the Unix epoch; `None` if the version never expires.
    pub expires_at: Option<u64>,
    /// The value, fetched from the value log if it is stored there.
    pub value: Value,
}

/// An iterator over MVCC versions, in ascending key order and descending version order.
pub struct Versions<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    engine: Arc<Engine<V, I>>,
    versions: nokv_core::engine::Versions<V, I>,
    seq: Seq,
    view: Option<RedisView>,
    state: State,
    _pin: Pin<V, I>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The iterator has not yet returned the version that it is positioned on.
    Fresh,
    /// The iterator has returned its current version, and must advance first.
    Given,
    /// A read failed. The version iterator ends, because a key range copied from it would otherwise miss
    /// entries.
    Failed,
}

impl<V: Vfs, I: MemIndex> Versions<V, I> {
    fn step(&mut self) -> Result<Option<StoredVersion>> {
        if self.state == State::Given {
            self.versions.next()?;
        }
        self.state = State::Given;
        let Some((key, entry)) = self.versions.entry() else { return Ok(None) };
        let mut value = self.engine.value_of(key, &entry)?;
        let mut meta = entry.meta;
        if let Some(view) = self.view {
            (meta, value) = view.value(&*self.engine, (self.versions.view(), self.seq), meta, value)?;
        }

        Ok(Some(StoredVersion {
            value,
            key: key.user_key[self.view.map_or(0, RedisView::prefix_bytes)..].to_vec(),
            version: entry.version,
            meta,
            expires_at: expiry_of(entry.expires_at),
        }))
    }
}

impl<V: Vfs, I: MemIndex> Iterator for Versions<V, I> {
    type Item = Result<StoredVersion>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.state == State::Failed {
            return None;
        }
        let next = self.step();
        if next.is_err() {
            self.state = State::Failed;
        }
        next.transpose()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Iterates over every version of the keys in `lower..upper` that is visible in `snapshot`, for copying a
    /// range to another database. A version is included exactly if [`Db::get_at`] returns it when asked for
    /// that version. The iterator ends after the first error, and does not fill the block cache.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
    /// use nokv::{CfId, Version};
    /// db.set_versioned_entry(CfId::DEFAULT, b"k", Version(1), b"old", 0)?;
    /// db.set_versioned_entry(CfId::DEFAULT, b"k", Version(2), b"new", 0)?;
    /// let all: Vec<_> = db.versions(&db.snapshot()?, CfId::DEFAULT, b"", None)?.collect::<nokv::Result<_>>()?;
    /// assert_eq!(all.iter().map(|v| v.version).collect::<Vec<_>>(), [Version(2), Version(1)]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn versions(
        &self,
        snapshot: &Snapshot<V, I>,
        cf: CfId,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Versions<V, I>> {
        self.check(cf)?;
        let engine = self.inner.engine.clone();
        let view = self.redis_view(snapshot.read_mode(), cf)?;
        let versions = match view.map(|view| (view.family, view.stored_range(lower, upper))) {
            Some((family, (lower, upper))) => {
                engine.versions(&snapshot.point, family, &lower, upper.as_deref())?
            }
            None => engine.versions(&snapshot.point, cf, lower, upper)?,
        };
        let pin = engine.pin_view(PinOwner::Iterator, versions.view().clone(), snapshot.seq());
        Ok(Versions { engine, versions, seq: snapshot.seq(), view, state: State::Fresh, _pin: pin })
    }
}
