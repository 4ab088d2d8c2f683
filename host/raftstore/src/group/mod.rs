//! A replica of a region, as a value: it takes steps and says what is to be done. No thread, clock, socket or randomness.
//!
//! Who may call it: [`crate::store::Store`], which keeps all of them and shares the log between them. A turn is
//!
//! ```text
//! call, message, tick    what came; commands are evaluated at once, against what is proposed and applied
//! propose                all commands of the turn become one entry
//! work                   what is to be stored and sent; the store makes it durable
//! stored                 what may be sent now, and how far the group has committed
//! batch, applied         committed entries go to the database; who waited for them is answered
//! ```
//! 1. The log holds results, never commands: applying reads nothing and refuses nothing.
//! 2. An entry says for which place it was computed. One that stands elsewhere is skipped, by every replica.
//! 3. A leader evaluates and reads nothing before an entry of its own term is applied.
//! 4. A write commits above all that the region served to readers, under any leader: a new one takes a timestamp first that was
//!    asked for after it took office.
//! 5. A commit that checked or read keys of the region counts as a read at its commit timestamp, and a program as one at its start.

use std::collections::{BTreeMap, VecDeque};

use nokv_db::{Error, Result};
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, NotLeader, PeerState, RaftMessage, RaftVote, RegionChanged};

use self::control::Control;
use self::follower_read::FollowerReads;
use self::gc::GcState;
use self::load::Load;
use self::overlay::Overlay;
use self::raft::{BadMessage, LogPosition, Raft, Role};
use self::read_index::ReadIndexQueue;
use crate::data::Data;
use crate::limits;
use crate::refusal::refused;

mod apply;
mod call;
pub mod control;
mod control_leader;
pub mod coprocessor;
mod evaluate;
mod follower_read;
mod gc;
mod idle;
pub(crate) mod load;
mod merge;
mod message_bus;
mod operators;
mod overlay;
mod propose;
pub mod raft;
mod read_index;
mod resolve_locks;
mod txn;
mod validate;
#[cfg(feature = "planted")]
#[path = "../planted/group.rs"]
mod wrong;

pub use self::apply::{Applying, Neighbour};
pub use crate::deprecated::group::*;

/// The driver's number of a request.
pub type Ticket = u64;

/// The time, as the driver tells it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Now {
    /// Milliseconds that never go back.
    pub mono_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// What a step is told of the store around it.
pub struct StoreContext<'a> {
    /// The time.
    pub now: Now,
    /// No timestamp above this one was handed out, as far as the store knows.
    pub time_limit: u64,
    /// The level that all stores know: nothing of a higher one may be written or sent.
    pub level: u32,
    /// The rows that are applied.
    pub data: &'a dyn Data,
    /// What runs programs.
    pub evaluator: Option<&'a dyn coprocessor::Evaluator>,
    /// Snapshots can be read for so many milliseconds.
    pub history_ms: u64,
    /// Stores whose disks are full.
    pub full: &'a [u64],
    /// When other stores were last heard.
    pub heard: &'a BTreeMap<u64, Now>,
}

/// What a caller gets.
#[derive(Debug)]
pub enum Reply {
    /// This.
    Answer(Answer),
    /// What the read finds now: [`crate::read::run`], on any thread.
    Read(Permit),
}

/// A read that may start.
#[derive(Debug, Clone)]
pub struct Permit {
    /// The region, as the caller knew it: looked at again in the snapshot of the read.
    pub region: (u64, u64),
    /// The replica that reads.
    pub peer: u64,
    /// What is read.
    pub read: Read,
    /// The highest timestamp that is known to have been handed out.
    pub handed: u64,
}

/// A command that writes nothing.
#[derive(Debug, Clone)]
pub enum Read {
    /// Some keys.
    Get(v1::Get),
    /// A range.
    Scan(v1::Scan),
    /// What was committed in a range. Only a leader may read it.
    Changes(v1::Changes),
}

/// What waits for a confirmed leader.
#[derive(Debug)]
enum AfterReadIndex {
    /// With the version of the region that the caller knew.
    Read(Read, u64),
    Answer(Answer),
    Time(u32, u64),
    /// A follower, and the number of its question.
    Follower(u64, u64),
}

/// The ticket of what the group asks of itself.
const INTERNAL_TICKET: Ticket = Ticket::MAX;

/// A replica of a region.
pub struct Group {
    state: PeerState,
    /// What the state will be once the batch that was given out is applied.
    next_state: Option<PeerState>,
    raft: Raft,
    overlay: Overlay,
    contended: coprocessor::Contended,
    message_bus: message_bus::MessageBus,
    /// The entry of this turn, and who gets which answer once it is applied.
    change: Vec<u8>,
    staged: Vec<(Ticket, Answer)>,
    /// Answers that wait for an entry: its index, and theirs.
    proposed: VecDeque<(u64, Ticket, Answer)>,
    read_queue: ReadIndexQueue<AfterReadIndex>,
    replies: Vec<(Ticket, Reply)>,
    /// Leader and term that the fields above belong to.
    leadership: (bool, u64),
    /// A proposal was dropped: nothing is evaluated until all before it is applied.
    barrier: Option<u64>,
    /// The highest timestamp that was served to a reader. It may be one that nobody was given yet.
    max_read_ts: u64,
    /// The highest timestamp that is known to have been handed out.
    max_issued_ts: u64,
    /// The highest timestamp that a command has named. It may be invented, so it counts as handed out only up to `reached`.
    max_request_ts: u64,
    /// Cluster time is past this timestamp. Without an estimate of that, callers are believed.
    cluster_time_ts: u64,
    /// The [`Group::time_token`] for which `served` covers what others served, and the merges that it counts.
    fresh_token: u64,
    merges: u64,
    control: Option<Control>,
    vote: RaftVote,
    applied: LogPosition,
    /// Ticks since a leader was heard of.
    ticks_without_leader: u64,
    gc: GcState,
    load: Load,
    readers: FollowerReads,
    /// For other members, beside the messages of Raft.
    notes: Vec<(u64, Note)>,
    /// The last entry that changes the map of the cluster.
    map_index: u64,
}

impl Group {
    /// A replica that starts from its stored state.
    pub fn new(state: PeerState, raft: Raft, vote: RaftVote, applied: LogPosition) -> Self {
        Self {
            state,
            next_state: None,
            raft,
            overlay: Overlay::default(),
            contended: coprocessor::Contended::default(),
            message_bus: message_bus::MessageBus::default(),
            change: Vec::new(),
            staged: Vec::new(),
            proposed: VecDeque::new(),
            read_queue: ReadIndexQueue::default(),
            replies: Vec::new(),
            leadership: (false, 0),
            barrier: None,
            max_read_ts: 0,
            max_issued_ts: 0,
            max_request_ts: 0,
            cluster_time_ts: u64::MAX,
            fresh_token: 0,
            merges: 0,
            control: None,
            vote,
            applied,
            ticks_without_leader: 0,
            gc: GcState::default(),
            load: Load::default(),
            readers: FollowerReads::default(),
            notes: Vec::new(),
            map_index: 0,
        }
    }

    /// Its region, as applied.
    pub fn region(&self) -> &v1::Region {
        self.state.region.as_ref().unwrap_or(&NO_REGION)
    }

    /// Its stored state.
    pub const fn state(&self) -> &PeerState {
        &self.state
    }

    /// Its Raft member.
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Stands for election now.
    pub fn campaign(&mut self) {
        self.raft.campaign();
    }

    /// Another store cannot be reached.
    pub fn unreachable(&mut self, store: u64) {
        for peer in
            self.state.region.iter().flat_map(|region| &region.peers).filter(|peer| peer.store == store)
        {
            self.raft.unreachable(peer.id);
        }
    }

    /// The message of a snapshot is on its way to a peer.
    pub fn snapshot_left(&mut self, to: u64) {
        self.raft.snapshot_left(to);
    }

    /// A snapshot did not arrive at a peer.
    pub fn snapshot_lost(&mut self, to: u64) {
        self.raft.snapshot_lost(to);
    }

    /// The next message to a peer names this snapshot; false if it is of no use any more.
    pub fn offer_snapshot(
        &mut self,
        to: u64,
        at: (u64, u64),
        members: Option<v1::RaftMembers>,
        file: u64,
    ) -> bool {
        self.raft.offer_snapshot(to, &v1::RaftSnapshot { members, index: at.1, term: at.0, file })
    }

    /// A snapshot replaced the data.
    pub fn installed(&mut self, state: PeerState, applied: LogPosition) {
        self.state = state;
        self.next_state = None;
        self.applied = applied;
    }

    /// The id of this replica.
    pub fn peer(&self) -> u64 {
        self.state.peer.as_ref().map_or(0, |peer| peer.id)
    }

    /// The last entry that is applied.
    pub const fn applied_position(&self) -> LogPosition {
        self.applied
    }

    /// Are committed entries not applied yet?
    pub fn has_unapplied(&self) -> bool {
        self.raft.committed() > self.applied.index
    }

    /// Leads, and serves commands?
    pub fn serves(&self) -> bool {
        self.raft.serves() && self.barrier.is_none()
    }

    /// The term in which it leads, if it does. No other member ever leads in that term.
    pub fn leader_term(&self) -> Option<u64> {
        (self.raft.role() == Role::Leader).then(|| self.raft.term())
    }

    /// A tick of the Raft clock.
    pub fn tick(&mut self) {
        self.ticks_without_leader =
            if self.raft.role() == Role::Leader { 0 } else { self.ticks_without_leader + 1 };
        self.raft.tick();
        self.tick_readers();
    }

    /// How busy it is.
    pub const fn load(&mut self) -> &mut Load {
        &mut self.load
    }

    /// See [`Raft::trim`].
    pub fn trim_log(&mut self, bytes: usize, waits: bool) {
        self.raft.trim(bytes, waits);
    }

    /// Notes for other members.
    pub fn notes(&mut self) -> Vec<(u64, Note)> {
        std::mem::take(&mut self.notes)
    }

    /// Callers that wait for an answer.
    fn waiting(&self) -> usize {
        let timestamps = self.control.as_ref().map_or(0, |control| control.oracle.waiting());
        self.read_queue.len()
            + self.readers.read_queue.len()
            + self.proposed.len()
            + self.staged.len()
            + timestamps
    }

    fn is_overloaded(&self) -> bool {
        self.lags() || self.waiting() >= limits::WAITING_MAX
    }

    /// Ticks since it heard of a leader of its region.
    pub const fn ticks_without_leader(&self) -> u64 {
        self.ticks_without_leader
    }

    /// A message of another member. One that cannot keep up with applying takes no more entries for a while.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for a disk that has less than it had acknowledged: the store must not go on.
    pub fn message(&mut self, message: RaftMessage) -> Result<()> {
        if !message.entries.is_empty() && self.lags() {
            return Ok(());
        }
        let is_from_leader = self.raft.is_from_leader(&message);
        match self.raft.step(message) {
            Ok(()) => {
                self.ticks_without_leader = if is_from_leader { 0 } else { self.ticks_without_leader };
                Ok(())
            }
            Err(bad @ BadMessage::LostLog { .. }) => Err(Error::InvalidArgument(format!(
                "region {}: {bad}. This disk is an older copy: give the store its newest one back, or start a new store under a \
                 new number",
                self.region().id
            ))),
            Err(bad) => {
                tracing::warn!(region = self.region().id, %bad, "a Raft message was refused");
                Ok(())
            }
        }
    }

    /// Does too much wait to be applied? What is not known to be committed waits for others.
    fn lags(&self) -> bool {
        self.has_unapplied() && self.raft.lags(limits::UNAPPLIED_BYTES_MAX)
    }

    /// Ends what belongs to a reign that is over.
    fn check_leadership(&mut self) {
        let leadership = (self.raft.role() == Role::Leader, self.raft.term());
        if leadership == self.leadership {
            return;
        }
        self.leadership = leadership;
        self.barrier = None;
        // Nobody knows how far earlier leaders came.
        (self.gc, self.load, self.map_index) = Default::default();
        self.overlay.clear();
        self.change.clear();
        for (_, ticket, _) in std::mem::take(&mut self.proposed) {
            // A later leader may still commit it.
            self.replies.push((ticket, Reply::Answer(refused(Why::UnknownOutcome(true)))));
        }
        let mut open: Vec<Ticket> = self.staged.drain(..).map(|(ticket, _)| ticket).collect();
        open.extend(self.read_queue.take_from(0));
        open.extend(self.message_bus.close());
        open.extend(self.control.take().map(Control::step_down).unwrap_or_default());
        for ticket in open {
            let answer = refused(self.not_leader());
            self.replies.push((ticket, Reply::Answer(answer)));
        }
    }

    fn not_leader(&self) -> Why {
        let leader = self.raft.leader().unwrap_or_default();
        let leader = self.region().peers.iter().find(|peer| peer.id == leader).copied();
        Why::NotLeader(NotLeader { region: self.region().id, leader, store: None })
    }

    fn changed(&self) -> Why {
        Why::RegionChanged(RegionChanged { regions: vec![self.region().clone()] })
    }

    /// Takes the store's estimate of cluster time, before a command.
    pub(crate) const fn set_time_ms(&mut self, time_ms: u64) {
        self.cluster_time_ts = time_ms << control::COUNTER_BITS;
    }

    /// Its vote, as it is to be stored.
    pub const fn vote(&self) -> RaftVote {
        self.vote
    }
}

/// Of a replica that knows nothing yet.
static NO_REGION: v1::Region = v1::Region {
    id: 0,
    start: nokv_proto::Bytes::new(),
    end: nokv_proto::Bytes::new(),
    version: 0,
    members_version: 0,
    peers: Vec::new(),
};
