//! The embedded database. [`Db`] is a cheap, cloneable handle to an open database.
//!
//! This package is internal: any release may change it. Applications use `nokv`, which re-exports the
//! supported part. The other host packages depend on it directly.
#![forbid(unsafe_code)]

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_core::engine::Engine;
use nokv_core::read::point::Hit;

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{CloseLock, FairMutex, Mutex};

// The methods of `Db` are documented in the order of these modules.
mod open;

mod reads;
mod writes;

mod family;
#[cfg(feature = "typed")]
pub mod typed;

mod admin;
mod api;
mod background;
mod background_pace;
mod commit;
mod events;
mod group_sync;
mod hot;
mod index;
pub mod internal;
mod internal_iter;
mod iter;
mod kept_copies;
mod lifecycle;
mod limit;
mod mailbox;
mod maintenance;
mod options;
pub mod origin;
mod pacing;
mod pool;
#[cfg(feature = "process")]
mod process;
mod process_memory;
mod random;
mod redis_view;
pub mod repair;
mod shared_cache;
mod signals;
mod snapshot;
mod state;
pub mod stats;
mod sync;
mod table_writer;
pub mod text;
mod transaction;
mod versions;
mod waiting;
mod wal;
mod wal_cleaner;
pub mod wal_tail;
mod write_counters;

pub use api::{BoxedIter, CoreApi, CoreSnapshot, CoreTransaction};
pub use commit::WriteOptions;
pub use events::{Event, EventListener};
pub use family::Family;
#[cfg(shuttle)]
pub use group_sync::race_for_syncs;
pub use index::{BuiltinCursor, BuiltinEntries};
pub use index::{BuiltinIndex, MemTableEngine};
pub use internal_iter::{InternalEntry, InternalIter, InternalKey, split_internal_key};
pub use iter::{Iter, IterOptions};
pub use nokv_core as core;
pub use nokv_core::clock::{Clock, ManualClock};
pub use nokv_core::engine::watchdog::Decision as WatchdogDecision;
pub use nokv_core::engine::{CfOptions, CheckReport, GcReport, OpenReport, ReplacedRange};
pub use nokv_core::engine::{RaftStatus, RecordKind, TypedSection, WalSegment, WalStatus};
pub use nokv_core::formats::{CfId, Kind, Seq, Version};
pub use nokv_core::keys::{AsFamily, KeyRange, Prefix};
pub use nokv_core::manifest::{RaftPointer, RegionEpoch, RegionMeta, RegionPeer, RegionState};
pub use nokv_core::read::point::Value;
pub use nokv_core::table::Compression;
pub use nokv_core::wal::{Position, RecordCounts};
pub use nokv_core::write::WriteBatch;
pub use nokv_core::{Error, ErrorKind, MemIndex, Result, Vfs};
pub use nokv_vfs_std::StdFs;
pub use options::Options;
pub use options::{OPTION_FIELDS, OptionField, OptionKind, page as options_page};
pub use shared_cache::SharedCache;
pub use snapshot::Snapshot;
pub use stats::{Health, HotReport, HotRingReport, RegionMetrics, StatsCollector, StatsSnapshot};
pub use table_writer::TableWriter;
pub use transaction::{Transaction, TransactionIter};
pub use versions::{StoredVersion, Versions};
pub use wal::Wal;
pub use wal_cleaner::CleanerGuard;
pub use write_counters::WriteSnapshot;

use background::Workers;
use commit::CommitQueue;
use hot::HotRings;
use lifecycle::Closer;
use signals::HostSignals;
use waiting::WaitContext;

/// When a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// The key expires at this absolute time, in milliseconds since the Unix epoch.
    At(u64),
    /// The key expires this long after it is written (a TTL).
    In(Duration),
}

/// A value and its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value stored under the key.
    pub value: Value,
    /// MVCC version; [`Version::MAX`] for a plain write.
    pub version: Version,
    /// The application-defined metadata byte.
    pub meta: u8,
    /// Expiry time in milliseconds since the Unix epoch; `None` if the key never expires.
    pub expires_at: Option<u64>,
    /// The sequence number of the write, which gives its position in commit order.
    pub seq: Seq,
}

/// Converts a stored expiry time, in which 0 means never.
pub(crate) fn expiry_of(expires_at: u64) -> Option<u64> {
    (expires_at != 0).then_some(expires_at)
}

impl From<Hit> for Entry {
    fn from(hit: Hit) -> Self {
        Self {
            value: hit.value,
            version: hit.version,
            meta: hit.meta,
            expires_at: expiry_of(hit.expires_at),
            seq: hit.seq,
        }
    }
}

/// The system's clock.
#[derive(Debug)]
struct SystemClock {
    start: std::time::Instant,
}

/// Returns the system clock, for opening a standalone log without a database.
pub fn system_clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock { start: sync::now() })
}

impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
    }

    fn monotonic_ns(&self) -> u64 {
        sync::now().saturating_duration_since(self.start).as_nanos() as u64
    }
}

struct Inner<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    signals: Arc<HostSignals>,
    queue: CommitQueue<I>,
    admission: Arc<transaction::WriteAdmission>,
    hot: Arc<HotRings>,
    /// The background jobs. `None` if the database is read-only or `background_threads` is off.
    workers: Option<Arc<Workers<V, I>>>,
    options: Options,
    stats: stats::HostStats,
    /// The engine's monotonic time when the database was opened.
    opened_ns: u64,
    closing: AtomicBool,
    /// The database has Redis data, and nobody has checked that its last load has finished.
    may_be_loading: AtomicBool,
    /// The Redis server has used the database, so plain calls go through `redis_view`.
    has_redis_families: AtomicBool,
    /// Held by a plain write to such a database, which depends on the values that it replaces.
    plain_writes: FairMutex<()>,
    /// Held shared by every call that modifies the database, and exclusively by `close`.
    close_lock: CloseLock,
    /// The threads that hold `close_lock` while they run a closure of the caller.
    callback_threads: Mutex<Vec<u64>>,
    close_result: Mutex<Option<Result<()>>>,
    /// Held while a typed table is opened or dropped, before `close_lock`.
    #[cfg(feature = "typed")]
    table_catalog: Mutex<()>,
}

thread_local! {
    /// A per-thread batch reused by single-key writes, so that they do not allocate.
    static SCRATCH: RefCell<WriteBatch> = const { RefCell::new(WriteBatch::new()) };
}

/// A handle to an open database. Clones share the database. It closes on [`Db::close`] or when the last clone
/// is dropped.
///
/// Keys and values are bytes: anything that is `AsRef<[u8]>`. `get`, `set`, `range` and their like use the
/// default column family; a [`Family`] has the same methods for another.
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let path = dir.path();
/// let db = nokv::Db::open(nokv::Options::new(path))?;
/// db.set("hello", "world")?;
/// assert_eq!(db.get("hello")?.expect("a value"), "world");
/// db.close()
/// # }
/// ```
pub struct Db<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    inner: Arc<Inner<V, I>>,
    /// `None` in the handle of a snapshot, which does not keep the database open.
    _closer: Option<Arc<Closer<V, I>>>,
}

impl<V: Vfs, I: MemIndex> Clone for Db<V, I> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), _closer: self._closer.clone() }
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Db<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("dir", &self.inner.engine.dir()).finish_non_exhaustive()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// The underlying storage engine.
    pub fn engine(&self) -> &Arc<Engine<V, I>> {
        &self.inner.engine
    }

    /// Returns the engine, wake-up signals and shutdown flag that a database call needs to wait for
    /// background work.
    fn target(&self) -> WaitContext<'_, V, I> {
        let inner = &*self.inner;
        WaitContext {
            engine: &inner.engine,
            signals: &inner.signals,
            closing: &inner.closing,
            is_inline: inner.workers.is_none() && !inner.options.read_only,
        }
    }

    /// Fails if the database is closing or half loaded, or if the column family `cf` does not exist.
    fn check(&self, cf: CfId) -> Result<()> {
        if self.inner.closing.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        if self.inner.may_be_loading.load(Ordering::Relaxed) {
            self.require_loaded()?;
        }
        // Skip the lookup for the built-in column families, which cannot be dropped.
        if cf > CfId::WRITE && !self.inner.engine.families().is_live(cf) {
            return Err(Error::UnknownFamily(format!("number {}", cf.0)));
        }
        Ok(())
    }
}
