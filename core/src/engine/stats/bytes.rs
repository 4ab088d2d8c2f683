//! Classifies table and value-log bytes as live, dead, expired or pinned.
//!
//! Uses metadata only and does no I/O.
//!
//! Sizes and referenced, dead and pinned value-log bytes are exact. Tombstone bytes are estimated from their
//! share of a table's entries. Expired bytes assume that, in a table with TTLs, all entries expire evenly
//! between the earliest and latest time; for such a spread this never underestimates.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::TableMeta;
use nokv_formats::vlog::SEGMENT_HEADER_BYTES;

use crate::engine::gc::SegmentId;
use crate::engine::state::Retired;
use crate::index::MemIndex;
use crate::read::view::{Tables, View};
use crate::vfs::Vfs;
use crate::vlog::ValueLog;

/// One level of the tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LevelStats {
    /// Sorted tables (level 0: all tables).
    pub tables: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Value-log bytes that they reference.
    pub value_bytes: u64,
    /// Tables of the ingest set.
    pub ingest_tables: u64,
    /// Their bytes.
    pub ingest_bytes: u64,
    /// Value-log bytes that they reference.
    pub ingest_value_bytes: u64,
    /// Entries of all its tables.
    pub entries: u64,
    /// Bytes of deletes and purges, about.
    pub dead_bytes: u64,
    /// Bytes that have expired, about.
    pub expired_bytes: u64,
    /// Bytes of tables that left the level and are still read.
    pub pinned_bytes: u64,
}

/// One segment of the value log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SegmentStats {
    /// Bucket.
    pub bucket: u16,
    /// Segment in the bucket.
    pub segment: u32,
    /// Does it take appends?
    pub head: bool,
    /// Bytes of its file.
    pub size: u64,
    /// Bytes of referenced, unexpired records.
    pub live_bytes: u64,
    /// Estimated bytes of referenced but expired records.
    pub expired_bytes: u64,
    /// Bytes referenced only by obsolete tables and memtables that readers hold.
    pub pinned_bytes: u64,
    /// Bytes of unreferenced records.
    pub dead_bytes: u64,
}

/// Which share of a table has expired at `now_ms`.
fn expired_share(meta: &TableMeta, now_ms: u64) -> f64 {
    let first = meta.props.expiry_min;
    let last = meta.props.expiry_max;
    if last == 0 || first > now_ms {
        0.0
    } else if last <= now_ms {
        1.0
    } else {
        (now_ms - first) as f64 / (last - first).max(1) as f64
    }
}

fn value_bytes(meta: &TableMeta) -> u64 {
    meta.props.live.iter().map(|l| l.bytes).sum()
}

impl LevelStats {
    fn add(&mut self, meta: &TableMeta, now_ms: u64) {
        self.entries += meta.props.entries();
        let gone = meta.props.deletes + meta.props.purges;
        let dead = (meta.file_bytes as f64 * gone as f64 / meta.props.entries().max(1) as f64) as u64;
        let dead = dead.min(meta.file_bytes);
        self.dead_bytes += dead;
        self.expired_bytes += ((meta.file_bytes - dead) as f64 * expired_share(meta, now_ms)) as u64;
    }
}

pub(super) fn level_stats<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    retired: &Retired<V, I>,
    now_ms: u64,
) -> Vec<LevelStats> {
    let mut levels: Vec<LevelStats> = Vec::new();
    for level in view.tables.levels() {
        let mut s = LevelStats::default();
        for table in &*level.tables {
            s.tables += 1;
            s.bytes += table.meta().file_bytes;
            s.value_bytes += value_bytes(table.meta());
            s.add(table.meta(), now_ms);
        }

        for table in &level.ingest {
            s.ingest_tables += 1;
            s.ingest_bytes += table.meta().file_bytes;
            s.ingest_value_bytes += value_bytes(table.meta());
            s.add(table.meta(), now_ms);
        }
        levels.push(s);
    }

    retired.add_pinned_bytes(&mut levels);
    levels
}

/// `live` holds the referenced bytes of each segment.
pub(super) fn segment_stats<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    live: &BTreeMap<SegmentId, u64>,
    vlog: &ValueLog<V>,
    retired: &Retired<V, I>,
    now_ms: u64,
) -> Vec<SegmentStats> {
    let mut expired: BTreeMap<SegmentId, u64> = BTreeMap::new();
    for table in view.tables.tables() {
        let share = expired_share(table.meta(), now_ms);
        if share > 0.0 {
            for live in &table.meta().props.live {
                *expired.entry((live.bucket, live.segment)).or_default() +=
                    (live.bytes as f64 * share) as u64;
            }
        }
    }

    let pinned = retired.pinned_values();
    let of = |map: &BTreeMap<SegmentId, u64>, id| map.get(&id).copied().unwrap_or(0);
    let all = vlog.segments().into_iter().map(|s| {
        let id = (s.bucket, s.segment);
        let records = s.size.saturating_sub(SEGMENT_HEADER_BYTES);
        let referenced = of(live, id).min(records);
        let expired_bytes = of(&expired, id).min(referenced);
        // Most bytes that readers hold are also live. Only the excess counts as pinned.
        let pinned_bytes = of(&pinned, id).saturating_sub(referenced).min(records - referenced);
        SegmentStats {
            bucket: s.bucket,
            segment: s.segment,
            head: s.head,
            size: s.size,
            live_bytes: referenced - expired_bytes,
            expired_bytes,
            pinned_bytes,
            dead_bytes: records - referenced - pinned_bytes,
        }
    });
    all.collect()
}

/// Estimates live data: tables that overlap no deeper table, less tombstones and expired entries, plus the
/// values they reference.
pub(super) fn live_estimate<V: Vfs>(tables: &Tables<V>, now_ms: u64) -> u64 {
    let levels = tables.levels();
    let mut live = 0;
    for (n, level) in levels.iter().enumerate() {
        let set = |ingest: bool| if ingest { &level.ingest } else { &level.tables };
        for ingest in [false, true] {
            // The sorted tables of a level are older than its ingest set.
            let deeper = levels.iter().skip(if ingest { n } else { n + 1 });
            for table in set(ingest) {
                let props = &table.meta().props;
                let is_hiding = deeper.clone().any(|below| {
                    let at = below.tables.partition_point(|t| t.meta().props.largest < props.smallest);
                    below.tables.get(at).is_some_and(|t| t.meta().props.smallest <= props.largest)
                });
                if is_hiding {
                    continue;
                }

                let mut s = LevelStats::default();
                s.add(table.meta(), now_ms);
                live += table.meta().file_bytes.saturating_sub(s.dead_bytes + s.expired_bytes);
                live +=
                    (value_bytes(table.meta()) as f64 * (1.0 - expired_share(table.meta(), now_ms))) as u64;
            }
        }
    }
    live
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiring(first: u64, last: u64) -> TableMeta {
        let mut meta = TableMeta::default();
        meta.props.expiry_min = first;
        meta.props.expiry_max = last;
        meta
    }

    #[test]
    fn a_table_expires_evenly_between_its_earliest_and_latest_expiry() {
        assert_eq!(expired_share(&expiring(0, 0), 1_000), 0.0);
        assert_eq!(expired_share(&expiring(100, 200), 99), 0.0);
        assert_eq!(expired_share(&expiring(100, 200), 150), 0.5);
        assert_eq!(expired_share(&expiring(100, 200), 200), 1.0);
        assert_eq!(expired_share(&expiring(100, 100), 100), 1.0);
    }

    #[test]
    fn dead_bytes_are_the_share_of_deletes() {
        let mut meta = TableMeta { file_bytes: 1000, ..expiring(1, 1) };
        meta.props.puts = 3;
        meta.props.deletes = 1;
        let mut level = LevelStats::default();
        level.add(&meta, 0);
        assert_eq!((level.dead_bytes, level.expired_bytes, level.entries), (250, 0, 4));
        level.add(&meta, 1);
        assert_eq!((level.dead_bytes, level.expired_bytes), (500, 750));
    }
}
