//! A simulated machine: one store with its disk and clock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_db::{BuiltinIndex, Clock, Db, ManualClock, Options, Result, WriteBatch};
use nokv_proto::features::OLDEST_VERSION;
use nokv_proto::v1::{StoreIdentity, StoreInfo};
use nokv_raftstore::group::Now;
use nokv_raftstore::group::raft::RaftOptions;
use nokv_raftstore::internal::{AutomaticSplits, LogBatch};
use nokv_raftstore::rows;
use nokv_raftstore::store::{CLUSTER_VERSION, Event, Store, StoreOptions};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use crate::faults::Disk;
use crate::world::WorldOptions;
use crate::world::workers::SimWorkers;

/// The disk space in bytes that a store keeps free. With less, the store treats its disk as full.
const RESERVE_BYTES: u64 = 16 << 20;
/// Memtables up to this size mark a world with little memory.
const SMALL_MEM_TABLE_BYTES: usize = 256 << 10;
/// So little Raft log stays in memory that a replica misses more during a short outage.
const LOG_CACHE_BYTES: usize = 16 << 10;

/// A simulated machine. Its disk and clock outlive restarts of the store process.
pub(crate) struct Node {
    pub(crate) id: u64,
    /// Whether the store is started without an id. It must then be assigned the id of its machine.
    pub(crate) is_unnamed: bool,
    /// The port of the store's simulated address. Incremented to move the store to a new address.
    pub(crate) port: u64,
    pub(crate) fs: MemFs,
    clock: Arc<ManualClock>,
    /// The offset of this machine's wall clock from the correct time (clock skew), in milliseconds.
    pub(crate) skew_ms: i64,
    /// The sum of the adjustments applied to the wall clocks of all machines, in milliseconds.
    pub(crate) step_ms: i64,
    pub(crate) store: Option<Store<MemFs>>,
    /// The number of times the store has started. Events addressed to an earlier incarnation are dropped.
    pub(crate) incarnation: u64,
    pub(crate) inbox: VecDeque<Box<Event>>,
    /// The durable log batch that the event loop takes in its next iteration.
    pub(crate) written: Option<Box<LogBatch>>,
    pub(crate) workers: SimWorkers,
    /// Whether an iteration of the store's event loop is in progress.
    pub(crate) is_in_turn: bool,
    /// Whether a timer will wake the event loop.
    pub(crate) has_timer: bool,
    /// Whether a graceful shutdown is to begin in the next iteration of the event loop.
    pub(crate) is_terminated: bool,
    /// Whether the simulated store process is suspended, as by SIGSTOP.
    pub(crate) paused: bool,
    /// The simulated time in milliseconds at which the monotonic clock was frozen; `None` while it runs.
    pub(crate) frozen_since: Option<u64>,
    /// The total time for which this machine's monotonic clock was frozen, in milliseconds, excluding a
    /// freeze in progress.
    pub(crate) lost_ms: u64,
    /// The utilization in percent that the store is told. `None` imitates a driver that does not measure it.
    pub(crate) utilization: Option<u32>,
    pub(crate) automatic_splits: AutomaticSplits,
    /// See [`crate::World::retain_logs`].
    pub(crate) log_cache_bytes: Option<usize>,
    pub(crate) write_hot_key_limit: u32,
    /// The fault injected into the disk, if any.
    pub(crate) disk: Disk,
    /// Whether reads beside the event loop hang.
    pub(crate) reads_hang: bool,
    /// The store's up-to-date disk, saved here while fault injection runs the store on an older copy of that
    /// disk.
    pub(crate) set_aside: Option<MemFs>,
    /// The disk image captured by a power failure in the middle of a step. The store is stopped when that
    /// step returns.
    crash: Arc<OnceLock<MemFs>>,
}

/// Engine options with small sizes, so that little data triggers flushes, compactions and log rotation.
fn options(clock: Arc<ManualClock>, seed: u64, mem_table_bytes: usize) -> Options {
    Options {
        mem_table_bytes,
        wal_segment_bytes: 256 << 10,
        value_threshold_bytes: 8 << 10,
        value_log_segment_bytes: 256 << 10,
        table_bytes: 64 << 10,
        level_base_bytes: 256 << 10,
        clock: Some(clock),
        background_threads: false,
        seed: Some(seed),
        ..Options::new("db")
    }
}

impl Node {
    pub(crate) fn new(id: u64) -> Self {
        let clock = Arc::new(ManualClock::new(0));
        Self {
            id,
            is_unnamed: false,
            port: 1,
            fs: MemFs::new(),
            clock,
            skew_ms: 0,
            step_ms: 0,
            store: None,
            incarnation: 0,
            inbox: VecDeque::new(),
            written: None,
            workers: SimWorkers::new(id),
            is_in_turn: false,
            has_timer: false,
            is_terminated: false,
            paused: false,
            frozen_since: None,
            lost_ms: 0,
            utilization: None,
            automatic_splits: AutomaticSplits::default(),
            log_cache_bytes: None,
            write_hot_key_limit: 0,
            disk: Disk::Well,
            reads_hang: false,
            set_aside: None,
            crash: Arc::default(),
        }
    }

    /// Returns this machine's monotonic and wall clock readings at the true time `time`.
    pub(crate) fn now(&self, time: u64) -> Now {
        let unix_ms = (super::world::EPOCH_MS + time).saturating_add_signed(self.skew_ms + self.step_ms);
        if let passed @ 1.. = time - self.clock.monotonic_ns() / 1_000_000 {
            self.clock.advance_ms(passed);
        }
        if self.clock.unix_ms() != unix_ms {
            self.clock.set_unix_ms(unix_ms);
        }
        Now { mono_ms: self.frozen_since.unwrap_or(time) - self.lost_ms, unix_ms }
    }

    /// Starts the store from the contents of its disk.
    pub(crate) fn start(&mut self, others: Vec<StoreInfo>, seed: u64, world: &WorldOptions) -> Result<()> {
        let &WorldOptions { split_bytes, split_load, history_ms, .. } = world;
        // A store needs free disk space to start, so clear any injected disk fault first.
        self.set_disk(Disk::Well);
        self.incarnation += 1;
        self.workers = SimWorkers::new(seed);

        let options = Options {
            hot_ring_enabled: self.write_hot_key_limit > 0,
            write_hot_key_limit: self.write_hot_key_limit,
            ..options(self.clock.clone(), seed, world.mem_table_bytes)
        };
        // Not the shared `TestDb`: `World::store` publicly returns a store on `MemFs`.
        let db: Db<MemFs, BuiltinIndex> = Db::open_on(self.fs.clone(), options)?;
        db.client_keys();

        let address = self.address();
        let zone = world.zones.get(self.id as usize - 1).cloned().unwrap_or_default();
        let options = StoreOptions {
            id: if self.is_unnamed { 0 } else { self.id },
            address,
            others,
            seed,
            raft: RaftOptions::of_node(),
            split_bytes,
            history_ms,
            zone,
            evaluator: world.evaluator.clone(),
            no_data: false,
            level: if world.old_builds.contains(&self.id) { OLDEST_VERSION } else { CLUSTER_VERSION },
            reserve_bytes: RESERVE_BYTES,
            split_load,
        };

        if world.old_disks.contains(&options.id)
            && let Some(identity) = rows::identity(&db)?
        {
            let mut batch = WriteBatch::new();
            rows::put_identity(&mut batch, &StoreIdentity { form: world.old_version, ..identity })?;
            db.apply(batch)?;
        }

        let mut store = Store::open(db, options)?;
        store.raise_old_version()?;
        store.enable_read_pool(self.cached_rows(world));
        self.store = Some(store);
        self.report_load();
        self.configure_logs();
        Ok(())
    }

    /// Passes the utilization and the kind of the split thresholds to the store, if it runs.
    pub(crate) const fn report_load(&mut self) {
        let Some(store) = &mut self.store else { return };
        store.set_automatic_splits(self.automatic_splits);
        if let Some(percent) = self.utilization {
            store.set_utilization(percent);
        }
    }

    pub(crate) fn configure_logs(&mut self) {
        let bytes = self.log_cache_bytes;
        if let Some(store) = &mut self.store {
            store.configure_logs(bytes.unwrap_or(LOG_CACHE_BYTES), bytes.is_some());
        }
    }

    /// The number of rows that one command finds in memory. The simulated disk never makes a read wait, so in
    /// a world with little memory two of the stores imitate a cache that admits nothing, or next to nothing.
    const fn cached_rows(&self, world: &WorldOptions) -> u64 {
        match self.id {
            1 if world.mem_table_bytes <= SMALL_MEM_TABLE_BYTES => 0,
            2 if world.mem_table_bytes <= SMALL_MEM_TABLE_BYTES => 2,
            _ => u64::MAX,
        }
    }

    /// The store's current network address.
    pub(crate) fn address(&self) -> String {
        format!("store-{}:{}", self.id, self.port)
    }

    pub(crate) fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        let free = match disk {
            Disk::Free(percent) => RESERVE_BYTES / 100 * percent,
            _ => u64::MAX,
        };
        self.fs.set_capacity(self.fs.used().saturating_add(free));
    }

    /// Stops the store process and replaces its disk with `fs`.
    pub(crate) fn stop(&mut self, fs: MemFs) {
        self.fs.clear_call_hook();
        self.crash = Arc::default();
        self.store = None;
        self.fs = fs;
        self.inbox.clear();
        self.written = None;
        self.is_in_turn = false;
        self.has_timer = false;
        self.is_terminated = false;
        self.paused = false;
        self.frozen_since = None;
    }

    /// Kills the store process. Written data survives, synced or not.
    pub(crate) fn kill(&mut self) {
        self.stop(self.fs.kill_clone());
    }

    /// Schedules a power failure after `changes` more disk operations, which may be in the middle of a step
    /// of the store.
    pub(crate) fn power_cut_within(&mut self, changes: u64, seed: u64) {
        let fs = self.fs.clone();
        let crash = self.crash.clone();
        let left = AtomicU64::new(changes);
        self.fs.set_call_hook(Box::new(move |_, _, _| {
            if left.fetch_sub(1, Ordering::Relaxed) == 1 {
                crash.get_or_init(|| fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random));
            }
        }));
    }

    /// Cancels a scheduled power failure.
    pub(crate) fn keep_power(&self) {
        self.fs.clear_call_hook();
    }

    /// Returns whether a scheduled power failure has occurred. The store's output must then be discarded.
    pub(crate) fn has_crashed(&self) -> bool {
        self.crash.get().is_some()
    }

    /// Stops the store if a scheduled power failure has occurred, and returns whether it has.
    pub(crate) fn end_if_crashed(&mut self) -> bool {
        let image = self.crash.get().cloned();
        image.map(|image| self.stop(image)).is_some()
    }

    /// Cuts the power now. Unsynced data may or may not survive.
    pub(crate) fn power_cut(&mut self, seed: u64) {
        self.stop(self.fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random));
    }
}

/// Returns the store id in a simulated address of the form `store-ID:PORT`, or 0 for any other address.
pub(crate) fn store_at(address: &str) -> u64 {
    let id = address.strip_prefix("store-").and_then(|rest| rest.split_once(':')?.0.parse().ok());
    id.unwrap_or(0)
}
