//! One replica of a region, as a deterministic state machine: no threads, clocks, sockets or randomness.
//!
//! Who may call it: [`crate::store::Store`], which owns all replicas of a node and gives them one shared log.
//! One iteration of the store's event loop calls:
//!
//! ```text
//! call, message, tick    inputs; commands are evaluated at once, against proposed and applied data
//! propose                the writes of all these commands become one Raft entry
//! work                   returns what to persist and send; the store makes it durable
//! batch, applied         committed, durable entries are written to the engine; their requests are answered
//! stored                 in a later iteration: returns the messages that had to wait for the log
//! ```
//! The state is divided into components. The methods of [`Group`] coordinate them with Raft.
//!
//! | component | holds | file |
//! |---|---|---|
//! | mailbox | queued inputs, replies and non-Raft messages | `mailbox.rs` |
//! | role | the vote, contact with the leader, leader transfer | `role.rs` |
//! | timestamps | bounds on the timestamps read and issued | `txn/timestamps.rs` |
//! | leader state | what commands are evaluated against, besides applied data | `writes/leader_state.rs` |
//! | proposals | the pending entry, and answers that wait for entries | `writes/proposals.rs` |
//! | reads | requests that wait for ReadIndex or for the disk | `reads/` |
//! | applied state | the region's metadata and the applied index | `writes/applied.rs` |
//! | control duties | the TSO, scheduler and message bus | `duties.rs` |
//! | background work | GC progress; load statistics | `gc/`, `redis/counting.rs`, `redis/purge.rs`, `placement/stats.rs` |
//!
//! 1. The log holds the results of commands, never the commands. Applying an entry reads nothing and cannot
//!    be refused.
//! 2. An entry records the term and index for which it was evaluated. Every replica skips an entry that ends
//!    up at another position.
//! 3. A leader serves no command until it has applied an entry of its own term.
//! 4. A write commits above every timestamp at which the region served a read, under any leader. A new leader
//!    therefore first requires a timestamp that was requested after its election.
//! 5. A commit that checked or read keys of the region counts as a read at its commit timestamp. A
//!    coprocessor request counts as a read at its start timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::{Error, Result};
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, NotLeader, PeerState, RaftMessage, RaftVote, RegionChanged};

use self::gc::GcState;
use self::placement::load::Load;
use self::raft::{BadMessage, LogPosition, Raft, Role};
use crate::data::Data;
use crate::limits;
use crate::recent_writes::RecentWrites;
use crate::refusal::refused;

pub(crate) mod background;
mod call;
mod contact;
pub mod control;
mod control_leader;
pub mod coprocessor;
mod duties;
mod fence;
mod gc;
mod idle;
mod inbox;
mod mailbox;
pub(crate) mod placement;
pub mod raft;
pub(crate) mod reads;
mod redis;
mod role;
mod txn;
mod validate;
mod writes;
#[cfg(feature = "planted")]
#[path = "../planted/group.rs"]
mod wrong;

pub(crate) use self::gc::GC_PAGE_DELETES;
pub(crate) use self::reads::cold_reads::ReadPool;
pub(crate) use self::reads::cold_reads::{ColdRead, ColdReadId};
pub use self::writes::apply::{Applying, Neighbour};

/// A request id chosen by the driver. The reply carries the same id.
pub type Ticket = u64;

/// The current time, supplied by the driver.
#[derive(Debug, Clone, Copy, Default)]
pub struct Now {
    /// Monotonic time in milliseconds.
    pub mono_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// The store-wide state that a replica needs to handle an input.
pub struct StoreContext<'a> {
    /// The current time.
    pub now: Now,
    /// Upper bound of the timestamps that the oracle has issued, as known to this store.
    pub time_limit: u64,
    /// The newest fence that this store knows.
    pub fence: &'a v1::Fence,
    /// The store's index of recent writes, for change feeds.
    pub recent_writes: &'a Arc<RecentWrites>,
    /// The cluster version. Formats and messages of a higher version must not be written or sent.
    pub level: u32,
    /// Read access to the applied data.
    pub data: &'a dyn Data,
    /// The evaluator of coprocessor requests. If `None`, such requests are refused.
    pub evaluator: Option<&'a dyn coprocessor::Evaluator>,
    /// The GC lifetime: how long old versions stay readable, in milliseconds.
    pub history_ms: u64,
    /// Whether the store's log has waited for the disk for two election timeouts.
    pub log_stalls: bool,
    /// Ids of the stores whose disks are full.
    pub full: &'a [u64],
    /// For each other store: the local monotonic time of its last message, and the wall clock time in that
    /// message.
    pub heard: &'a BTreeMap<u64, Now>,
}

/// A replica's reply to a request.
#[derive(Debug)]
pub enum Reply {
    /// The final answer for the client.
    Answer(Answer),
    /// An admitted read. The driver executes it with [`crate::read::run`], on any thread.
    Read(Permit),
}

/// A read that has passed ReadIndex and may be executed.
#[derive(Debug, Clone)]
pub struct Permit {
    /// The region id and epoch version in the client's request. The read checks them again in its engine
    /// snapshot.
    pub region: (u64, u64),
    /// The peer id of the replica that serves the read.
    pub peer: u64,
    /// The read command.
    pub read: Read,
    /// The highest timestamp that the oracle is known to have issued.
    pub handed: u64,
    /// The version of the fence that admitted the read. Under a later one, it may find a loader's writes.
    pub fence_version: u64,
}

/// A read-only command.
#[derive(Debug, Clone)]
pub enum Read {
    /// Point reads of one or more keys.
    Get(v1::Get),
    /// A range scan.
    Scan(v1::Scan),
    /// One page of the change feed of a key range. Only the leader serves it.
    Changes(v1::Changes, Arc<RecentWrites>),
}

/// The action to take once ReadIndex has confirmed the leader.
#[derive(Debug)]
enum AfterReadIndex {
    /// Permit a read that was admitted under these versions.
    Read(Read, Admitted),
    Answer(Answer),
    Time(u32, u64),
    /// Count the followers that have the log up to this index.
    Copies(u64),
    /// Answer a follower's ReadIndex request: its peer id and request id.
    Follower(u64, u64),
}

/// The versions under which a read was admitted: see [`Permit`].
#[derive(Debug, Clone, Copy)]
struct Admitted {
    region_version: u64,
    fence_version: u64,
}

/// The request id of commands that the replica issues itself. Their replies are discarded.
const INTERNAL_TICKET: Ticket = Ticket::MAX;

/// A replica of a region.
pub struct Group {
    raft: Raft,
    applied: writes::applied::Applied,
    mailbox: mailbox::Mailbox,
    role: role::RoleState,
    timestamps: txn::timestamps::Timestamps,
    leader: writes::leader_state::LeaderState,
    proposals: writes::proposals::Proposals,
    reads: reads::Reads,
    duties: duties::ControlDuties,
    gc: GcState,
    pub(crate) stats: placement::stats::Statistics,
    /// The log lacks entries that this replica had acknowledged.
    pub(crate) has_lost_log: bool,
}

impl Group {
    /// Creates a replica from its persisted state.
    pub fn new(state: PeerState, raft: Raft, vote: RaftVote, applied: LogPosition) -> Self {
        Self {
            raft,
            applied: writes::applied::Applied::new(state, applied),
            mailbox: Default::default(),
            has_lost_log: false,
            role: role::RoleState::new(vote),
            timestamps: txn::timestamps::Timestamps::new(),
            leader: Default::default(),
            proposals: Default::default(),
            reads: Default::default(),
            duties: Default::default(),
            gc: GcState::default(),
            stats: Default::default(),
        }
    }

    /// The region's metadata as of the applied index.
    pub fn region(&self) -> &v1::Region {
        self.applied.state().region.as_ref().unwrap_or(&NO_REGION)
    }

    /// The replica's persistent state as of the applied index.
    pub const fn state(&self) -> &PeerState {
        self.applied.state()
    }

    /// The replica's Raft node.
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The Raft node, to manage its log. Inputs that can change its role must go through the replica.
    pub(crate) const fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    /// Starts an election now.
    pub fn campaign(&mut self) {
        self.raft.campaign();
    }

    /// Reports to Raft that the peers on `store` are unreachable.
    pub fn unreachable(&mut self, store: u64) {
        for peer in self
            .applied
            .state()
            .region
            .iter()
            .flat_map(|region| &region.peers)
            .filter(|peer| peer.store == store)
        {
            self.raft.unreachable(peer.id);
        }
    }

    /// Reports that the snapshot data reached peer `to` and the Raft snapshot message was sent.
    pub fn snapshot_left(&mut self, to: u64) {
        self.raft.snapshot_left(to);
    }

    /// Reports that sending a snapshot to peer `to` failed.
    pub fn snapshot_lost(&mut self, to: u64) {
        self.raft.snapshot_lost(to);
    }

    /// Gives Raft a snapshot, taken `at` a (term, index), to send to peer `to`. Returns false if the snapshot
    /// is no longer usable.
    pub fn offer_snapshot(
        &mut self,
        to: u64,
        at: (u64, u64),
        members: Option<v1::RaftMembers>,
        file: u64,
    ) -> bool {
        self.raft.offer_snapshot(to, &v1::RaftSnapshot { members, index: at.1, term: at.0, file })
    }

    /// Adopts the state of a snapshot that has been installed.
    pub fn installed(&mut self, state: PeerState, applied: LogPosition) {
        self.leader.overlay.cache.clear();
        self.applied = writes::applied::Applied::new(state, applied);
    }

    /// The peer id of this replica.
    pub fn peer(&self) -> u64 {
        self.applied.state().peer.as_ref().map_or(0, |peer| peer.id)
    }

    /// Position of the last applied entry.
    pub const fn applied_position(&self) -> LogPosition {
        self.applied.position()
    }

    /// Whether any committed entries are not yet applied.
    pub fn has_unapplied(&self) -> bool {
        self.raft.committed() > self.applied.index()
    }

    /// Whether this replica is the leader and is ready to serve commands.
    pub fn serves(&self) -> bool {
        self.raft.serves() && !self.proposals.has_barrier()
    }

    /// The current term if this replica is the leader, otherwise `None`.
    pub fn leader_term(&self) -> Option<u64> {
        (self.raft.role() == Role::Leader).then(|| self.raft.term())
    }

    /// Advances the Raft clock by one tick.
    pub fn tick(&mut self) {
        self.role.tick(self.raft.role() == Role::Leader);
        if !self.raft.members().voters_outgoing.is_empty() {
            // The tick may append the entry that leaves joint consensus. Commands that are already evaluated
            // assume the next log index, so they must be proposed first.
            self.check_leadership();
            self.propose_change();
        }
        self.tick_contact();
        self.tick_readers();
        self.tick_transfer();
    }

    /// The region's load statistics.
    pub const fn load(&mut self) -> &mut Load {
        &mut self.stats.load
    }

    /// The commands per second that this replica has recently served.
    pub(crate) const fn commands_per_second(&self) -> u64 {
        self.stats.load.commands_per_second()
    }

    /// Shrinks the in-memory Raft log. See [`Raft::trim`].
    pub fn trim_log(&mut self, bytes: usize, waits: bool) {
        self.raft.trim(bytes, waits);
    }

    /// Takes the outgoing non-Raft messages, each with the id of the receiving peer.
    pub fn notes(&mut self) -> Vec<(u64, Note)> {
        self.mailbox.take_notes()
    }

    /// The number of requests that wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.reads.waiting()
            + self.proposals.waiting()
            + self.mailbox.inbox.tickets().count()
            + self.duties.waiting()
            + self.leader.leases.waiting()
    }

    fn is_overloaded(&self) -> bool {
        self.lags() || self.waiting() >= limits::WAITING_MAX
    }

    /// Ticks since the last message from a leader of this region.
    pub const fn ticks_without_leader(&self) -> u64 {
        self.role.ticks_without_leader()
    }

    pub(crate) const fn ticks_as_leader(&self) -> u64 {
        self.role.ticks_as_leader
    }

    /// Handles a Raft message from another peer. New entries are dropped while this replica's apply backlog
    /// is too large.
    ///
    /// # Errors
    /// Returns [`Error::InvalidArgument`] if the local log lacks entries that this replica had acknowledged.
    /// The store must then stop.
    pub fn message(&mut self, message: RaftMessage) -> Result<()> {
        if Raft::offers_entries(&message) && self.lags() {
            return Ok(());
        }
        let is_from_leader = self.raft.is_from_leader(&message);
        match self.raft.step(message) {
            Ok(()) => {
                if is_from_leader {
                    self.role.on_leader_message();
                }
                Ok(())
            }
            Err(bad @ BadMessage::LostLog { .. }) => {
                self.has_lost_log = true;
                Err(Error::InvalidArgument(format!(
                    "region {}: {bad}. This disk is an older copy: restore the newest directory of the node, or start a new \
                     node with a new id",
                    self.region().id
                )))
            }
            Err(bad) => {
                tracing::warn!(region = self.region().id, %bad, "a Raft message was refused");
                Ok(())
            }
        }
    }

    /// Whether this replica's backlog of unapplied entries is too large. False if all of them are
    /// uncommitted, because then the replica is only waiting for other peers.
    fn lags(&self) -> bool {
        // A leader's backlog consists of waiting requests, which the clients' memory quota bounds.
        let bytes_max = if self.raft.leads() {
            limits::UNAPPLIED_BYTES_MAX
        } else {
            limits::unapplied_bytes(self.raft.log_bytes_kept())
        };
        self.has_unapplied() && self.raft.lags(bytes_max)
    }

    /// After a change of role or term, discards leader state and fails the pending requests.
    fn check_leadership(&mut self) {
        if !self.role.observe(self.raft.role() == Role::Leader, self.raft.term()) {
            return;
        }
        // A new leader knows only the replicated GC progress, and no load statistics.
        (self.gc, self.stats.load) = Default::default();
        self.leader.reset();
        for ticket in self.abandon_leader_requests() {
            if !self.hold(ticket) {
                let answer = refused(self.not_leader());
                self.mailbox.answer(ticket, answer);
            }
        }
    }

    /// Fails the requests whose entries are proposed. Returns the leader's other requests, which have had no
    /// effect.
    fn abandon_leader_requests(&mut self) -> Vec<Ticket> {
        let (proposed, mut open) = self.proposals.reset();
        for ticket in proposed {
            // The outcome is unknown: the Raft entry was proposed, so a later leader may still commit it.
            self.mailbox.refuse(ticket, Why::UnknownOutcome(true));
        }
        open.extend(self.reads.queue.take_from(0));
        open.extend(self.duties.message_bus.close());
        open.extend(self.reads.cold.close());
        open.extend(self.leader.leases.close());
        open.extend(self.duties.step_down());
        open
    }

    /// Returns a reply for every request that this replica holds. Call it when the replica stops running: it
    /// is destroyed, or paused for a snapshot. Its clients then look for another replica.
    pub(crate) fn release_requests(&mut self) -> Vec<(Ticket, Reply)> {
        self.end_transfer();
        let mut open = self.abandon_leader_requests();
        open.extend(std::mem::take(&mut self.reads.follower).read_queue.take_from(0));
        open.extend(self.mailbox.inbox.take_calls());
        for ticket in open {
            self.mailbox.refuse(ticket, Why::UnknownRegion(self.region().id));
        }
        self.mailbox.take_replies()
    }

    fn not_leader(&self) -> Why {
        let leader = self.raft.leader().unwrap_or_default();
        let leader = self.region().peers.iter().find(|peer| peer.id == leader).copied();
        Why::NotLeader(NotLeader { region: self.region().id, leader, store: None })
    }

    fn changed(&self) -> Why {
        Why::RegionChanged(RegionChanged { regions: vec![self.region().clone()] })
    }

    /// Sets the store's estimate of cluster time. Called before each command.
    pub(crate) const fn set_time_ms(&mut self, time_ms: u64) {
        self.timestamps.set_time_ms(time_ms);
    }

    /// The term and vote to persist.
    pub const fn vote(&self) -> RaftVote {
        self.role.vote()
    }
}

/// Placeholder region of an uninitialized replica.
static NO_REGION: v1::Region = v1::Region {
    id: 0,
    start: nokv_proto::Bytes::new(),
    end: nokv_proto::Bytes::new(),
    version: 0,
    members_version: 0,
    peers: Vec::new(),
};
