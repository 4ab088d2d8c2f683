//! The message bus on which gateways (Redis servers) discover each other and broadcast events. The leader of
//! the control region keeps it in memory.
//!
//! 1. The bus id (`board` on the wire) is the leader's term. A new leader starts with an empty bus, and
//!    gateways post their recent events again.
//! 2. Events are delivered in order. They are dropped after [`KEPT_MS`], or earlier if the bus is full.
//! 3. A gateway remains a member as long as it keeps polling.

use std::collections::{BTreeMap, VecDeque};

use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Heard, Listen, Member, Notice, Post};

use crate::group::{Reply, Ticket};
use crate::limits;
use crate::memory::RaftMemory;
use crate::refusal::refused;

/// How long the message bus keeps an event, in milliseconds.
const KEPT_MS: u64 = 10_000;
/// The overhead charged for each event, in bytes.
const NOTICE_BYTES: usize = 64;
/// Timeout of a gateway's long poll on the message bus, in milliseconds.
const WAIT_MS: u64 = 1000;
/// A gateway is removed from the message bus if it starts no poll for this many milliseconds.
const SILENT_MS: u64 = 3 * WAIT_MS;
/// Maximum number of gateways on the message bus, and of pending polls.
const MEMBERS_MAX: usize = 1024;
const MEMBER_INFO_BYTES_MAX: usize = 1024;
/// The maximum number of stores that the bus keeps from a member's `leaders` list.
const LEADERS_MAX: usize = 128;

/// A pending long poll.
struct Listener {
    ticket: Ticket,
    member: u64,
    next: u64,
    /// The version of the member list that the polling gateway has. `None` if its last poll went to an
    /// earlier leader's message bus.
    members_version: Option<u64>,
    until_ms: u64,
}

/// The message bus: its retained events, its members (gateways) and their pending polls.
#[derive(Default)]
pub(in crate::group) struct MessageBus {
    /// Events with their arrival times, and the sequence number of the oldest event.
    notices: VecDeque<(u64, Notice)>,
    first: u64,
    bytes: usize,
    /// The memory limit for all events.
    memory: RaftMemory,
    /// Each member's info, and the time at which its last poll started.
    members: BTreeMap<u64, (Member, u64)>,
    members_version: u64,
    listeners: Vec<Listener>,
    cluster_version: u32,
}

impl crate::group::Group {
    /// Sets the memory limit of the region's message bus.
    pub(crate) const fn limit_message_bus(&mut self, memory: RaftMemory) {
        self.duties.message_bus.memory = memory;
    }
}

impl MessageBus {
    /// Sets the cluster version, which every response includes.
    pub(in crate::group) const fn set_cluster_version(&mut self, level: u32) {
        self.cluster_version = level;
    }

    pub(in crate::group) fn post(&mut self, post: Post, board: u64, now_ms: u64) -> Answer {
        if post.board == board {
            for notice in post.notices {
                self.bytes += NOTICE_BYTES + notice.body.len();
                // Copy the body so that the event does not keep the connection's receive buffer alive.
                self.notices
                    .push_back((now_ms, Notice { body: Bytes::copy_from_slice(&notice.body), ..notice }));
                self.drop_old(now_ms);
            }
        }
        Answer::Heard(Heard { board, level: self.cluster_version, ..Heard::default() })
    }

    /// Registers a long poll, to be completed by [`MessageBus::answer`]. Returns a refusal if a limit is
    /// exceeded.
    pub(in crate::group) fn listen(
        &mut self,
        ticket: Ticket,
        listen: Listen,
        board: u64,
        now_ms: u64,
    ) -> Option<Answer> {
        let Member { id, card, leaders, is_behind } = listen.member.unwrap_or_default();
        if card.len() > MEMBER_INFO_BYTES_MAX {
            return Some(refused(Why::TooLarge(MEMBER_INFO_BYTES_MAX as u64)));
        }
        let known = self.members.get(&id);
        if self.listeners.len() >= MEMBERS_MAX || (known.is_none() && self.members.len() >= MEMBERS_MAX) {
            return Some(refused(Why::Busy(WAIT_MS as u32)));
        }

        self.members_version +=
            u64::from(known.is_none_or(|(old, _)| old.card != card || old.is_behind != is_behind));
        let leaders = leaders.iter().take(LEADERS_MAX).copied().collect();
        self.members
            .insert(id, (Member { id, card: Bytes::copy_from_slice(&card), leaders, is_behind }, now_ms));

        let members_version = (listen.board == board).then_some(listen.members_version);
        let next = if listen.board == board { listen.next } else { 0 };
        self.listeners.push(Listener {
            ticket,
            member: id,
            next,
            members_version,
            until_ms: now_ms + WAIT_MS,
        });
        None
    }

    fn drop_old(&mut self, now_ms: u64) {
        while let Some((came_ms, notice)) = self.notices.front()
            && (came_ms + KEPT_MS <= now_ms || self.bytes > self.memory.bus_bytes())
        {
            self.bytes -= NOTICE_BYTES + notice.body.len();
            self.first += 1;
            self.notices.pop_front();
        }
    }

    /// Completes the polls that have new events, a changed member list, or have timed out.
    pub(in crate::group) fn answer(&mut self, board: u64, now_ms: u64, replies: &mut Vec<(Ticket, Reply)>) {
        self.drop_old(now_ms);
        let before = self.members.len();
        self.members.retain(|_, (_, seen_ms)| *seen_ms + SILENT_MS > now_ms);
        self.members_version += u64::from(self.members.len() != before);

        for mut listener in std::mem::take(&mut self.listeners) {
            let notices = self.read(&mut listener);
            let members_version = self.members_version;
            if notices.is_empty()
                && listener.members_version == Some(members_version)
                && listener.until_ms > now_ms
            {
                self.listeners.push(listener);
                continue;
            }

            let others = self.members.iter().filter(|(id, _)| **id != listener.member);
            let members = others.map(|(_, (member, _))| member.clone()).collect();
            let more = listener.next < self.first + self.notices.len() as u64;
            let heard = Heard {
                board,
                next: listener.next,
                more,
                notices,
                members_version,
                members,
                level: self.cluster_version,
            };
            replies.push((listener.ticket, Reply::Answer(Answer::Heard(heard))));
        }
    }

    /// Returns the next bus events for a long poll, up to the response size limit. Skips the polling
    /// gateway's own events.
    fn read(&self, listener: &mut Listener) -> Vec<Notice> {
        listener.next = listener.next.clamp(self.first, self.first + self.notices.len() as u64);
        let mut found = Vec::new();
        let mut bytes = 0;
        for (_, notice) in self.notices.range((listener.next - self.first) as usize..) {
            if bytes >= limits::ANSWER_BYTES {
                break;
            }
            listener.next += 1;
            if notice.sender != listener.member {
                bytes += NOTICE_BYTES + notice.body.len();
                found.push(notice.clone());
            }
        }
        found
    }

    /// Clears the message bus when the leader steps down. Returns the request ids of the pending polls.
    pub(in crate::group) fn close(&mut self) -> Vec<Ticket> {
        std::mem::take(self).listeners.iter().map(|listener| listener.ticket).collect()
    }
}
