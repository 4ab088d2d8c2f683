//! Old versions of values go when nobody can read them any more.
//!
//! ```text
//! the control region      says from when on there are readers, some minutes back
//! an entry                 every replica refuses older ones from now on
//! the leader, at each tick  looks at some keys: of each, what a newer version hides from all readers is deleted
//! ```
//! 1. Refusing comes first: what is deleted, no reader that is still served can miss.
//! 2. A write that began before that is refused, too, unless it has happened: it could not see what it would have to respect.
//! 3. Outcomes of transactions stay: whoever meets a lock asks for them, however late.

use nokv_db::Result;
use nokv_db::core::formats::cluster::{begin_step, place_change};
use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_percolator::Rows;
use nokv_proto::Message;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{PeerState, RegionStep};

use super::evaluate::{Evaluation, push_op};
use super::{Around, Group, UNKNOWN};

/// Keys that are looked at in a tick.
const KEYS: usize = 200;

impl Group {
    /// Nobody reads below `from` any more.
    pub(super) fn forget_history(&mut self, from: u64) {
        if from <= self.state.readable_from {
            return;
        }
        self.propose_change();
        let Some(place) = self.raft.next_place().filter(|_| self.serves()) else { return };
        let mut change = Vec::new();
        begin_step(&mut change);
        change.extend_from_slice(&RegionStep { step: Some(Step::Forget(from)) }.encode_to_vec());
        place_change(&mut change, place.term, place.index);
        // One that is dropped comes again.
        let _ = self.raft.propose(change.into());
    }

    /// That is applied.
    pub(super) fn history_is_forgotten(&mut self, from: u64) {
        let readable_from = from.max(self.state.readable_from);
        self.next_state = Some(PeerState { readable_from, ..self.state.clone() });
        if self.written > self.swept {
            self.swept = from;
            self.sweep = Some(self.region().start.to_vec());
        }
    }

    /// Is this a write that began before the oldest reader, and has not happened?
    pub(super) fn is_too_old(&mut self, command: &Command, around: &Around<'_>) -> Result<bool> {
        let (first, start) = match command {
            Command::Write(write) => (write.mutations.first().map(|first| first.key.clone()), write.start),
            Command::Prewrite(prewrite) => (None, prewrite.start),
            _ => return Ok(false),
        };
        if start >= self.state.readable_from {
            return Ok(false);
        }
        let Some(first) = first else { return Ok(true) };
        let index = self.next_index();
        let (overlay, ops) = (&mut self.overlay, &mut Vec::new());
        let rows = Evaluation { overlay, data: around.data, ops, index, reply: Default::default() };
        Ok(rows.outcome(&first, start)?.is_none())
    }

    /// Deletes some of the versions that nobody can read any more, if this replica leads.
    ///
    /// # Errors
    /// What the store met.
    pub fn collect(&mut self, around: &Around<'_>) -> Result<()> {
        self.watch_reign();
        if !self.serves() {
            return Ok(());
        }
        if self.written == UNKNOWN {
            // Earlier leaders wrote until now, for all it knows.
            self.written = around.time_limit;
        }
        let Some(from) = self.sweep.take() else { return Ok(()) };
        let end = self.region().end.clone();
        let end = (!end.is_empty()).then_some(&end[..]);
        let old = around.data.hidden(&from, end, self.state.readable_from, KEYS)?;
        for (key, version) in &old.versions {
            self.begin();
            push_op(&mut self.change, Kind::Delete, (CfId::DEFAULT, key), Version(*version), 0, &[]);
        }
        self.sweep = old.next;
        Ok(())
    }
}
