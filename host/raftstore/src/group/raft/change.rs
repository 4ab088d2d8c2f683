//! Changes of members.
//!
//! 1. One change at a time, and it counts from when it is applied.
//! 2. One step is taken at once. For several, old and new members both have to agree until the leader ends that by itself.
//! 3. A leader keeps its vote: it has to hand the leadership over before it is removed. Should it lose the vote all the same,
//!    through the change of an earlier leader, it steps down; the crate would go on and panic.

use std::collections::BTreeSet;

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMembers};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType};
use raft::{Changer, StateRole};

use super::{Dropped, LogPosition, Raft, convert};

/// A group has no more members than this, of all kinds.
pub const MEMBERS_MAX: usize = 64;

/// One step of a change of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// This member votes from now on.
    Voter(u64),
    /// This member gets the log, but has no vote.
    Learner(u64),
    /// This one is no member any more.
    Remove(u64),
}

impl Raft {
    /// Is a change of members under way, or may one be in the log that is not applied yet?
    #[must_use]
    pub fn has_pending_conf_change(&self) -> bool {
        self.node.raft.has_pending_conf() || !self.members.voters_outgoing.is_empty()
    }

    /// Proposes a change of members, and gives the place of its entry, which has this context.
    ///
    /// # Errors
    ///
    /// Nothing was appended.
    pub fn propose_change(&mut self, steps: &[Change], context: Bytes) -> Result<LogPosition, Dropped> {
        let mut change = ConfChangeV2::default();
        change.set_changes(steps.iter().copied().map(step).collect());
        if steps.len() > 1 {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        if !self.leads() {
            return Err(Dropped::NotLeader);
        }
        let raft = &self.node.raft;
        if self.has_pending_conf_change() {
            return Err(Dropped::Changing);
        }
        // As it will be when it is applied: until then, nothing else changes the members.
        let (after, _) =
            Changer::new(raft.prs()).enter_joint(false, &change.changes).map_err(|_| Dropped::BadChange)?;
        let after = convert::members_out(&after.to_conf_state());
        if steps.is_empty() || check_members(&after).is_err() || !after.voters.contains(&self.id()) {
            return Err(Dropped::BadChange);
        }
        let mut entry = change_entry(&change);
        entry.context = context;
        self.append(entry)
    }

    /// Applies a committed change of members, and gives the members after it. To be stored together with the index of the
    /// entry, and before [`applied`](Self::applied) is told of it. One that the members before it do not allow changes
    /// nothing, on any member.
    pub fn apply_change(&mut self, entry: &RaftEntry) -> RaftMembers {
        let mut change = ConfChangeV2::default();
        if entry.kind() == RaftEntryKind::ChangeV2
            && change.merge_from_bytes(&entry.data).is_ok()
            && let Ok(members) = self.node().apply_conf_change(&change)
        {
            self.members = convert::members_out(&members);
        }
        let raft = &mut self.node.raft;
        if !raft.promotable() && raft.state != StateRole::Follower {
            raft.become_follower(raft.term, 0);
        }
        self.members.clone()
    }

    /// The leader ends the time in which both old and new members have to agree, whoever began it.
    pub(super) fn leave_joint(&mut self) {
        if !self.leads() || self.members.voters_outgoing.is_empty() || self.node.raft.has_pending_conf() {
            return;
        }
        if self.members.voters.contains(&self.id()) {
            // If it is dropped, the next tick tries again.
            let _ = self.append(change_entry(&ConfChangeV2::default()));
        } else if self.node.raft.lead_transferee.is_none() {
            let matched = |id: &u64| self.node.raft.prs().get(*id).map_or(0, |progress| progress.matched);
            if let Some(next) = self.members.voters.iter().copied().max_by_key(matched) {
                self.transfer(next);
            }
        }
    }
}

fn step(change: Change) -> ConfChangeSingle {
    let (id, kind) = match change {
        Change::Voter(id) => (id, ConfChangeType::AddNode),
        Change::Learner(id) => (id, ConfChangeType::AddLearnerNode),
        Change::Remove(id) => (id, ConfChangeType::RemoveNode),
    };
    let mut step = ConfChangeSingle::default();
    step.set_change_type(kind);
    step.node_id = id;
    step
}

fn change_entry(change: &ConfChangeV2) -> Entry {
    let mut entry = Entry::default();
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.data = change.write_to_bytes().expect("it is written to memory").into();
    entry
}

/// Can a group have these members? The crate panics on a snapshot with others.
pub(super) fn check_members(members: &RaftMembers) -> Result<(), &'static str> {
    let RaftMembers { voters, learners, voters_outgoing, learners_next, auto_leave } = members;
    let lists = [voters, learners, voters_outgoing, learners_next];
    if lists.iter().map(|ids| ids.len()).sum::<usize>() > 2 * MEMBERS_MAX {
        return Err("there are too many members");
    }
    let sets = lists.map(|ids| ids.iter().copied().collect::<BTreeSet<u64>>());
    if lists.iter().zip(&sets).any(|(ids, set)| ids.len() != set.len() || set.contains(&0)) {
        return Err("a member is named twice, or has the id 0");
    }
    let [voters, learners, outgoing, next] = &sets;
    if voters.is_empty() {
        return Err("nobody has a vote");
    }
    if !learners.is_disjoint(voters) || !learners.is_disjoint(outgoing) || !next.is_disjoint(voters) {
        return Err("a member has a vote and has none");
    }
    if !next.is_subset(outgoing) {
        return Err("a member is to lose a vote that it does not have");
    }
    if *auto_leave {
        return Err("the crate is to end a change by itself, which is the leader's task here");
    }
    Ok(())
}
