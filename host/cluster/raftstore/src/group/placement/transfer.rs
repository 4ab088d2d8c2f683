//! Leader transfer, arranged so that clients see a redirect instead of errors and backoff.
//!
//! ```text
//! draining   new requests are held, and proposed writes complete
//! sent       the TSO has released its window, and Raft transfers leadership
//! (done)     the new leader is known: the held requests are redirected to it
//! ```
//! A held request has not been evaluated, or has changed nothing. If the transfer fails, its client is asked
//! to retry.

use nokv_proto::v1::refusal::Why;

use crate::group::raft::Role;
use crate::group::{Group, Now, Ticket};
use crate::limits;

/// The longest wait for proposed writes, in ticks. A store with a stalled disk may never apply them.
const DRAIN_TICKS: u64 = 3;
/// The longest wait for the new leader after this replica has stepped down, in ticks.
const ELECTION_TICKS: u64 = 8;

/// A leader transfer in progress.
pub(in crate::group) struct Transfer {
    /// The id of the target peer.
    to: u64,
    /// Whether Raft has been told to transfer leadership.
    is_sent: bool,
    /// The ticks spent draining, and the ticks since this replica stepped down.
    drain_ticks: u64,
    election_ticks: u64,
    held: Vec<Ticket>,
}

impl Group {
    /// Transfers leadership to peer `to`. Does nothing unless this replica is the leader and has no transfer
    /// in progress.
    pub fn transfer_leader(&mut self, to: u64) {
        self.check_leadership();
        if self.raft.role() == Role::Leader && self.role.transfer.is_none() {
            let held = Vec::new();
            self.role.transfer =
                Some(Transfer { to, is_sent: false, drain_ticks: 0, election_ticks: 0, held });
        }
    }

    /// The id of the target store of the leader transfer in progress, if there is one.
    pub(crate) fn transfer_target(&self) -> Option<u64> {
        let to = self.role.transfer.as_ref()?.to;
        Some(self.region().peers.iter().find(|peer| peer.id == to).map_or(0, |peer| peer.store))
    }

    /// Abandons the leader transfer in progress, unless this replica has already stepped down.
    pub(crate) fn abort_transfer(&mut self) {
        if self.raft.role() == Role::Leader {
            self.raft.abort_transfer();
            self.end_transfer();
        }
    }

    /// Holds a request until the leader transfer ends. Returns false if the caller must answer it instead.
    pub(in crate::group) fn hold(&mut self, ticket: Ticket) -> bool {
        // A merge may destroy a frozen replica, and with it the requests that it holds.
        let is_frozen = self.is_frozen();
        let transfer =
            self.role.transfer.as_mut().filter(|t| !is_frozen && t.held.len() < limits::WAITING_MAX);
        transfer.map(|transfer| transfer.held.push(ticket)).is_some()
    }

    pub(in crate::group) fn tick_transfer(&mut self) {
        match &mut self.role.transfer {
            Some(transfer) if self.raft.role() == Role::Leader => transfer.drain_ticks += 1,
            Some(transfer) => transfer.election_ticks += 1,
            None => {}
        }
    }

    /// Whether Raft has been told to transfer leadership, and so accepts no proposals.
    pub(in crate::group) fn is_transfer_sent(&self) -> bool {
        self.role.transfer.as_ref().is_some_and(|transfer| transfer.is_sent)
    }

    /// Whether draining has ended, so that [`Group::send_transfer`] has work to do.
    pub(in crate::group) fn is_transfer_due(&self) -> bool {
        self.role.transfer.as_ref().is_some_and(|transfer| {
            let is_drained = self.proposals.waiting() == 0 || transfer.drain_ticks >= DRAIN_TICKS;
            !transfer.is_sent && is_drained && self.raft.role() == Role::Leader
        })
    }

    /// Starts Raft's leader transfer if draining has ended.
    pub(in crate::group) fn send_transfer(&mut self, now: Now) {
        if !self.is_transfer_due() {
            return;
        }
        let mut ops = Vec::new();
        if self.serves()
            && let Some(control) = &mut self.duties.control
        {
            control.oracle.release_window(now, &mut ops);
            self.proposals.append(&ops);
        }
        self.propose_change();
        if let Some(transfer) = &mut self.role.transfer {
            transfer.is_sent = true;
            self.raft.transfer(transfer.to);
        }
    }

    /// Answers the held requests if the leader transfer has succeeded or failed.
    pub(in crate::group) fn check_transfer(&mut self) {
        let Some(transfer) = &self.role.transfer else { return };
        let has_ended = match self.raft.role() {
            // Raft accepts proposals again once it has given up.
            Role::Leader => transfer.is_sent && self.raft.next_position().is_some(),
            _ => self.raft.leader().is_some() || transfer.election_ticks >= ELECTION_TICKS,
        };
        if has_ended {
            self.end_transfer();
        }
    }

    pub(in crate::group) fn end_transfer(&mut self) {
        let why = if self.raft.role() == Role::Leader { Why::retry_after_ms(0) } else { self.not_leader() };
        for ticket in self.role.transfer.take().into_iter().flat_map(|transfer| transfer.held) {
            self.mailbox.refuse(ticket, why.clone());
        }
    }
}
