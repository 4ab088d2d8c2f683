//! The LSM engine, driven by the host through explicit steps.
//!
//! The host calls reads and writes from any number of threads, and runs the background [`Work`] that
//! [`Engine::next_work`] hands out. Nothing here waits: a step that cannot go on says [`Error::Busy`].
//!
//! The types in `state` and `gc::Collector` own the state, each with its contract in its header. [`Engine`]
//! runs the operations that span several of them, and holds the three locks that order those operations.
//!
//! Lock order, outer first. `install` is held while the manifest is synced; only background steps and family
//! changes wait for it. Only the writer of a logged batch holds `commit` across a file system call. Reads
//! take none of the first three, and writes that bypass the WAL take only `commit`, so neither waits for the
//! append of a typed record.
//! 1. `install`: the manifest, the busy set
//! 2. `appending`: the order of the WAL's records
//! 3. `commit`: seqs, tickets
//! 4. `view`: replacing the view
//! 5. the locks inside `snapshots`, `retired`, `in_flight`, `health`, `directory`, `gc`, `catalog`: leaves,
//!    never two at once

use nokv_formats::Seq;

use crate::clock::Clock;
use crate::compact::BusySet;
use crate::engine::gc::Collector;
use crate::engine::state::{
    Catalog, CurrentView, Directory, Health, InFlight, Retired, ScanBuffers, Schedule, Snapshots, Wal,
    Watermarks,
};
use crate::error::{Error, Result};
use crate::heat::{Heat, Signals};
use crate::index::MemIndex;
use crate::manifest::{Manifest, ManifestState};
use crate::memtable::Memtable;
use crate::read::view::View;
use crate::sync::{Arc, WatchedMutex};
use crate::vfs::Vfs;
use crate::vlog::ValueLog;
use crate::wal::BatchLog;
use crate::write::publish::Publisher;

mod background;
#[doc(hidden)]
pub mod backup_notes;
mod check;
mod checkpoint;
mod close;
mod compaction;
mod erase;
mod families;
mod flush;
mod gc;
mod open;
mod options;
mod problems;
mod reads;
mod reclaim;
mod regions;
mod repair;
mod space;
mod state;
mod stats;
mod tree;
mod wal;
#[doc(hidden)]
pub mod watchdog;
mod writes;

pub use crate::read::point::{Hit, Value};
pub use crate::read::scan::Scan;
pub use crate::table::family::CfOptions;
pub use crate::table::{Compression, CursorOptions, TableOptions};
pub use background::Work;
pub use background::stall::Stall;
pub use check::CheckReport;
pub use families::Families;
pub use gc::GcReport;
pub(crate) use open::directory::{list_or_empty, open_dir, sync_parents, take_lock};
pub use open::{Environment, OpenReport};
pub use options::EngineOptions;
pub use reads::rows::Rows;
pub use reads::snapshots::Snapshot;
pub use repair::{RepairPlan, RepairStep, apply_repair, plan_repair};
pub(crate) use space::RESERVE_FILE;
pub use stats::EngineStats;
pub use writes::ingest::ReplacedRange;
pub(crate) use writes::markers::Marker;
pub use writes::{Member, Prepared, Ticket};

// For the other packages of NoKV.
#[cfg(feature = "std")]
#[doc(hidden)]
pub use writes::compressed_ahead::CompressedValue;
#[doc(hidden)]
pub use {
    background::{backlog::FullSpeed, lanes::Lane, timers::Cadence},
    checkpoint::pinned::{PinnedFile, PinnedFiles, write_manifest},
    compaction::table_name,
    erase::{Erasure, ErasureStep},
    gc::{Collection, Contradiction, GcStats, GcStep, GcTick, HeadInfo, Refusal, SegmentId, ValueLogStep},
    problems::Problem,
    reads::{
        internal_scan::{Entries, InternalScan},
        mode::ReadMode,
        versions::Versions,
    },
    repair::{REPAIRED_FILE, create_marker},
    stats::compaction::{CompactionStats, IngestStats, LevelPressure, MergeReasons},
    stats::{
        CounterValues, FamilyCounts, FlushStages, Latencies, Latency, LevelStats, LogStats, Pin, PinOwner,
        PinStats, SAMPLED_ONE_IN, SegmentStats, StageValues, statistic,
    },
    wal::raft::REWRITE_BYTES_MAX,
    wal::typed::{GroupsVisit, RecordKind, TypedSection, TypedVisit, WalSegment},
    watchdog::{RaftStatus, WalStatus, WatchdogOptions},
    writes::{Separated, ingest::WritePause},
};

/// The directory of the log.
pub(crate) const WAL_DIR: &str = "wal";
/// The directory of the tables.
pub(crate) const TABLE_DIR: &str = "tables";

/// An open database.
pub struct Engine<V: Vfs, I: MemIndex> {
    options: EngineOptions<I::Config>,
    clock: Arc<dyn Clock>,
    heat: Arc<dyn Heat>,
    identity: u64,
    signals: Arc<dyn Signals>,
    wal: Wal<V>,
    vlog: ValueLog<V>,
    cached_values: crate::table::values::CachedValues,
    family_options: families::options::FamilyOptions,
    value_compression: writes::value_compression::ValueCompression,
    install: WatchedMutex<Install<V>>,
    appending: WatchedMutex<Appending>,
    commit: WatchedMutex<Commit<I>>,
    view: CurrentView<V, I>,
    publisher: Publisher,
    catalog: Catalog,
    snapshots: Snapshots,
    watermarks: Watermarks,
    watchdog: watchdog::Counters,
    retired: Retired<V, I>,
    deleted_files: tree::deletion::DeletedFiles<V>,
    in_flight: InFlight,
    schedule: Schedule,
    timers: background::timers::Timers,
    debts: background::backlog::Debts,
    /// The published seq after the recovery.
    opened_at: Seq,
    health: Health,
    gc: Collector,
    compaction_counters: stats::compaction::CompactionCounters,
    space: space::Space,
    log_trim: wal::trim::LogTrim,
    /// Keeps two checkpoints out of one directory. It is taken before all other locks.
    checkpointing: crate::sync::Mutex<()>,
    unclaimed: crate::sync::Mutex<Option<backup_notes::Unclaimed>>,
    counters: stats::Counters,
    pins: stats::PinList<V, I>,
    scan_buffers: ScanBuffers,
    open_report: OpenReport,
    /// The steps of the open that have not fitted the disk. It is taken before all other locks.
    deferred: crate::sync::Mutex<Option<open::deferred::Deferred>>,
    /// The database's directory. It is the last field, so that the file lock and the anchor outlive all open
    /// files.
    directory: Directory<V>,
}

/// State needed to install a new version of the tree.
pub(crate) struct Install<V: Vfs> {
    pub(crate) manifest: Manifest<V>,
    pub(crate) busy: BusySet,
    /// The first seq of the memtable whose flush is claimed.
    pub(crate) flushing: Option<Seq>,
}

/// The right to append to the WAL.
pub(crate) struct Appending;

/// The write state that the commit leader owns, under the `commit` lock.
pub(crate) struct Commit<I> {
    pub(crate) next_seq: Seq,
    pub(crate) next_ticket: u64,
    pub(crate) active: Arc<Memtable<I>>,
    /// Set during an ingest; writers get `Busy`.
    pub(crate) paused: bool,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The highest seq that reads see.
    pub fn published(&self) -> Seq {
        self.publisher.published()
    }

    /// The highest seq up to which every logged write survives a power failure.
    pub fn durable_seq(&self) -> Seq {
        self.watermarks.durable()
    }

    /// The column families.
    pub fn families(&self) -> Arc<Families> {
        self.catalog.families_owned()
    }

    /// Recovery details from opening the database.
    pub const fn open_report(&self) -> &OpenReport {
        &self.open_report
    }

    /// The fatal error that made the database read-only, if any.
    pub fn failure(&self) -> Option<Error> {
        self.health.failure()
    }

    /// The transient error that currently blocks background work, such as a full disk or too many open files.
    pub fn transient_error(&self) -> Option<Error> {
        self.health.transient_error()
    }

    /// Makes the database read-only if its directory was deleted or replaced. Writes to open files do not
    /// notice that.
    fn check_directory(&self) -> Result<()> {
        self.directory.check_exists().inspect_err(|error| self.health.poison(error))
    }

    const fn value_segments(&self) -> gc::Segments<'_, V, I> {
        gc::Segments::new(&self.vlog, &self.retired)
    }

    /// Verifies all tables, all referenced value-log records and the LSM tree invariants. `progress` receives
    /// the bytes read since its last call.
    ///
    /// # Errors
    /// An I/O error or [`Error::Closed`]. Corruption goes into the report instead.
    pub fn check(&self, progress: &mut dyn FnMut(u64)) -> Result<CheckReport> {
        self.health.check_open()?;
        check::Checker::new(&self.directory, &self.vlog, self.bulk_cursor()).run(&self.view(), progress)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns an owned reference to the current view.
    pub fn view(&self) -> Arc<View<V, I>> {
        self.view.load_full()
    }

    /// The highest seq up to which every write is in tables.
    pub fn flushed_seq(&self) -> Seq {
        self.watermarks.flushed()
    }

    /// The host's time in Unix milliseconds, but at least the expiry cutoff of any running merge. New reads
    /// therefore treat everything that merge drops as expired.
    pub fn now_ms(&self) -> u64 {
        self.snapshots.now_ms()
    }

    /// The time by which to judge the expiry of entries that are read after this call. It stays behind
    /// [`Engine::now_ms`] while a commit that relies on an expiring entry is being published.
    #[doc(hidden)]
    #[inline]
    pub fn read_time_ms(&self) -> u64 {
        self.snapshots.read_time_ms(&self.publisher)
    }

    /// A copy of the manifest state.
    pub fn manifest_state(&self) -> ManifestState {
        self.install.lock().manifest.state().clone()
    }

    /// The file system.
    pub const fn fs(&self) -> &V {
        self.directory.fs()
    }

    /// The database's directory.
    pub fn dir(&self) -> &str {
        self.directory.root()
    }

    /// The options passed to `open`.
    pub const fn options(&self) -> &EngineOptions<I::Config> {
        &self.options
    }

    /// The log; `None` when read-only, or while an open waits for space.
    pub fn batch_log(&self) -> Option<&BatchLog<V>> {
        self.wal.log()
    }

    /// The caches of the tables.
    pub const fn caches(&self) -> &Arc<crate::table::TableShared> {
        self.directory.caches()
    }

    /// The value log.
    pub const fn value_log(&self) -> &ValueLog<V> {
        &self.vlog
    }

    /// Makes the database read-only until it is reopened. Keeps the first cause.
    pub fn poison(&self, cause: &Error) {
        self.health.poison(cause);
    }

    /// Makes the database read-only after a panic in one of its steps.
    pub fn note_panic(&self) {
        self.health.panics.set();
    }

    /// Whether a step has panicked. Logged batches may then never be published.
    pub fn has_panicked(&self) -> bool {
        self.health.panics.check().is_err()
    }
}
