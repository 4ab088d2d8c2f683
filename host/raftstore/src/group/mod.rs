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

use nokv_db::core::formats::cluster::{begin_change, set_change_position};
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
use self::raft::{AfterPersist, BadMessage, LogPosition, Raft, Role, Work};
use self::read_index::ReadIndexQueue;
use crate::data::Data;
use crate::limits;
use crate::planted::{self, Bug};
use crate::refusal::refused;

mod apply;
mod call;
pub mod control;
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
pub mod raft;
mod read_index;
mod resolve_locks;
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

    /// Takes what a store says of itself, if the control region is led here; `is_own`: that store is this one.
    ///
    /// # Errors
    /// What the store met.
    pub fn on_store_heartbeat(
        &mut self,
        from: &v1::StoreInfo,
        heartbeat: &v1::Beat,
        ctx: &StoreContext<'_>,
        is_own: bool,
    ) -> Result<()> {
        self.check_leadership();
        if !self.serves() {
            return Ok(());
        }
        let Some(control) = &mut self.control else { return Ok(()) };
        let mut ops = Vec::new();
        // The map is compared with what is applied: while a change of it is under way, the next beat has to do.
        if self.applied.index >= self.map_index {
            control.update_map(from, heartbeat, ctx, &mut ops)?;
            if !ops.is_empty() {
                self.map_index = self.raft.last_index() + 1;
            }
        }
        control.on_store_heartbeat(from, heartbeat, ctx, is_own, &mut ops)?;
        if !ops.is_empty() {
            self.begin();
            self.change.extend_from_slice(&ops);
        }
        Ok(())
    }

    /// Does it lead the control region, and has it heard of all others?
    pub fn knows_all_regions(&self) -> bool {
        self.control.as_ref().is_some_and(Control::knows_all_regions)
    }

    /// What the control region asks of stores now.
    pub fn take_operators(&mut self) -> Vec<(u64, v1::Order)> {
        self.control.as_mut().map(Control::take_operators).unwrap_or_default()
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

    /// The index that the entry of this turn will have.
    fn next_index(&self) -> u64 {
        self.raft.last_index() + 1
    }

    /// The last entry that a reader of everything proposed has to wait for.
    fn last_proposed(&self) -> u64 {
        self.raft.last_index() + u64::from(!self.change.is_empty())
    }

    /// Takes the store's estimate of cluster time, before a command.
    pub(crate) const fn set_time_ms(&mut self, time_ms: u64) {
        self.cluster_time_ts = time_ms << control::COUNTER_BITS;
    }

    /// The term in which it serves commands, if it does.
    pub(crate) fn serving_term(&mut self) -> Option<u64> {
        self.check_leadership();
        self.serves().then_some(self.leadership.1)
    }

    /// The leader of the control region begins its work, with `start.unix_ms` as cluster time.
    pub(crate) fn take_control(&mut self, data: &dyn Data, start: Now) -> Result<()> {
        self.control = Some(Control::new(data, start)?);
        Ok(())
    }

    /// Cluster time plus the clock offset; `None` unless it works as the leader of the control region.
    pub(crate) fn expected_wall_ms(&self, now: Now) -> Option<u64> {
        self.control.as_ref().map(|control| control.oracle.expected_wall_ms(now))
    }

    /// Proposes what was evaluated, and starts a round for those who wait for one.
    ///
    /// # Errors
    /// What the store met.
    pub fn propose(&mut self, ctx: &StoreContext<'_>) -> Result<()> {
        self.check_leadership();
        if self.serves() {
            if let Some(control) = &mut self.control {
                let mut ops = Vec::new();
                (control.oracle.term, control.oracle.cluster_version) = (self.leadership.1, ctx.level);
                control.renew_window(ctx.now, &mut ops);
                if !ops.is_empty() {
                    self.begin();
                    self.change.extend_from_slice(&ops);
                }
            }
            self.propose_change();
        }
        // Nobody waits for followers to apply data. But others go by their regions, and by their copy of the map.
        self.raft.announce_commits(self.barrier.is_some() || self.region().id == control::REGION);
        let raft = &mut self.raft;
        self.read_queue.start(|| raft.read_index());
        Ok(())
    }

    /// Would another turn do anything, without a further event?
    pub fn has_work(&self) -> bool {
        let controls = self.region().id == control::REGION && self.serves();
        self.raft.has_work()
            || self.read_queue.is_due()
            || self.readers.read_queue.is_due()
            || controls && self.control.as_ref().is_none_or(Control::has_waiters)
    }

    /// The entry of this turn starts, unless it has.
    fn begin(&mut self) {
        if self.change.is_empty() {
            begin_change(&mut self.change);
        }
    }

    fn propose_change(&mut self) {
        if self.change.is_empty() {
            return;
        }
        let mut change = std::mem::take(&mut self.change);
        let position = self.raft.next_position();
        if let Some(position) = position {
            set_change_position(&mut change, position.term, position.index);
        }
        match position.map(|position| (position, self.raft.propose(change.into()))) {
            Some((position, Ok(at))) if at == position => {
                self.proposed
                    .extend(self.staged.drain(..).map(|(ticket, answer)| (at.index, ticket, answer)));
            }
            // It stands nowhere, or elsewhere, where all replicas skip it. What was evaluated on top of it is wrong.
            other => {
                let from = position.map_or(0, |position| position.index);
                tracing::debug!(region = self.region().id, ?other, "a proposal was dropped");
                let mut open: Vec<Ticket> = self.staged.drain(..).map(|(ticket, _)| ticket).collect();
                open.extend(self.read_queue.take_from(from));
                self.replies
                    .extend(open.into_iter().map(|ticket| (ticket, Reply::Answer(refused(Why::Busy(10))))));
                self.barrier = Some(self.raft.last_index());
                // It may have held the deletes of a sweep.
                self.gc = GcState::default();
                if let Some(control) = &mut self.control {
                    control.dropped();
                }
                self.lift_barrier();
            }
        }
    }

    fn lift_barrier(&mut self) {
        if self.barrier.is_some_and(|index| self.applied.index >= index) {
            self.overlay.clear();
            self.barrier = None;
        }
    }

    /// What is to be stored and sent. [`Group::stored`] must follow, once it is durable.
    pub fn work(&mut self) -> Option<Work> {
        let work = self.raft.work()?;
        if let Some(hard) = &work.hard {
            let vote = if planted::is(Bug::VotesAreNotStored) { 0 } else { hard.vote };
            self.vote = RaftVote { term: hard.term, vote, ..RaftVote::default() };
        }
        Some(work)
    }

    /// The work is durable: gives what may be sent now.
    pub fn stored(&mut self) -> Vec<RaftMessage> {
        let AfterPersist { messages, reads, .. } = self.raft.stored();
        for (round, index) in reads {
            self.read_queue.done(round, index);
        }
        self.check_leadership();
        messages
    }

    /// Its vote, as it is to be stored.
    pub const fn vote(&self) -> RaftVote {
        self.vote
    }

    fn issue_timestamps(&mut self, ticket: Ticket, request: (u32, u64), now: Now) {
        let Some(control) = &mut self.control else {
            let answer = refused(self.not_leader());
            return self.replies.push((ticket, Reply::Answer(answer)));
        };
        let answer = match control.request_timestamps(now, ticket, request) {
            Ok(None) => return,
            Ok(Some(range)) => Answer::TimeRange(range),
            Err(limit) => refused(Why::TimeAhead(limit)),
        };
        self.replies.push((ticket, Reply::Answer(answer)));
    }

    /// The replies that are due, each with its ticket.
    pub fn replies(&mut self, now: Now) -> Vec<(Ticket, Reply)> {
        for (ticket, count, above) in self.control.iter().flat_map(|c| c.oracle.waiters()).collect::<Vec<_>>()
        {
            self.issue_timestamps(ticket, (count, above), now);
        }
        let readers = self.readers.read_queue.ready(self.applied.index);
        if !readers.is_empty() {
            self.readers.ticks = 0;
        }
        for waiter in self.read_queue.ready(self.applied.index).into_iter().chain(readers) {
            match waiter.what {
                AfterReadIndex::Follower(peer, id) => {
                    self.raft.announce_commit(peer, waiter.need);
                    let permission =
                        v1::ReadPermission { id, index: waiter.need, handed: self.max_issued_ts };
                    self.notes.push((peer, Note::ReadPermission(permission)));
                }
                AfterReadIndex::Time(count, above) => {
                    self.issue_timestamps(waiter.ticket, (count, above), now)
                }
                AfterReadIndex::Answer(answer) => self.replies.push((waiter.ticket, Reply::Answer(answer))),
                AfterReadIndex::Read(read, version) => {
                    let region = (self.region().id, version);
                    let permit = Permit { region, peer: self.peer(), read, handed: self.max_issued_ts };
                    self.replies.push((waiter.ticket, Reply::Read(permit)));
                }
            }
        }
        self.message_bus.answer(self.leadership.1, now.mono_ms, &mut self.replies);
        self.replies.retain(|(ticket, _)| *ticket != INTERNAL_TICKET);
        std::mem::take(&mut self.replies)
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
