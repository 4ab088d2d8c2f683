//! Value-log segment accounting: live bytes, syncs and manifest edits.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::manifest::Edit;

use super::SegmentId;
use crate::engine::state::Retired;
use crate::engine::{Engine, Install, Separated};
use crate::error::Result;
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::read::view::View;
use crate::sync::Arc;
use crate::vfs::Vfs;
use crate::vlog::{SegmentInfo, ValueLog};

/// The bytes of each segment that `view` references.
pub(super) fn live_bytes<V: Vfs, I: MemIndex>(view: &View<V, I>) -> BTreeMap<SegmentId, u64> {
    let mut live = BTreeMap::new();
    for table in view.tables.tables() {
        for l in &table.meta().props.live {
            *live.entry((l.bucket, l.segment)).or_default() += l.bytes;
        }
    }
    for memtable in view.memtables() {
        for (id, bytes) in memtable.live() {
            *live.entry(id).or_default() += bytes;
        }
    }
    live
}

/// A guard that a flush or merge holds from its first value-log append until its tables are in the view.
/// Until then its values would look like garbage, so automatic GC considers only the segments that were
/// sealed before.
pub(crate) struct Uninstalled<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    sealed: Arc<Vec<SegmentId>>,
    _in_flight: Separated<'e, V, I>,
}

impl<'e, V: Vfs, I: MemIndex> Uninstalled<'e, V, I> {
    pub(crate) fn new(engine: &'e Engine<V, I>) -> Self {
        let sealed =
            Arc::new(Vec::from_iter(engine.vlog.segments().iter().filter(|s| !s.head).map(SegmentInfo::id)));
        engine.gc.add_limit(sealed.clone());
        Self { engine, sealed, _in_flight: engine.register_in_flight() }
    }
}

impl<V: Vfs, I: MemIndex> Drop for Uninstalled<'_, V, I> {
    fn drop(&mut self) {
        if !crate::sync::is_unwinding() {
            self.engine.gc.remove_limit(&self.sealed);
        }
    }
}

/// The value log's segments, as the manifest must record them.
pub(crate) struct Segments<'e, V: Vfs, I: MemIndex> {
    vlog: &'e ValueLog<V>,
    retired: &'e Retired<V, I>,
}

impl<'e, V: Vfs, I: MemIndex> Segments<'e, V, I> {
    pub(crate) const fn new(vlog: &'e ValueLog<V>, retired: &'e Retired<V, I>) -> Self {
        Self { vlog, retired }
    }

    /// Segments that are not retired. May include one that GC retires during the call, but none retired
    /// earlier.
    pub(crate) fn list(&self) -> Vec<SegmentInfo> {
        // Read the retired list first: a segment is removed from the value log before it is removed from that
        // list.
        let gone = self.retired.segments();
        let mut segments = self.vlog.segments();
        segments.retain(|s| !gone.contains(&s.id()));
        segments
    }

    /// Syncs the value log. Returns the segments whose directory entries and earlier appends are now durable.
    pub(crate) fn sync(&self) -> Result<Vec<SegmentInfo>> {
        let mut segments = self.vlog.segments();
        if !planted::is(Bug::TableBeforeValues) {
            self.vlog.sync()?;
        }
        let after = self.vlog.segments();
        for s in &mut segments {
            // A segment sealed in the meantime may have bytes that the sync did not cover.
            let now = after.iter().find(|now| (now.bucket, now.segment) == (s.bucket, s.segment));
            s.settled = now.is_some_and(|now| now.settled);
            s.size = now.map_or(s.size, |now| now.size);
        }
        Ok(segments)
    }

    /// Filters out segments that GC has since removed from the manifest. Holding `_install` prevents further
    /// removals.
    pub(crate) fn without_removed(
        &self,
        _install: &Install<V>,
        segments: &[SegmentInfo],
    ) -> Vec<SegmentInfo> {
        let existing: Vec<SegmentId> = self.list().iter().map(SegmentInfo::id).collect();
        let stays = |s: &&SegmentInfo| existing.binary_search(&s.id()).is_ok();
        segments.iter().filter(stays).copied().collect()
    }

    /// Adds the edits that bring the manifest up to date with the `durable` segments.
    pub(crate) fn push_edits(&self, install: &Install<V>, durable: &[SegmentInfo], edits: &mut Vec<Edit>) {
        let state = install.manifest.state();
        for s in self.without_removed(install, durable) {
            let bucket = s.bucket;
            let segment = s.segment;
            let known = state.vlog_segments.get(&(bucket, segment));
            // Collected before a crash. An open that truncates a torn tail skips cleanup; the next open
            // deletes it.
            if known.is_none() && state.vlog_heads.get(&bucket).is_some_and(|head| segment <= *head) {
                continue;
            }
            if s.settled && known.is_none_or(|k| !k.sealed) {
                edits.push(Edit::VlogSegment { bucket, segment, sealed: true, size: s.size });
            } else if known.is_none() {
                // The durable length is unknown while appends continue.
                edits.push(Edit::VlogSegment { bucket, segment, sealed: false, size: 0 });
            }
            if s.head && state.vlog_heads.get(&bucket).is_none_or(|head| *head < segment) {
                edits.push(Edit::VlogHead { bucket, segment });
            }
        }
    }
}
