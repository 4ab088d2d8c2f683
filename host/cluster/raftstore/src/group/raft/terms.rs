//! The terms of a contiguous range of log entries, in memory proportional to the number of terms.

use super::LogPosition;

/// The terms of a contiguous range of log positions. The range is never empty: its first position is the one
/// *before* the entries that the log holds.
#[derive(Debug, Clone)]
pub(crate) struct Terms {
    /// The first position of each term, in ascending order.
    starts: Vec<LogPosition>,
    last: u64,
}

impl Default for Terms {
    fn default() -> Self {
        Self::new(LogPosition::default())
    }
}

impl Terms {
    pub fn new(before: LogPosition) -> Self {
        Self { starts: vec![before], last: before.index }
    }

    /// The lowest index with a known term.
    pub fn before(&self) -> u64 {
        self.starts[0].index
    }

    pub fn get(&self, index: u64) -> Option<u64> {
        let start = self.starts.iter().rfind(|start| start.index <= index)?;
        (index <= self.last).then_some(start.term)
    }

    pub fn contains(&self, at: LogPosition) -> bool {
        self.get(at.index) == Some(at.term)
    }

    /// Makes `at` the last position, replacing any from its index on. If it leaves a gap, it also becomes the
    /// first.
    pub fn push(&mut self, at: LogPosition) {
        if at.index.checked_sub(1) != Some(self.last) {
            self.starts.retain(|start| start.index < at.index && at.index <= self.last);
        }
        if self.starts.last().is_none_or(|start| start.term != at.term) {
            self.starts.push(at);
        }
        self.last = at.index;
    }

    /// Appends the later positions of `other`, which must contain the last one of `self`.
    pub fn extend(&mut self, other: &Self) {
        self.starts.extend(other.starts.iter().filter(|start| start.index > self.last));
        self.last = other.last;
    }

    /// Forgets the positions below `index`, if its term is known.
    pub fn start_at(&mut self, index: u64) {
        if index > self.before() && index <= self.last {
            self.starts.drain(..self.starts.partition_point(|start| start.index <= index) - 1);
            self.starts[0].index = index;
        }
    }
}
