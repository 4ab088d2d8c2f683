//! The member itself: what happens to it, and what can be seen of it.

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftMembers, RaftMessage};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Progress, ProgressState, RaftState, RawNode, StateRole};

use super::check::check;
use super::log::Log;
use super::reads::Reads;
use super::snapshots::Sent;
use super::work::PendingReady;
use super::{BadLog, BadMessage, LogPosition, Start, convert};
use crate::planted::{self, Bug};

/// One member of a group.
pub struct Raft {
    pub(super) node: RawNode<Log>,
    /// Members as of what is applied.
    pub(super) members: RaftMembers,
    /// Entries up to here may be applied: what the last `stored` said.
    pub(super) committed: u64,
    /// Term and vote that are durable.
    pub(super) durable: (u64, u64),
    /// What `work` gave out and `stored` has not confirmed yet.
    pub(super) pending_ready: Option<PendingReady>,
    pub(super) reads: Reads,
    pub(super) sent: Sent,
    election: ElectionTimeout,
    log_bytes_kept: usize,
    /// All members had stored the entries up to here, as this one or its leader saw. One that is added later gets a snapshot.
    pub(super) everywhere: u64,
    /// Members that had answered when the crate last asked whether a majority does: it forgets that then.
    active: Vec<u64>,
}

/// The log grows to so many times its usual length before members that lag need a snapshot.
const LAG_FACTOR: usize = 8;

/// A member that lacks no more entries than this can take over soon.
const READY_ENTRIES: u64 = 256;

/// What a member is to its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It follows a leader, or waits for one.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It leads.
    Leader,
}

/// Why nothing was appended to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Dropped {
    /// This member does not lead.
    #[error("this member does not lead the group")]
    NotLeader,
    /// It is handing its leadership over.
    #[error("the leadership is being handed over")]
    Transferring,
    /// Too much is proposed and not committed yet.
    #[error("too many bytes wait to be committed")]
    Full,
    /// A change of members is under way, or what this leader found in its log is not all applied.
    #[error("a change of members is under way")]
    Changing,
    /// No group can have these members, or the leader would not vote any more: hand the leadership over first.
    #[error("the group cannot change to these members under this leader")]
    BadChange,
}

impl Raft {
    /// Starts a member.
    ///
    /// # Errors
    ///
    /// The log is damaged or incomplete, or the options contradict each other.
    pub fn new(start: Start) -> Result<Self, BadLog> {
        let mut hard = start.hard;
        hard.commit = start.check()?;
        let durable = (hard.term, hard.vote);
        // The crate takes messages of term 0 for a member's own, so nobody lives in it.
        hard.term = hard.term.max(1);
        let config = start.config();
        if config.validate().is_err() {
            return Err(BadLog { id: start.id, what: "the options of the group contradict each other" });
        }
        let state = RaftState::new(convert::hard_in(hard), convert::members_in(&start.members));
        let log = Log::new(state, start.before, start.entries.into_iter().map(convert::entry_in).collect());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger);
        let node =
            node.map_err(|_| BadLog { id: start.id, what: "the members are none that a group can have" })?;
        Ok(Self {
            members: convert::members_out(&node.raft.prs().conf().to_conf_state()),
            node,
            committed: hard.commit,
            durable,
            pending_ready: None,
            reads: Reads::default(),
            sent: Sent::default(),
            election: ElectionTimeout::new(start.seed, start.id, config.election_tick),
            log_bytes_kept: start.options.log_bytes_kept,
            everywhere: 0,
            active: Vec::new(),
        })
    }

    /// The crate's part, to change it. It must not change while work is out: the crate would panic, but later.
    pub(super) fn node(&mut self) -> &mut RawNode<Log> {
        assert!(self.pending_ready.is_none(), "after `work` comes `stored`, before anything else");
        &mut self.node
    }

    /// Time passes.
    pub fn tick(&mut self) {
        if !self.leads() && !self.log_is_stored() {
            // Nobody may win an election with entries that are not stored yet.
            return;
        }
        let election_elapsed = self.node().raft.election_elapsed;
        let ticks = self.election.ticks(election_elapsed);
        self.node.raft.set_randomized_election_timeout(ticks);
        if self.leads() && election_elapsed + 1 >= self.node.raft.election_timeout() {
            let active = self.node.raft.prs().iter().filter(|(_, progress)| progress.recent_active);
            self.active = active.map(|(id, _)| *id).collect();
        }
        self.node.tick();
        self.ask_again();
        self.leave_joint();
        self.give_up_snapshots();
    }

    /// Takes a message of another member.
    ///
    /// # Errors
    ///
    /// No honest member sends such a message to this one. Nothing has changed.
    pub fn step(&mut self, message: RaftMessage) -> Result<(), BadMessage> {
        let Some(kind) = check(&self.node().raft, &message)? else { return Ok(()) };
        let reported = self.is_from_leader(&message).then_some(message.everywhere);
        // What is left are answers of members that were removed meanwhile.
        let _ = self.node.step(convert::message_in(kind, message));
        if let Some(everywhere) = reported.or_else(|| self.stored_by_all()) {
            self.everywhere = everywhere;
            self.compact(everywhere);
        }
        Ok(())
    }

    /// How far all members have acknowledged its log, if it leads.
    fn stored_by_all(&self) -> Option<u64> {
        self.leads().then(|| self.node.raft.prs().iter().map(|(_, progress)| progress.matched).min())?
    }

    /// Where the next proposal will stand, if this member can propose.
    #[must_use]
    pub fn next_position(&self) -> Option<LogPosition> {
        let can_propose = self.leads() && self.node.raft.lead_transferee.is_none();
        can_propose.then(|| LogPosition { term: self.term(), index: self.last_index() + 1 })
    }

    /// Appends an entry to the log of the group, and gives the place where it stands. Whether it is committed there shows
    /// later: another entry of another term may take the place. Entries without data are made by new leaders.
    ///
    /// # Errors
    ///
    /// Nothing was appended. It is never forwarded to another leader.
    pub fn propose(&mut self, data: Bytes) -> Result<LogPosition, Dropped> {
        self.append(convert::entry_in(RaftEntry { data, ..RaftEntry::default() }))
    }

    pub(super) fn append(&mut self, entry: Entry) -> Result<LogPosition, Dropped> {
        self.node();
        let position = self.next_position().ok_or(if self.leads() {
            Dropped::Transferring
        } else {
            Dropped::NotLeader
        })?;
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id();
        message.set_entries([entry].into_iter().collect());
        self.node.raft.step(message).map_err(|_| Dropped::Full)?;
        assert_eq!(self.last_index(), position.index, "a proposal is one entry");
        Ok(position)
    }

    /// Hands the leadership over, if this member leads. Nothing can be proposed until it is done, or given up after
    /// `election_ticks`.
    pub fn transfer(&mut self, to: u64) {
        if self.leads() {
            self.node().transfer_leader(to);
        }
    }

    /// Stands for election now, if this member has a vote.
    pub fn campaign(&mut self) {
        if self.node().raft.promotable() && self.log_is_stored() {
            // It fails only for messages that are not this one.
            let _ = self.node.campaign();
        }
    }

    /// Entries up to here are applied. A lower index than before changes nothing.
    ///
    /// # Panics
    ///
    /// They are not committed.
    pub fn applied(&mut self, index: u64) {
        assert!(index <= self.committed, "{index} is applied, but only {} committed", self.committed);
        if index > self.node().raft.raft_log.applied {
            self.node.advance_apply_to(index);
            let needed = self.first_needed().min(index);
            let kept = self.log_bytes_kept;
            self.everywhere = self.stored_by_all().unwrap_or(self.everywhere);
            let log = self.node.mut_store();
            log.compact(self.everywhere.min(index));
            log.keep(kept, needed);
            log.keep(kept.saturating_mul(LAG_FACTOR), index);
        }
    }

    /// Keeps no more than so many bytes of applied entries, but for those that members which answer need, if it `waits`.
    pub fn trim(&mut self, bytes: usize, waits: bool) {
        let needed = if waits { self.first_needed() } else { u64::MAX }.min(self.applied_index());
        self.node().mut_store().keep(bytes, needed);
    }

    /// Bytes of the entries that it has in memory.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.node.store().bytes()
    }

    /// Members that answer have everything up to here, or will have it with the snapshot that they get. Without this, one that
    /// lags while much is written would need one snapshot after the other.
    fn first_needed(&self) -> u64 {
        if !self.leads() {
            return u64::MAX;
        }
        let has = |progress: &Progress| match progress.state {
            ProgressState::Snapshot => progress.pending_snapshot,
            _ => progress.matched,
        };
        let counts = |id: u64, progress: &Progress| {
            progress.recent_active || progress.state == ProgressState::Snapshot || self.active.contains(&id)
        };
        let others = self.node.raft.prs().iter().filter(|(id, p)| **id != self.id() && counts(**id, p));
        others.map(|(_, progress)| has(progress)).min().unwrap_or(u64::MAX)
    }

    /// Do entries that are not applied yet take more than so many bytes?
    #[must_use]
    pub fn lags(&self, bytes: usize) -> bool {
        self.node.store().holds_more(bytes, self.applied_index())
    }

    /// Committed entries, to apply them: from one index up to and with another. As many as fit into `bytes_max`, but at least
    /// one; none if the first is not committed yet or was cut off.
    #[must_use]
    pub fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Vec<RaftEntry> {
        self.node
            .store()
            .read(from, to.min(self.committed), bytes_max as u64)
            .map(convert::entry_out)
            .collect()
    }

    /// All entries that are not applied yet, committed or not.
    #[must_use]
    pub fn unapplied(&self) -> Vec<RaftEntry> {
        self.node.store().read(self.applied_index() + 1, u64::MAX, u64::MAX).map(convert::entry_out).collect()
    }

    /// Forgets applied entries up to here. A member that still needs one of them will need a snapshot.
    pub fn compact(&mut self, up_to: u64) {
        let applied = self.applied_index();
        self.node().mut_store().compact(up_to.min(applied));
    }

    /// The messages that were sent to a member last did not arrive.
    pub fn unreachable(&mut self, to: u64) {
        self.node().report_unreachable(to);
    }
}

/// What can be seen of a member, at any time.
impl Raft {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.node.raft.id
    }

    /// What it is to its group.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Does it lead, and has it applied an entry of its own term? Before that, a leader may not have applied all that was
    /// acknowledged by those before it.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.leads() && (self.node.raft.apply_to_current_term() || planted::is(Bug::NewLeadersServeAtOnce))
    }

    /// The highest term that it has seen.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The leader of this term, if it knows one.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    /// Entries up to here are committed and may be applied.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Entries up to here are applied.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.node.raft.raft_log.applied
    }

    /// Index of the first entry that it still has, or will have.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.node.raft.raft_log.first_index()
    }

    /// Index of the last entry of its log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// The members, as of what is applied.
    #[must_use]
    pub fn members(&self) -> &RaftMembers {
        &self.members
    }

    /// Members that answer and have nearly all that is committed, this one included.
    #[must_use]
    pub fn ready(&self) -> Vec<u64> {
        let has =
            |progress: &Progress| progress.matched > 0 && progress.matched + READY_ENTRIES >= self.committed;
        let others = self.node.raft.prs().iter().filter(|(id, progress)| {
            **id == self.id() || has(progress) && (progress.recent_active || self.active.contains(id))
        });
        let mut ready: Vec<u64> = others.map(|(id, _)| *id).collect();
        // The crate has them in a hash map.
        ready.sort_unstable();
        ready
    }

    /// Has this member stored the whole log of this leader?
    #[must_use]
    pub fn is_caught_up(&self, id: u64) -> bool {
        self.node.raft.prs().get(id).is_some_and(|progress| progress.matched == self.last_index())
    }

    /// Is this only the answer to a heartbeat of this term?
    #[must_use]
    pub fn is_heartbeat_response(&self, message: &RaftMessage) -> bool {
        message.term == self.term()
            && convert::kind_in(message.kind) == Some(MessageType::MsgHeartbeatResponse)
    }

    /// Does a candidate send such a message?
    #[must_use]
    pub fn is_vote_request(message: &RaftMessage) -> bool {
        matches!(
            convert::kind_in(message.kind),
            Some(MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
        )
    }

    /// Does only a leader send such a message, and is it of this term or a later one?
    #[must_use]
    pub fn is_from_leader(&self, message: &RaftMessage) -> bool {
        let kinds = [MessageType::MsgAppend, MessageType::MsgHeartbeat, MessageType::MsgSnapshot];
        message.term >= self.term()
            && convert::kind_in(message.kind).is_some_and(|kind| kinds.contains(&kind))
    }

    fn log_is_stored(&self) -> bool {
        self.node.raft.raft_log.persisted == self.last_index()
    }
}

/// The only thing that the crate leaves to chance, drawn from the seed instead.
struct ElectionTimeout {
    rng_state: u64,
    min: usize,
    ticks: usize,
}

impl ElectionTimeout {
    /// Members with one seed must not all stand for election at once, so the id counts, too.
    fn new(seed: u64, id: u64, min: usize) -> Self {
        Self { rng_state: mix(seed ^ mix(id)), min, ticks: min }
    }

    /// Drawn anew whenever the crate starts to count.
    fn ticks(&mut self, elapsed: usize) -> usize {
        if elapsed == 0 {
            self.rng_state = mix(self.rng_state);
            self.ticks = self.min + (self.rng_state >> 33) as usize % self.min;
        }
        self.ticks
    }
}

/// One step of SplitMix64.
fn mix(from: u64) -> u64 {
    nokv_db::core::splitmix::nth(from, 0)
}
