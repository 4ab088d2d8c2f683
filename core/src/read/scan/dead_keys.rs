//! How a scan skips deleted and expired keys, and records long runs of them for later scans.

use nokv_formats::{EntryRef, KeyBuf, Kind, Version};

use super::Scan;
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::dead_spans::DeadSpan;
use crate::read::merge::Direction;
use crate::read::resolve::Bounds;
use crate::vfs::Vfs;

/// Sampling interval for attributing skipped keys to their sources.
const COUNTED_ONE_IN: u64 = 64;
/// Deleted keys in a row that a scan steps over one by one. Then it asks the memtable where they end.
const TOMBSTONES_BEFORE_SEEK: u64 = 8;
/// Number of dead keys skipped in older sources between [`DeadSpan`] lookups.
const DEAD_KEYS_PER_LOOKUP: u64 = 8;
/// Minimum run of dead keys that is recorded as a span.
const DEAD_KEYS_TO_RECORD: u64 = 3 * DEAD_KEYS_PER_LOOKUP;

/// The keys that one move has stepped over.
#[derive(Default)]
struct DeadRun {
    keys: u64,
    /// The number of those keys that a source other than the active memtable holds.
    older_keys: u64,
    /// The first and the last key at which the scan looked for a [`DeadSpan`].
    ends: Option<(KeyBuf, KeyBuf)>,
}

impl<V: Vfs, I: MemIndex> Scan<V, I> {
    /// Moves from a dead key to the next visible one. Not inlined, to keep the path of visible keys short.
    #[inline(never)]
    pub(super) fn skip_dead_keys(&mut self, direction: Direction) -> Result<()> {
        let mut run = DeadRun::default();
        let found = self.skip_dead_run(direction, &mut run);
        // Also after an error: the next non-blocking scan gets further.
        self.record(run);
        found
    }

    /// Steps over the merge's key, which is dead, and over the dead ones that follow.
    fn skip_dead_run(&mut self, direction: Direction, run: &mut DeadRun) -> Result<()> {
        loop {
            self.skip();
            run.keys += 1;
            if let Some(end) = self.end_of_dead_span(direction, run) {
                self.merge.skip_older_to(end.as_ref())?;
            } else if run.keys > TOMBSTONES_BEFORE_SEEK && self.is_deleted_in_memtable() {
                let limit = match direction {
                    Direction::Forward => self.range.upper.as_ref().map(KeyBuf::as_ref),
                    Direction::Backward => Some(self.range.lower.as_ref()),
                };
                self.merge.step_living(direction, self.bounds.seq, limit)?;
            } else {
                self.merge.step(direction)?;
            }
            if self.stops_at_key(direction)? {
                return Ok(());
            }
        }
    }

    /// Adds the merge's key to `run`. At every [`DEAD_KEYS_PER_LOOKUP`]th key of the older sources, looks for
    /// a span around the key, and returns its far end if that lies ahead.
    fn end_of_dead_span(&self, direction: Direction, run: &mut DeadRun) -> Option<KeyBuf> {
        // Source 0 is the active memtable. Spans cover only the older sources.
        let oldest = self.merge.holder(self.merge.width() - 1);
        if oldest == 0 {
            return None;
        }
        run.older_keys += 1;
        if !run.older_keys.is_multiple_of(DEAD_KEYS_PER_LOOKUP) {
            return None;
        }

        let key = self.merge.key();
        let (_, last) = run.ends.get_or_insert_with(|| (key.to_buf(), KeyBuf::default()));
        last.set(key);

        let spans = self.view().active.dead_spans().lock();
        let span = spans.around(key, self.view().id, self.bounds.seq, self.now_ms)?;
        let end = if direction == Direction::Forward { &span.high } else { &span.low };
        (end.as_ref() != key).then(|| end.clone())
    }

    /// Lets later scans skip `run`, if it is long and this scan sees all entries of the older sources.
    fn record(&self, run: DeadRun) {
        let Bounds { version, seq } = self.bounds;
        let active = &self.view().active;
        if run.older_keys >= DEAD_KEYS_TO_RECORD
            && version == Version::MAX
            && seq.0 >= active.first_seq().0.saturating_sub(1)
            && let Some((first, last)) = run.ends
        {
            let (low, high) = if first <= last { (first, last) } else { (last, first) };
            let span = DeadSpan { low, high, view_id: self.view().id, seq, now_ms: self.now_ms };
            active.dead_spans().lock().add(span);
        }
    }

    /// Counts the current key as skipped.
    #[inline]
    fn skip(&mut self) {
        self.skipped += 1;
        if self.skipped.is_multiple_of(COUNTED_ONE_IN) {
            self.count_skipped();
        }
    }

    /// Attributes skips to their sources, so that heavily skipped ones are flushed or compacted early.
    #[cold]
    fn count_skipped(&self) {
        self.covers.add_skipped(self.merge.key(), COUNTED_ONE_IN);
        for i in 0..self.merge.width() {
            let n = self.merge.holder(i);
            if let Some(table) = self.merge.sources.table(n) {
                table.add_skipped(COUNTED_ONE_IN);
            } else if let Some(memtable) = self.view().memtables().nth(n) {
                memtable.add_skipped(COUNTED_ONE_IN);
            }
        }
    }

    /// Whether the current key exists only in one unversioned memtable, as a tombstone.
    #[inline]
    pub(super) fn is_deleted_in_memtable(&self) -> bool {
        let n = self.merge.holder(0);
        let is_visible_delete =
            |entry: EntryRef<'_>| entry.kind == Kind::Delete && entry.seq <= self.bounds.seq;
        self.merge.width() == 1
            && self.is_plain(n)
            && self.merge.sources.row(n).is_some_and(|row| is_visible_delete(row.entry))
    }
}
