//! Raft membership changes.
//!
//! 1. Only one change is in progress at a time. It takes effect when it is applied.
//! 2. A change of one member takes effect directly. A change of several uses joint consensus, which the
//!    leader leaves on its own.
//! 3. A leader cannot remove or demote itself; it must transfer leadership first. If an earlier leader's
//!    change takes its vote anyway, it steps down, because raft-rs would continue and panic.

use std::collections::BTreeSet;

use nokv_proto::Bytes;
use nokv_proto::v1::{RaftEntry, RaftEntryKind, RaftMembers};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType};
use raft::{Changer, StateRole};

use super::{Dropped, LogPosition, Raft, convert};

/// Maximum number of members of a group, voters and learners together.
pub const MEMBERS_MAX: usize = 64;

/// The change of one member within a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Makes this member a voter.
    Voter(u64),
    /// Makes this member a learner, which receives the log but does not vote.
    Learner(u64),
    /// Removes this member from the group.
    Remove(u64),
}

impl Raft {
    /// Whether a membership change is in progress, or may be among the unapplied log entries.
    #[must_use]
    pub fn has_pending_conf_change(&self) -> bool {
        self.node.raft.has_pending_conf() || !self.members.voters_outgoing.is_empty()
    }

    /// Proposes a membership change with `context` attached to its entry. Returns the entry's log position.
    ///
    /// # Errors
    /// Returns [`Dropped`] with the reason if nothing was appended.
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

        // Validate the resulting configuration now. Nothing else can change the membership before this entry
        // is applied.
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

    /// Applies a committed membership change and returns the new membership. Store that atomically with the
    /// entry's index, before calling [`applied`](Self::applied). A change that is invalid for the current
    /// membership is a no-op on every member.
    pub fn apply_change(&mut self, entry: &RaftEntry) -> RaftMembers {
        let mut change = ConfChangeV2::default();
        if entry.kind() == RaftEntryKind::ChangeV2
            && change.merge_from_bytes(&entry.data).is_ok()
            && let Ok(members) = self.node.apply_conf_change(&change)
        {
            self.members = convert::members_out(&members);
        }
        let raft = &mut self.node.raft;
        if !raft.promotable() && raft.state != StateRole::Follower {
            raft.become_follower(raft.term, 0);
        }
        self.members.clone()
    }

    /// Makes the leader leave joint consensus, even if an earlier leader entered it.
    pub(super) fn leave_joint(&mut self) {
        if !self.leads() || self.members.voters_outgoing.is_empty() || self.node.raft.has_pending_conf() {
            return;
        }
        if self.members.voters.contains(&self.id()) {
            // If the proposal is dropped, the next tick retries.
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
    entry.data = change.write_to_bytes().expect("encoding into memory cannot fail").into();
    entry
}

/// Validates a membership. raft-rs panics on a snapshot with an invalid one.
pub(super) fn check_members(members: &RaftMembers) -> Result<(), &'static str> {
    let RaftMembers { voters, learners, voters_outgoing, learners_next, auto_leave } = members;
    let lists = [voters, learners, voters_outgoing, learners_next];
    if lists.iter().map(|ids| ids.len()).sum::<usize>() > 2 * MEMBERS_MAX {
        return Err("the group has too many members");
    }

    let sets = lists.map(|ids| ids.iter().copied().collect::<BTreeSet<u64>>());
    if lists.iter().zip(&sets).any(|(ids, set)| ids.len() != set.len() || set.contains(&0)) {
        return Err("a member is listed twice or has id 0");
    }

    let [voters, learners, outgoing, next] = &sets;
    if voters.is_empty() {
        return Err("the group has no voters");
    }
    if !learners.is_disjoint(voters) || !learners.is_disjoint(outgoing) || !next.is_disjoint(voters) {
        return Err("a member is both a voter and a learner");
    }
    if !next.is_subset(outgoing) {
        return Err("a member to be demoted is not an outgoing voter");
    }
    if *auto_leave {
        return Err("auto_leave is not supported");
    }
    Ok(())
}
