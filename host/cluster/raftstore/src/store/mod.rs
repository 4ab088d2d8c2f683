//! A store: all replicas of one process, sharing one engine and one log. It is a state machine without
//! threads, clocks or sockets.
//!
//! A driver calls it from one thread, in a loop that never waits for the disk. There are two drivers:
//! `server/event_loop.rs` and the simulator.
//!
//! ```text
//! step*            feed events: Raft batches, commands, ticks, task results
//! log_written      return the log batch, if the log writer has synced it
//! work_on          run the groups on the workers; seal one log batch for all, unless one is in flight
//! take_log_batch   pass that batch to the log writer
//! apply_on         apply the entries that are committed and durable; emit replies
//! ```
//! After `work_on` and after `apply_on`, the driver sends what the [`Outbox`] holds. A message that must wait
//! for a sync appears there in the first `work_on` after its `log_written`.
//!
//! | stage | runs on | file |
//! |---|---|---|
//! | route events to the groups' inboxes; ticks, heartbeats, operators | the driver's thread (the coordinator) | `stages/routing.rs`, `housekeeping.rs` |
//! | Raft: evaluate commands, step messages, propose, encode log records | workers | `stages/ready.rs` |
//! | append and sync one log batch | the log writer, while the loop continues | `raft_log/log.rs` |
//! | apply data entries, collect replies | workers | `stages/apply.rs` |
//! | splits, merges, membership changes, snapshots | the coordinator | `stages/apply.rs`, `replicas/snapshots.rs` |
//!
//! The state is divided into components. The methods of [`Store`] coordinate them.
//!
//! | component | holds | file |
//! |---|---|---|
//! | replicas | the groups; what is remembered of peers without one | `replicas/groups.rs`, `replicas/absent.rs` |
//! | run queue | which groups tick, hibernate or have work | `stages/run_queue.rs` |
//! | log | queued records, retention, sync counts; reads for followers | `raft_log/log.rs`, `raft_log/retained_log.rs`, `raft_log/log_reads.rs` |
//! | snapshots | exports, reserved ranges, paused replicas | `replicas/snapshot_table.rs` |
//! | other stores | addresses and disk ids; open exchanges; evidence of copies | `network/directory.rs`, `network/contacts.rs`, `network/copies.rs` |
//! | network | which links work; their backlogs | `network/connectivity.rs`, `network/lanes.rs` |
//! | reports | what the next heartbeat needs | `reporting/reports.rs` |
//! | load | the event loop's utilization; split thresholds | `reporting/utilization.rs`, `replicas/split_policy.rs` |
//! | feeds | recent writes; feeds that wait for one | `reads/waiting_feeds.rs` |
//! | time | the estimate of cluster time | `time/clock.rs` |
//! | disk | health; running reads; space to free | `disk/health.rs`, `reads/read_watch.rs`, `disk/reclaim.rs` |
//! | resources | the memory budget and read pool of the groups | `resources.rs` |
//! | lifecycle | graceful shutdown | `lifecycle/shutdown.rs` |
//!
//! 1. The WAL holds only Raft records. All other writes bypass it: they can be replayed from the Raft log, or
//!    are flushed before anything relies on them.
//! 2. A vote or entry is durable before it is acknowledged, and an entry before it is applied.
//! 3. Any error is fatal: the driver drops the store, and the next open recovers it. A full disk is not an
//!    error.
//! 4. The `now` passed with a Raft batch must be read after the batch arrived. The estimate of cluster time
//!    depends on that.

use nokv_db::{BuiltinIndex, Db, MemIndex, Result, Vfs};
use nokv_proto::v1::{GroupMessage, RaftBatch, StoreIdentity, StoreInfo};

use crate::group::{Group, Now};
use crate::memory::RaftMemory;
pub(crate) use housekeeping::LOGS_KEPT;
pub(crate) use raft_log::log_reads::FETCHES_MAX;

/// Borrows the state that groups may read. It is a macro because a method would also borrow the groups.
macro_rules! shared {
    ($store:ident, $now:expr) => {
        $crate::store::shared::Shared {
            db: &$store.db,
            options: &$store.options,
            health: &$store.health,
            heard: $store.directory.heard(),
            now: $now,
            time_limit: $store.clock.command_limit($now.mono_ms),
            fence: &$store.fence,
            recent_writes: &$store.feeds.recent,
            cluster_version: $store.cluster_version,
            log_stalls: $store.log.ticks_in_flight() >= 2 * $store.options.raft.election_ticks as u64,
        }
    };
}

/// Builds the `StoreContext` for a call into a group.
macro_rules! context {
    ($store:ident, $now:expr) => {
        shared!($store, $now).context()
    };
}

mod disk;
mod event;
mod fence;
mod housekeeping;
mod lifecycle;
pub(crate) mod network;
mod options;
mod outbox;
pub(crate) mod raft_log;
pub(crate) mod reads;
pub(crate) mod replicas;
pub(crate) mod reporting;
mod resources;
mod settings;
mod shared;
pub(crate) mod stages;
mod time;

pub use self::disk::reclaim::Reclaim;
pub use self::event::Event;
pub use self::lifecycle::cluster_version::CLUSTER_VERSION;
pub use self::options::StoreOptions;
pub use self::outbox::Outbox;
pub use self::raft_log::sync_counters::trust_disks;

/// All replicas of one process, as a state machine. The [module documentation](self) describes how to drive
/// it.
pub struct Store<V: Vfs, I: MemIndex = BuiltinIndex> {
    db: Db<V, I>,
    options: StoreOptions,
    identity: Option<StoreIdentity>,
    /// The cluster version: the highest version that all stores support.
    cluster_version: u32,
    fence: nokv_proto::v1::Fence,
    ticks: u64,
    settings: settings::StoreSettings,
    groups: replicas::groups::Groups,
    absent: replicas::absent::AbsentReplicas,
    run_queue: stages::run_queue::RunQueue,
    log: raft_log::log::LogQueue,
    snapshots: replicas::snapshot_table::SnapshotTable<V, I>,
    directory: network::directory::Directory,
    contacts: network::contacts::Contacts,
    reports: reporting::reports::Reports,
    clock: time::clock::Clock,
    stamps: time::stamps::Stamps,
    marks: reads::poll::Marks,
    terms: reads::terms::Publisher,
    feeds: reads::waiting_feeds::Feeds,
    health: disk::health::Health,
    space: disk::reclaim::Space,
    erasing: Option<disk::erase::Erasing>,
    resources: resources::Resources,
    lifecycle: lifecycle::shutdown::Lifecycle,
    activity: reporting::activity::Activity,
    utilization: reporting::utilization::Utilization,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the store's database.
    pub const fn db(&self) -> &Db<V, I> {
        &self.db
    }

    /// Sets the limits of the leader caches and the message bus. Call it before the first request.
    pub fn limit_memory(&mut self, memory: RaftMemory) {
        self.resources.limit_memory(memory);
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
        self.directory
            .addresses
            .current()
            .iter()
            .map(|(id, address)| (*id, &address[..]))
            .filter(|(id, _)| *id != self.options.id)
    }

    /// Returns this store's upper bound on the timestamps that the TSO has issued.
    pub const fn time_limit(&self) -> u64 {
        self.clock.limit()
    }

    /// Returns the store's replicas.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Returns whether the store has work to do without a new event.
    pub fn is_busy(&self) -> bool {
        self.run_queue.has_scheduled() || self.log.is_ready()
    }

    /// Wraps `messages` in a Raft batch addressed to `store`. The batch also carries the sender's cluster,
    /// store and disk ids, its clock readings, and the WAL sync counts that detect a disk that has lost
    /// writes.
    pub fn batch_to(&self, store: u64, messages: Vec<GroupMessage>, now: Now) -> RaftBatch {
        RaftBatch {
            cluster: self.cluster(),
            from: Some(self.info()),
            from_disk: self.disk(),
            from_mark: Some(self.log.sync_counters.own()),
            to_mark: self.log.sync_counters.of(store),
            to_store: store,
            to_disk: self.directory.disk_of(store).unwrap_or_default(),
            messages,
            time_limit: self.clock.limit(),
            unix_ms: now.unix_ms,
            clock: self.clock.reading(now.mono_ms),
            level: self.cluster_version,
            fence: (self.fence.version != 0).then_some(self.fence),
            ..RaftBatch::default()
        }
    }

    /// Handles one event.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox<V, I>) -> Result<()> {
        let replied = out.replies.len();
        self.handle(now, event, out)?;
        self.advance_stamped(now, replied, out);
        Ok(())
    }

    fn handle(&mut self, now: Now, event: Event, out: &mut Outbox<V, I>) -> Result<()> {
        match event {
            Event::Tick => self.tick(now, out),
            Event::Call(ticket, request) => self.call(now, ticket, request, out),
            Event::Raft(batch) => self.receive(now, batch, out),
            Event::Unreachable(store) => {
                self.health.on_unreachable(store);
                self.suspect(store);
                self.run_queue.schedule_running(|region| {
                    let Some(group) = self.groups.get_mut(region) else { return false };
                    if self.snapshots.is_paused(region) {
                        return false;
                    }
                    group.unreachable(store);
                    true
                });
                Ok(())
            }
            Event::SnapshotLeft { region, to } => {
                if let Some(group) = self.groups.get_mut(&region) {
                    group.snapshot_left(to);
                }
                Ok(())
            }
            Event::SnapshotLost { region, to } => {
                if !self.snapshots.is_paused(&region)
                    && let Some(group) = self.groups.get_mut(&region)
                {
                    group.snapshot_lost(to);
                    self.run_queue.schedule(region);
                }
                Ok(())
            }
            Event::Installed(region, result) => {
                let (state, applied) = result?;
                self.installed(region, state, applied)
            }
        }
    }
}
