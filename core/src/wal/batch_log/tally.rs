//! WAL section counts by segment and group. Updated on append and rebuilt by replay.
//!
//! Guarded by the append lock. Segments below the floor are obsolete, so open neither replays nor counts
//! them, and deletes them.
//!
//! A batch is counted in the segment of its first record, the oldest one it pins.

use alloc::collections::BTreeMap;
use core::ops::AddAssign;

use nokv_formats::envelope::{
    SECTION_BATCH, SECTION_COPIES, SECTION_RAFT_ENTRIES, SECTION_RAFT_SNAPSHOT, SECTION_RAFT_STATE,
};
use nokv_formats::walfs::Position;

/// How many sections of each kind a log holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Batches of operations (a group of batches that were committed together is one).
    pub entries: u64,
    /// Entries of Raft groups.
    pub raft_entries: u64,
    /// Hard states of Raft groups.
    pub raft_states: u64,
    /// Snapshot marks of Raft groups.
    pub raft_snapshots: u64,
    /// Others.
    pub other: u64,
}

impl RecordCounts {
    /// Sections of Raft groups.
    pub const fn raft(&self) -> u64 {
        self.raft_entries.saturating_add(self.raft_states).saturating_add(self.raft_snapshots)
    }

    /// All sections.
    pub const fn total(&self) -> u64 {
        self.raft().saturating_add(self.entries).saturating_add(self.other)
    }

    const fn add(&mut self, kind: u8) {
        let count = match kind {
            SECTION_BATCH => &mut self.entries,
            SECTION_RAFT_ENTRIES => &mut self.raft_entries,
            SECTION_RAFT_STATE => &mut self.raft_states,
            SECTION_RAFT_SNAPSHOT => &mut self.raft_snapshots,
            // A marker without a payload.
            SECTION_COPIES => return,
            _ => &mut self.other,
        };
        *count = count.saturating_add(1);
    }
}

impl AddAssign for RecordCounts {
    fn add_assign(&mut self, other: Self) {
        let add = |to: &mut u64, n: u64| *to = to.saturating_add(n);
        add(&mut self.entries, other.entries);
        add(&mut self.raft_entries, other.raft_entries);
        add(&mut self.raft_states, other.raft_states);
        add(&mut self.raft_snapshots, other.raft_snapshots);
        add(&mut self.other, other.other);
    }
}

/// The records of one group in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupSpan {
    /// Start of the first batch with a record of the group.
    pub first: Position,
    /// Start of the last batch with a record of the group.
    pub last: Position,
    /// The number of the group's records.
    pub records: u64,
}

/// Section counts by segment and group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    segments: BTreeMap<u32, RecordCounts>,
    groups: BTreeMap<u64, GroupSpan>,
    /// Start of the last batch with a hard state, by group.
    states: BTreeMap<u64, Position>,
}

impl Tally {
    /// Whether the log has typed records.
    pub(crate) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Counts a section of the batch at `at`.
    #[inline]
    pub(crate) fn add(&mut self, at: Position, kind: u8, group: u64) {
        match self.segments.last_entry() {
            Some(mut last) if *last.key() == at.segment => last.get_mut().add(kind),
            _ => self.segments.entry(at.segment).or_default().add(kind),
        }
        if kind != SECTION_BATCH && kind != SECTION_COPIES {
            let new = GroupSpan { first: at, last: at, records: 0 };
            let span = self.groups.entry(group).or_insert(new);
            span.last = at;
            span.records = span.records.saturating_add(1);
        }
        if kind == SECTION_RAFT_STATE {
            self.states.insert(group, at);
        }
    }

    /// Drops the counts of the segments before `segment`.
    pub(crate) fn forget_below(&mut self, segment: u32) {
        self.segments = self.segments.split_off(&segment);
        self.forget_groups_below(segment, |_| true);
    }

    /// Stops tracking records before `segment` for the groups that match `is_meant`.
    pub(crate) fn forget_groups_below(&mut self, segment: u32, is_meant: impl Fn(u64) -> bool) {
        self.groups.retain(|group, span| span.last.segment >= segment || !is_meant(*group));
        for (_, span) in self.groups.iter_mut().filter(|(group, _)| is_meant(**group)) {
            span.first = span.first.max(Position::start_of(segment));
        }
        self.states.retain(|group, at| at.segment >= segment || !is_meant(*group));
    }

    /// Stops tracking the records of `group` that precede `before`.
    pub(crate) fn forget_group(&mut self, group: u64, before: Position) {
        if let Some(span) = self.groups.get_mut(&group) {
            if span.last < before {
                self.groups.remove(&group);
            } else {
                span.first = span.first.max(before);
            }
        }
        if self.states.get(&group).is_some_and(|at| *at < before) {
            self.states.remove(&group);
        }
    }

    /// The counts of segments alone.
    pub(crate) fn without_groups(&self) -> Self {
        Self { segments: self.segments.clone(), ..Self::default() }
    }

    /// The counts of one segment.
    pub fn of_segment(&self, segment: u32) -> RecordCounts {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    /// The counts of the whole log.
    pub fn total(&self) -> RecordCounts {
        self.segments.values().fold(RecordCounts::default(), |mut sum, counts| {
            sum += *counts;
            sum
        })
    }

    /// The groups that have records.
    pub const fn groups(&self) -> &BTreeMap<u64, GroupSpan> {
        &self.groups
    }

    /// Start of the last batch with a hard state of `group`.
    pub fn newest_state(&self, group: u64) -> Option<Position> {
        self.states.get(&group).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(segment: u32, offset: u64) -> Position {
        Position { segment, offset }
    }

    #[test]
    fn counts_by_kind_and_segment_and_forgets_what_was_released() {
        let mut tally = Tally::default();
        tally.add(at(1, 64), SECTION_BATCH, 0);
        tally.add(at(1, 200), SECTION_RAFT_ENTRIES, 7);
        tally.add(at(2, 64), SECTION_RAFT_STATE, 7);
        tally.add(at(2, 64), SECTION_RAFT_SNAPSHOT, 8);
        tally.add(at(3, 64), 200, 8);
        tally.add(at(3, 64), SECTION_COPIES, 8);
        assert_eq!(tally.of_segment(1), RecordCounts { entries: 1, raft_entries: 1, ..Default::default() });
        let total = tally.total();
        assert_eq!((total.raft(), total.total()), (3, 5));
        assert_eq!(tally.groups()[&7], GroupSpan { first: at(1, 200), last: at(2, 64), records: 2 });
        tally.forget_below(3);
        assert_eq!(tally.total(), RecordCounts { other: 1, ..Default::default() });
        assert_eq!(tally.groups().keys().copied().collect::<alloc::vec::Vec<_>>(), [8]);
        assert_eq!(tally.groups()[&8].first, at(3, 64));
    }

    #[test]
    fn forgetting_old_records_of_groups_keeps_the_segment_counts() {
        let mut tally = Tally::default();
        tally.add(at(1, 64), SECTION_RAFT_ENTRIES, 7);
        tally.add(at(1, 64), SECTION_RAFT_ENTRIES, 8);
        tally.add(at(1, 64), SECTION_RAFT_ENTRIES, 9);
        tally.add(at(3, 64), SECTION_RAFT_ENTRIES, 8);
        tally.forget_groups_below(2, |group| group != 9);
        assert_eq!(tally.groups().keys().copied().collect::<alloc::vec::Vec<_>>(), [8, 9]);
        assert_eq!((tally.groups()[&8].first, tally.groups()[&9].first), (at(2, 64), at(1, 64)));
        assert_eq!(tally.total().raft_entries, 4);
    }

    #[test]
    fn a_removed_group_counts_only_records_from_its_removal_on() {
        let mut tally = Tally::default();
        tally.add(at(1, 64), SECTION_RAFT_ENTRIES, 7);
        tally.add(at(1, 64), SECTION_RAFT_ENTRIES, 8);
        tally.add(at(4, 64), SECTION_RAFT_ENTRIES, 8);
        tally.forget_group(7, at(2, 0));
        tally.forget_group(8, at(2, 0));
        assert!(!tally.groups().contains_key(&7));
        assert_eq!(tally.groups()[&8].first, at(2, 0));
    }

    #[test]
    fn the_newest_hard_state_is_forgotten_with_its_segment_its_group_or_a_release() {
        let mut tally = Tally::default();
        (1..5).for_each(|group| tally.add(at(1, 64), SECTION_RAFT_STATE, group));
        tally.add(at(2, 64), SECTION_RAFT_ENTRIES, 1);
        tally.add(at(3, 64), SECTION_RAFT_STATE, 1);
        tally.forget_group(1, at(2, 0));
        tally.forget_group(2, at(2, 0));
        tally.forget_groups_below(2, |group| group != 3);
        assert_eq!(
            [1, 2, 3, 4].map(|group| tally.newest_state(group)),
            [Some(at(3, 64)), None, Some(at(1, 64)), None]
        );
        tally.forget_below(2);
        assert_eq!(tally.newest_state(3), None);
    }
}
