//! Opens and closes a [`Db`].

use std::sync::Arc;

use nokv_core::engine::{Engine, Environment};
use nokv_core::heat::{Heat, Signals};
use nokv_core::{MemIndex, Result, Vfs};

use crate::background::Workers;
use crate::commit::CommitQueue;
use crate::hot::HotRings;
use crate::lifecycle::Closer;
use crate::random::Ids;
use crate::signals::HostSignals;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{CloseLock, FairMutex, Mutex};
use crate::{Db, Event, Inner, Options, SharedCache, StdFs, maintenance, stats, system_clock};

/// # Open and close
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
    /// opens, but reads and writes fail with [`crate::Error::InvalidArgument`] until a server has finished the load.
    ///
    /// If a disk loses synced data from the end of the manifest, NoKV may not notice: a dropped column family
    /// can reappear, and flushed `disable_wal` writes can vanish. The open does report a lost ingest or large
    /// transaction, unless version 0.4.0 committed it, or a crash or a full disk kept its confirmation out of
    /// the WAL.
    ///
    /// # Errors
    /// [`crate::Error::InvalidArgument`] for invalid options, or a directory with other files. [`crate::Error::Locked`] if another process has the database
    /// open. [`crate::Error::Corrupt`] or [`crate::Error::Io`] if its files cannot be read; they are left unchanged.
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
    pub(crate) fn open_in(cache: &SharedCache, fs: V, index: I::Config, options: Options) -> Result<Self> {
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

        let inner = Arc::new(Inner {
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
            plain_writes: FairMutex::new(()),
            close_lock: CloseLock::new(()),
            callback_threads: Mutex::default(),
            close_result: Mutex::new(None),
            #[cfg(feature = "typed")]
            table_catalog: Mutex::new(()),
        });
        let db = Self { _closer: Some(Arc::new(Closer(inner.clone()))), inner };
        db.inner.signals.notify(|| Event::Opened);
        Ok(db)
    }

    /// Flushes, syncs and closes the database. Idempotent. Afterwards, calls on any clone return
    /// [`crate::Error::Closed`]. If small files or dead space have accumulated, it first does a bounded amount of
    /// compaction.
    ///
    /// A close rewrites at most about 1 GiB, or 128 MiB if the database was open for over a minute.
    ///
    /// # Errors
    /// The error of the final flush, compaction or sync. The database is closed regardless, and the next open
    /// recovers it.
    pub fn close(&self) -> Result<()> {
        self.inner.close()
    }

    /// Whether the database is closed or closing.
    pub fn is_closed(&self) -> bool {
        self.inner.closing.load(Ordering::Acquire)
    }

    /// The options that the database was opened with.
    pub fn options(&self) -> &Options {
        &self.inner.options
    }
}
