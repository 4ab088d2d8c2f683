//! Keeps the counters of a region's Redis keys at its leader, for `DBSIZE`, `INFO` and `maxmemory`.
//!
//! ```text
//! absent     writes cost nothing extra; the first `CountKeys` ends this, so it lasts in a cluster without Redis
//! partial    the row holds the changes since some entry; a background scan reads the row and the keys in one snapshot
//! complete   the leader has added their difference
//! ```
//! 1. While the row is valid, each Raft entry that changes a Redis key also stores or deletes the row. So a
//!    crash, a new leader and a snapshot need no scan.
//! 2. The row is valid for one version of the region. After a split or merge, that region is counted again.
//! 3. GC subtracts the expired keys that it removes because no gateway has deleted them.
//! 4. A command reads the versions that it replaces before it writes anything, so that it can still be
//!    parked.
//! 5. A row that an earlier release has written last has other sizes. It becomes partial, and the scan corrects it.

use std::task::Poll;

use nokv_db::Result;
use nokv_db::core::formats::{Kind, Version};
use nokv_percolator::{Lock, Reader, blocks_read};
use nokv_proto::spaces::{self, Selection};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{CountKeys, KeyTotals, Value};
use nokv_proto::{Bytes, Message};

use super::tally::{Replaced, Tally, replaced};
use crate::counters::{CounterRow, Recounted, encode_totals};
use crate::flush_locks::{FlushLocks, last_flush};
use crate::group::background::{BackgroundScan, Slot};
use crate::group::writes::evaluate::push_op;
use crate::group::{Group, StoreContext};
use crate::refusal::{lock_of, refused};
use crate::region::{mark, upper};
use crate::rows;
use crate::tombstones::Tombstones;

/// A leader's progress toward complete counters. The counters themselves are in its overlay.
#[derive(Default)]
pub(in crate::group) struct Counting {
    is_loaded: bool,
    /// Whether absent counters are to be started.
    is_wanted: bool,
    scan: Option<Slot<Option<Box<Recounted>>>>,
}

impl Group {
    /// Loads the counters and tombstones, unless this leader has them. It must be serving, so they are all
    /// applied.
    pub(in crate::group) fn load_spaces(&mut self, ctx: &StoreContext<'_>) -> Result<()> {
        if self.leader.counting.is_loaded {
            return Ok(());
        }
        let region = self.region();
        // Only a region that can hold Redis keys has counters.
        if !Selection::ALL_KEYS.ranges(&region.start, &region.end).is_empty() {
            let row = ctx.data.counters(region.id)?.map(|row| CounterRow::decode(&row)).transpose()?;
            self.leader.overlay.tally =
                row.filter(|row| row.region_version == region.version).map(Tally::new);
            self.leader.counting.is_wanted = ctx.data.counters(rows::COUNTERS_WANTED)?.is_some();
        }

        self.leader.overlay.tombstones.clone_from(&self.applied.state().tombstones);
        self.leader.overlay.flush_locks = FlushLocks::of(self.applied.state()).0.to_vec();
        // Writes must commit above the flushes.
        self.timestamps.on_read(last_flush(self.applied.state(), u32::MAX));
        self.leader.counting.is_loaded = true;
        Ok(())
    }

    /// Whether [`Group::load_spaces`] has run. A dropped proposal resets this.
    pub(in crate::group) const fn has_loaded_spaces(&self) -> bool {
        self.leader.counting.is_loaded
    }

    /// Returns the counters if they are complete, and starts them if they are absent.
    pub(super) fn complete_counters(&mut self) -> Option<&Tally> {
        if !self.leader.overlay.tally.as_ref().is_some_and(|tally| tally.row.has_compact_sizes) {
            let absent = CounterRow { region_version: self.region().version, ..CounterRow::default() };
            let partial_since = self.next_index();
            let tally = self.leader.overlay.tally.get_or_insert_with(|| Tally::new(absent));
            tally.row.partial_since = partial_since;
            tally.row.has_compact_sizes = true;
            tally.is_dirty = true;
            self.leader.counting.is_wanted = true;
            self.push_counters(Kind::Put, rows::COUNTERS_WANTED, &[]);
        }
        // A `partial_since` of 0 marks complete counters.
        self.leader.overlay.tally.as_deref().filter(|tally| tally.row.partial_since == 0 && !tally.is_broken)
    }

    fn push_counters(&mut self, kind: Kind, region: u64, row: &[u8]) {
        self.proposals.begin();
        push_op(
            self.proposals.ops(),
            kind,
            (rows::FAMILY, &rows::counters_key(region)),
            Version::MAX,
            0,
            row,
        );
    }

    /// Adds the row to the pending entry, if it has changed.
    pub(in crate::group) fn store_counters(&mut self) {
        let Some(tally) = &mut self.leader.overlay.tally else { return };
        if tally.is_broken {
            tracing::warn!(
                region = self.region().id,
                "a version was written out of order: counting the keys again"
            );
            self.discard_counters();
        } else if std::mem::take(&mut tally.is_dirty) {
            let row = tally.row.to_message().encode_to_vec();
            self.push_counters(Kind::Put, self.region().id, &row);
        }
    }

    /// Deletes the row in the pending entry, so that the keys are counted again.
    fn discard_counters(&mut self) {
        if self.leader.overlay.tally.take().is_some() {
            self.leader.counting.scan = None;
            self.push_counters(Kind::Delete, self.region().id, &[]);
        }
    }

    /// Records in the counters the versions that the next command may replace: the `known` ones, and those of
    /// `keys`.
    pub(in crate::group) fn prepare_counters<'k>(
        &mut self,
        mut known: Vec<Replaced>,
        keys: impl Iterator<Item = &'k Bytes>,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        let overlay = &self.leader.overlay;
        if overlay.tally.is_none() {
            return Ok(());
        }

        for key in keys.filter(|key| spaces::key_of(key).is_some()) {
            // Only the head of the value is read. The length of the rest still counts.
            let (old, unread) = overlay.value_head(key, &*ctx.data.applied())?.unzip();
            if let Some((key, version, mut share)) = replaced(key, old.as_ref()) {
                if share.keys > 0 {
                    share.bytes += unread.unwrap_or(0) as i64;
                }
                known.push((key, version, share));
            }
        }

        known.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        known.dedup_by(|a, b| a.0 == b.0);
        if let Some(tally) = &mut self.leader.overlay.tally {
            tally.replaced = known;
        }
        Ok(())
    }

    /// Accounts for GC's delete of `key` up to `version` in the pending entry, unless the key has been
    /// written since. This may wait for the disk, but GC's scan has just read the row.
    pub(in crate::group) fn subtract_expired(
        &mut self,
        key: &[u8],
        version: u64,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        self.prepare_counters(Vec::new(), [Bytes::copy_from_slice(key)].iter(), ctx)?;
        let index = self.next_index();
        let overlay = &mut self.leader.overlay;
        let old = overlay.tally.as_ref().and_then(|tally| tally.replaced.first());
        if old.is_some_and(|(_, newest, share)| *newest == version && share.keys > 0) {
            // Until the entry is applied, commands must not find the value and subtract it again.
            overlay.set_newest(key, index, Value { version, deleted: true, ..Value::default() });
        }
        Ok(())
    }

    /// Whether this leader has yet to load or complete its counters.
    pub(in crate::group) fn needs_count(&self) -> bool {
        let counting = &self.leader.counting;
        let tally = self.leader.overlay.tally.as_ref();
        let is_unfinished = |row: &CounterRow| row.partial_since != 0 || !row.has_compact_sizes;
        self.serves()
            && (!counting.is_loaded || tally.map_or(counting.is_wanted, |tally| is_unfinished(&tally.row)))
    }

    /// Takes the results of the scans that count keys and find flushed rows, and returns the next scan. Call
    /// it at each tick.
    pub(crate) fn next_space_scan(
        &mut self,
        may_start: bool,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<BackgroundScan>> {
        self.check_leadership();
        if !self.serves() || self.is_frozen() {
            return Ok(None);
        }

        self.load_spaces(ctx)?;
        self.finish_recount()?;

        if self.needs_count() && self.leader.counting.scan.is_none() {
            self.complete_counters();
            let since = self.leader.overlay.tally.as_ref().map_or(0, |tally| tally.row.partial_since);
            // The scan's snapshot must contain the partial row, so wait until that is applied.
            if may_start && since <= self.applied.index() {
                let (ours, theirs) = Slot::pair();
                self.leader.counting.scan = Some(ours);
                return Ok(Some(BackgroundScan::Recount(self.peer(), theirs)));
            }
        }

        self.advance_purge(may_start)
    }

    /// Whether a scan of [`Group::next_space_scan`] is running.
    pub(crate) fn has_space_scan(&self) -> bool {
        self.leader.counting.scan.as_ref().is_some_and(Slot::is_shared) || self.has_purge_scan()
    }

    /// Frees what the counters remember of commits long before the timestamp `now`.
    pub(crate) fn trim_counters(&mut self, now: u64) {
        if let Some(tally) = &mut self.leader.overlay.tally {
            tally.forget_old(now);
        }
    }

    /// Completes the counters if the background scan has ended. Discards them if its result is unusable.
    fn finish_recount(&mut self) -> Result<()> {
        let Some(Poll::Ready(found)) = self.leader.counting.scan.as_mut().map(Slot::poll) else {
            return Ok(());
        };
        self.leader.counting.scan = None;
        let overlay = &mut self.leader.overlay;
        match (found.transpose()?.flatten(), &mut overlay.tally) {
            (Some(found), Some(tally)) if found.stored.partial_since == tally.row.partial_since => {
                // The scan read the keys and the partial row in one snapshot. Their difference is what the
                // row has never counted.
                for (space, totals) in tally.row.totals.iter_mut().enumerate() {
                    *totals -= found.stored.totals[space];
                    *totals += found.totals[space];
                }
                tally.include(found.newest.max(Tombstones(&overlay.tombstones).last_commit()));
                tally.row.partial_since = 0;
                tally.is_dirty = true;
                self.store_counters();
            }
            _ => self.discard_counters(),
        }
        Ok(())
    }

    /// Handles `CountKeys`. It counts as a read at `count.at`, so locks can block it.
    pub(in crate::group) fn count_keys(
        &mut self,
        count: &CountKeys,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        let tombstones = self.state().tombstones.len() as u32;
        let Some(tally) = self.complete_counters() else {
            return Ok(Answer::KeyTotals(KeyTotals::default()));
        };

        let exact = tally.totals_at(count.at);
        let newest = tally.row.newest;
        let totals = encode_totals(&exact.unwrap_or(tally.row.totals));
        let is_snapshot = exact.is_some() && count.at >= self.state().readable_from;
        self.timestamps.on_read(count.at);
        let answer = KeyTotals { totals, is_snapshot, tombstones, mark: None };

        // Only a region without any lock gets a mark, because a lock may still commit at or below the read
        // timestamp.
        if self.refuse_if_selection_locked(Selection::ALL_KEYS, |_| true, ctx)?.is_none() {
            self.proposals.discard_if_empty();
            let is_final = is_snapshot && newest.max(last_flush(self.state(), u32::MAX)) <= count.at;
            let mark = match self.quiet_index() {
                Some(index) if is_final => {
                    mark(self.region(), self.raft.members(), self.peer(), self.raft.term(), index)
                }
                _ => None,
            };
            return Ok(Answer::KeyTotals(KeyTotals { mark, ..answer }));
        }

        let reader = Reader { at: Some(count.at), pushed: &count.pushed };
        let locked = self.refuse_if_selection_locked(
            Selection::keys(count.spaces),
            |lock| blocks_read(lock, &reader),
            ctx,
        )?;
        Ok(locked.unwrap_or(Answer::KeyTotals(answer)))
    }

    /// Like [`Group::refuse_if_locked`], but also for the lock of a flush.
    pub(super) fn refuse_if_selection_locked(
        &self,
        rows: Selection,
        blocks: impl Fn(&Lock) -> bool,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<Answer>> {
        for (start, end) in rows.ranges(&self.region().start, &self.region().end) {
            let mut flushes = FlushLocks::of(self.state()).overlapping(&start, &end);
            if let Some((key, lock)) = flushes.find(|(_, lock)| blocks(lock)) {
                return Ok(Some(refused(Why::Locked(lock_of(&key, &lock)))));
            }
        }
        self.refuse_if_locked(|key| rows.contains(key), blocks, ctx)
    }

    /// Returns the refusal for the first lock of a selected row that `blocks`, in the newest proposed state.
    pub(super) fn refuse_if_locked(
        &self,
        is_selected: impl Fn(&[u8]) -> bool,
        blocks: impl Fn(&Lock) -> bool,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<Answer>> {
        let overlay = &self.leader.overlay;
        let first_of = |keys: &mut dyn Iterator<Item = &Bytes>| -> Result<Option<Answer>> {
            for key in keys.filter(|key| is_selected(key)) {
                let lock = overlay.lock(key).map_or_else(|| ctx.data.lock(key), |lock| Ok(lock.clone()))?;
                if let Some(lock) = lock.filter(&blocks) {
                    return Ok(Some(refused(Why::Locked(lock_of(key, &lock)))));
                }
            }
            Ok(None)
        };

        if let Some(locked) = overlay.cache.locked() {
            return first_of(&mut locked.iter());
        }

        let mut refusal = first_of(&mut overlay.locks().map(|(key, _)| key))?;
        let mut next = Some(self.region().start.to_vec());
        while let (None, Some(start)) = (&refusal, &next) {
            let page = ctx.data.locks(start, upper(self.region()))?;
            refusal = first_of(&mut page.found.iter().map(|lock| &lock.key))?;
            next = page.next;
        }
        Ok(refusal)
    }
}
