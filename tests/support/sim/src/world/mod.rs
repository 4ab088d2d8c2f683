//! The discrete-event simulator: a time-ordered event queue for all stores and their network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Form, Init, RaftBatch, Region, Request, StoreInfo};
use nokv_proto::{Bytes, Message};
use nokv_raftstore::group::coprocessor::Evaluator;
use nokv_raftstore::group::{Permit, Ticket};
use nokv_raftstore::internal::{ColdRead, ColdReadId, LogBatch};
use nokv_raftstore::snapshot::Install;
use nokv_raftstore::store::{Event, Store};
use nokv_vfs_mem::MemFs;

use crate::Rng;
use crate::faults::Faults;
use crate::node::Node;

mod addresses;
mod clocks;
mod copies;
mod injection;
mod load;
mod network;
mod turns;
pub(crate) mod workers;

/// The wall time at which a simulation begins, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;
/// The interval between two timer ticks of a store, in milliseconds.
const TICK_MS: u64 = 50;
/// The id of the simulated cluster.
const CLUSTER: u64 = 77;

/// The configuration of a simulated cluster.
#[derive(Debug, Clone)]
pub struct WorldOptions {
    /// The seed of all random choices.
    pub seed: u64,
    /// Number of stores.
    pub stores: u64,
    /// The number of stores that bootstrap the cluster. The others join later. 0 means all stores.
    pub founders: u64,
    /// The split keys of the initial regions.
    pub cuts: Vec<Vec<u8>>,
    /// Replicas of each region; 0 = as many as there are stores.
    pub replicas: u32,
    /// A region splits when it grows beyond this many bytes.
    pub split_bytes: u64,
    /// A region splits when it receives more than this many commands per second. 0 disables load-based
    /// splits.
    pub split_load: u64,
    /// The zone of each store, if it has one.
    pub zones: Vec<String>,
    /// Stores that support only the oldest cluster version, until [`World::upgrade`].
    pub old_builds: Vec<u64>,
    /// Stores that find `old_version` on their disk at each start.
    pub old_disks: Vec<u64>,
    /// A cluster version that no store runs at any more.
    pub old_version: u32,
    /// The duration in milliseconds of one event loop iteration of a store, and of one log sync. Longer
    /// iterations produce larger batches.
    pub turn_ms: u64,
    /// The GC lifetime: how long a snapshot stays readable, in milliseconds.
    pub history_ms: u64,
    /// The memtable size of each store, in bytes. It must be several times the size of the largest command.
    pub mem_table_bytes: usize,
    /// The coprocessor that executes requests at region leaders.
    pub evaluator: Option<Arc<dyn Evaluator>>,
    /// The rates of random network and disk faults.
    pub faults: Faults,
}

impl Default for WorldOptions {
    fn default() -> Self {
        Self {
            seed: 1,
            stores: 3,
            founders: 0,
            cuts: Vec::new(),
            replicas: 0,
            split_bytes: u64::MAX,
            split_load: 0,
            zones: Vec::new(),
            old_builds: Vec::new(),
            old_disks: Vec::new(),
            old_version: 1,
            turn_ms: 1,
            history_ms: 900_000,
            mem_table_bytes: 1 << 20,
            evaluator: None,
            faults: Faults::NONE,
        }
    }
}

/// Event counters of a simulated cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages between replicas of data regions.
    pub messages: u64,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// Regions that were split.
    pub splits: u64,
    /// Regions that were frozen for a merge.
    pub freezes: u64,
    /// Completed region merges.
    pub merges: u64,
    /// Raft membership changes.
    pub changes: u64,
    /// Reads served by followers.
    pub follower_reads: u64,
    /// Messages, requests and responses that were dropped at random.
    pub lost: u64,
    /// Messages and requests that were duplicated.
    pub doubled: u64,
    /// Messages and requests that were delayed.
    pub late: u64,
    /// Disk syncs that were slowed down at random.
    pub slow_syncs: u64,
    /// Terminations of a store process, for any reason.
    pub deaths: u64,
    /// Terminations of a store caused by a power failure in the middle of its disk operations, rather than
    /// between two events.
    pub torn_steps: u64,
    /// How many times a store exited on detecting that its disk was stale, after [`World::roll_back_disk`]
    /// had replaced the disk with an older copy.
    pub refused_disks: u64,
}

/// The id of a request sent with [`World::call`].
pub type Call = u64;

/// An event in the simulator's queue.
enum Scheduled {
    Tick,
    /// An event loop iteration reaches its apply stage.
    Apply,
    /// A deadline of the store may have passed.
    Wake,
    /// The log writer appends a batch, and takes this many milliseconds for the sync.
    AppendLog(Box<LogBatch>, u64),
    SyncLog(Box<LogBatch>),
    /// The log writer reports a durable batch to the event loop.
    LogWritten(Box<LogBatch>),
    Event(Box<Event>),
    Read(Ticket, Box<Permit>),
    /// A job of the read pool runs, and then its end is reported.
    ColdRead(Box<ColdRead>),
    ColdReadEnded(ColdReadId),
    /// A read waits for a disk that hangs.
    Hung(Box<Self>, nokv_raftstore::internal::WatchedRead),
    /// A Raft snapshot arrives: the Raft message and the data frames.
    Snapshot(Box<RaftBatch>, Vec<Bytes>),
    Install(u64, Box<Install<MemFs, nokv_db::BuiltinIndex>>),
}

impl Scheduled {
    fn event(event: Event) -> Self {
        Self::Event(Box::new(event))
    }

    /// A hash of the event's externally visible properties, for the fingerprint of the execution.
    fn fingerprint(&self) -> u64 {
        match self {
            Self::Tick => 1,
            Self::Apply => 2,
            Self::Wake => 9,
            Self::AppendLog(..) => 10,
            Self::SyncLog(_) => 11,
            Self::LogWritten(_) => 12,
            Self::Event(event) => match &**event {
                Event::Raft(batch) => {
                    let entries = batch
                        .messages
                        .iter()
                        .flat_map(|message| &message.message)
                        .flat_map(|raft| &raft.entries);
                    let len = batch.messages.len() + entries.map(|entry| entry.data.len()).sum::<usize>();
                    3 ^ (len as u64) << 8 ^ batch.time_limit << 32
                }
                Event::Call(ticket, request) => 4 ^ (request.encoded_len() as u64) << 8 ^ ticket << 32,
                _ => 5,
            },
            Self::Read(ticket, permit) => 6 ^ ticket << 8 ^ permit.handed << 32,
            Self::Snapshot(_, frames) => 7 ^ (frames.iter().map(Bytes::len).sum::<usize>() as u64) << 8,
            Self::ColdRead(_) => 20,
            Self::ColdReadEnded(_) => 21,
            Self::Hung(..) => 22,
            Self::Install(region, _) => 8 ^ region << 8,
        }
    }
}

/// An event for one incarnation of a store.
struct QueuedEvent {
    to: u64,
    incarnation: u64,
    event: Scheduled,
}

/// A simulated cluster: stores, disks, network and clocks, all driven by one seed.
pub struct World {
    options: WorldOptions,
    rng: Rng,
    time: u64,
    /// The simulator's event queue, ordered by simulated time and then by insertion.
    due: BTreeMap<u64, VecDeque<QueuedEvent>>,
    nodes: BTreeMap<u64, Node>,
    /// Blocked network links, as (sender, receiver).
    cuts: BTreeSet<(u64, u64)>,
    traffic: network::Traffic,
    answers: BTreeMap<Call, Answer>,
    calls: Call,
    /// A log of the most recent events, for failure reports.
    history: VecDeque<String>,
    /// Errors with which stores exited, and violations of Raft or version compatibility invariants.
    ended: Vec<String>,
    /// The leader's store for each (region, term), used to detect two leaders in one term.
    leaders: BTreeMap<(u64, u64), u64>,
    /// A running hash of all events processed so far.
    fingerprint: u64,
    counts: Counts,
    /// The newest descriptor of each region seen at any leader.
    regions: BTreeMap<u64, Region>,
    /// The name of the most recent operation during which a fault is worth injecting (such as a region
    /// split), and the id of the store that began it.
    phase: Option<(&'static str, u64)>,
    control: clocks::ControlWatch,
    /// See [`World::delay_messages`].
    message_delay_ms: u64,
    bridge: copies::Bridge,
}

impl World {
    /// Starts the stores and bootstraps a cluster.
    ///
    /// # Panics
    /// Panics if a store fails to open, or if the first store does not answer the bootstrap request.
    pub fn new(options: WorldOptions) -> Self {
        let mut world = Self::empty(options);
        let mut stores = world.stores();
        if world.options.founders > 0 {
            stores.truncate(world.options.founders as usize);
        }
        if stores.len() < world.nodes.len() {
            // A store that leaves others out must have been elected as the founder.
            let vote = Command::Form(Form { founder: 1, previous: 0 });
            let call = world.call(1, Request { command: Some(vote), ..Request::default() });
            world.wait(call, 60_000).expect("the first store answers");
        }
        let cuts = world.options.cuts.iter().map(|cut| Bytes::copy_from_slice(cut)).collect();
        let init = Command::Init(Init { cluster: CLUSTER, stores, cuts, replicas: world.options.replicas });
        let call = world.call(1, Request { command: Some(init), ..Request::default() });
        world.wait(call, 60_000).expect("the first store answers");
        world
    }

    /// Starts the stores without bootstrapping a cluster.
    ///
    /// # Panics
    /// Panics if a store fails to open.
    pub fn empty(options: WorldOptions) -> Self {
        let mut world = Self {
            rng: Rng::new(options.seed),
            time: 0,
            due: BTreeMap::new(),
            nodes: (1..=options.stores).map(|id| (id, Node::new(id))).collect(),
            cuts: BTreeSet::new(),
            traffic: network::Traffic::default(),
            answers: BTreeMap::new(),
            calls: 0,
            history: VecDeque::new(),
            ended: Vec::new(),
            leaders: BTreeMap::new(),
            fingerprint: 0,
            counts: Counts::default(),
            regions: BTreeMap::new(),
            phase: None,
            control: Default::default(),
            message_delay_ms: 0,
            bridge: copies::Bridge::default(),
            options,
        };

        for id in 1..=world.options.stores {
            world.start(id);
        }
        world
    }

    /// The ids and current addresses of all stores, running or not.
    pub fn stores(&self) -> Vec<StoreInfo> {
        self.nodes
            .values()
            .map(|node| StoreInfo { id: node.id, address: node.address(), ..StoreInfo::default() })
            .collect()
    }

    /// Simulated milliseconds since the simulation began.
    pub const fn time(&self) -> u64 {
        self.time
    }

    /// The simulation's random number generator.
    pub const fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Changes the rates of random network and disk faults.
    pub const fn set_faults(&mut self, faults: Faults) {
        self.options.faults = faults;
    }

    /// Returns the store with this id, or `None` if it is down.
    pub fn store(&self, id: u64) -> Option<&Store<MemFs>> {
        self.nodes.get(&id)?.store.as_ref()
    }

    /// Iterates over the running stores.
    pub fn running(&self) -> impl Iterator<Item = &Store<MemFs>> {
        self.nodes.values().filter_map(|node| node.store.as_ref())
    }

    pub(crate) const fn take_phase(&mut self) -> Option<(&'static str, u64)> {
        self.phase.take()
    }

    /// The number of times a store has started, or `None` while it is down.
    pub fn incarnation(&self, id: u64) -> Option<u64> {
        self.nodes.get(&id).filter(|node| node.store.is_some()).map(|node| node.incarnation)
    }

    /// Returns true if the simulator has another event due in the current millisecond and the clients have
    /// collected all responses.
    pub(crate) fn has_internal_event(&self) -> bool {
        self.answers.is_empty() && self.due.first_key_value().is_some_and(|(time, _)| *time == self.time)
    }

    /// Removes and returns all responses that have not been collected.
    pub(crate) fn answers(&mut self) -> BTreeMap<Call, Answer> {
        std::mem::take(&mut self.answers)
    }

    /// Errors with which stores exited, and invariant violations such as two leaders in one term. Must be
    /// empty unless a test corrupts a disk or a message.
    pub fn ended(&self) -> &[String] {
        &self.ended
    }

    /// A hash of all events so far. Compare the hashes of two runs to check that they are deterministic.
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The event counters so far.
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// The last 1,000 log lines about store starts, exits and injected faults, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &str> {
        self.history.iter().map(String::as_str)
    }

    /// Describes why the running stores have not converged yet, or returns `None` if they have. Possible
    /// reasons are a lagging or missing replica, a gap or overlap between regions, or a leftover lock, row or
    /// snapshot file.
    ///
    /// # Errors
    /// Returns a description if replicas differ at the same applied index, or if a database cannot be read.
    pub fn unfinished(&self) -> Result<Option<String>, String> {
        crate::replicas::compare(self)?;
        crate::replicas::leftovers(self, false)
    }

    fn log(&mut self, what: String) {
        if self.history.len() == 1000 {
            self.history.pop_front();
        }
        self.history.push_back(format!("{:>7} {what}", self.time));
    }

    fn push(&mut self, after: u64, to: u64, due: Scheduled) {
        let incarnation = self.nodes.get(&to).map_or(0, |node| node.incarnation);
        self.due.entry(self.time + after).or_default().push_back(QueuedEvent { to, incarnation, event: due });
    }

    /// Sends a request to a store.
    pub fn call(&mut self, to: u64, mut request: Request) -> Call {
        self.calls += 1;
        request.id = self.calls;
        let [first, double] = self.arrivals(self.options.faults.calls_lost);
        let double = double.map(|late| (late, request.clone()));
        for (late, request) in first.map(|late| (late, request)).into_iter().chain(double) {
            let after = 1 + self.rng.below(2) + late;
            self.push(after, to, Scheduled::event(Event::Call(self.calls, request)));
        }
        self.calls
    }

    /// Removes and returns the response to a request, if it has arrived.
    pub fn answer(&mut self, call: Call) -> Option<Answer> {
        self.answers.remove(&call)
    }

    /// Advances the simulation until the response to `call` arrives. Returns `None` after `ms` milliseconds.
    pub fn wait(&mut self, call: Call, ms: u64) -> Option<Answer> {
        let end = self.time + ms;
        while self.time < end {
            if let Some(answer) = self.answers.remove(&call) {
                return Some(answer);
            }
            self.step(end);
        }
        None
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let end = self.time + ms;
        while self.time < end {
            self.step(end);
        }
    }

    /// Processes the next event. If none is due by the time `end`, advances to `end` and returns false.
    pub fn step(&mut self, end: u64) -> bool {
        self.watch_full_stop();
        self.run_copies();
        let Some(mut entry) = self.due.first_entry().filter(|entry| *entry.key() <= end) else {
            self.time = end;
            // While all real stores are down, this skips a long time. The caller may stop a copy before the
            // next step.
            self.run_copies();
            return false;
        };

        let time = *entry.key();
        let QueuedEvent { to, incarnation, event: due } =
            entry.get_mut().pop_front().expect("no list is empty");
        if entry.get().is_empty() {
            entry.remove();
        }
        self.time = time;
        self.fingerprint =
            Rng::new(self.fingerprint ^ time << 8 ^ to ^ due.fingerprint().rotate_left(17)).next();

        let lives =
            self.nodes.get(&to).is_some_and(|node| node.incarnation == incarnation && node.store.is_some());
        if lives && let Err(error) = self.handle(to, due) {
            // A store error is fatal, as it is for a real store process.
            self.log(format!("store {to} exits: {error}"));
            if let Some(node) = self.nodes.get(&to)
                && node.set_aside.is_some()
                && node.store.as_ref().is_some_and(|store| store.has_stale_disk())
            {
                self.counts.refused_disks += 1;
            } else {
                self.ended.push(format!("store {to}: {error}"));
            }
            self.kill(to);
        }

        self.end_if_crashed(to);
        true
    }
}
