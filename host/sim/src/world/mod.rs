//! The events of all stores and their network, in the order of time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Form, Init, RaftBatch, Region, Request, StoreInfo};
use nokv_proto::{Bytes, Message};
use nokv_raftstore::group::coprocessor::Evaluator;
use nokv_raftstore::group::{Permit, Ticket};
use nokv_raftstore::snapshot::Install;
use nokv_raftstore::store::{Event, Store};
use nokv_vfs_mem::MemFs;

use crate::faults::Faults;
use crate::node::Node;
use crate::rng::Rng;

mod addresses;
mod clocks;
mod injection;
mod network;
mod turns;

/// When a simulation begins, in Unix milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;
/// Between two ticks of a store.
const TICK_MS: u64 = 50;
/// The cluster's number.
const CLUSTER: u64 = 77;

/// How a world is made.
#[derive(Debug, Clone)]
pub struct WorldOptions {
    /// Everything follows from it.
    pub seed: u64,
    /// Number of stores.
    pub stores: u64,
    /// So many of them make the cluster, the others join it; 0 = all.
    pub founders: u64,
    /// Where the data is cut into regions.
    pub cuts: Vec<Vec<u8>>,
    /// Replicas of each region; 0 = as many as there are stores.
    pub replicas: u32,
    /// Regions are split when they take more.
    pub split_bytes: u64,
    /// ... or get more commands in a second; 0 = never.
    pub split_load: u64,
    /// The zone of each store, if it has one.
    pub zones: Vec<String>,
    /// Stores that run an older build, until [`World::upgrade`].
    pub old_builds: Vec<u64>,
    /// The level of that build.
    pub old_level: u32,
    /// What a turn of a store takes, with its sync. Longer ones do more at once.
    pub turn_ms: u64,
    /// Snapshots can be read for so long.
    pub history_ms: u64,
    /// Of each store. The largest command has to fit several times.
    pub mem_table_bytes: usize,
    /// What runs programs at leaders.
    pub evaluator: Option<Arc<dyn Evaluator>>,
    /// What goes wrong by itself.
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
            old_level: 1,
            turn_ms: 1,
            history_ms: 900_000,
            mem_table_bytes: 1 << 20,
            evaluator: None,
            faults: Faults::NONE,
        }
    }
}

/// How often things happened in a world.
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
    /// Those of them that were merged.
    pub merges: u64,
    /// Changes of members.
    pub changes: u64,
    /// Reads that a replica served which did not lead.
    pub follower_reads: u64,
    /// Messages, requests and answers that chance lost.
    pub lost: u64,
    /// Those that it doubled.
    pub doubled: u64,
    /// Those that it delayed.
    pub late: u64,
    /// Single syncs that took long.
    pub slow_syncs: u64,
    /// Ends of a store's process.
    pub deaths: u64,
    /// Those of them by a loss of power in the middle of a step.
    pub torn_steps: u64,
    /// Stores that ended by themselves after [`World::roll_back_disk`].
    pub refused_disks: u64,
}

/// A request that was sent.
pub type Call = u64;

/// What happens at some time.
enum Scheduled {
    Tick,
    /// The records of a turn are on the disk.
    Synced,
    Event(Box<Event>),
    Read(Ticket, Box<Permit>),
    /// The data of a snapshot, and the message behind it.
    Snapshot(Box<RaftBatch>, Vec<Bytes>),
    Install(u64, Box<Install<MemFs, nokv_db::BuiltinIndex>>),
}

impl Scheduled {
    fn event(event: Event) -> Self {
        Self::Event(Box::new(event))
    }

    /// A number that follows from what is seen of it outside of its store.
    fn fingerprint(&self) -> u64 {
        match self {
            Self::Tick => 1,
            Self::Synced => 2,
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
            Self::Install(region, _) => 8 ^ region << 8,
        }
    }
}

/// See the crate.
pub struct World {
    options: WorldOptions,
    rng: Rng,
    time: u64,
    /// Events by time and order: the store, its life, and what.
    due: BTreeMap<u64, VecDeque<(u64, u64, Scheduled)>>,
    nodes: BTreeMap<u64, Node>,
    /// Nothing gets from the first to the second.
    cuts: BTreeSet<(u64, u64)>,
    answers: BTreeMap<Call, Answer>,
    calls: Call,
    /// The last things that happened, for who looks for the cause of a failure.
    history: VecDeque<String>,
    /// Stores that ended by themselves, and why; and what no group may do.
    ended: Vec<String>,
    /// Who led, by region and term: never two.
    leaders: BTreeMap<(u64, u64), u64>,
    /// Follows from all that happened.
    fingerprint: u64,
    counts: Counts,
    /// Each region as its leaders last had it.
    regions: BTreeMap<u64, Region>,
    /// The last delicate thing that a store has begun, and the store.
    phase: Option<(&'static str, u64)>,
    control: clocks::ControlWatch,
}

impl World {
    /// Starts the stores, and makes a cluster of them.
    ///
    /// # Panics
    /// A store cannot start.
    pub fn new(options: WorldOptions) -> Self {
        let mut world = Self::empty(options);
        let mut stores = world.stores();
        if world.options.founders > 0 {
            stores.truncate(world.options.founders as usize);
        }
        if stores.len() * 2 <= world.nodes.len() {
            // A minority founds a cluster only through an elected founder.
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

    /// Starts stores that belong to no cluster.
    ///
    /// # Panics
    /// A store cannot start.
    pub fn empty(options: WorldOptions) -> Self {
        let mut world = Self {
            rng: Rng::new(options.seed),
            time: 0,
            due: BTreeMap::new(),

            nodes: (1..=options.stores).map(|id| (id, Node::new(id))).collect(),
            cuts: BTreeSet::new(),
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
            options,
        };
        for id in 1..=world.options.stores {
            world.start(id);
        }
        world
    }

    /// All stores.
    pub fn stores(&self) -> Vec<StoreInfo> {
        self.nodes
            .values()
            .map(|node| StoreInfo { id: node.id, address: node.address(), ..StoreInfo::default() })
            .collect()
    }

    /// Milliseconds since the start.
    pub const fn time(&self) -> u64 {
        self.time
    }

    /// The chance of this world.
    pub const fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// What goes wrong by itself from now on.
    pub const fn set_faults(&mut self, faults: Faults) {
        self.options.faults = faults;
    }

    /// A store that runs.
    pub fn store(&self, id: u64) -> Option<&Store<MemFs>> {
        self.nodes.get(&id)?.store.as_ref()
    }

    /// All stores that run.
    pub fn running(&self) -> impl Iterator<Item = &Store<MemFs>> {
        self.nodes.values().filter_map(|node| node.store.as_ref())
    }

    pub(crate) const fn take_phase(&mut self) -> Option<(&'static str, u64)> {
        self.phase.take()
    }

    /// Which life a store is in; `None` while it is down.
    pub fn incarnation(&self, id: u64) -> Option<u64> {
        self.nodes.get(&id).filter(|node| node.store.is_some()).map(|node| node.incarnation)
    }

    /// Does more happen in this millisecond, while clients have nothing to hear of?
    pub(crate) fn has_internal_event(&self) -> bool {
        self.answers.is_empty() && self.due.first_key_value().is_some_and(|(time, _)| *time == self.time)
    }

    /// All answers that nobody took yet.
    pub(crate) fn answers(&mut self) -> BTreeMap<Call, Answer> {
        std::mem::take(&mut self.answers)
    }

    /// Stores that ended by themselves, and why: none does as long as its disk and the messages are sound.
    pub fn ended(&self) -> &[String] {
        &self.ended
    }

    /// A number that follows from all that happened: two equal ones are two equal runs.
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// What has happened so far, by kind.
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// The last things that happened.
    pub fn history(&self) -> impl Iterator<Item = &str> {
        self.history.iter().map(String::as_str)
    }

    /// What is not as it should be yet, in the stores that run, but can come right by itself: a replica lags or is missing, the
    /// regions do not cover each key once, or a lock, a row of no replica or a snapshot file is still there.
    ///
    /// # Errors
    /// What can never come right: replicas that differ.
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
        self.due.entry(self.time + after).or_default().push_back((to, incarnation, due));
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

    /// The answer to a request, once it is there.
    pub fn answer(&mut self, call: Call) -> Option<Answer> {
        self.answers.remove(&call)
    }

    /// Goes on until the answer is there, or so much time has passed.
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

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        let end = self.time + ms;
        while self.time < end {
            self.step(end);
        }
    }

    /// The next event, unless it is later than `end`. Gives false if it was.
    pub fn step(&mut self, end: u64) -> bool {
        self.watch_full_stop();
        let Some(mut entry) = self.due.first_entry().filter(|entry| *entry.key() <= end) else {
            self.time = end;
            return false;
        };
        let time = *entry.key();
        let (to, incarnation, due) = entry.get_mut().pop_front().expect("no list is empty");
        if entry.get().is_empty() {
            entry.remove();
        }
        self.time = time;
        self.fingerprint =
            Rng::new(self.fingerprint ^ time << 8 ^ to ^ due.fingerprint().rotate_left(17)).next();
        let lives =
            self.nodes.get(&to).is_some_and(|node| node.incarnation == incarnation && node.store.is_some());
        if lives && let Err(error) = self.handle(to, due) {
            // A store that cannot go on ends, as its process would.
            self.log(format!("store {to} ends: {error}"));
            if self.nodes.get(&to).is_some_and(|node| node.set_aside.is_some())
                && error.to_string().contains("older copy")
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
