//! Estimates of the bytes that compacting a table would free. Pure.
//!
//! Metadata gives only an upper bound: it tells neither what a tombstone hides nor how many entries expire.
//! When that bound would justify a compaction, the engine first samples the table, and keeps the result as a
//! [`Survey`].

use nokv_formats::Version as Mvcc;

use crate::level::{TableInfo, Version};
use crate::sizes::{raw_bytes, share, sum};
use crate::table::survey::Survey;

/// Dead bytes, including those of values in the value log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Garbage {
    /// Expired entries. Any rewrite of the table frees them.
    pub(crate) expired: u64,
    /// Entries of dropped column families, and old values that a snapshot has kept. Any rewrite frees them
    /// too.
    pub(crate) dropped: u64,
    /// The table's tombstones, and the older entries that it hides. They are freed as the table moves down.
    pub(crate) hidden: u64,
}

impl Garbage {
    pub(crate) const fn own(self) -> u64 {
        self.expired.saturating_add(self.dropped)
    }

    pub(crate) const fn total(self) -> u64 {
        self.own().saturating_add(self.hidden)
    }

    /// Returns an upper bound on the garbage of a table, if no entry of the tree has more than
    /// `entry_bytes_max`.
    pub(crate) fn upper_bound(table: &impl TableInfo, entry_bytes_max: EntryBytes, now_ms: u64) -> Self {
        let props = &table.meta().props;
        let deleted = (props.deletes + props.purges).saturating_mul(entry_bytes_max.single);
        let shrunk = match props.version_max {
            Mvcc::MAX => shrinkage(entry_bytes_max.mean, mean_entry_bytes(table)),
            _ => 0,
        };
        let hidden = deleted.saturating_add(shrunk.saturating_mul(props.entries()));
        Self {
            expired: if (1..=now_ms).contains(&props.expiry_min) { stored_bytes(table) } else { 0 },
            dropped: 0,
            hidden: if props.range_deletes > 0 { u64::MAX } else { hidden },
        }
    }

    /// A guess for callers that cannot read tables: each delete hides an entry of the mean size, and all
    /// entries have expired halfway through the table's expiry times.
    pub(super) fn guess<T: TableInfo>(version: &Version<T>, now_ms: u64) -> impl Fn(&T) -> Self + use<T> {
        let entries = sum(version.tables().map(|table| table.meta().props.entries()));
        let entry_bytes = sum(version.tables().map(stored_bytes)) / entries.max(1);
        move |table| {
            let bytes = table.meta().file_bytes;
            let props = &table.meta().props;
            let is_expired = props.expiry_min != 0 && props.expiry_min.midpoint(props.expiry_max) <= now_ms;
            let tombstones =
                share(bytes, props.deletes + props.range_deletes, props.entries() + props.range_deletes);
            Self {
                expired: if is_expired { stored_bytes(table) } else { 0 },
                dropped: 0,
                hidden: tombstones.max(props.deletes.saturating_mul(entry_bytes)),
            }
        }
    }
}

/// How large the entries of a tree are.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryBytes {
    /// The highest mean size, over all tables, of a table's entries or of its values in the value log.
    pub(crate) mean: u64,
    /// The assumed size of a single large entry: `mean`, but at least the largest value that a table stores
    /// inline.
    pub(crate) single: u64,
}

impl EntryBytes {
    pub(crate) fn max_of<T: TableInfo>(version: &Version<T>, inline_bytes_max: usize) -> Self {
        let of =
            |table: &T| mean_entry_bytes(table).max(table.value_bytes() / table.meta().props.pointers.max(1));
        let mean = version.tables().map(of).max().unwrap_or(0);
        Self { mean, single: mean.max(inline_bytes_max as u64) }
    }
}

impl Survey {
    /// Returns the garbage at `now_ms`. With `may_wait`, expired entries do not count while many more are
    /// about to expire.
    pub(crate) fn at(&self, now_ms: u64, may_wait: bool) -> Garbage {
        let waits = may_wait && self.expiries.is_half_near(now_ms);
        let expired = if waits { 0 } else { self.expiries.bytes_at(now_ms) };
        Garbage { expired, dropped: self.dropped, hidden: self.hidden }
    }
}

/// The garbage that counts when a value of `new` bytes replaces one of `old`. Values of a similar size do not
/// count, because the level targets already bound their garbage.
pub(crate) const fn shrinkage(old: u64, new: u64) -> u64 {
    old.saturating_sub(new.saturating_mul(2))
}

/// The size of a table together with the values that it references.
pub(crate) fn stored_bytes(table: &impl TableInfo) -> u64 {
    table.meta().file_bytes.saturating_add(table.value_bytes())
}

fn mean_entry_bytes(table: &impl TableInfo) -> u64 {
    let props = &table.meta().props;
    raw_bytes(props).saturating_add(table.value_bytes()) / props.entries().max(1)
}
