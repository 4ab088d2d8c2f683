//! Where the records of each Raft group lie in the log.

use nokv_formats::walfs::Position;

use super::{BatchLog, GroupSpan};
use crate::vfs::Vfs;

impl<V: Vfs> BatchLog<V> {
    /// Does it hold records of any group?
    pub fn has_groups(&self) -> bool {
        !self.tail.state().tally.groups().is_empty()
    }

    /// The records of one group.
    pub fn group_span(&self, group: u64) -> Option<GroupSpan> {
        self.tail.state().tally.groups().get(&group).copied()
    }

    /// Start of the last batch with a hard state of `group`.
    pub(crate) fn newest_state(&self, group: u64) -> Option<Position> {
        self.tail.state().tally.newest_state(group)
    }

    /// The first segment that any group needs. `first_of` returns a group's first needed position, if any.
    pub(crate) fn first_typed_segment(
        &self,
        first_of: impl Fn(u64, &GroupSpan) -> Option<Position>,
    ) -> Option<u32> {
        let state = self.tail.state();
        let firsts = state.tally.groups().iter().filter_map(|(group, span)| first_of(*group, span));
        firsts.map(|at| at.segment).min()
    }

    /// Stops tracking records before `segment` for the groups that match `is_meant`.
    pub(crate) fn forget_groups_below(&self, segment: u32, is_meant: impl Fn(u64) -> bool) {
        self.tail.state().tally.forget_groups_below(segment, is_meant);
    }

    /// Stops tracking the records of `group` that precede `before`.
    pub(crate) fn forget_group(&self, group: u64, before: Position) {
        self.tail.state().tally.forget_group(group, before);
    }
}
