//! A store: all replicas of one process, sharing one engine and one log. It is a state machine without threads, clocks
//! or sockets.
//!
//! A driver calls it from one thread. The simplest loop does everything there:
//!
//! ```text
//! step*     feed events: Raft batches, commands, ticks, task results
//! work      run the groups; emit messages that may precede the sync
//! persist   write one log batch for all groups, and sync once
//! finish    apply committed entries; emit replies and messages that had to wait for the sync
//! ```
//! The server and the simulator run the same stages without waiting for the disk:
//!
//! | stage | runs on | file |
//! |---|---|---|
//! | route events to the groups' inboxes; ticks, heartbeats, operators | the driver's thread (the coordinator) | this one |
//! | Raft: evaluate commands, step messages, propose, encode log records | workers | `ready.rs` |
//! | append and sync one log batch | the log writer, while the loop continues | `log.rs` |
//! | apply data entries, collect replies | workers | `apply.rs` |
//! | splits, merges, membership changes, snapshots | the coordinator | `apply.rs`, `snapshots.rs` |
//!
//! 1. The WAL holds only Raft records. All other writes bypass it: they can be replayed from the Raft log, or are
//!    flushed before anything relies on them.
//! 2. A vote or entry is durable before it is acknowledged, and an entry before it is applied.
//! 3. Any error is fatal: the driver drops the store, and the next open recovers it. A full disk is not an error.
//! 4. The `now` passed with a Raft batch must be read after the batch arrived. The estimate of cluster time depends on
//!    that.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{BuiltinIndex, Db, MemIndex, Result, Seq, Vfs};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    self, AppliedState, Beat, GroupMessage, NotLeader, Order, PeerState, RaftBatch, Region, Request,
    StoreIdentity, StoreInfo,
};

use self::addresses::AddressBook;
use self::clock::Clock;
use self::health::Health;
use self::idle::IdleGroup;
use self::open::ReplayedLog;
use self::sync_counters::SyncCounters;
use crate::group::coprocessor::CacheMemory;
use crate::group::{Group, Now, Reply, Ticket, control};
use crate::memory::RaftMemory;
use crate::refusal::refused;
use crate::region::covers;
use crate::snapshot::{Export, Install};
pub(crate) use housekeeping::LOGS_KEPT_MAX;

/// Borrows the state that groups may read. It is a macro because a method would also borrow the groups.
macro_rules! shared {
    ($store:ident, $now:expr) => {
        $crate::store::shared::Shared {
            db: &$store.db,
            options: &$store.options,
            health: &$store.health,
            heard: &$store.clocks,
            now: $now,
            time_limit: $store
                .clock
                .timestamp_bound($now.mono_ms, $store.cluster_version)
                .min($store.time_limit),
            cluster_version: $store.cluster_version,
        }
    };
}

/// Builds the `StoreContext` for a call into a group.
macro_rules! context {
    ($store:ident, $now:expr) => {
        shared!($store, $now).context()
    };
}

pub(crate) mod activity;
mod addresses;
mod apply;
mod clock;
mod cluster_version;
mod confirm;
mod counts;
mod enlist;
mod failover;
mod groups;
mod health;
mod heartbeat;
mod housekeeping;
mod idle;
mod init;
mod log;
mod merges;
mod offline;
mod open;
mod peers;
mod raft_batch;
mod read_pool;
mod ready;
mod reclaim;
mod removal;
mod settings;
mod shared;
mod shutdown;
mod snapshots;
mod split_key;
mod status;
mod sync_counters;
mod watchdog;
mod workers;

pub use self::cluster_version::CLUSTER_VERSION;
#[doc(hidden)]
pub use self::log::LogBatch;
pub use self::reclaim::Reclaim;
pub use self::sync_counters::trust_disks;
#[doc(hidden)]
pub use self::workers::{Job, Workers};
pub use crate::deprecated::store::*;

/// Configuration of a [`Store`].
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The store id, unique in the cluster. With 0, the store uses the id on its disk, or waits for one to be assigned.
    pub id: u64,
    /// The advertised address, `HOST:PORT`.
    pub address: String,
    /// Address hints for other stores, with id 0 if only the address is known. Persisted addresses take precedence.
    pub others: Vec<StoreInfo>,
    /// A random seed, which must differ for every start of every store. Election timeouts and snapshot file ids derive
    /// from it.
    pub seed: u64,
    /// The coprocessor. Without one, the store declines coprocessor requests.
    pub evaluator: Option<std::sync::Arc<dyn crate::group::coprocessor::Evaluator>>,
    /// Raft timeouts and limits.
    pub raft: crate::group::raft::RaftOptions,
    /// Size on disk, in bytes, above which a region is split.
    pub split_bytes: u64,
    /// The GC lifetime in milliseconds: how long an unpinned snapshot stays readable.
    pub history_ms: u64,
    /// The store's failure domain; may be empty. The replicas of a region are spread across zones.
    pub zone: String,
    /// True if the store holds no data regions, only a replica of the control region.
    pub no_data: bool,
    /// The cluster version that the store advertises, at most [`CLUSTER_VERSION`]. A lower value holds the cluster
    /// back, so that a downgrade stays possible.
    pub level: u32,
    /// Free space, in bytes, below which the disk counts as full.
    pub reserve_bytes: u64,
    /// Sustained load, in commands per second, above which a region is split; 0 = never.
    pub split_load: u64,
}

/// An input to [`Store::step`].
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all events are commands or Raft batches")]
pub enum Event {
    /// One tick has passed. Ticks are the time unit of [`StoreOptions::raft`].
    Tick,
    /// A client command. Its reply carries the same ticket.
    Call(Ticket, Request),
    /// A batch of Raft messages from another store.
    Raft(RaftBatch),
    /// The transport failed to reach the store with this id.
    Unreachable(u64),
    /// A snapshot's data is durable on the receiving store, and its Raft message has been sent.
    SnapshotLeft {
        /// The region id.
        region: u64,
        /// The id of the receiving peer.
        to: u64,
    },
    /// A snapshot transfer failed.
    SnapshotLost {
        /// The region id.
        region: u64,
        /// The id of the receiving peer.
        to: u64,
    },
    /// The [`Install`] task of this region has finished.
    Installed(u64, Result<(PeerState, AppliedState)>),
}

/// The messages, replies and jobs that a store produces, which the driver must send or run.
pub struct Outbox<V: Vfs, I: MemIndex = BuiltinIndex> {
    /// Raft messages. Those for the same store must be sent in this order.
    pub messages: Vec<GroupMessage>,
    /// Raft snapshot messages, each to be sent after its data has been transferred.
    pub snapshots: Vec<(GroupMessage, Export<V, I>)>,
    /// Snapshot installations to run on any thread. Report each result with [`Event::Installed`].
    pub installs: Vec<(u64, Install<V, I>)>,
    /// Garbage collection scans and compactions, to run on any thread. Run one compaction at a time.
    pub reclaims: Vec<Reclaim<V, I>>,
    /// Replies to client commands.
    pub replies: Vec<(Ticket, Reply)>,
    /// A store heartbeat, to be sent to all other stores.
    pub beat: Option<Beat>,
    /// Scheduling operators, each with the id of its target store.
    pub orders: Vec<(u64, Order)>,
}

impl<V: Vfs, I: MemIndex> Default for Outbox<V, I> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            snapshots: Vec::new(),
            installs: Vec::new(),
            reclaims: Vec::new(),
            replies: Vec::new(),
            beat: None,
            orders: Vec::new(),
        }
    }
}

/// All replicas of one process, as a state machine. The [module documentation](self) describes how to drive it.
pub struct Store<V: Vfs, I: MemIndex = BuiltinIndex> {
    db: Db<V, I>,
    options: StoreOptions,
    identity: Option<StoreIdentity>,
    groups: groups::Groups,
    /// Raft logs recovered from the WAL for peers that have no persisted region state. Such a peer voted before it
    /// received any data, or the split that created it has not been reapplied yet.
    uninitialized: BTreeMap<u64, ReplayedLog>,
    /// For each region, the highest peer id that was removed from this store.
    removed: BTreeMap<u64, u64>,
    /// Removed peers, each with the engine sequence number of the write that removed it. The peer's WAL records must be
    /// kept until that write is flushed.
    tombstoned: Vec<(Seq, u64)>,
    /// The last known leader store of the control region.
    control_store: Option<u64>,
    /// True if the control region's leader has a status report for every region, so that store heartbeats can be sent
    /// in their brief form.
    control_knows_all_regions: bool,
    /// The store id of each known peer, and the address of each store.
    peer_stores: BTreeMap<u64, u64>,
    addresses: BTreeMap<u64, String>,
    book: AddressBook,
    /// By store id: `disks` has the id of each other store's disk, and `clocks` has that store's last reported wall
    /// clock time, with the local monotonic time at which the report arrived.
    disks: BTreeMap<u64, u64>,
    clocks: BTreeMap<u64, Now>,
    clock: Clock,
    cache_memory: CacheMemory,
    read_pool: Option<std::sync::Arc<crate::group::ReadPool>>,
    memory: RaftMemory,
    sync_counters: SyncCounters,
    /// Region hibernation: `running` maps each region that is not hibernating to the tick of its last activity, `idle`
    /// holds the hibernating regions, and `needed` lists those that are due to be woken.
    running: BTreeMap<u64, u64>,
    idle: BTreeMap<u64, IdleGroup>,
    needed: Vec<u64>,
    health: Health,
    contacts: raft_batch::Contacts,
    activity: activity::Activity,
    /// True if a store heartbeat should be sent at the next tick, ahead of schedule.
    heartbeat_is_due: bool,
    /// The store's tick count at which the active memtable is to be flushed; `None` if no flush is scheduled.
    flush_at: Option<u64>,
    reclaimable: reclaim::Reclaimable,
    /// The id of the last ReadIndex request sent by a follower on this store.
    read_index_id: u64,
    /// Regions that may have a Raft Ready to process.
    awake: BTreeSet<u64>,
    /// Regions handled in the current iteration of the event loop, which may have entries to apply or replies to send.
    /// The value is true if the region has made progress in this iteration.
    active: BTreeMap<u64, bool>,
    /// Regions that are paused for the installation of a snapshot.
    installing: BTreeMap<u64, snapshots::Installing>,
    /// The ranges of incoming snapshots, reserved until they are installed.
    coming: BTreeMap<u64, Region>,
    /// Newly split regions that campaign at the next tick. The delay lets the other stores create their replicas.
    campaigns: Vec<u64>,
    /// `sizes` caches the size in bytes and the split key of each region that this store leads. `sized` is the id of
    /// the region whose size was refreshed last.
    sizes: BTreeMap<u64, (u64, Bytes)>,
    sized: u64,
    /// Exported region snapshots for which Raft has not yet emitted the snapshot message, by region and receiving peer.
    exports: BTreeMap<(u64, u64), Export<V, I>>,
    next_file: u64,
    /// Snapshot files that were unused at the last cleanup, and are removed if still unused at the next.
    unused_files: Vec<String>,
    time_limit: u64,
    /// The cluster version: the highest version that all stores support.
    cluster_version: u32,
    log: log::LogQueue,
    ticks: u64,
    settings: settings::StoreSettings,
    /// Whether a shutdown has been announced. It may not have begun yet.
    is_stopping: bool,
    shutdown: Option<shutdown::Shutdown>,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the store's database.
    pub const fn db(&self) -> &Db<V, I> {
        &self.db
    }

    /// Sets the limits of the leader caches and the message bus. Call it before the first request.
    #[doc(hidden)]
    pub fn limit_memory(&mut self, memory: RaftMemory) {
        (self.memory, self.cache_memory) = (memory, CacheMemory::new(memory.cache_bytes()));
    }

    /// Returns the cluster id; 0 if the store has not joined a cluster.
    pub fn cluster(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| identity.cluster)
    }

    /// Returns the store's id, address, zone and supported cluster version.
    pub fn info(&self) -> StoreInfo {
        let StoreOptions { id, ref address, ref zone, no_data, level, .. } = self.options;
        StoreInfo {
            id,
            address: address.clone(),
            zone: zone.clone(),
            level: level.clamp(self.cluster_version, CLUSTER_VERSION),
            no_data,
        }
    }

    /// Returns the ids and addresses of the other known stores.
    pub fn others(&self) -> impl Iterator<Item = (u64, &str)> {
        self.addresses
            .iter()
            .map(|(id, address)| (*id, &address[..]))
            .filter(|(id, _)| *id != self.options.id)
    }

    /// Returns this store's upper bound on the timestamps that the TSO has issued.
    pub const fn time_limit(&self) -> u64 {
        self.time_limit
    }

    /// Returns the store's replicas.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Returns whether the store has work to do without a new event.
    pub fn is_busy(&self) -> bool {
        !self.awake.is_empty() || self.log.is_ready()
    }

    /// Wraps `messages` in a Raft batch addressed to `store`. The batch also carries the sender's cluster, store and
    /// disk ids, its clock readings, and the WAL sync counts that detect a disk that has lost writes.
    pub fn batch_to(&self, store: u64, messages: Vec<GroupMessage>, now: Now) -> RaftBatch {
        RaftBatch {
            cluster: self.cluster(),
            from: Some(self.info()),
            from_disk: self.disk(),
            from_mark: Some(self.sync_counters.own()),
            to_mark: self.sync_counters.of(store),
            to_store: store,
            to_disk: self.disks.get(&store).copied().unwrap_or_default(),
            messages,
            time_limit: self.time_limit,
            unix_ms: now.unix_ms,
            clock: self.clock.reading(now.mono_ms),
            level: self.cluster_version,
            ..RaftBatch::default()
        }
    }

    /// Handles one event.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox<V, I>) -> Result<()> {
        match event {
            Event::Tick => self.tick(now, out),
            Event::Call(ticket, request) => self.call(now, ticket, request, out),
            Event::Raft(batch) => self.receive(now, batch, out),
            Event::Unreachable(store) => {
                self.health.on_unreachable(store);
                self.suspect(store);
                for region in self.running.keys().filter(|id| !self.installing.contains_key(id)) {
                    let Some(group) = self.groups.get_mut(region) else { continue };
                    group.unreachable(store);
                    self.awake.insert(*region);
                }
                Ok(())
            }
            Event::SnapshotLeft { region, to } => {
                if let Some(group) = self.groups.get_mut(&region) {
                    group.snapshot_left(to);
                }
                Ok(())
            }
            Event::SnapshotLost { region, to } => {
                if !self.installing.contains_key(&region)
                    && let Some(group) = self.groups.get_mut(&region)
                {
                    group.snapshot_lost(to);
                    self.awake.insert(region);
                }
                Ok(())
            }
            Event::Installed(region, result) => self.installed(region, result?),
        }
    }

    fn call(&mut self, now: Now, ticket: Ticket, mut request: Request, out: &mut Outbox<V, I>) -> Result<()> {
        if let Some(Command::NewStoreId(new)) = &mut request.command {
            // A store that was named at bootstrap and has not started yet is missing from the cluster map.
            new.taken = self.all_addresses().into_iter().map(|(id, _)| id).collect();
        }
        let answer = match &request.command {
            Some(Command::Status(_)) if request.with_details => {
                Answer::StatusAnswer(self.detailed_status(now)?)
            }
            Some(Command::Status(_)) => Answer::StatusAnswer(self.status()),
            Some(Command::Init(init)) => self.init(init)?,
            Some(Command::Form(form)) => self.form(*form)?,
            Some(Command::Enlist(enlist)) => self.enlist(enlist)?,
            _ if request.cluster != self.cluster() || self.cluster() == 0 => {
                refused(Why::OtherCluster(self.cluster()))
            }
            Some(Command::Locate(locate)) => self.locate(&locate.key)?,
            _ => match self.admit(&mut request) {
                Ok(()) => {
                    self.call_group(now, ticket, request, out);
                    return Ok(());
                }
                Err(why) => refused(why),
            },
        };
        out.replies.push((ticket, Reply::Answer(answer)));
        Ok(())
    }

    fn call_group(&mut self, now: Now, ticket: Ticket, request: Request, out: &mut Outbox<V, I>) {
        let region = request.region;
        if self.is_silenced() {
            let why = Why::NotLeader(NotLeader { region, leader: None, store: None });
            return out.replies.push((ticket, Reply::Answer(refused(why))));
        }
        let is_here = self.wake_all(region);
        let Some(group) = self.groups.get_mut(&region).filter(|group| is_here && group.region().version > 0)
        else {
            return out.replies.push((ticket, Reply::Answer(refused(Why::UnknownRegion(region)))));
        };
        if let Some(estimate) = self.clock.reading(now.mono_ms) {
            group.set_time_ms(estimate.time_ms);
        }
        group.cache().share(&self.cache_memory);
        group.limit_message_bus(self.memory);
        group.use_read_pool(self.read_pool.as_ref());
        group.queue_call(ticket, request);
    }

    fn locate(&self, key: &[u8]) -> Result<Answer> {
        let is_here = !self.installing.contains_key(&control::REGION);
        if !is_here || self.groups.get(&control::REGION).is_none_or(|group| group.region().version == 0) {
            let store = self.control_store.and_then(|id| {
                Some(StoreInfo { id, address: self.addresses.get(&id)?.clone(), ..StoreInfo::default() })
            });
            return Ok(refused(Why::NotLeader(NotLeader { region: control::REGION, leader: None, store })));
        }
        let Some(region) = control::map::locate(&self.db, key)? else { return Ok(refused(Why::Busy(10))) };
        // A local replica's descriptor may be newer than the one in the region map.
        let own = self
            .groups
            .values()
            .find(|group| group.region().version >= region.version.max(1) && covers(group.region(), key));
        let leader = own.and_then(|group| group.raft().leader()).unwrap_or_default();
        let region = own.map_or(region, |group| group.region().clone());
        let mut stores = control::map::stores(&self.db)?;
        for store in &mut stores {
            if let Some(address) = self.addresses.get(&store.id) {
                store.address.clone_from(address);
            }
        }
        Ok(Answer::Location(v1::Location { region: Some(region), stores, leader }))
    }
}
