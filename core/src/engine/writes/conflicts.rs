//! Decides whether a batch conflicts with the writes since it read its keys.

use nokv_formats::key::key_hash;
use nokv_formats::{CfId, KeyRef, Kind, Seq, Version};

use super::Member;
use crate::access::budget::{ReadBudget, ReadTier};
use crate::engine::Engine;
use crate::engine::state::TimeHold;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::read::point;
use crate::read::resolve::Bounds;
use crate::read::view::View;
use crate::vfs::Vfs;
use crate::write::WriteBatch;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Checks [`WriteBatch::require_before`]. While the result lives, no read reaches that time unless it sees
    /// the commit, which starts at seq `first`.
    #[inline]
    pub(in crate::engine) fn check_deadline(
        &self,
        batch: &WriteBatch,
        first: Seq,
    ) -> Result<Option<TimeHold>> {
        let Some(before_ms) = batch.scans.as_ref().and_then(|scans| scans.before_ms) else { return Ok(None) };
        self.snapshots.hold_time(first, before_ms).map(Some).ok_or(Error::Conflict)
    }

    /// Checks the preconditions of a batch that would start at seq `first`, after the group members in
    /// `before`.
    #[inline]
    pub(in crate::engine) fn check_preconditions(
        &self,
        next_ticket: u64,
        batch: &WriteBatch,
        first: Seq,
        before: &[Member<'_, I>],
    ) -> Result<()> {
        if let Some(scans) = &batch.scans {
            self.check_scans(next_ticket, scans, first, before)?;
        }

        // Dropping a family takes no seq, and leaves no trace at its keys.
        let is_dropped = |cf: CfId| cf > CfId::WRITE && self.catalog.families().dropped().contains_key(&cf);
        if batch.preconditions().any(|condition| is_dropped(condition.key.cf)) {
            return Err(Error::Conflict);
        }

        // A key read at the latest seq cannot have changed, so a single writer needs no lookups.
        let mut open = batch.preconditions().filter(|c| c.since.0.saturating_add(1) < first.0).peekable();
        if open.peek().is_none() {
            return Ok(());
        }

        // A batch that is logged but not yet inserted is invisible to the lookups below.
        if !self.publisher.is_drained(next_ticket) {
            return Err(Error::Busy("earlier writes are not yet applied"));
        }

        let view = self.view.load();
        for condition in open {
            let key = condition.key;
            if self.may_have_changed(&view, key, condition.since, None)? {
                return Err(Error::Conflict);
            }
            // Earlier members of this group are in no memtable yet, so their batches are searched.
            let touched =
                before.iter().filter(|m| matches!(m.outcome, Some(Ok(_)))).flat_map(|m| m.batch.iter()).any(
                    |op| match op.kind {
                        Kind::RangeDelete => {
                            op.key.cf == key.cf && op.key.user_key <= key.user_key && key.user_key < op.value
                        }
                        _ => op.key == key,
                    },
                );
            if touched {
                return Err(Error::Conflict);
            }
        }
        Ok(())
    }

    pub(super) fn may_have_changed(
        &self,
        view: &View<V, I>,
        key: KeyRef<'_>,
        since: Seq,
        budget: Option<&ReadBudget>,
    ) -> Result<bool> {
        Ok(view.touched_since_from(key, key_hash(key), since, ReadTier::of(budget))?.is_some()
            || self.may_be_compacted_away(view, key, since, budget)?)
    }

    /// Whether compaction may have removed every trace of a write to `key` after `since`. A tombstone is
    /// dropped along with what it covers, unless a snapshot is older. A surviving unversioned value proves
    /// that there was no such tombstone.
    fn may_be_compacted_away(
        &self,
        view: &View<V, I>,
        key: KeyRef<'_>,
        since: Seq,
        budget: Option<&ReadBudget>,
    ) -> Result<bool> {
        // Load after the view: a merge raises `Watermarks::dropped` before it installs its outputs.
        if self.watermarks.dropped() <= since {
            return Ok(false);
        }
        let bounds = Bounds { version: Version::MAX, seq: Seq::MAX };
        let hit = point::get_within(view, key, key_hash(key), bounds, &|| self.now_ms(), budget)?;
        // A value written after `since` is itself a change.
        Ok(hit.is_none_or(|hit| hit.version != Version::MAX || hit.seq > since))
    }
}
