//! Removes the rows that [range tombstones](crate::tombstones) hide, once the safe point has passed those.
//!
//! ```text
//! scan           on another thread, page by page: finds runs of rows that have only hidden versions
//! Raft entries   delete each run with one range delete of the engine, and the hidden versions of the other rows
//! admin entry    removes the tombstones
//! ```
//! 1. A range delete removes all versions. So the leader collects the keys that are in its overlay when a
//!    scan starts, or are written later, and leaves them out of the runs.
//! 2. The tombstones go last. After a crash, a dropped proposal or a change of the leader or the range, they
//!    are still there, and the purge starts over.

use std::collections::BTreeSet;
use std::task::Poll;

use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::{KeyRef, Kind};
use nokv_db::{CfId, Db, IterOptions, MemIndex, Result, Version, Vfs};
use nokv_proto::spaces::Selection;
use nokv_proto::v1::{SetTombstones, SpaceTombstone};

use crate::group::background::{BackgroundScan, Slot};
use crate::group::writes::evaluate::push_op;
use crate::group::{GC_PAGE_DELETES, Group};
use crate::limits::{ENTRY_BYTES, SCAN_STEPS_MAX};
use crate::tombstones::Tombstones;

/// The minimum length of a run that gets a range delete. A shorter run is deleted key by key, because range
/// deletes slow down reads.
const RUN_ROWS_MIN: usize = 32;

type KeyRange = (Vec<u8>, Vec<u8>);

/// A leader's progress in purging the rows that range tombstones hide.
pub(in crate::group) struct Purge {
    tombstones: Vec<SpaceTombstone>,
    /// The ranges that remain, the current one last.
    ranges: Vec<KeyRange>,
    scan: Option<Slot<PurgePage>>,
}

/// The scan for one page.
#[derive(Debug)]
pub(crate) struct PurgeScan {
    tombstones: Vec<SpaceTombstone>,
    range: KeyRange,
}

#[derive(Debug, Default)]
pub(crate) struct PurgePage {
    runs: Vec<KeyRange>,
    /// The rows outside the runs that have hidden versions.
    keys: Vec<Vec<u8>>,
    /// The approximate size of the hidden rows.
    bytes: u64,
    next: Option<Vec<u8>>,
}

/// Returns the lowest possible key above `key`. `key` must be the key of a Redis row.
fn successor(key: &[u8]) -> Vec<u8> {
    match key.iter().rposition(|byte| *byte != u8::MAX) {
        Some(at) if key.len() >= KEY_BYTES_MAX => [&key[..at], &[key[at] + 1]].concat(),
        _ => [key, &[0]].concat(),
    }
}

impl PurgePage {
    /// Ends the run whose first keys are `run` before the key `end`.
    fn end_run(&mut self, run: &mut Vec<Vec<u8>>, end: &[u8]) {
        if run.len() == RUN_ROWS_MIN {
            self.runs.push((run.swap_remove(0), end.to_vec()));
            run.clear();
        }
        self.keys.append(run);
    }
}

impl PurgeScan {
    pub(in crate::group) fn run<V: Vfs, I: MemIndex>(self, db: &Db<V, I>) -> Result<PurgePage> {
        let (lower, upper) = self.range;
        let range = IterOptions {
            lower: Some(lower),
            upper: Some(upper.clone()),
            no_cache: true,
            ..Default::default()
        };
        let mut iter = db.iter_at_version(None, range, Version::MAX)?;
        let mut page = PurgePage::default();
        let mut run = Vec::new();
        let mut steps = 0;
        iter.rewind()?;

        while let (Some(key), Some(newest)) = (iter.key(), iter.version())
            && steps < SCAN_STEPS_MAX
            && page.keys.len() + page.runs.len() < GC_PAGE_DELETES
        {
            // A row whose newest version is hidden extends the run. Any other row ends it, but may have older
            // hidden versions.
            let hidden = Tombstones(&self.tombstones).hidden_up_to(key).map(Version);
            if Some(newest) <= hidden {
                page.bytes += key.len() as u64 + iter.value_len()?;
                if run.len() < RUN_ROWS_MIN {
                    run.push(key.to_vec());
                }
            } else {
                page.end_run(&mut run, key);
                if let Some(hidden) = hidden
                    && db.engine().get_unread(KeyRef::new(CfId::DEFAULT, key), hidden)?.is_some()
                {
                    page.bytes += key.len() as u64 + iter.value_len()?;
                    page.keys.push(key.to_vec());
                }
            }

            // Long keys count as several steps, which bounds the page's memory.
            steps += 1 + key.len() / 64;
            iter.next_entry()?;
        }

        page.end_run(&mut run, iter.key().unwrap_or(&upper));
        Ok(PurgePage { next: iter.key().map(<[u8]>::to_vec), ..page })
    }
}

impl Group {
    fn due_tombstones(&self) -> impl Iterator<Item = &SpaceTombstone> {
        self.state().tombstones.iter().filter(|tombstone| tombstone.commit <= self.state().readable_from)
    }

    pub(in crate::group) fn needs_purge(&self) -> bool {
        self.serves() && self.due_tombstones().next().is_some()
    }

    pub(super) fn has_purge_scan(&self) -> bool {
        self.leader.purge.as_ref().and_then(|purge| purge.scan.as_ref()).is_some_and(Slot::is_shared)
    }

    fn begin_purge(&self) -> Purge {
        let tombstones = Vec::from_iter(self.due_tombstones().cloned());
        let region = self.region();
        let spaces = tombstones.iter().fold(0, |spaces, tombstone| spaces | tombstone.spaces);
        let mut ranges = Selection::rows(spaces).ranges(&region.start, &region.end);
        ranges.reverse();
        Purge { tombstones, ranges, scan: None }
    }

    /// Deletes the rows of a page that has arrived, and returns the scan for the next one.
    pub(super) fn advance_purge(&mut self, may_start: bool) -> Result<Option<BackgroundScan>> {
        if !self.needs_purge() || self.has_purge_scan() {
            return Ok(None);
        }

        let mut purge = self.leader.purge.take().unwrap_or_else(|| self.begin_purge());
        let scanned = (purge.scan.take().as_mut().map(Slot::poll), self.leader.overlay.written.take());
        if let (Some(Poll::Ready(Some(page))), Some(written)) = scanned {
            let mut page = page?;
            self.gc.deleted_bytes += page.bytes;
            if let Some((start, _)) = purge.ranges.last() {
                self.gc.sampler.count(start, page.bytes);
            }
            let rest = page.next.take().zip(purge.ranges.pop().map(|(_, end)| end));
            purge.ranges.extend(rest);
            if !self.delete_page(page, &written, Tombstones(&purge.tombstones)) {
                return Ok(None);
            }
        }

        let Some(range) = purge.ranges.last().cloned() else {
            let mut tombstones = self.state().tombstones.clone();
            tombstones.retain(|tombstone| !purge.tombstones.contains(tombstone));
            self.propose_tombstones(SetTombstones { tombstones, counters: None, flushes: None });
            return Ok(None);
        };

        let scan = (may_start && !self.is_overloaded()).then(|| {
            let overlay = &mut self.leader.overlay;
            let (ours, theirs) = Slot::pair();
            overlay.written = Some(overlay.keys(&range.0, &range.1).map(|key| key.to_vec()).collect());
            purge.scan = Some(ours);
            BackgroundScan::Purge(PurgeScan { tombstones: purge.tombstones.clone(), range }, theirs)
        });
        self.leader.purge = Some(purge);
        Ok(scan)
    }

    /// Proposes the deletes of one page. Returns false if a proposal was dropped.
    fn delete_page(
        &mut self,
        page: PurgePage,
        written: &BTreeSet<Vec<u8>>,
        tombstones: Tombstones<'_>,
    ) -> bool {
        // A range delete would also remove the versions written since the scan began, so the runs are split
        // around those keys.
        let mut keys = page.keys;
        let mut runs = Vec::new();
        for (mut start, end) in page.runs {
            for key in written.range(start.clone()..end.clone()) {
                runs.push((std::mem::replace(&mut start, successor(key)), key.clone()));
                keys.push(key.clone());
            }
            runs.push((start, end));
        }

        let runs = runs.iter().filter(|(start, end)| start < end);
        let ranges = runs.map(|(start, end)| (Kind::RangeDelete, start, Version::MAX, &end[..]));
        let versions = keys
            .iter()
            .filter_map(|key| Some((Kind::Delete, key, Version(tombstones.hidden_up_to(key)?), &[][..])));
        ranges.chain(versions).all(|(kind, key, version, end)| {
            self.proposals.begin();
            push_op(self.proposals.ops(), kind, (CfId::DEFAULT, key), version, 0, end);
            if self.proposals.pending_bytes() >= ENTRY_BYTES {
                self.propose_change();
            }
            self.has_loaded_spaces()
        })
    }
}
