//! What one transaction changes in the counters.

use nokv_core::formats::redis::SPACES;
use nokv_core::formats::redis::counters::Totals;

use crate::store::effects::CountChanges;

/// The change of one space.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delta {
    pub(crate) space: u8,
    /// Whether the space is flushed before `by` is added.
    pub(crate) is_flushed: bool,
    pub(crate) by: Totals,
}

impl Delta {
    pub(crate) fn apply_to(&self, totals: &mut Totals) {
        if self.is_flushed {
            *totals = Totals::ZERO;
        }
        *totals += self.by;
    }
}

/// The changes of all spaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct Deltas {
    /// The changes, at most one for each space.
    pub(crate) spaces: Vec<Delta>,
    /// The number of hash fields that were deleted because they had expired.
    pub(crate) expired_fields: u64,
    /// Whether the deltas cover all writes of the transaction; see [`Deltas::complete`].
    pub(crate) is_complete: bool,
    /// Whether a key of unknown size was removed, so that the totals need a recount.
    pub(crate) is_inexact: bool,
}

impl Deltas {
    pub(crate) fn of(&mut self, space: u8) -> &mut Delta {
        let space = space % SPACES as u8;
        let at = self.spaces.iter().position(|delta| delta.space == space).unwrap_or_else(|| {
            self.spaces.push(Delta { space, ..Delta::default() });
            self.spaces.len() - 1
        });
        &mut self.spaces[at]
    }

    /// Takes the keys, bytes and flushes from `changes`, before the commit.
    pub(crate) fn complete(&mut self, changes: &CountChanges) {
        for space in 0..SPACES {
            let is_flushed = changes.zeroed[space];
            let keys = changes.by[space];
            let bytes = changes.bytes[space];
            if is_flushed || keys != 0 || bytes != 0 {
                let delta = self.of(space as u8);
                delta.is_flushed = is_flushed;
                delta.by.keys = keys;
                delta.by.bytes = bytes;
            }
        }
        self.is_complete = true;
    }

    pub(crate) fn clear(&mut self) {
        self.spaces.clear();
        self.expired_fields = 0;
        self.is_complete = false;
        self.is_inexact = false;
    }
}

/// The totals at the start of a recount, for each space that has not been flushed since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Baseline([Option<Totals>; SPACES]);

impl Baseline {
    pub(crate) fn new(totals: [Totals; SPACES]) -> Self {
        Self(totals.map(Some))
    }

    pub(crate) fn note(&mut self, delta: &Delta) {
        if delta.is_flushed {
            self.0[usize::from(delta.space)] = None;
        }
    }

    /// Corrects the running totals of `space` by what the recount has found.
    pub(crate) fn correct(&self, space: usize, running: &mut Totals, counted: Totals) {
        if let Some(before) = self.0[space] {
            *running -= before;
            *running += counted;
        }
    }
}
