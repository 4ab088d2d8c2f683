//! Evaluates `ClearSpaces`, which adds a [range tombstone](crate::tombstones) to the region. Gateways of
//! 0.3.0 flush with it, region by region; `flush.rs` has the current protocol.
//!
//! 1. The tombstone commits above every read of the region. One over keys also commits above all their
//!    versions, and hides them all, so that no key survives whose value was computed from a flushed one.
//! 2. It waits for the locks whose transactions could add a hidden version, or have read a key that it
//!    deletes. Transactions that began before it conflict with it.
//! 3. One admin entry stores it together with the counters. Only a request that finds it applied is
//!    acknowledged, so the client always repeats the command, and no copy takes effect twice.

use nokv_db::Result;
use nokv_db::core::formats::redis::counters::Totals;
use nokv_percolator::Lock;
use nokv_proto::features::Feature;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{ClearSpaces, SetTombstones, SpaceTombstone, Written};

use super::counting::unsupported;
use crate::group::{Group, StoreContext};
use crate::refusal::refused;

/// The maximum number of range tombstones in a region, because every read checks them all. Gateways delete
/// row by row long before there are this many.
const TOMBSTONES_MAX: usize = 1024;

impl Group {
    pub(in crate::group) fn clear_spaces(
        &mut self,
        clear: &ClearSpaces,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        if !Feature::RedisSpaces.is_in(ctx.level) {
            return Ok(unsupported(Feature::RedisSpaces));
        }

        let &ClearSpaces { start: id, spaces, rows_up_to } = clear;
        let start = self.region().start.clone();
        let end = self.region().end.clone();
        let mut tombstones = self.state().tombstones.clone();
        let of_keys = rows_up_to == 0;
        if let Some(done) =
            tombstones.iter().find(|done| (done.id, &done.start, &done.end) == (id, &start, &end))
        {
            return Ok(Answer::Written(Written { commit: done.commit, pass: done.commit }));
        }

        if id < self.state().readable_from {
            return Ok(refused(Why::Forgotten(id)));
        }
        if rows_up_to > id || tombstones.len() >= TOMBSTONES_MAX {
            let what = "the flush is ahead of its timestamp, or too many flushes await garbage collection";
            return Ok(refused(Why::Invalid(what.to_owned())));
        }

        let rows = Selection { spaces, of_keys };
        let blocks = |lock: &Lock| of_keys || lock.start <= rows_up_to;
        if let Some(refusal) = self.refuse_if_selection_locked(rows, blocks, ctx)? {
            return Ok(refusal);
        }

        let mut commit = id.max(self.timestamps.max_read_ts()) + 1;
        let mut counters = None;
        if of_keys {
            let Some(tally) = self.complete_counters() else {
                return Ok(Answer::Written(Written::default()));
            };
            let mut row = tally.row.clone();
            commit = commit.max(row.newest + 1);
            row.newest = commit;
            let cleared = (0..).zip(&mut row.totals).filter(|(space, _)| rows.has_space(*space));
            for (_, totals) in cleared {
                *totals = Totals::ZERO;
            }
            counters = Some(row.to_message());
        }

        let up_to = if of_keys { commit - 1 } else { rows_up_to };
        tombstones.push(SpaceTombstone { id, start, end, spaces, of_keys, up_to, commit });
        self.propose_tombstones(SetTombstones { tombstones, counters, flushes: None });
        // The client repeats the request, and is acknowledged once the tombstone is applied.
        Ok(refused(Why::Busy(0)))
    }

    /// Proposes `set`, unless the pending entry, on which it depends, is dropped.
    pub(super) fn propose_tombstones(&mut self, set: SetTombstones) {
        self.proposals.discard_if_empty();
        self.propose_change();
        if self.has_loaded_spaces() {
            self.propose_step(Step::SetTombstones(set), 0);
        }
    }
}
