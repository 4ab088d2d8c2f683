//! The [`Raft`] node: its inputs (ticks, messages, proposals) and its accessors.

use std::collections::VecDeque;

use nokv_db::core::formats::versions::CLUSTER_STEP;
use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftMembers, RaftMessage};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::util::entry_approximate_size;
use raft::{Progress, RaftState, RawNode, StateRole};

use super::check::check;
use super::log::Log;
use super::snapshots::Sent;
use super::work::PendingReady;
use super::{BadLog, BadMessage, LogPosition, Start, convert};
use crate::planted::{self, Bug};

/// One member of a Raft group: a wrapper around raft-rs's `RawNode`.
pub struct Raft {
    pub(super) node: RawNode<Log>,
    /// The membership as of the applied index.
    pub(super) members: RaftMembers,
    /// The last index that is both committed and durable in this member's log. Entries up to it may be
    /// applied.
    pub(super) committed: u64,
    /// The persisted term and vote.
    pub(super) durable: (u64, u64),
    /// The raft-rs `Ready`s that were handed out for persisting and are not yet reported as durable, oldest
    /// first.
    pub(super) pending: VecDeque<PendingReady>,
    pub(super) sent: Sent,
    election: ElectionTimeout,
    pub(super) log_bytes_kept: usize,
    /// The highest index that all members are known to have persisted. A member added later gets a snapshot.
    pub(super) everywhere: u64,
    /// The members that were active at the last quorum check. raft-rs clears its own activity flags at that
    /// check.
    pub(super) active: Vec<u64>,
}

/// A member at most this many entries behind the commit index counts as caught up enough to become leader.
const READY_ENTRIES: u64 = 256;

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Is requesting votes or pre-votes.
    Candidate,
    /// Leads the group.
    Leader,
}

/// Why a proposal was not appended to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Dropped {
    /// This member is not the leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// A leader transfer is in progress.
    #[error("a leader transfer is in progress")]
    Transferring,
    /// The limit on uncommitted bytes is reached.
    #[error("too many uncommitted bytes")]
    Full,
    /// A membership change is in progress, or the leader has not yet applied the entries of earlier terms.
    #[error("a membership change is in progress")]
    Changing,
    /// The resulting membership is invalid, or would take the leader's vote. In the second case, transfer
    /// leadership first.
    #[error("the new membership is invalid or takes the leader's vote")]
    BadChange,
}

impl Raft {
    /// Starts a member from its persisted state.
    ///
    /// # Errors
    /// Returns [`BadLog`] if the log is corrupt or incomplete, or the options are inconsistent.
    pub fn new(start: Start) -> Result<Self, BadLog> {
        let mut hard = start.hard;
        hard.commit = start.check()?;
        let durable = (hard.term, hard.vote);
        // raft-rs treats messages of term 0 as local, so no member may run in term 0.
        hard.term = hard.term.max(1);

        let config = start.config();
        if config.validate().is_err() {
            return Err(BadLog { id: start.id, what: "the Raft options are inconsistent" });
        }

        let state = RaftState::new(convert::hard_in(hard), convert::members_in(&start.members));
        let log = Log::new(state, start.before, start.entries.into_iter().map(convert::entry_in).collect());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger);
        let node = node.map_err(|_| BadLog { id: start.id, what: "the membership is invalid" })?;

        Ok(Self {
            members: convert::members_out(&node.raft.prs().conf().to_conf_state()),
            node,
            committed: hard.commit,
            durable,
            pending: VecDeque::new(),
            sent: Sent::default(),
            election: ElectionTimeout::new(start.seed, start.id, config.election_tick),
            log_bytes_kept: start.options.log_bytes_kept,
            everywhere: 0,
            active: Vec::new(),
        })
    }

    /// Advances the election and heartbeat timers by one tick.
    pub fn tick(&mut self) {
        let is_voting = self.waits_for_log() && (self.term(), self.node.raft.vote) != self.durable;
        if !self.leads() && (!self.log_is_stored() || is_voting) {
            // A member must not win an election with entries that it has not persisted. And until its vote
            // has been sent, it cannot expect to hear from a leader.
            return;
        }
        let election_elapsed = self.node.raft.election_elapsed;
        let ticks = self.election.ticks(election_elapsed);
        self.node.raft.set_randomized_election_timeout(ticks);
        if self.leads() && election_elapsed + 1 >= self.node.raft.election_timeout() {
            let active = self.node.raft.prs().iter().filter(|(_, progress)| progress.recent_active);
            self.active = active.map(|(id, _)| *id).collect();
        }
        self.node.tick();
        self.leave_joint();
        self.give_up_snapshots();
    }

    /// Handles a message from another member.
    ///
    /// # Errors
    /// Returns [`BadMessage`] for a message that no correct member would send. The state is unchanged.
    pub fn step(&mut self, message: RaftMessage) -> Result<(), BadMessage> {
        let Some(kind) = check(&self.node.raft, &message)? else { return Ok(()) };
        let reported = self.is_from_leader(&message).then_some(message.everywhere);
        // An empty append finds out whether earlier ones were lost, and needs nothing from the disk.
        self.node.mut_store().fetched = (kind == MessageType::MsgHeartbeatResponse).then(Vec::new);
        self.step_checked(convert::message_in(kind, message));
        self.node.mut_store().fetched = None;
        if let Some(everywhere) = reported.or_else(|| self.stored_by_all()) {
            self.everywhere = everywhere;
            self.compact(everywhere);
        }
        Ok(())
    }

    /// The highest index that all members have acknowledged. `None` unless this member is the leader.
    fn stored_by_all(&self) -> Option<u64> {
        self.leads().then(|| self.node.raft.prs().iter().map(|(_, progress)| progress.matched).min())?
    }

    /// The log position that the next proposal will get. `None` if this member cannot propose now.
    #[must_use]
    pub fn next_position(&self) -> Option<LogPosition> {
        let can_propose = self.leads() && self.node.raft.lead_transferee.is_none();
        can_propose.then(|| LogPosition { term: self.term(), index: self.last_index() + 1 })
    }

    /// Appends an entry to the log and returns its position. The entry is not yet committed: an entry of a
    /// later term may replace it. Entries with empty data are what new leaders append.
    ///
    /// # Errors
    /// Returns [`Dropped`] with the reason if nothing was appended. A proposal is never forwarded to another
    /// leader.
    pub fn propose(&mut self, data: Bytes) -> Result<LogPosition, Dropped> {
        self.append(convert::entry_in(RaftEntry { data, ..RaftEntry::default() }))
    }

    pub(super) fn append(&mut self, entry: Entry) -> Result<LogPosition, Dropped> {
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

    /// Starts a leader transfer if this member is the leader. Proposals are dropped until the transfer
    /// completes, or times out after `election_ticks`.
    pub fn transfer(&mut self, to: u64) {
        if self.leads() {
            self.node.transfer_leader(to);
        }
    }

    /// Abandons the leader transfer in progress, if there is one.
    pub(crate) fn abort_transfer(&mut self) {
        self.node.raft.abort_leader_transfer();
    }

    /// Starts an election now if this member is a voter and its log is persisted.
    pub fn campaign(&mut self) {
        if self.node.raft.promotable() && self.log_is_stored() {
            // raft-rs returns an error only for other message types.
            let _ = self.node.campaign();
        }
    }

    /// Records that the entries up to `index` are applied. An index below the current applied index is
    /// ignored.
    ///
    /// # Panics
    /// Panics if `index` is above the commit index.
    pub fn applied(&mut self, index: u64) {
        assert!(index <= self.committed, "{index} is applied, but only {} committed", self.committed);
        if index > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index);
            self.everywhere = self.stored_by_all().unwrap_or(self.everywhere);
            self.compact(self.everywhere);
            self.trim(self.log_bytes_kept, false);
        }
    }

    /// Evicts applied entries until the in-memory Raft log holds at most `bytes`. If `waits` is true, keeps
    /// the entries that active followers still need.
    pub fn trim(&mut self, bytes: usize, waits: bool) {
        let needed = if waits { self.needed_after() } else { u64::MAX }.min(self.applied_index());
        self.node.mut_store().keep(bytes, needed);
    }

    /// Size of the in-memory log in bytes.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.node.store().bytes()
    }

    /// Whether the unapplied entries hold more than `bytes`.
    #[must_use]
    pub fn lags(&self, bytes: usize) -> bool {
        self.node.store().holds_more(bytes, self.applied_index())
    }

    /// The committed entries in `from..=to` that fit into `bytes_max`, but at least one. Empty if `from` is
    /// not committed or has left the memory.
    #[must_use]
    pub fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Vec<RaftEntry> {
        self.node
            .store()
            .read(from, to.min(self.committed), bytes_max as u64)
            .map(convert::entry_out)
            .collect()
    }

    /// The size of the committed entries that are not yet applied, if it is at most `bytes_max` and they only
    /// write data.
    pub(crate) fn committed_data_bytes(&self, bytes_max: usize) -> Option<usize> {
        let mut entries = self.node.store().read(self.applied_index() + 1, self.committed, u64::MAX);
        entries.try_fold(0, |bytes, entry| {
            let is_data =
                entry.get_entry_type() == EntryType::EntryNormal && entry.data.first() != Some(&CLUSTER_STEP);
            Some(bytes + entry_approximate_size(entry)).filter(|bytes| is_data && *bytes <= bytes_max)
        })
    }

    /// All unapplied entries, committed or not.
    #[must_use]
    pub fn unapplied(&self) -> Vec<RaftEntry> {
        self.node.store().read(self.applied_index() + 1, u64::MAX, u64::MAX).map(convert::entry_out).collect()
    }

    /// Discards applied entries up to `up_to`. A member that still needs one of them will need a snapshot.
    pub fn compact(&mut self, up_to: u64) {
        let applied = self.applied_index();
        self.node.mut_store().compact(up_to.min(applied));
    }

    /// Raises the commit index to `index` without a quorum. Only for offline recovery: the member must not
    /// run again.
    pub(crate) fn assume_committed(&mut self, index: u64) {
        self.configure_log(self.log_bytes_kept, false);
        self.committed = self.committed.max(index.min(self.last_index()));
        self.node.raft.raft_log.commit_to(self.committed);
    }

    /// Reports that the last messages to member `to` were not delivered.
    pub fn unreachable(&mut self, to: u64) {
        self.node.report_unreachable(to);
    }
}

/// Read-only accessors. They may be called at any time.
impl Raft {
    /// This member's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.node.raft.id
    }

    /// This member's current role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this member is the leader and has applied an entry of its own term. Until then it may lack
    /// writes that earlier leaders acknowledged.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.leads() && (self.node.raft.apply_to_current_term() || planted::is(Bug::NewLeadersServeAtOnce))
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The id of the current term's leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    /// The commit index, but at most the last durable index of this member's log. Entries up to it may be
    /// applied.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.node.raft.raft_log.applied
    }

    /// The index of the first entry in the log, or of the next entry if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.node.raft.raft_log.first_index()
    }

    /// The index of the last entry in the log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// The term of the last entry in the log.
    #[must_use]
    pub fn last_term(&self) -> u64 {
        self.node.raft.raft_log.last_term()
    }

    /// The membership as of the applied index.
    #[must_use]
    pub fn members(&self) -> &RaftMembers {
        &self.members
    }

    /// The ids of the members that are active and nearly caught up with the commit index, including this one.
    #[must_use]
    pub fn ready(&self) -> Vec<u64> {
        let has =
            |progress: &Progress| progress.matched > 0 && progress.matched + READY_ENTRIES >= self.committed;
        let others = self.node.raft.prs().iter().filter(|(id, progress)| {
            **id == self.id() || has(progress) && (progress.recent_active || self.active.contains(id))
        });
        let mut ready: Vec<u64> = others.map(|(id, _)| *id).collect();
        // Sort for determinism: raft-rs yields the members in hash map order.
        ready.sort_unstable();
        ready
    }

    /// Whether member `id` has acknowledged this leader's whole log.
    #[must_use]
    pub fn is_caught_up(&self, id: u64) -> bool {
        self.node.raft.prs().get(id).is_some_and(|progress| progress.matched == self.last_index())
    }

    /// The highest log index that member `id` has acknowledged to this leader.
    pub(crate) fn acknowledged_by(&self, id: u64) -> u64 {
        self.node.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }

    /// Whether `message` asks this member to take over from the leader.
    pub(crate) fn is_transfer(message: &RaftMessage) -> bool {
        convert::kind_in(message.kind) == Some(MessageType::MsgTimeoutNow)
    }

    /// Whether `message` answers an append, a heartbeat or a vote request.
    pub(crate) fn is_response(message: &RaftMessage) -> bool {
        use MessageType::{
            MsgAppendResponse, MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse,
        };
        matches!(
            convert::kind_in(message.kind),
            Some(
                MsgAppendResponse | MsgHeartbeatResponse | MsgRequestVoteResponse | MsgRequestPreVoteResponse
            )
        )
    }

    /// Whether `message` is a heartbeat response of the current term.
    #[must_use]
    pub fn is_heartbeat_response(&self, message: &RaftMessage) -> bool {
        message.term == self.term()
            && convert::kind_in(message.kind) == Some(MessageType::MsgHeartbeatResponse)
    }

    /// Whether `message` is a vote or pre-vote request.
    #[must_use]
    pub fn is_vote_request(message: &RaftMessage) -> bool {
        matches!(
            convert::kind_in(message.kind),
            Some(MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
        )
    }

    /// Whether `message` is an append, heartbeat or snapshot of the current or a later term.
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

/// The randomized election timeout, drawn from a seed. It replaces the only randomness in raft-rs.
struct ElectionTimeout {
    rng_state: u64,
    min: usize,
    ticks: usize,
}

impl ElectionTimeout {
    /// Mixes the member id into the seed, so that members with the same seed do not all time out together.
    fn new(seed: u64, id: u64, min: usize) -> Self {
        Self { rng_state: mix(seed ^ mix(id)), min, ticks: min }
    }

    /// The current election timeout, in ticks. A new one is drawn whenever raft-rs restarts its election
    /// timer.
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
