//! Opening a database: take the lock, read CURRENT and the manifest, list the files, replay the WAL and check
//! the value-log tails. Unreadable data is not discarded, and nothing is written until all referenced files
//! are found.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | new database: a. CURRENT names a manifest with log floor 0 | a database without a log: the next open makes it |
//! | b. first log segment, durable | the same; the segment holds nothing and is made anew |
//! | c. manifest edit {log floor 1} | an empty database |
//! | any database: d. the torn tail of the log zeroed and removed | a shorter torn tail, the same prefix |
//! | e. manifest rewritten, or CURRENT without its clean mark | an unclean shutdown with nothing lost |
//! | f. orphan tables, collected value-log segments and unfinished WAL segments deleted | fewer of them |
//!
//! If one of these steps runs out of space, the open reads everything again without writing, and
//! [`deferred`] runs the steps when they fit.
//!
//! If the open had to truncate a torn WAL or manifest, it skips step f, and a later open removes those files.
//! It renames the orphan tables whose seqs will be used again, because a repair would take them for commits.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::names::parse_table as parse_table_name;
use nokv_formats::walfs::Position;
use nokv_formats::{CfId, Seq, TableId};

use crate::access::faults::ReadFaults;
use crate::clock::Clock;
use crate::compact::BusySet;
use crate::engine::background::timers::{Cadence, Timers};
use crate::engine::compaction::table_name;
use crate::engine::gc::Collector;
use crate::engine::open::deferred::Deferred;
use crate::engine::open::directory::{
    list_or_empty, make_table_dir, open_dir, refuse_flash_store, sync_parents, take_lock,
};
use crate::engine::open::replay::Replay;
use crate::engine::open::sweeps::{rename_void_tables, sweep_tables, sweep_unfinished_log, sweep_value_log};
use crate::engine::space::{Space, When};
use crate::engine::state::{
    Catalog, CurrentView, Directory, Health, InFlight, Retired, ScanBuffers, Schedule, Snapshots, Wal,
    Watermarks,
};
use crate::engine::stats::compaction::CompactionCounters;
use crate::engine::tree::deletion::DeletedFiles;
use crate::engine::{Commit, Engine, EngineOptions, Install, TABLE_DIR, stats, watchdog};
use crate::error::{Error, IoOp, Result};
use crate::heat::{Heat, NoHeat, NoSignals, Signals};
use crate::index::MemIndex;
use crate::keys::AsFamily;
use crate::level::Version as TableVersion;
use crate::manifest::{CleanClose, Manifest, ManifestState, Opened, probe, refuse_other_files};
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::read::view::{Tables, View};
use crate::sync::{Arc, Ordering};
use crate::table::TableShared;
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::vlog::{ValueLog, ValueLogOptions};
use crate::wal::{BatchLog, Cut};
use crate::write::batch::foreign_family;
use crate::write::publish::Publisher;

pub(super) mod deferred;
pub(super) mod directory;
pub(super) mod links;
pub(super) mod replay;
pub(super) mod sweeps;

/// The highest valid table number. A higher one can only come from corruption, and incrementing it could
/// overflow.
const TABLE_NUMBER_MAX: u64 = 1 << 62;

/// The maximum number of retries of a read-only open that races with a writer.
const READ_ONLY_RETRIES_MAX: u32 = 64;

/// Recovery details from opening the database.
#[derive(Debug, Clone, Default)]
pub struct OpenReport {
    /// The database was made by this open.
    pub created: bool,
    /// It was closed cleanly before.
    pub clean: bool,
    /// Batches replayed from the log.
    pub replayed_batches: u64,
    /// Operations that went into memtables.
    pub replayed_ops: u64,
    /// Log records that were replayed; a batch may have several.
    pub replayed_records: u64,
    /// Log segments that hold records.
    pub replayed_segments: u64,
    /// Bytes of the records in them.
    pub replayed_bytes: u64,
    /// Where the log ended.
    pub log_end: Position,
    /// How long the open took, in nanoseconds.
    pub open_ns: u64,
    /// The WAL tail after the last durable mark that was truncated, if any.
    pub cut: Option<Cut>,
    /// Where a torn last edit of the manifest was cut, if any.
    pub manifest_torn_at: Option<u64>,
    /// Orphan files deleted.
    pub swept_files: u64,
}

impl OpenReport {
    /// Whether the WAL or the manifest has lost its end. A repair may then need the unlisted files.
    const fn has_truncated(&self) -> bool {
        self.cut.is_some() || self.manifest_torn_at.is_some()
    }
}

/// Services provided by the host.
#[derive(Clone)]
pub struct Environment {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Hot key detection.
    pub heat: Arc<dyn Heat>,
    /// Callbacks to the host.
    pub signals: Arc<dyn Signals>,
}

impl Environment {
    /// Creates an environment with only a clock. No key is hot, and no event is reported.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, heat: Arc::new(NoHeat), signals: Arc::new(NoSignals) }
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Opens the database in `dir`, or makes one.
    ///
    /// # Errors
    /// [`Error::Locked`], [`Error::Corrupt`] and [`Error::Io`] change nothing; [`Error::InvalidArgument`] for
    /// invalid options.
    pub fn open(
        fs: V,
        dir: &str,
        options: EngineOptions<I::Config>,
        environment: Environment,
    ) -> Result<Arc<Self>> {
        let shared = TableShared::new(options.block_cache_bytes, options.open_files_max);
        let shared = Arc::new(shared.with_filter_bytes(options.filter_cache_bytes));
        let cadence = Cadence::new(environment.clock.clone());
        Self::open_with(fs, dir, options, environment, shared, &cadence)
    }

    fn try_open(
        fs: &V,
        dir: &str,
        options: &EngineOptions<I::Config>,
        environment: Environment,
        shared: Arc<TableShared>,
        cadence: &Cadence,
        attempt: &mut Attempt,
    ) -> Result<Arc<Self>> {
        let started_ns = environment.clock.monotonic_ns();
        let mut recovery = Recovery::<V, I>::begin(fs, dir, options, &environment, shared, attempt)?;
        let from = recovery.replay_log(!options.read_only && !attempt.is_disk_full)?;
        if options.read_only && planted::is(Bug::ReadOnlySweeps) {
            let first_table = recovery.directory.first_table;
            recovery.report.swept_files =
                sweep_tables(recovery.directory.fs(), dir, &recovery.state, first_table)?;
        }

        let (last_logged, lacks_receipt) = (recovery.replay.last, recovery.lacks_receipt());
        let mut engine = recovery.into_engine(environment, cadence, started_ns);
        if options.read_only {
            return Ok(Arc::new(engine));
        }

        engine.open_reserve();
        if attempt.is_disk_full {
            engine.remove_unfinished_files()?;
            engine.release_reserve();
        }
        let backed_up = super::backup_notes::recover(engine.fs(), dir, engine.opened_at)?;
        backed_up.inspect(|stored| engine.await_backup(*stored));

        let found = Found { last_logged, lacks_receipt, has_backup: backed_up.is_some() };
        if attempt.is_disk_full {
            engine.defer_writes(Deferred::new(from, found))?;
        } else {
            engine.open_report.swept_files = engine.prepare_files(found)?;
            engine.renew_reserve();
            engine.start_writing(found)?;
            if engine.open_report.created && !planted::is(Bug::ReserveComesLate) {
                // The process may die before its first background step.
                engine.refill_reserve(When::Busy);
            }
        }
        Ok(Arc::new(engine))
    }

    /// Prepares the files for writes, after those of the WAL: steps e and f. Returns the number of orphans
    /// that it has deleted.
    fn prepare_files(&self, found: Found) -> Result<u64> {
        let (fs, dir) = (self.fs(), self.dir());
        let mut install = self.install.lock();
        install.manifest.begin_writes()?;
        self.space.manifest_bytes.store(install.manifest.len_bytes(), Ordering::Relaxed);
        make_table_dir(fs, dir)?;

        let mut swept = 0;
        if self.open_report.has_truncated() {
            rename_void_tables(fs, dir, install.manifest.state(), found.last_logged)?;
        } else {
            swept += install.manifest.sweep()? as u64;
            let state = install.manifest.state();
            swept += sweep_tables(fs, dir, state, self.directory.first_table)?;
            swept += sweep_value_log(
                state,
                &self.vlog,
                found.has_backup.then_some((&self.retired, found.last_logged)),
            )?;
            swept += sweep_unfinished_log(fs, dir)?;
            self.wal.log().map_or(Ok(0), |log| log.release_below(state.wal_floor))?;
        }
        Ok(swept)
    }

    /// The last step of an open for writing. No write may come before it, or the receipt would name that one.
    fn start_writing(&self, found: Found) -> Result<()> {
        self.check_tree();
        self.measure_space();
        if self.gc.is_automatic {
            self.watch_value_log();
        }
        if found.lacks_receipt { self.append_receipt(&self.appending.lock()) } else { Ok(()) }
    }

    /// A number that tells this database from others, and from its copies. It is the same after a reopen.
    #[inline]
    pub const fn identity(&self) -> u64 {
        self.identity
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Like [`Engine::open`], with the host's cadence, and with caches that other engines may use too. The
    /// options' cache sizes are ignored.
    pub fn open_with(
        fs: V,
        dir: &str,
        options: EngineOptions<I::Config>,
        environment: Environment,
        shared: Arc<TableShared>,
        cadence: &Cadence,
    ) -> Result<Arc<Self>> {
        options.validate()?;
        let mut attempt = Attempt { is_disk_full: false, manifest_end: None };
        let mut last_failure = None;
        let mut retries = 0;

        loop {
            let opened = Self::try_open(
                &fs,
                dir,
                &options,
                environment.clone(),
                shared.clone(),
                cadence,
                &mut attempt,
            );
            let Err(error) = opened else { return opened };
            let manifest_end = attempt.manifest_end.take();

            if error.is_no_space() && !options.read_only && !attempt.is_disk_full {
                attempt.is_disk_full = true;
                continue;
            }

            // A writer makes the files look inconsistent, but only damage fails in the same way twice.
            let may_be_race = match &error {
                Error::Io { source, .. } => {
                    matches!(source.kind, IoErrorKind::NotFound | IoErrorKind::UnexpectedEof)
                }
                error => matches!(error, Error::Corrupt { .. }),
            };
            let failure = Some((error.clone(), manifest_end));
            if !options.read_only
                || !may_be_race
                || failure == last_failure
                || retries == READ_ONLY_RETRIES_MAX
            {
                return Err(error);
            }
            last_failure = failure;
            retries += 1;
        }
    }

    /// The database id.
    pub const fn database_id(&self) -> u64 {
        self.directory.database_id()
    }

    /// Returns the number of `family`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for a handle of another database.
    #[inline]
    pub fn own_family(&self, family: &impl AsFamily) -> Result<CfId> {
        match family.database() {
            Some(database) if database != self.identity => Err(foreign_family()),
            _ => Ok(family.id()),
        }
    }
}

/// What differs from one attempt to open a database to the next.
struct Attempt {
    /// Whether an earlier attempt has run out of space.
    is_disk_full: bool,
    /// The path and length of the manifest that the attempt has read.
    manifest_end: Option<(String, u64)>,
}

/// What the replay has found out for the steps that write.
#[derive(Clone, Copy)]
struct Found {
    /// The highest seq in the WAL or in a table.
    last_logged: Seq,
    /// See [`Recovery::lacks_receipt`].
    lacks_receipt: bool,
    has_backup: bool,
}

/// A database that is being opened. If a step fails, the fields drop in this order, so the lock outlasts the
/// files.
pub(super) struct Recovery<'o, V: Vfs, I: MemIndex> {
    pub(super) options: &'o EngineOptions<I::Config>,
    pub(super) report: OpenReport,
    /// The manifest's state before this open appended to it.
    pub(super) state: ManifestState,
    pub(super) clean: Option<CleanClose>,
    /// `None` before the replay, when read-only, and on a full disk.
    pub(super) batch_log: Option<BatchLog<V>>,
    pub(super) replay: Replay<'o, I>,
    pub(super) tables: Tables<V>,
    pub(super) vlog: ValueLog<V>,
    pub(super) manifest: Manifest<V>,
    pub(super) directory: Directory<V>,
}

impl<'o, V: Vfs, I: MemIndex> Recovery<'o, V, I> {
    /// Locks the directory, reads the manifest and finds the files that it lists.
    fn begin(
        fs: &V,
        dir: &str,
        options: &'o EngineOptions<I::Config>,
        environment: &Environment,
        shared: Arc<TableShared>,
        attempt: &mut Attempt,
    ) -> Result<Self> {
        let may_create = options.create_if_missing && !options.read_only;
        let (fs, anchor) = open_dir(fs, dir, may_create)?;
        // ORDER: before the lock, whose file would stay behind.
        refuse_other_files(&fs, dir).or_else(|error| refuse_flash_store(&fs, dir).and(Err(error)))?;
        let lock = if options.read_only { None } else { Some(take_lock(&fs, dir)?) };

        let has_database = probe(&fs, dir);
        // A writer has learned of a flash store from its lock.
        if options.read_only && has_database != Ok(true) {
            refuse_flash_store(&fs, dir)?;
        }

        let created = !has_database?;
        if created {
            if !may_create {
                return Err(Error::io(
                    IoOp::Open.name(),
                    dir,
                    crate::vfs::IoError::new(IoErrorKind::NotFound),
                ));
            }
            // ORDER: the directory's own entry is durable before any write is acknowledged, even if an
            // earlier process created it and crashed.
            sync_parents(&fs, dir)?;
            Manifest::create(fs.clone(), dir, options.database_id)?;
        }

        let Opened { mut manifest, clean, torn_at } = Manifest::open(fs.clone(), dir, options.read_only)?;
        attempt.manifest_end = Some((manifest.path(), manifest.len_bytes()));
        manifest.set_rewrite_threshold(match options.manifest_rewrite_bytes {
            0 => u64::MAX / 2,
            bytes => bytes,
        });
        let report = OpenReport {
            created,
            clean: clean.is_some(),
            manifest_torn_at: torn_at,
            ..OpenReport::default()
        };

        let state = manifest.state().clone();
        let next_table = next_table_number(&fs, dir, &state)?;
        let vlog_options = value_log_options(options);
        let vlog = ValueLog::open(fs.clone(), dir, vlog_options, options.read_only, &state, report.clean)?;
        let read_faults = Arc::new(ReadFaults::new(environment.clock.clone()));
        let directory = Directory::new(fs, dir, anchor, lock, state.db_id, next_table, shared, read_faults);
        let tables = listed_tables(&directory, &state);
        let replay = Replay::new(options, &state, manifest.path());
        Ok(Self { options, report, state, clean, batch_log: None, replay, tables, vlog, manifest, directory })
    }

    /// The highest seq in use, according to the replay and the clean mark.
    fn last_seq(&self) -> Seq {
        self.clean.as_ref().map_or(self.replay.last, |clean| self.replay.last.max(clean.last_seq))
    }

    /// Whether everything is flushed, but the WAL ends in an intent without its receipt.
    fn lacks_receipt(&self) -> bool {
        let last = self.last_seq();
        last == self.state.flushed_seq && self.replay.last_intent.is_some_and(|seq| seq <= last)
    }

    /// Takes the memtable that the replay was filling, or makes an empty one.
    fn take_active_memtable(&mut self) -> Memtable<I> {
        let wal_segment =
            self.batch_log.as_ref().map_or(self.replay.end.segment.max(1), |log| log.end().segment);
        let options = self.options;
        let next_seq = Seq(self.last_seq().0 + 1);
        self.replay
            .filling
            .take()
            .unwrap_or_else(|| Memtable::new(&options.index, options.memtable_bytes, wal_segment, next_seq))
    }

    /// Assembles the engine, without I/O.
    fn into_engine(mut self, environment: Environment, cadence: &Cadence, started_ns: u64) -> Engine<V, I> {
        let last = self.last_seq();
        let active = Arc::new(self.take_active_memtable());
        debug_assert!(last >= self.state.last_seq.max(self.state.flushed_seq), "stored seqs would be reused");

        let Self { options, mut report, state, batch_log, replay, tables, vlog, manifest, directory, .. } =
            self;
        let sealed = replay.done;

        let opened_ns = environment.clock.monotonic_ns();
        report.open_ns = opened_ns.saturating_sub(started_ns);
        for memtable in &sealed {
            memtable.note_sealed_at(opened_ns);
        }
        // Read it again: creating the WAL sets the floor.
        let wal_floor = manifest.state().wal_floor;
        let manifest_bytes = manifest.len_bytes();

        let view = View {
            id: 1,
            active: active.clone(),
            sealed: sealed.into_iter().rev().collect(),
            tables: Arc::new(tables),
        };

        let health = Health::new(options.read_only);
        let watchdog_interval = if options.watchdog.enabled { cadence.watchdog_interval } else { None };
        let cadence = Cadence { watchdog_interval, ..cadence.clone() };
        let timers = Timers::start(&cadence, environment.heat.step_interval(), view.id);

        Engine {
            clock: environment.clock.clone(),
            heat: environment.heat,
            identity: directory.root().bytes().map(u64::from).fold(state.db_id, crate::splitmix::nth),
            signals: environment.signals,
            wal: Wal::new(batch_log, wal_floor, replay.tally, replay.end),
            vlog,
            family_options: super::families::options::FamilyOptions::new(options.separate_from()),
            cached_values: crate::table::values::CachedValues::new(),
            value_compression: super::writes::value_compression::ValueCompression::new(manifest.format()),
            install: health.panics.mutex(Install { manifest, busy: BusySet::default(), flushing: None }),
            appending: health.panics.mutex(super::Appending),
            commit: health.panics.mutex(Commit {
                next_seq: Seq(last.0 + 1),
                next_ticket: 0,
                active,
                paused: false,
            }),
            view: CurrentView::new(view),
            publisher: Publisher::new(last),
            catalog: Catalog::new(&state),
            snapshots: Snapshots::new(environment.clock),
            watermarks: Watermarks::new(last, state.flushed_seq),
            watchdog: watchdog::Counters::default(),
            retired: Retired::new(),
            deferred: Default::default(),
            in_flight: InFlight::default(),
            schedule: Schedule::new(last),
            timers,
            debts: Default::default(),
            deleted_files: DeletedFiles::new(cadence.deletes_gradually),
            opened_at: last,
            health,
            gc: Collector::new(cadence.gc_interval.is_some()),
            compaction_counters: CompactionCounters::default(),
            space: Space::new(options, directory.root(), manifest_bytes),
            log_trim: Default::default(),
            checkpointing: Default::default(),
            unclaimed: Default::default(),
            counters: stats::Counters::default(),
            pins: stats::PinList::default(),
            scan_buffers: ScanBuffers::default(),
            open_report: report,
            directory,
            options: options.clone(),
        }
    }
}

fn value_log_options<C>(options: &EngineOptions<C>) -> ValueLogOptions {
    ValueLogOptions {
        segment_bytes: options.value_log_segment_bytes,
        max_entries: options.value_log_max_entries,
        buckets: options.value_log_buckets,
        hot_buckets: options.value_log_hot_buckets,
        ..ValueLogOptions::default()
    }
}

/// Makes a handle for each table in the manifest. The files are opened on first use.
fn listed_tables<V: Vfs>(directory: &Directory<V>, state: &ManifestState) -> Tables<V> {
    TableVersion::new(state.tables().map(|(level, ingest, meta)| {
        let table = directory.table(meta.clone());
        table.set_level(u32::from(level));
        (level, ingest, table)
    }))
}

/// Checks the table files, and returns the first number that neither they nor the manifest have used.
fn next_table_number<V: Vfs>(fs: &V, dir: &str, state: &ManifestState) -> Result<u64> {
    let next = state.next_file_id.max(check_tables(fs, dir, state)?.saturating_add(1));
    if next > TABLE_NUMBER_MAX {
        return Err(Error::corrupt(join(dir, TABLE_DIR), 0, "table numbers are exhausted"));
    }
    Ok(next)
}

/// Checks that every table in the manifest exists with the right size. Returns the highest table file number.
fn check_tables<V: Vfs>(fs: &V, dir: &str, state: &ManifestState) -> Result<u64> {
    let table_dir = join(dir, TABLE_DIR);
    let mut found: Vec<(TableId, u64)> = list_or_empty(fs, &table_dir)?
        .into_iter()
        .filter_map(|entry| parse_table_name(&entry.name).map(|id| (id, entry.size)))
        .collect();
    found.sort_unstable();

    for (_, _, meta) in state.tables() {
        let path = || join(&table_dir, &table_name(meta.id));
        match found.binary_search_by_key(&meta.id, |(id, _)| *id) {
            Err(_) => {
                return Err(Error::missing(path(), "the manifest lists this table, but it is missing"));
            }
            Ok(at) if found[at].1 != meta.file_bytes => {
                return Err(Error::corrupt(
                    path(),
                    found[at].1,
                    "the file length does not match the manifest",
                ));
            }
            Ok(_) => {}
        }
    }

    Ok(found.last().map_or(0, |(id, _)| id.0))
}
