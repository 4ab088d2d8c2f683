//! What a sample has shown of a table's garbage. The table keeps it for the compaction picker.

use alloc::vec::Vec;

use crate::sizes::sum;

/// The number of points by which a survey describes a table's expiry times.
const EXPIRY_POINTS: usize = 16;

/// The garbage that a sample of a table has shown.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) dropped: u64,
    /// How many column families had been dropped.
    pub(crate) families_dropped: usize,
    pub(crate) hidden: u64,
    /// Whether `hidden` includes values that were replaced by ones of a similar size.
    pub(crate) has_overwrites: bool,
    pub(crate) expiries: Expiries,
}

/// Ascending times, each with the bytes that have expired by then.
#[derive(Debug)]
pub(crate) struct Expiries(Vec<(u64, u64)>);

impl Expiries {
    /// Summarizes pairs of an expiry time and a size.
    pub(crate) fn new(mut entries: Vec<(u64, u64)>) -> Self {
        entries.sort_unstable();
        let step = sum(entries.iter().map(|(_, bytes)| *bytes)) / EXPIRY_POINTS as u64;
        let mut points = Vec::<(u64, u64)>::new();
        let mut total = 0u64;
        for (n, (at, bytes)) in entries.iter().enumerate() {
            total = total.saturating_add(*bytes);
            if n + 1 == entries.len() || total - points.last().map_or(0, |(_, before)| *before) > step {
                points.push((*at, total));
            }
        }
        Self(points)
    }

    pub(crate) fn bytes_at(&self, now_ms: u64) -> u64 {
        self.0.iter().rfind(|(at, _)| *at <= now_ms).map_or(0, |(_, bytes)| *bytes)
    }

    /// Whether half of the bytes will soon have expired. Waiting for that rewrites a table of evenly spread
    /// times once in total, instead of four times.
    pub(crate) fn is_half_near(&self, now_ms: u64) -> bool {
        let (Some((first, _)), Some((_, total))) = (self.0.first(), self.0.last()) else { return false };
        let half = self.0.iter().find(|(_, bytes)| *bytes >= total / 2).map_or(0, |(at, _)| *at);
        now_ms < half && (half - now_ms) / 4 <= now_ms.saturating_sub(*first)
    }
}
