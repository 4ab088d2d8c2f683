//! Committed entries on their way into the database.
//!
//! 1. An entry that changes the region itself is the last one of its batch.
//! 2. A batch may be made again, if the disk had no room for it: nothing of it counts before [`Group::applied`].

use nokv_db::core::formats::batch::Ops;
use nokv_db::core::formats::cluster::{Change, decode_change};
use nokv_db::{Error, Result, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::{AppliedState, Epoch, PeerState, RaftEntry, RaftEntryKind, RegionStep};

use super::raft::LogPosition;
use super::{Group, Reply, StoreContext};
use crate::rows;

/// What a batch of entries holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Applying {
    /// The last one of them.
    pub last: LogPosition,
    /// The region or its members change with it.
    pub changes_region: bool,
    /// A region that comes or goes with it: its rows belong into the same batch.
    pub neighbour: Option<Neighbour>,
}

/// What an entry does to the region on the right.
#[derive(Debug, Clone, PartialEq)]
pub enum Neighbour {
    /// It comes to be, with this state.
    Born(Box<PeerState>),
    /// It goes. Until its replica is at this epoch, the batch must wait.
    Merged(Epoch),
}

impl Group {
    /// Puts the next committed entries into `batch`, with the rows that say so. `None`: all is applied.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for an entry that this release cannot read: the store must not go on.
    pub fn batch(&mut self, batch: &mut WriteBatch, bytes_max: usize) -> Result<Option<Applying>> {
        self.next_state = None;
        let committed = self.raft.committed();
        if committed <= self.applied.index {
            return Ok(None);
        }
        let entries = self.raft.entries(self.applied.index + 1, committed, bytes_max);
        let (mut last, mut neighbour) = (self.applied, None);
        for entry in &entries {
            last = LogPosition { term: entry.term, index: entry.index };
            if entry.kind != RaftEntryKind::Normal as i32 {
                self.change_members(entry)?;
            } else if !entry.data.is_empty() {
                neighbour = self.entry(entry, batch)?;
            }
            if self.next_state.is_some() {
                break;
            }
        }
        if last == self.applied {
            return Ok(None);
        }
        if let Some(state) = &self.next_state {
            rows::put_state(batch, state)?;
        }
        let row = AppliedState { index: last.index, term: last.term, vote: Some(self.vote) };
        rows::put_applied(batch, self.peer(), &row)?;
        Ok(Some(Applying { last, changes_region: self.next_state.is_some(), neighbour }))
    }

    fn entry(&mut self, entry: &RaftEntry, batch: &mut WriteBatch) -> Result<Option<Neighbour>> {
        let damaged = |m| Error::malformed("Raft entry", 0, m);
        let (term, index, change) = decode_change(&entry.data).map_err(damaged)?;
        if (term, index) != (entry.term, entry.index) {
            return Ok(None);
        }
        match change {
            Change::Data(ops) => {
                for op in Ops::new(ops) {
                    batch.push(&op.map_err(damaged)?)?;
                }
                Ok(None)
            }
            Change::Region(step) => {
                let unknown =
                    || Error::corrupt("Raft entry", 0, "a step of a region that this release knows");
                let step = RegionStep::decode(step).map_err(|_| unknown())?;
                match step.step.ok_or_else(unknown)? {
                    Step::Split(split) => {
                        return Ok(self.split_off(split).map(Box::new).map(Neighbour::Born));
                    }
                    Step::Merge(right) => return Ok(self.take_over(right).map(Neighbour::Merged)),
                    Step::Forget(from) => self.apply_safe_point(from, step.outcomes_from),
                    Step::Freeze(left) => self.set_frozen(Some(left)),
                    Step::GiveUp(_) => self.set_frozen(None),
                }
                Ok(None)
            }
        }
    }

    /// Entries up to `last` are applied: gives who can be answered.
    ///
    /// # Errors
    /// What the store met.
    pub fn applied(&mut self, last: LogPosition, ctx: &StoreContext<'_>) -> Result<()> {
        if let Some(state) = self.next_state.take() {
            if state.region.as_ref().is_some_and(|next| next.end != self.region().end) {
                // What is known of its keys is known of other keys.
                (self.gc, self.load) = Default::default();
            }
            self.state = state;
        }
        self.applied = last;
        self.raft.applied(last.index);
        self.overlay.applied(last.index);
        while self.proposed.front().is_some_and(|(index, ..)| *index <= last.index) {
            let Some((_, ticket, answer)) = self.proposed.pop_front() else { break };
            self.replies.push((ticket, Reply::Answer(answer)));
        }
        self.lift_barrier();
        if let Some(control) = &mut self.control {
            for (ticket, count, above) in control.applied(ctx.data)? {
                self.issue_timestamps(ticket, (count, above), ctx.now);
            }
        }
        Ok(())
    }
}
