//! The embedded database. [`Db`] is a cheap, cloneable handle to an open database.
//!
//! Applications use this crate through `nokv`, which re-exports it and documents the durability guarantees.
//! The other host packages depend on it directly.
#![forbid(unsafe_code)]

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_core::engine::{Engine, Environment, ReadMode};
use nokv_core::heat::{Heat, Signals};
use nokv_core::read::point::Hit;

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{CloseLock, Mutex};

mod admin;
mod api;
mod background;
mod background_pace;
mod commit;
mod events;
mod group_sync;
mod hot;
mod index;
#[doc(hidden)]
pub mod internal;
mod iter;
mod kept_copies;
mod lifecycle;
mod limit;
mod mailbox;
mod maintenance;
mod options;
#[doc(hidden)]
pub mod origin;
mod pacing;
mod pool;
mod process_memory;
mod random;
mod reads;
mod redis_view;
pub mod repair;
mod shared_cache;
mod signals;
mod state;
pub mod stats;
mod sync;
mod table_writer;
#[doc(hidden)]
pub mod text;
mod transaction;
#[cfg(feature = "typed")]
pub mod typed;
mod versions;
mod waiting;
mod wal;
mod wal_cleaner;
pub mod wal_tail;
mod write_counters;
mod writes;

pub use api::{BoxedIter, CoreApi, CoreSnapshot, CoreTransaction};
pub use commit::WriteOptions;
pub use events::{Event, EventListener};
#[cfg(shuttle)]
#[doc(hidden)]
pub use group_sync::race_for_syncs;
pub use hot::{HotReport, HotRingReport};
#[doc(hidden)]
pub use index::{BuiltinCursor, BuiltinEntries};
pub use index::{BuiltinIndex, MemTableEngine};
#[doc(hidden)]
pub use iter::{InternalEntry, InternalIter, InternalKey, split_internal_key};
pub use iter::{Iter, IterOptions};
pub use nokv_core as core;
pub use nokv_core::clock::{Clock, ManualClock};
#[doc(hidden)]
pub use nokv_core::engine::watchdog::Decision as WatchdogDecision;
pub use nokv_core::engine::{CfOptions, CheckReport, GcReport, OpenReport, ReplacedRange};
#[doc(hidden)]
pub use nokv_core::engine::{RaftStatus, RecordKind, TypedSection, WalSegment, WalStatus};
pub use nokv_core::formats::{CfId, Kind, Seq, Version};
#[doc(hidden)]
pub use nokv_core::manifest::{RaftPointer, RegionEpoch, RegionMeta, RegionPeer, RegionState};
pub use nokv_core::read::point::Value;
pub use nokv_core::table::Compression;
pub use nokv_core::wal::{Position, RecordCounts};
pub use nokv_core::write::WriteBatch;
pub use nokv_core::{Error, ErrorKind, MemIndex, Result, Vfs};
pub use nokv_vfs_std::StdFs;
pub use options::Options;
#[doc(hidden)]
pub use options::{OPTION_FIELDS, OptionField, OptionKind, page as options_page};
pub use shared_cache::SharedCache;
pub use stats::{Health, RegionMetrics, StatsCollector, StatsSnapshot};
pub use table_writer::TableWriter;
pub use transaction::{Transaction, TransactionIter};
pub use versions::{StoredVersion, Versions};
pub use wal::Wal;
pub use wal_cleaner::CleanerGuard;
pub use write_counters::WriteSnapshot;

use background::Workers;
use commit::CommitQueue;
use hot::HotRings;
use random::Ids;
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

/// A point-in-time view of the database: reads see exactly the writes committed before the snapshot was
/// taken. A snapshot blocks no writer, but the data that it sees stays on disk until it is dropped.
pub struct Snapshot<V: Vfs = StdFs, I: MemIndex = BuiltinIndex>(pub(crate) nokv_core::engine::Snapshot<V, I>);

impl<V: Vfs, I: MemIndex> Snapshot<V, I> {
    /// The sequence number of the last write visible to this snapshot.
    pub const fn seq(&self) -> Seq {
        self.0.seq()
    }

    /// The mode that reads at this snapshot.
    #[doc(hidden)]
    pub const fn read_mode(&self) -> ReadMode<'_, V, I> {
        ReadMode::At(&self.0)
    }
}

/// The system's clock.
#[derive(Debug)]
struct SystemClock {
    start: std::time::Instant,
}

/// Returns the system clock, for opening a standalone log without a database.
#[doc(hidden)]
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
    plain_writes: Mutex<()>,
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
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let path = dir.path();
/// let db = nokv::Db::open(nokv::Options::new(path))?;
/// db.set(b"hello", b"world")?;
/// assert_eq!(db.get(b"hello")?.as_deref(), Some(&b"world"[..]));
/// db.close()
/// # }
/// ```
pub struct Db<V: Vfs = StdFs, I: MemIndex = BuiltinIndex> {
    inner: Arc<Inner<V, I>>,
}

impl<V: Vfs, I: MemIndex> Clone for Db<V, I> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<V: Vfs, I: MemIndex> std::fmt::Debug for Db<V, I> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("dir", &self.inner.engine.dir()).finish_non_exhaustive()
    }
}

impl Db {
    /// Opens the database in `options.work_dir` on the local file system, creating it if necessary.
    ///
    /// A read-only open starts over if a concurrent writer overtakes it, and reports corruption if that
    /// happens 65 times in a row.
    ///
    /// A handle stays with its directory after a rename, and stops writing within about a second if the
    /// directory or its `LOCK` file is deleted.
    ///
    /// On Unix, a tree of symbolic links to a database, as Bazel and Nix make, opens with `read_only` and is
    /// refused without it. The parent directory need not be readable, but only Linux and Windows can then
    /// sync a new database's entry in it.
    ///
    /// If a Redis server has stopped while it loaded a dump, the database has only a part of the keys. It then
    /// opens, but reads and writes fail with [`Error::InvalidArgument`] until a server has finished the load.
    ///
    /// If a disk loses synced data from the end of the manifest, NoKV may not notice: a dropped column family
    /// can reappear, and flushed `disable_wal` writes can vanish. The open does report a lost ingest or large
    /// transaction, unless version 0.4.0 committed it, or a crash or a full disk kept its confirmation out of
    /// the WAL.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for invalid options. [`Error::Locked`] if another process has the database
    /// open. [`Error::Corrupt`] or [`Error::Io`] if its files cannot be read; they are left unchanged.
    // Optimised builds share a generic function between packages only if it is `inline(never)`. The large
    // entry points have that attribute, so that this function compiles them once for the local file system.
    #[inline(never)]
    pub fn open(options: Options) -> Result<Self> {
        Self::open_on(StdFs::new(), options)
    }
}

impl<V: Vfs> Db<V> {
    /// Opens the database on the file system `fs`, with the memtable index selected by `options`.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open_on(fs: V, options: Options) -> Result<Self> {
        Self::open_with(fs, options.builtin_index()?, options)
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Opens the database on the file system `fs`, with a custom memtable index.
    ///
    /// # Errors
    /// As [`Db::open`].
    pub fn open_with(fs: V, index: I::Config, options: Options) -> Result<Self> {
        Self::open_in(&SharedCache::new(&options), fs, index, options)
    }

    #[inline(never)]
    fn open_in(cache: &SharedCache, fs: V, index: I::Config, options: Options) -> Result<Self> {
        options.validate()?;
        let dir = options.dir()?;
        let clock = options.clock.clone().unwrap_or_else(system_clock);

        let signals = Arc::new(HostSignals::new(&options));
        let mut ids = Ids::new(options.seed);
        let hot = Arc::new(HotRings::new(options.to_hot(ids.next()), clock.clone()));
        let environment = Environment {
            clock: clock.clone(),
            heat: hot.clone() as Arc<dyn Heat>,
            signals: signals.clone() as Arc<dyn Signals>,
        };

        let engine_options = options.to_engine(index, ids.next());
        let cadence = options.to_cadence(&clock);
        let engine =
            Engine::open_with(fs, &dir, engine_options, environment, cache.tables.clone(), &cadence)?;
        let report = engine.open_report();
        if !(report.clean || report.created || options.read_only) {
            let cut_bytes = report.cut.as_ref().map_or(0, |cut| cut.bytes);
            tracing::info!(batches = report.replayed_batches, cut_bytes, "recovered after an unclean stop");
        }

        if options.keep_expired {
            // ORDER: apply `keep_expired` before the background threads start, or a compaction could drop
            // expired entries.
            engine.keep_expired_from(0);
        }
        maintenance::at_open(&engine, &options);
        engine.enable_space_reviews();

        let opened_ns = engine.monotonic_ns();
        let has_redis_data = nokv_core::formats::redis::families::NAMES
            .iter()
            .any(|name| engine.families().get(name).is_some());
        let has_jobs = !options.read_only && options.background_threads;
        let workers = has_jobs.then(|| Workers::start(&engine, &signals, &options)).transpose()?;

        let db = Self {
            inner: Arc::new(Inner {
                opened_ns,
                engine,
                signals,
                queue: CommitQueue::new(options.to_queue(), clock),
                admission: Arc::default(),
                workers,
                options,
                hot,
                stats: stats::HostStats::default(),
                closing: AtomicBool::new(false),
                may_be_loading: AtomicBool::new(has_redis_data),
                has_redis_families: AtomicBool::new(has_redis_data),
                plain_writes: Mutex::new(()),
                close_lock: CloseLock::new(()),
                callback_threads: Mutex::default(),
                close_result: Mutex::new(None),
                #[cfg(feature = "typed")]
                table_catalog: Mutex::new(()),
            }),
        };
        db.inner.signals.notify(|| Event::Opened);
        Ok(db)
    }

    /// The underlying storage engine.
    pub fn engine(&self) -> &Arc<Engine<V, I>> {
        &self.inner.engine
    }

    /// The options that the database was opened with.
    pub fn options(&self) -> &Options {
        &self.inner.options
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
