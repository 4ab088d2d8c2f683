//! One store with its disk and clock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_db::{BuiltinIndex, Clock, Db, ManualClock, Options, Result};
use nokv_proto::v1::StoreInfo;
use nokv_raftstore::group::Now;
use nokv_raftstore::group::raft::RaftOptions;
use nokv_raftstore::store::{CLUSTER_VERSION, Event, Store, StoreOptions};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use crate::faults::Disk;
use crate::world::WorldOptions;

/// What a store keeps free on its disk.
const RESERVE_BYTES: u64 = 16 << 20;

/// See the module.
pub(crate) struct Node {
    pub(crate) id: u64,
    /// Changes when it moves.
    pub(crate) port: u64,
    pub(crate) fs: MemFs,
    clock: Arc<ManualClock>,
    /// The wall clock is so much off.
    pub(crate) skew_ms: i64,
    /// All wall clocks were set by so much.
    pub(crate) step_ms: i64,
    pub(crate) store: Option<Store<MemFs>>,
    /// Counts its starts: what was sent to an earlier life is lost.
    pub(crate) incarnation: u64,
    pub(crate) inbox: VecDeque<Box<Event>>,
    /// A turn is under way: its records are on their way to the disk.
    pub(crate) syncing: bool,
    /// The process stands still.
    pub(crate) paused: bool,
    /// Since when its monotonic clock stands still, and how much it has lost before.
    pub(crate) frozen_since: Option<u64>,
    pub(crate) lost_ms: u64,
    /// The level of its build.
    pub(crate) level: u32,
    /// What is wrong with its disk.
    pub(crate) disk: Disk,
    /// Its own disk, while it runs on an older copy.
    pub(crate) set_aside: Option<MemFs>,
    /// The disk as it was when the power failed, in the middle of a step that still runs.
    crash: Arc<OnceLock<MemFs>>,
}

/// Small, so that everything happens with little data.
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
            port: 1,
            fs: MemFs::new(),
            clock,
            skew_ms: 0,
            step_ms: 0,
            store: None,
            incarnation: 0,
            inbox: VecDeque::new(),
            syncing: false,
            paused: false,
            frozen_since: None,
            lost_ms: 0,
            level: CLUSTER_VERSION,
            disk: Disk::Well,
            set_aside: None,
            crash: Arc::default(),
        }
    }

    /// What this store takes for the time.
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

    /// Starts it, on what its disk holds.
    pub(crate) fn start(&mut self, others: Vec<StoreInfo>, seed: u64, world: &WorldOptions) -> Result<()> {
        let &WorldOptions { split_bytes, split_load, history_ms, .. } = world;
        // A start needs room: the operator has made some.
        self.set_disk(Disk::Well);
        self.incarnation += 1;
        let db: Db<MemFs, BuiltinIndex> =
            Db::open_on(self.fs.clone(), options(self.clock.clone(), seed, world.mem_table_bytes))?;
        // So little that those who were away need snapshots.
        let raft = RaftOptions { log_bytes_kept: 16 << 10, ..RaftOptions::of_node() };
        let (address, zone) =
            (self.address(), world.zones.get(self.id as usize - 1).cloned().unwrap_or_default());
        let options = StoreOptions {
            id: self.id,
            address,
            others,
            seed,
            raft,
            split_bytes,
            history_ms,
            zone,
            evaluator: world.evaluator.clone(),
            no_data: false,
            level: self.level,
            reserve_bytes: RESERVE_BYTES,
            split_load,
        };
        self.store = Some(Store::open(db, options)?);
        Ok(())
    }

    /// Where it is reached.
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

    /// The process ends, and this is what its disk holds.
    pub(crate) fn stop(&mut self, fs: MemFs) {
        self.fs.clear_call_hook();
        self.crash = Arc::default();
        self.store = None;
        self.fs = fs;
        self.inbox.clear();
        self.syncing = false;
        (self.paused, self.frozen_since) = (false, None);
    }

    /// The process ends at once. What it wrote is there.
    pub(crate) fn kill(&mut self) {
        self.stop(self.fs.kill_clone());
    }

    /// The power will fail at one of the next changes of the disk: between any two steps of the store, or in the middle of one.
    pub(crate) fn power_cut_within(&mut self, changes: u64, seed: u64) {
        let (fs, crash, left) = (self.fs.clone(), self.crash.clone(), AtomicU64::new(changes));
        self.fs.set_call_hook(Box::new(move |_, _, _| {
            if left.fetch_sub(1, Ordering::Relaxed) == 1 {
                crash.get_or_init(|| fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random));
            }
        }));
    }

    /// The power will not fail after all.
    pub(crate) fn keep_power(&self) {
        self.fs.clear_call_hook();
    }

    /// Has the power failed meanwhile? Then nothing that the store says counts any more.
    pub(crate) fn has_crashed(&self) -> bool {
        self.crash.get().is_some()
    }

    /// Ends the store if the power has failed meanwhile.
    pub(crate) fn end_if_crashed(&mut self) -> bool {
        let image = self.crash.get().cloned();
        image.map(|image| self.stop(image)).is_some()
    }

    /// The power fails: what was not synced may be there or not.
    pub(crate) fn power_cut(&mut self, seed: u64) {
        self.stop(self.fs.crash_clone(seed, CrashMode::Posix, CrashImage::Random));
    }
}

/// The store that has or had an address; 0 if none does.
pub(crate) fn store_at(address: &str) -> u64 {
    let id = address.strip_prefix("store-").and_then(|rest| rest.split_once(':')?.0.parse().ok());
    id.unwrap_or(0)
}
