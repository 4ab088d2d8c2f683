//! Validates a batch's range preconditions: has any write touched the range since it was read?
//!
//! The answer comes from the tree itself, so writers record nothing for open transactions.
//!
//! 1. A snapshot at `since` keeps a trace of every later write: the entry itself, or a newer one that hides
//!    it (rule 5 of `compact::filter`). Without such a snapshot, `Watermarks::dropped` tells whether a trace
//!    may be gone.
//! 2. Only memtables and tables that hold a seq above `since` are read, and only within the range.
//! 3. [`Engine::precheck_ranges`] reads the immutable sources without a lock, and raises `since` past them.
//!    The check under the commit lock is left with the active memtable, and with what was sealed or written
//!    in between.

use nokv_formats::batch::Op;
use nokv_formats::{CfId, KeyRef, Kind, Seq};

use crate::access::budget::ReadTier;
use crate::cursor::Cursor;
use crate::engine::{Engine, Member};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::read::view::View;
use crate::table::CursorOptions;
use crate::vfs::Vfs;
use crate::write::batch::{RangeCondition, ScanConditions, WriteBatch};

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Does the part of the validation of `batch`'s ranges that may read from disk, so that [`Engine::log`]
    /// holds up other writers only briefly. Optional: `log` checks whatever is left.
    ///
    /// # Errors
    /// [`Error::Conflict`], or a read error.
    pub fn precheck_ranges(&self, batch: &mut WriteBatch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let Some(scans) = batch.scans.as_mut() else { return Ok(()) };
        let (view, published) = self.view.pin(&self.publisher);
        let checked = published.min(Seq(view.active.first_seq().0.saturating_sub(1)));
        for range in scans.ranges.iter_mut().filter(|range| range.since < checked) {
            if self.changed_in_immutable(&view, range)? {
                return Err(Error::Conflict);
            }
            range.since = checked;
        }
        Ok(())
    }

    /// Checks whether a batch with `scans` may commit at seq `first`, after the group members in `before`.
    #[cold]
    pub(in crate::engine) fn check_scans(
        &self,
        next_ticket: u64,
        scans: &ScanConditions,
        first: Seq,
        before: &[Member<'_, I>],
    ) -> Result<()> {
        let families = self.catalog.families();
        if scans.ranges.iter().any(|range| range.cf > CfId::WRITE && !families.is_live(range.cf)) {
            return Err(Error::Conflict);
        }

        let mut open =
            scans.ranges.iter().filter(|range| range.since.0.saturating_add(1) < first.0).peekable();
        if open.peek().is_none() {
            return Ok(());
        }

        // A batch that is logged but not yet inserted is invisible to the lookups below.
        if !self.publisher.is_drained(next_ticket) {
            return Err(Error::Busy("earlier writes are not yet applied"));
        }

        let view = self.view.load();
        for range in open {
            let accepted = before.iter().filter(|member| matches!(member.outcome, Some(Ok(_))));
            if accepted.flat_map(|member| member.batch.iter()).any(|op| range.is_touched_by(&op))
                || range.changed_in_memtable(&view.active)?
                || self.changed_in_immutable(&view, range)?
            {
                return Err(Error::Conflict);
            }
        }
        Ok(())
    }

    /// May the sealed memtables and the tables hold, or have held, a write that violates `range`?
    fn changed_in_immutable(&self, view: &View<V, I>, range: &RangeCondition) -> Result<bool> {
        // ORDER: after the view was loaded. A merge notes what it drops before it installs.
        if self.watermarks.dropped() > range.since {
            return Ok(true);
        }

        for memtable in view.sealed.iter().filter(|memtable| memtable.last_seq() > range.since) {
            if range.changed_in_memtable(memtable)? {
                return Ok(true);
            }
        }

        let (lower, upper) = range.bounds();
        for table in view.tables.tables() {
            let props = &table.meta().props;
            if props.seq_max <= range.since
                || props.largest.as_ref() < lower
                || upper <= props.smallest.as_ref()
            {
                continue;
            }

            let is_deleted = props.range_deletes > 0
                && table.range_set_from(ReadTier::Disk)?.overlaps_since(lower, upper, range.since);
            if is_deleted || range.has_newer_entry(table.cursor(CursorOptions::default()), false)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl RangeCondition {
    /// The inclusive lower and the exclusive upper bound. No family has the highest id.
    fn bounds(&self) -> (KeyRef<'_>, KeyRef<'_>) {
        let next_family = KeyRef::new(CfId(self.cf.0.saturating_add(1)), &[]);
        let upper = self.end.as_ref().map_or(next_family, |end| KeyRef::new(self.cf, end));
        (KeyRef::new(self.cf, &self.start), upper)
    }

    fn is_touched_by(&self, op: &Op<'_>) -> bool {
        let (lower, upper) = self.bounds();
        match op.kind {
            Kind::RangeDelete => op.key.max(lower) < KeyRef::new(op.key.cf, op.value).min(upper),
            _ => lower <= op.key && op.key < upper,
        }
    }

    fn changed_in_memtable<I: MemIndex>(&self, memtable: &Memtable<I>) -> Result<bool> {
        let (lower, upper) = self.bounds();
        Ok(memtable.with_ranges(|set| set.overlaps_since(lower, upper, self.since))
            || self.has_newer_entry(memtable.index().cursor(), memtable.is_plain())?)
    }

    /// Does the source of `cursor` hold an entry in the range with a seq above `since`? In a source without
    /// versions (`is_plain`), a key's first entry is its newest.
    fn has_newer_entry(&self, mut cursor: impl Cursor, is_plain: bool) -> Result<bool> {
        let (lower, upper) = self.bounds();
        cursor.seek(lower)?;
        while cursor.valid() && cursor.key() < upper {
            while let Some(entry) = cursor.entry() {
                if entry.seq > self.since {
                    return Ok(true);
                }
                if is_plain {
                    break;
                }
                let version = entry.version;
                cursor.next_entry()?;
                cursor.skip_entries(version, Seq::ZERO);
            }
            cursor.next_key()?;
        }
        Ok(false)
    }
}
