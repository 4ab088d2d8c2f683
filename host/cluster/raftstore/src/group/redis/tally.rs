//! A leader's running counters, as of its last evaluated command. `counting.rs` explains the protocol.

use std::collections::VecDeque;

use nokv_db::core::formats::redis::SPACES;
use nokv_db::core::formats::redis::counters::Totals;
use nokv_percolator::unix_ms;
use nokv_proto::v1::Value;
use nokv_proto::{Bytes, spaces};

use crate::counters::{CounterRow, share_of};

/// How many commits that added or removed keys are remembered, and for how long.
const RECENT_MAX: usize = 16 << 10;
const RECENT_MS: u64 = 2000;

/// The version that a command may replace: its Redis key, its timestamp, and its share of the totals.
pub(in crate::group) type Replaced = (Bytes, u64, Totals);

/// Describes the version `old` of `key`, which a command may replace. Returns `None` if `key` is not a Redis
/// key.
pub(in crate::group) fn replaced(key: &Bytes, old: Option<&Value>) -> Option<Replaced> {
    let (_, name) = spaces::key_of(key)?;
    Some((
        key.clone(),
        old.map_or(0, |old| old.version),
        old.map_or(Totals::ZERO, |old| share_of(key, name, old)),
    ))
}

/// How one commit changed the number of keys of one space.
#[derive(Debug, Clone, Copy)]
struct KeyCountDelta {
    commit: u64,
    space: u8,
    keys: i32,
}

/// A leader's in-memory counters of its region's Redis keys.
#[derive(Debug, Clone, Default)]
pub(in crate::group) struct Tally {
    pub row: CounterRow,
    /// Whether the pending Raft entry has to store the row.
    pub is_dirty: bool,
    /// Whether a version was written whose predecessor is unknown. The counters must then be discarded.
    pub is_broken: bool,
    /// The versions that the running command may replace, sorted by key.
    pub replaced: Vec<Replaced>,
    /// The recent changes of the key counts. It includes all commits above `recent_above`.
    recent: VecDeque<KeyCountDelta>,
    recent_above: u64,
}

impl Tally {
    pub fn new(row: CounterRow) -> Box<Self> {
        Box::new(Self { recent_above: row.newest, row, ..Self::default() })
    }

    /// Accounts for a new version of any row.
    pub fn write(&mut self, key: &[u8], version: &Value) {
        let Some((space, name)) = spaces::key_of(key) else { return };
        let at = self.replaced.binary_search_by(|(known, ..)| known[..].cmp(key)).ok();
        let Some((_, old_version, old)) =
            at.map(|at| &mut self.replaced[at]).filter(|old| old.1 <= version.version)
        else {
            self.is_broken = true;
            return;
        };
        let commit = version.version;
        let mut change = share_of(key, name, version);
        *old_version = commit;
        change -= std::mem::replace(old, change);
        self.row.totals[usize::from(space)] += change;
        self.row.newest = self.row.newest.max(commit);
        self.is_dirty = true;
        match self.recent.back_mut() {
            _ if change.keys == 0 => {}
            Some(last) if last.commit == commit && last.space == space => last.keys += change.keys as i32,
            _ => self.recent.push_back(KeyCountDelta { commit, space, keys: change.keys as i32 }),
        }
        self.forget_old(commit);
    }

    /// Drops the remembered commits that are too old at the timestamp `now`, or too many.
    pub fn forget_old(&mut self, now: u64) {
        while let Some(&KeyCountDelta { commit, .. }) = self.recent.front()
            && (self.recent.len() >= RECENT_MAX || unix_ms(now.saturating_sub(commit)) > RECENT_MS)
        {
            self.recent_above = self.recent_above.max(commit);
            self.recent.pop_front();
            if self.recent.len() < self.recent.capacity() / 4 {
                self.recent.shrink_to(2 * self.recent.len());
            }
        }
    }

    /// Records that the totals now include commits up to `newest` which this leader has not seen.
    pub fn include(&mut self, newest: u64) {
        self.row.newest = self.row.newest.max(newest);
        self.recent_above = self.recent_above.max(newest);
    }

    /// The totals with the numbers of keys as of `at`, unless that is too long ago.
    pub fn totals_at(&self, at: u64) -> Option<[Totals; SPACES]> {
        let mut totals = (at >= self.recent_above).then_some(self.row.totals)?;
        for delta in self.recent.iter().filter(|delta| delta.commit > at) {
            totals[usize::from(delta.space)].keys -= i64::from(delta.keys);
        }
        Some(totals)
    }
}
