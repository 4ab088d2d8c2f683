//! The events of all stores and their network, in the order of time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nokv_db::Result;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Init, RaftBatch, Region, Request, StoreInfo};
use nokv_proto::{Bytes, Message};
use nokv_raftstore::group::{Now, Permit, Reply, Ticket};
use nokv_raftstore::read;
use nokv_raftstore::snapshot::{Install, Receive};
use nokv_raftstore::store::{Event, LEVEL, Outbox, Reclaim, Store};
use nokv_vfs_mem::MemFs;

use crate::dice::Dice;
use crate::faults::{Disk, Faults};
use crate::node::{Node, address};
use crate::old_build;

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
    /// Stores that run the build before this one, until [`World::upgrade`].
    pub old_builds: Vec<u64>,
    /// Snapshots can be read for so long.
    pub history_ms: u64,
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
            history_ms: 900_000,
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
}

/// A request that was sent.
pub type Call = u64;

/// What happens at some time.
enum Due {
    Tick,
    /// The records of a turn are on the disk.
    Synced,
    Event(Event),
    Read(Ticket, Permit),
    /// The data of a snapshot, and the message behind it.
    Snapshot(RaftBatch, Vec<Bytes>),
    Install(u64, Install<MemFs, nokv_db::BuiltinIndex>),
}

impl Due {
    /// A number that follows from what is seen of it outside of its store.
    fn print(&self) -> u64 {
        match self {
            Self::Tick => 1,
            Self::Synced => 2,
            Self::Event(Event::Raft(batch)) => 3 ^ (batch.encoded_len() as u64) << 8 ^ batch.time_limit << 32,
            Self::Event(Event::Call(ticket, request)) => {
                4 ^ (request.encoded_len() as u64) << 8 ^ ticket << 32
            }
            Self::Event(_) => 5,
            Self::Read(ticket, permit) => 6 ^ ticket << 8 ^ permit.handed << 32,
            Self::Snapshot(_, frames) => 7 ^ (frames.iter().map(Bytes::len).sum::<usize>() as u64) << 8,
            Self::Install(region, _) => 8 ^ region << 8,
        }
    }
}

/// See the crate.
pub struct World {
    options: WorldOptions,
    dice: Dice,
    time: u64,
    /// Events by time and order: the store, its life, and what.
    due: BTreeMap<(u64, u64), (u64, u64, Due)>,
    count: u64,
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
    print: u64,
    counts: Counts,
    /// Each region as its leaders last had it.
    regions: BTreeMap<u64, Region>,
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
            dice: Dice::new(options.seed),
            time: 0,
            due: BTreeMap::new(),
            count: 0,
            nodes: (1..=options.stores).map(|id| (id, Node::new(id))).collect(),
            cuts: BTreeSet::new(),
            answers: BTreeMap::new(),
            calls: 0,
            history: VecDeque::new(),
            ended: Vec::new(),
            leaders: BTreeMap::new(),
            print: 0,
            counts: Counts::default(),
            regions: BTreeMap::new(),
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
            .keys()
            .map(|id| StoreInfo { id: *id, address: address(*id), ..StoreInfo::default() })
            .collect()
    }

    /// Milliseconds since the start.
    pub const fn time(&self) -> u64 {
        self.time
    }

    /// The chance of this world.
    pub const fn dice(&mut self) -> &mut Dice {
        &mut self.dice
    }

    /// What goes wrong by itself from now on.
    pub const fn set_faults(&mut self, faults: Faults) {
        self.options.faults = faults;
    }

    /// A store that runs.
    pub fn store(&self, id: u64) -> Option<&Store<MemFs>> {
        self.nodes.get(&id)?.store.as_ref()
    }

    /// Which life a store is in; `None` while it is down.
    pub fn life(&self, id: u64) -> Option<u64> {
        self.nodes.get(&id).filter(|node| node.store.is_some()).map(|node| node.life)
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
    pub const fn print(&self) -> u64 {
        self.print
    }

    /// What has happened so far, by kind.
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// The last things that happened.
    pub fn history(&self) -> impl Iterator<Item = &str> {
        self.history.iter().map(String::as_str)
    }

    /// What is not as it should be yet, in the stores that run, but can come right by itself: a replica lags or is missing, or the
    /// regions do not cover each key once.
    ///
    /// # Errors
    /// What can never come right: replicas that differ, locks that nobody holds.
    pub fn unfinished(&self) -> std::result::Result<Option<String>, String> {
        crate::replicas::unfinished(self)
    }

    fn note(&mut self, what: String) {
        if self.history.len() == 1000 {
            self.history.pop_front();
        }
        self.history.push_back(format!("{:>7} {what}", self.time));
    }

    fn push(&mut self, after: u64, to: u64, due: Due) {
        let life = self.nodes.get(&to).map_or(0, |node| node.life);
        self.count += 1;
        self.due.insert((self.time + after, self.count), (to, life, due));
    }

    /// Starts a store that was stopped, or was about to lose its power.
    ///
    /// # Panics
    /// It cannot start.
    pub fn start(&mut self, id: u64) {
        let (others, seed) = (self.stores(), self.dice.next());

        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.keep_power();
        if node.store.is_none() {
            node.now(self.time);
            node.level = if self.options.old_builds.contains(&id) { 1 } else { LEVEL };
            node.start(others, seed, &self.options)
                .unwrap_or_else(|error| panic!("store {id} does not start: {error}"));
            self.note(format!("store {id} starts"));
            let first = self.dice.below(TICK_MS);
            self.push(first, id, Due::Tick);
        }
    }

    /// Ends the process of a store. Its disk keeps what was written.
    pub fn kill(&mut self, id: u64) {
        self.note(format!("store {id} is killed"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.kill();
        }
    }

    /// Takes the power from a store. Its disk keeps what was synced, and perhaps more.
    pub fn power_cut(&mut self, id: u64) {
        self.note(format!("store {id} has no power"));
        let seed = self.dice.next();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.power_cut(seed);
        }
    }

    /// The power of a store fails at one of the next changes of its disk.
    pub fn power_cut_soon(&mut self, id: u64) {
        self.note(format!("store {id} will have no power"));
        let (changes, seed) = (1 + self.dice.below(200), self.dice.next());
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_some()) {
            node.power_cut_within(changes, seed);
        }
    }

    /// Ends the process of a store, and empties its disk.
    pub fn wipe(&mut self, id: u64) {
        self.note(format!("store {id} gets an empty disk"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.wipe();
        }
    }

    /// The process of a store stands still until [`World::go_on`]. What comes for it waits.
    pub fn pause(&mut self, id: u64) {
        self.note(format!("store {id} stands still"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = true;
        }
    }

    /// The process of a store goes on, as if no time had passed.
    pub fn go_on(&mut self, id: u64) {
        self.note(format!("store {id} goes on"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = false;
        }
    }

    /// A store runs this build from its next start on.
    pub fn upgrade(&mut self, id: u64) {
        self.options.old_builds.retain(|old| *old != id);
    }

    /// Changes the state of a store's disk, until the store starts again.
    pub fn set_disk(&mut self, id: u64, disk: Disk) {
        self.note(format!("the disk of store {id} is {disk:?}"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.set_disk(disk);
        }
    }

    /// Moves the wall clock of a store.
    pub fn skew(&mut self, id: u64, ms: i64) {
        self.note(format!("the clock of store {id} is {ms} ms off"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.skew_ms = ms;
        }
    }

    /// From now on nothing gets from one store to another.
    pub fn cut(&mut self, from: u64, to: u64) {
        self.note(format!("nothing gets from {from} to {to}"));
        self.cuts.insert((from, to));
    }

    /// All stores reach each other again.
    pub fn heal(&mut self) {
        self.note("the network is whole".to_owned());
        self.cuts.clear();
    }

    /// Sends a request to a store.
    pub fn call(&mut self, to: u64, mut request: Request) -> Call {
        self.calls += 1;
        request.id = self.calls;
        let faults = self.options.faults;
        let copies = if self.dice.chance(faults.doubled) { 2 } else { 1 };
        for _ in 0..copies {
            let late = if self.dice.chance(faults.late) { self.dice.below(faults.late_ms) } else { 0 };
            let after = 1 + self.dice.below(2) + late;
            if !self.dice.chance(faults.calls_lost) {
                self.push(after, to, Due::Event(Event::Call(self.calls, request.clone())));
            }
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
        let Some(entry) = self.due.first_entry().filter(|entry| entry.key().0 <= end) else {
            self.time = end;
            return false;
        };
        let ((time, _), (to, life, due)) = entry.remove_entry();
        self.time = time;
        self.print = Dice::new(self.print ^ time << 8 ^ to ^ due.print().rotate_left(17)).next();
        let lives = self.nodes.get(&to).is_some_and(|node| node.life == life && node.store.is_some());
        if lives && let Err(error) = self.happen(to, due) {
            // A store that cannot go on ends, as its process would.
            self.note(format!("store {to} ends: {error}"));
            self.ended.push(format!("store {to}: {error}"));
            self.kill(to);
        }
        if self.nodes.get_mut(&to).is_some_and(Node::end_if_crashed) {
            self.note(format!("store {to} has no power"));
        }
        true
    }

    fn happen(&mut self, id: u64, due: Due) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(store) = &mut node.store else { return Ok(()) };
        if node.paused {
            self.push(TICK_MS, id, due);
            return Ok(());
        }
        match due {
            Due::Tick => {
                if node.disk != Disk::Stalled
                    && let Err(error) = store.db().run_background_work()
                    && !error.is_no_space()
                {
                    return Err(error);
                }
                // As in a process, the time that a turn takes too long is not made up for.
                if !node.inbox.iter().any(|event| matches!(event, Event::Tick)) {
                    node.inbox.push_back(Event::Tick);
                }
                self.push(TICK_MS, id, Due::Tick);
            }
            Due::Event(event) => node.inbox.push_back(event),
            Due::Read(ticket, permit) => {
                let answer = read::run(store.db(), &permit)?;
                self.counts.follower_reads += u64::from(
                    store.groups().any(|group| group.peer() == permit.peer && group.reign().is_none()),
                );
                self.reply(ticket, answer);
            }
            Due::Snapshot(batch, frames) => match receive(store, &batch, &frames) {
                Ok(()) => node.inbox.push_back(Event::Raft(batch)),
                Err(error) if error.is_no_space() => {}
                Err(error) => return Err(error),
            },
            Due::Install(region, install) => match install.run() {
                Err(error) if error.is_no_space() => self.push(1000, id, Due::Install(region, install)),
                result => {
                    self.counts.snapshots += 1;
                    node.inbox.push_back(Event::Installed(region, result));
                }
            },
            Due::Synced if !store.persist()? => self.push(200, id, Due::Synced),
            Due::Synced => {
                node.syncing = false;
                let now = node.now(self.time);
                let store = node.store.as_mut().expect("it lives");
                let mut out = Outbox::default();

                store.finish(now, &mut out)?;
                self.send(id, out)?;
            }
        }
        self.turn(id)
    }

    /// Starts a turn of a store that has something to do, unless one is under way.
    fn turn(&mut self, id: u64) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let now = node.now(self.time);
        let Some(store) = node.store.as_mut().filter(|_| !node.syncing) else { return Ok(()) };
        if node.inbox.is_empty() && !store.is_busy() {
            return Ok(());
        }
        let mut out = Outbox::default();
        for event in node.inbox.drain(..) {
            store.step(now, event, &mut out)?;
        }
        for group in store.groups() {
            let Some(term) = group.reign() else { continue };
            let new = group.region();
            let old = self.regions.entry(new.id).or_insert_with(|| new.clone());
            if (old.version, old.members_version) < (new.version, new.members_version) {
                let growth = (new.end.is_empty(), &new.end).cmp(&(old.end.is_empty(), &old.end));
                self.counts.splits += u64::from(growth.is_lt());
                self.counts.merges += u64::from(growth.is_gt());
                self.counts.freezes += u64::from(group.is_frozen());
                self.counts.changes += new.members_version - old.members_version;
                old.clone_from(new);
            }
            let leader = *self.leaders.entry((group.region().id, term)).or_insert(id);
            if leader != id {
                let region = group.region().id;
                self.ended.push(format!("region {region} has two leaders in term {term}: {leader} and {id}"));
            }
        }
        store.work(now, &mut out)?;
        node.syncing = true;
        let sync_ms = match node.disk {
            Disk::Slow(ms) if store.has_to_persist() => ms,
            _ => 1,
        };
        self.send(id, out)?;
        let faults = self.options.faults;
        let slow = if self.dice.chance(faults.slow_sync) { self.dice.below(faults.slow_sync_ms) } else { 0 };
        self.push(sync_ms + slow, id, Due::Synced);
        Ok(())
    }

    fn reply(&mut self, ticket: Ticket, answer: Answer) {
        if !self.dice.chance(self.options.faults.calls_lost) {
            self.answers.insert(ticket, answer);
        }
    }

    /// Sends what a store gave out.
    fn send(&mut self, from: u64, mut out: Outbox<MemFs>) -> Result<()> {
        if self.nodes.get(&from).is_some_and(Node::has_crashed) {
            return Ok(());
        }
        let now = self.now(from);
        let letters = self.store(from).map(|store| store.letters(now, &mut out)).unwrap_or_default();
        for (ticket, reply) in out.replies {
            match reply {
                Reply::Answer(answer) => self.reply(ticket, answer),
                Reply::Read(permit) => {
                    let after = self.dice.below(3);
                    self.push(after, from, Due::Read(ticket, permit));
                }
            }
        }
        out.reclaims.into_iter().for_each(Reclaim::run);
        for (region, install) in out.installs {
            let after = 1 + self.dice.below(20);
            self.push(after, from, Due::Install(region, install));
        }
        for (message, export) in out.snapshots {
            let mut frames = Vec::new();
            export.frames(|frame| {
                frames.push(frame);
                Ok(())
            })?;
            let to = message.to.unwrap_or_default().store;
            let (region, peer) = (message.region, message.to.unwrap_or_default().id);
            // Large ones take their time.
            let late = if self.dice.chance(self.options.faults.late) {
                10 * self.options.faults.late_ms
            } else {
                20
            };
            let after = 2 + self.dice.below(late);
            let event = if self.arrives(from, to) {
                let now = self.now(from);
                let Some(store) = self.store(from) else { return Ok(()) };
                let batch = store.batch_to(to, vec![message], now);
                self.push(after, to, Due::Snapshot(batch, frames));
                Event::SnapshotLeft { region, to: peer }
            } else {
                Event::SnapshotLost { region, to: peer }
            };
            self.push(after, from, Due::Event(event));
        }
        for batch in letters {
            self.send_batch(from, batch.to_store, batch);
        }
        Ok(())
    }

    fn now(&self, id: u64) -> Now {
        self.nodes.get(&id).map_or_else(Now::default, |node| node.now(self.time))
    }

    fn arrives(&mut self, from: u64, to: u64) -> bool {
        !self.cuts.contains(&(from, to)) && !self.dice.chance(self.options.faults.lost)
    }

    fn send_batch(&mut self, from: u64, to: u64, mut batch: RaftBatch) {
        self.counts.messages += batch.messages.iter().filter(|message| message.region != 1).count() as u64;
        if [from, to].iter().any(|id| self.nodes.get(id).is_some_and(|node| node.level < LEVEL)) {
            if old_build::is_too_new(&batch) {
                self.ended.push(format!("store {from} sent {to} what an old build does not know"));
            }
            old_build::strip(&mut batch);
        }
        let faults = self.options.faults;
        if self.life(to).is_none() {
            // Its machine says that nobody listens.
            return self.push(1, from, Due::Event(Event::Unreachable(to)));
        }
        let copies = if self.dice.chance(faults.doubled) { 2 } else { 1 };
        for _ in 0..copies {
            if self.arrives(from, to) {
                let late = if self.dice.chance(faults.late) { self.dice.below(faults.late_ms) } else { 0 };
                self.push(1 + late, to, Due::Event(Event::Raft(batch.clone())));
            }
        }
    }
}

/// Takes the data of a snapshot, as it comes before its message.
fn receive(store: &Store<MemFs>, batch: &RaftBatch, frames: &[Bytes]) -> Result<()> {
    let Some(message) = batch.messages.first() else { return Ok(()) };
    let snapshot = message.message.as_ref().and_then(|message| message.snapshot.as_ref());
    let file = snapshot.map_or(0, |snapshot| snapshot.file);
    let mut receive = Receive::new(store.db(), message.to.unwrap_or_default().id, file)?;
    let mut offset = 0;
    for frame in frames {
        receive.piece(offset, frame)?;
        offset += frame.len() as u64;
    }
    receive.finish()
}
