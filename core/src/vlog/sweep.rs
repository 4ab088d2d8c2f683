//! Chooses the victims of a *sweep*: one rewrite of the tables that reference them, which moves their live
//! values. Pure.
//!
//! A sweep gains the victims' dead bytes. It writes their live bytes and those tables, so the tables count as
//! live bytes in each of the following ratios.
//!
//! 1. Segments go once their garbage ratio reaches `discard_ratio`.
//! 2. At 0.5, that alone would allow twice the space. So the whole log has a target ratio g too
//!    ([`goal_of`]), and a limit in bytes that follows the free space. Above either, the deadest segments go.
//!    They are at least as dead as the average, so freeing a byte writes at most (1 - g) / g bytes.
//! 3. Further segments join while they lower the price, since the tables are rewritten anyway. A sweep thus
//!    takes a share of the log, not a number of segments, and its price does not depend on the size of the
//!    database.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::TableMeta;

use super::discard::{SegmentUse, dead_order};
use super::plan::goal_of;

/// A head is sealed for GC only once it reaches this fraction of a segment.
const HEAD_SHARE: u64 = 16;
/// A head without live values needs no rewrite, so this fraction is enough.
const DEAD_HEAD_SHARE: u64 = 1024;
/// The lowest garbage ratio, in thousandths, that a lack of space makes worth collecting.
const RATIO_MIN: u64 = 30;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SweepLimits {
    pub(crate) discard_ratio: f64,
    pub(crate) segment_bytes: u64,
    /// The dead bytes that the disk has space for.
    pub(crate) garbage_bytes_max: u64,
    /// The live bytes that can be copied before any victim is deleted.
    pub(crate) moved_bytes_max: u64,
    /// The size of the segments that are not offered. They count as live.
    pub(crate) kept_bytes: u64,
    /// Whether writes are about to be refused, so that the tables are rewritten at any price.
    pub(crate) is_last_resort: bool,
}

/// The totals of a sweep.
#[derive(Debug, Clone, Copy, Default)]
struct Price {
    freed: u64,
    written: u64,
}

impl Price {
    /// Whether the freed bytes are at least `per_mille` thousandths of the freed and written bytes together.
    fn reaches(self, per_mille: u64) -> bool {
        u128::from(self.freed) * 1000
            >= (u128::from(self.freed) + u128::from(self.written)) * u128::from(per_mille)
    }

    /// Whether this sweep writes less per freed byte than `other`.
    fn is_below(self, other: Self) -> bool {
        u128::from(self.written) * u128::from(other.freed)
            < u128::from(other.written) * u128::from(self.freed)
    }
}

impl SweepLimits {
    /// The limits on an unbounded disk.
    pub(crate) const fn new(discard_ratio: f64, segment_bytes: u64) -> Self {
        Self {
            discard_ratio,
            segment_bytes,
            garbage_bytes_max: u64::MAX,
            moved_bytes_max: u64::MAX,
            kept_bytes: 0,
            is_last_resort: false,
        }
    }

    fn discard_per_mille(&self) -> u64 {
        ((self.discard_ratio.clamp(0.0, 1.0) * 1000.0) as u64).max(1)
    }

    fn is_candidate(&self, s: &SegmentUse) -> bool {
        (s.dead() > 0 || s.bytes == 0)
            && (!s.head
                || s.bytes >= self.segment_bytes / if s.live == 0 { DEAD_HEAD_SHARE } else { HEAD_SHARE })
    }

    /// Whether the segment's values are worth moving if their table is rewritten anyway.
    pub(crate) fn is_worth_draining(&self, s: &SegmentUse) -> bool {
        self.is_candidate(s) && s.dead_per_mille() >= self.discard_per_mille()
    }

    /// The victims, deadest first. `tables` are those with pointers. The caller must seal the heads among the
    /// victims.
    pub(crate) fn pick(&self, segments: &[SegmentUse], tables: &[&TableMeta]) -> Vec<SegmentUse> {
        let goal = goal_of(self.discard_ratio);
        let ratio_min = RATIO_MIN.min(goal);
        let mut room = self.moved_bytes_max;
        let mut order = segments.to_vec();
        order.retain(|s| self.is_candidate(s) && s.dead_per_mille() >= ratio_min);
        order.sort_by_key(dead_order);
        order.retain(|s| room.checked_sub(s.live).map(|left| room = left).is_some());
        let prices = prices(&order, tables);

        let by_ratio = (0..order.len())
            .rfind(|n| self.is_worth_draining(&order[*n]) && prices[*n].reaches(self.discard_per_mille()));

        let dead: u64 = segments.iter().map(SegmentUse::dead).sum();
        let live: u64 =
            segments.iter().map(|s| s.bytes - s.dead()).chain(tables.iter().map(|t| t.file_bytes)).sum();
        let allowed =
            (u128::from(live + self.kept_bytes) * u128::from(goal) / u128::from(1000 - goal)) as u64;
        let excess = dead.saturating_sub(allowed.min(self.garbage_bytes_max));
        let enough = prices.partition_point(|price| price.freed < excess).min(order.len().saturating_sub(1));
        let by_goal = (enough..order.len())
            .reduce(|best, n| if prices[n].is_below(prices[best]) { n } else { best })
            .filter(|n| excess > 0 && (self.is_last_resort || prices[*n].reaches(ratio_min)));

        order.truncate(by_ratio.max(by_goal).map_or(0, |last| last + 1));
        order
    }
}

/// For each victim, the price of a sweep of it and all before it.
fn prices(victims: &[SegmentUse], tables: &[&TableMeta]) -> Vec<Price> {
    let ranks: BTreeMap<_, usize> = victims.iter().map(SegmentUse::id).zip(0..).collect();
    let mut prices: Vec<_> = victims.iter().map(|s| Price { freed: s.dead(), written: s.live }).collect();
    for table in tables {
        if let Some(first) = table.props.live.iter().filter_map(|l| ranks.get(&(l.bucket, l.segment))).min() {
            prices[*first].written += table.file_bytes;
        }
    }
    let mut total = Price::default();
    for price in &mut prices {
        total = Price { freed: total.freed + price.freed, written: total.written + price.written };
        *price = total;
    }
    prices
}
