//! A store: all replicas of a process, one database, one log. A value without threads, clocks or sockets.
//!
//! Who may call it: a driver, from one thread. A turn is
//!
//! ```text
//! step*     events: messages, commands, ticks, reports
//! work      every group that has something says what it stores and sends    messages that may leave before that
//! persist   one log record and one sync for all of them
//! finish    committed entries go to the memtable; answers                   messages that had to wait for the log
//! ```
//! 1. The log holds Raft records and nothing else. All other writes pass it by: they can be made again from the log, or are
//!    flushed before anyone relies on them.
//! 2. A vote or an entry is durable before anyone hears of it.
//! 3. An error of a step is the end: the driver drops the store, and a later open recovers it. A full disk is none.
//! 4. A Raft batch is stepped with a `now` that was read after it arrived: estimates of cluster time rest on that.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{BuiltinIndex, Db, MemIndex, RecordKind, Result, Seq, Vfs};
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
use crate::group::raft::Work;
use crate::group::{Group, Now, Reply, Ticket, control};
use crate::log_retention::LogRetention;
use crate::refusal::refused;
use crate::region::covers;
use crate::snapshot::{Export, Install};

/// What a group is told of its store. A method would borrow the groups, too.
macro_rules! context {
    ($store:ident, $now:expr) => {
        $crate::group::StoreContext {
            now: $now,
            time_limit: $store
                .clock
                .timestamp_bound($now.mono_ms, $store.cluster_version)
                .min($store.time_limit),
            level: $store.cluster_version,
            full: &$store.health.full,
            heard: &$store.clocks,
            data: &$store.db,
            evaluator: $store.options.evaluator.as_deref(),
            history_ms: $store.options.history_ms,
        }
    };
}

mod addresses;
mod clock;
mod cluster_version;
mod counts;
mod health;
mod heartbeat;
mod housekeeping;
mod idle;
mod init;
mod merges;
mod open;
mod peers;
mod raft_batch;
mod ready;
mod removal;
mod split_key;
mod sync_counters;

pub use self::cluster_version::CLUSTER_VERSION;
pub use self::removal::Reclaim;
pub use self::sync_counters::trust_disks;
pub use crate::deprecated::store::*;

/// How a store is made.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Its number in the cluster.
    pub id: u64,
    /// Where others reach it: `HOST:PORT`.
    pub address: String,
    /// Hints to where other stores are; id 0 if only the address is known. The addresses on the disk take precedence.
    pub others: Vec<StoreInfo>,
    /// Any number that no other start of a store has. Election timeouts follow from it, and the names of files.
    pub seed: u64,
    /// What runs programs. Without one the store declines them.
    pub evaluator: Option<std::sync::Arc<dyn crate::group::coprocessor::Evaluator>>,
    /// The clock of the groups.
    pub raft: crate::group::raft::RaftOptions,
    /// A region that takes more on the disk is split.
    pub split_bytes: u64,
    /// Snapshots can be read for so many milliseconds: then what only they could see goes.
    pub history_ms: u64,
    /// Where the store stands: replicas of a region are spread over zones. May be empty.
    pub zone: String,
    /// It takes no replicas but one of the control region.
    pub no_data: bool,
    /// The level that it admits to knowing, [`CLUSTER_VERSION`] at most. The cluster stays there, so the way back to an older build is open.
    pub level: u32,
    /// The disk counts as full when less is free.
    pub reserve_bytes: u64,
    /// A region is split when it gets more commands in a second, for some time; 0 = never.
    pub split_load: u64,
}

/// What happened.
#[derive(Debug)]
pub enum Event {
    /// Some milliseconds passed: [`StoreOptions::raft`] counts in these.
    Tick,
    /// A command.
    Call(Ticket, Request),
    /// Messages of another store.
    Raft(RaftBatch),
    /// Another store cannot be reached.
    Unreachable(u64),
    /// The data of a snapshot is on the disk of a peer's store, and its message on its way.
    SnapshotLeft {
        /// Its region.
        region: u64,
        /// The peer.
        to: u64,
    },
    /// A snapshot did not arrive at a peer.
    SnapshotLost {
        /// Its region.
        region: u64,
        /// The peer.
        to: u64,
    },
    /// An [`Install`] of this region ran.
    Installed(u64, Result<(PeerState, AppliedState)>),
}

/// What the driver is to do.
pub struct Outbox<V: Vfs, I: MemIndex = BuiltinIndex> {
    /// To send, in this order for each store.
    pub messages: Vec<GroupMessage>,
    /// To send behind the data that they speak of.
    pub snapshots: Vec<(GroupMessage, Export<V, I>)>,
    /// To run, on any thread; then tell by [`Event::Installed`].
    pub installs: Vec<(u64, Install<V, I>)>,
    /// To run, on any thread, one at a time.
    pub reclaims: Vec<Reclaim<V, I>>,
    /// To answer.
    pub replies: Vec<(Ticket, Reply)>,
    /// To tell all other stores.
    pub beat: Option<Beat>,
    /// To ask of other stores.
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

/// A record of the log that this turn writes.
struct Record {
    kind: RecordKind,
    peer: u64,
    bytes: Vec<u8>,
    /// The last entry in it.
    last: Option<u64>,
}

/// See the module.
pub struct Store<V: Vfs, I: MemIndex = BuiltinIndex> {
    db: Db<V, I>,
    options: StoreOptions,
    identity: Option<StoreIdentity>,
    groups: BTreeMap<u64, Group>,
    /// What the log holds of peers that have no row: they voted before they got any data, or the split that made them is not
    /// applied again yet.
    uninitialized: BTreeMap<u64, ReplayedLog>,
    /// The highest replica of each region that was removed from here.
    removed: BTreeMap<u64, u64>,
    /// Removed ones whose log is still needed until this write is flushed.
    tombstoned: Vec<(Seq, u64)>,
    /// The store that was seen leading the control region last.
    control_store: Option<u64>,
    /// It said that it has heard of all regions.
    control_knows_all_regions: bool,
    /// On which store a peer is, and where stores are.
    peer_stores: BTreeMap<u64, u64>,
    addresses: BTreeMap<u64, String>,
    book: AddressBook,
    /// The disks of other stores, and their clocks: when they were heard of, and what they said.
    disks: BTreeMap<u64, u64>,
    clocks: BTreeMap<u64, Now>,
    clock: Clock,
    sync_counters: SyncCounters,
    /// Groups whose clock runs, with the tick of their last work; the others; and those of them that are about to wake.
    running: BTreeMap<u64, u64>,
    idle: BTreeMap<u64, IdleGroup>,
    needed: Vec<u64>,
    health: Health,
    /// The next beat does not wait for its time.
    heartbeat_is_due: bool,
    /// The tick at which the memtable is sealed.
    flush_at: Option<u64>,
    /// The number of the last question of a follower here.
    read_index_id: u64,
    /// Groups that may have something to do.
    awake: BTreeSet<u64>,
    /// Groups whose work is being stored.
    storing: BTreeSet<u64>,
    /// Groups of this turn: they may have something to apply or to answer.
    active: BTreeSet<u64>,
    /// Groups whose data is being replaced, with the work that waits for it.
    installing: BTreeMap<u64, Work>,
    /// What these will cover then.
    coming: BTreeMap<u64, Region>,
    /// Regions that are to stand for election at the next tick: their other replicas are being made, too.
    campaigns: Vec<u64>,
    /// Bytes of regions that are led here, and keys that halve them; and the region that was looked at last.
    sizes: BTreeMap<u64, (u64, Bytes)>,
    sized: u64,
    records: Vec<Record>,
    /// Snapshots that wait for their message, by region and receiver.
    exports: BTreeMap<(u64, u64), Export<V, I>>,
    next_file: u64,
    /// Received snapshots that nobody was installing at the last look.
    unused_files: Vec<String>,
    time_limit: u64,
    /// The level that all stores know.
    cluster_version: u32,
    log: LogRetention,
    ticks: u64,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Its database.
    pub const fn db(&self) -> &Db<V, I> {
        &self.db
    }

    /// Its cluster; 0 while it belongs to none.
    pub fn cluster(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| identity.cluster)
    }

    /// Its number and address.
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

    /// The other stores, and where they are, as far as it is known.
    pub fn others(&self) -> impl Iterator<Item = (u64, &str)> {
        self.addresses
            .iter()
            .map(|(id, address)| (*id, &address[..]))
            .filter(|(id, _)| *id != self.options.id)
    }

    /// No timestamp above this one was handed out, as far as it is known here.
    pub const fn time_limit(&self) -> u64 {
        self.time_limit
    }

    /// Its replicas.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Is there more to do without another event?
    pub fn is_busy(&self) -> bool {
        !self.awake.is_empty() || !self.records.is_empty()
    }

    /// A message to another store.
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
            beat: None,
            orders: Vec::new(),
        }
    }

    /// Takes an event.
    ///
    /// # Errors
    /// The store cannot go on.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox<V, I>) -> Result<()> {
        match event {
            Event::Tick => self.tick(now, out),
            Event::Call(ticket, request) => self.call(now, ticket, request, out),
            Event::Raft(batch) => self.receive(now, batch, out),
            Event::Unreachable(store) => {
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

    fn call(&mut self, now: Now, ticket: Ticket, request: Request, out: &mut Outbox<V, I>) -> Result<()> {
        let answer = match &request.command {
            Some(Command::Status(_)) => Answer::StatusAnswer(self.status()),
            Some(Command::Init(init)) => self.init(init)?,
            Some(Command::Form(form)) => self.form(*form)?,
            _ if request.cluster != self.cluster() || self.cluster() == 0 => {
                refused(Why::OtherCluster(self.cluster()))
            }
            Some(Command::Locate(locate)) => self.locate(&locate.key)?,
            _ => return self.call_group(now, ticket, request, out),
        };
        out.replies.push((ticket, Reply::Answer(answer)));
        Ok(())
    }

    fn call_group(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        out: &mut Outbox<V, I>,
    ) -> Result<()> {
        let region = request.region;
        let is_here = self.wake_all(region);
        let ctx = context!(self, now);
        let Some(group) = self.groups.get_mut(&region).filter(|group| is_here && group.region().version > 0)
        else {
            out.replies.push((ticket, Reply::Answer(refused(Why::UnknownRegion(region)))));
            return Ok(());
        };
        if let Some(estimate) = self.clock.reading(now.mono_ms) {
            group.set_time_ms(estimate.time_ms);
        }
        group.call(ticket, request, &ctx)
    }

    fn status(&self) -> v1::StatusAnswer {
        v1::StatusAnswer {
            cluster: self.cluster(),
            store: Some(self.info()),
            empty: self.identity.is_none(),
            regions: self.groups.values().map(|group| group.region().clone()).collect(),
            led: self.groups.values().filter(|group| group.serves()).map(|group| group.region().id).collect(),
            learners: self
                .groups
                .values()
                .flat_map(|group| group.raft().members().learners.clone())
                .collect(),
        }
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
        // What this store knows itself may be newer.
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
