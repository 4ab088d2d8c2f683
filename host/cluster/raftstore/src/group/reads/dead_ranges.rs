//! Lets a leader's range scans start behind the deleted keys at their beginning. A queue is scanned from its
//! start again and again, and would otherwise step over every tombstone of the GC lifetime.
//!
//! 1. A range is remembered for a key at which scans start repeatedly, their *origin*. Background probes
//!    extend it.
//! 2. Every proposed lock or live version cuts the range, and the part that a running probe may add. A probe
//!    starts cut by the overlay, and reads the engine later, so no write escapes both.
//! 3. Only a scan at a timestamp at or above all the range's tombstones skips it. Later writes commit above
//!    that timestamp. A scan without a timestamp could see them, and skips nothing.

use std::collections::VecDeque;
use std::task::Poll;

use nokv_db::Result;
use nokv_proto::Bytes;
use nokv_proto::v1::{Scan, SpaceTombstone};

use crate::group::Group;
use crate::group::background::{BackgroundScan, Slot};
use crate::group::coprocessor::Applied;
use crate::tombstones::Tombstones;

/// The number of ranges per region. Every write is compared with each.
const RANGES_MAX: usize = 8;
/// A scan's origin counts as repeated if it is among this many recent ones.
const ORIGINS_MAX: usize = 16;
/// Scans with longer bounds are not remembered.
const KEY_BYTES_MAX: usize = 1024;
/// The maximum number of tombstones that one probe reads.
const PROBE_KEYS_MAX: usize = 100_000;
/// After a probe that found fewer tombstones than this, the next one waits for `PAUSE_TICKS`.
const PROBE_KEYS_MIN: usize = 16;
const PAUSE_TICKS: u32 = 20;
/// A range is forgotten after this many ticks without a scan.
const IDLE_TICKS: u32 = 1200;
/// A sentinel for the end of the key space. Keys from here on are never skipped.
const LAST_KEY: &[u8] = &[0xff];

/// A scan for the tombstones at one end of a key range.
#[derive(Debug)]
pub(crate) struct Probe {
    start: Bytes,
    end: Bytes,
    reverse: bool,
}

/// The result of a probe.
#[derive(Debug)]
pub(crate) struct DeadKeys {
    /// The far bound of the run of tombstones, in scan direction.
    edge: Bytes,
    /// The highest version among the tombstones.
    newest: u64,
    count: usize,
}

/// Returns the smallest key that is greater than `key`.
fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl Probe {
    /// Scans for the run of tombstones. Returns `None` if the first key is alive, or if there is a lock among
    /// the tombstones.
    pub(in crate::group) fn run(
        self,
        rows: &dyn Applied,
        tombstones: &[SpaceTombstone],
    ) -> Result<Option<DeadKeys>> {
        let mut last = None;
        let mut newest = 0;
        let mut count = 0;
        rows.values((&self.start, &self.end), self.reverse, &mut |key, value| {
            let value = Tombstones(tombstones).apply(&key, value, 0);
            if value.deleted {
                last = Some(key);
                newest = value.version.max(newest);
                count += 1;
            }
            value.deleted && count < PROBE_KEYS_MAX
        })?;
        let Some(last) = last else { return Ok(None) };
        let edge = if self.reverse { last } else { behind(&last) };
        let dead = if self.reverse { (&edge[..], &self.end[..]) } else { (&self.start[..], &edge[..]) };
        Ok(rows.locked(dead, 1)?.is_empty().then_some(DeadKeys { edge, newest, count }))
    }
}

/// A run of deleted keys at the start of a repeated scan. In scan direction its bounds come in the order
/// `origin`, `edge`, `watched`. Of two bounds, the lower key is inclusive.
#[derive(Debug)]
struct DeadRange {
    reverse: bool,
    origin: Bytes,
    /// All keys between `origin` and this one are deleted and unlocked.
    edge: Bytes,
    /// How far the running probe may move `edge`.
    watched: Bytes,
    /// The newest tombstone in the range.
    newest: u64,
    probe: Option<Slot<Option<DeadKeys>>>,
    /// The far bound of the last scan, if there was one since the last probe began.
    wanted: Option<Bytes>,
    pause_ticks: u32,
    idle_ticks: u32,
}

impl DeadRange {
    /// The one of two keys that a scan reaches first.
    fn nearer(&self, a: &Bytes, b: &Bytes) -> Bytes {
        if self.reverse { a.max(b) } else { a.min(b) }.clone()
    }

    /// Shrinks the range so that it excludes `key`, which is being locked or written.
    fn cut(&mut self, key: &[u8]) {
        let (low, high) =
            if self.reverse { (&self.watched, &self.origin) } else { (&self.origin, &self.watched) };
        if **low <= *key && *key < **high {
            self.watched = if self.reverse { behind(key) } else { Bytes::copy_from_slice(key) };
            self.edge = self.nearer(&self.edge, &self.watched);
        }
    }

    /// Takes the result of the running probe, and returns the next probe if one is due and may start.
    fn tick(&mut self, may_probe: bool) -> Result<Option<Probe>> {
        self.idle_ticks += 1;
        self.pause_ticks = self.pause_ticks.saturating_sub(1);

        if let Some(slot) = &mut self.probe {
            let Poll::Ready(result) = slot.poll() else { return Ok(None) };
            let dead = result.transpose()?.flatten();
            if dead.as_ref().is_none_or(|dead| dead.count < PROBE_KEYS_MIN) {
                self.pause_ticks = PAUSE_TICKS;
            }
            if let Some(DeadKeys { edge, newest, .. }) = dead {
                self.edge = self.nearer(&edge, &self.watched);
                self.newest = newest.max(self.newest);
            }
            self.probe = None;
            self.watched = self.edge.clone();
        }

        let Some(far) = self.wanted.take_if(|_| may_probe && self.pause_ticks == 0) else { return Ok(None) };
        let (start, end) = if self.reverse { (&far, &self.edge) } else { (&self.edge, &far) };
        if start >= end {
            return Ok(None);
        }
        let probe = Probe { start: start.clone(), end: end.clone(), reverse: self.reverse };
        self.watched = far;
        Ok(Some(probe))
    }
}

/// The deleted key ranges that a leader knows.
#[derive(Debug, Default)]
pub(crate) struct DeadRanges {
    ranges: Vec<DeadRange>,
    origins: VecDeque<(Bytes, bool)>,
}

impl DeadRanges {
    /// Records that a lock or a live version of `key` is proposed.
    pub(in crate::group) fn cut(&mut self, key: &[u8]) {
        for range in &mut self.ranges {
            range.cut(key);
        }
    }

    /// Returns the range that starts at `origin`. It is created only when the origin repeats.
    fn of(&mut self, origin: &[u8], reverse: bool) -> Option<&mut DeadRange> {
        if let Some(at) =
            self.ranges.iter().position(|range| range.reverse == reverse && range.origin == origin)
        {
            return self.ranges.get_mut(at);
        }

        let origin = (Bytes::copy_from_slice(origin), reverse);
        if !self.origins.contains(&origin) {
            self.origins.truncate(ORIGINS_MAX - 1);
            self.origins.push_front(origin);
            return None;
        }

        if self.ranges.len() == RANGES_MAX {
            let is_empty = |range: &DeadRange| range.probe.is_none() && range.edge == range.origin;
            self.ranges.remove(self.ranges.iter().position(is_empty)?);
        }

        self.ranges.push(DeadRange {
            reverse,
            edge: origin.0.clone(),
            watched: origin.0.clone(),
            origin: origin.0,
            newest: 0,
            probe: None,
            wanted: None,
            pause_ticks: 0,
            idle_ticks: 0,
        });
        self.ranges.last_mut()
    }
}

impl Group {
    /// Moves the first key of a scan past the keys that are known to be deleted.
    pub(in crate::group) fn skip_dead_keys(&mut self, mut scan: Scan) -> Scan {
        let Some(region) = self.applied.state().region.as_ref() else {
            return scan;
        };
        if !self.serves() {
            return scan;
        }

        let start = (&scan.start[..]).max(&region.start[..]);
        let ends = [&scan.end[..], &region.end[..]].into_iter().filter(|end| !end.is_empty());
        let end = ends.min().unwrap_or(LAST_KEY);
        let is_open = scan.reverse && scan.end.is_empty() && region.end.is_empty();
        if scan.at == 0
            || scan.locks_of != 0
            || scan.sample_seed != 0
            || is_open
            || start >= end
            || start.len().max(end.len()) > KEY_BYTES_MAX
        {
            return scan;
        }

        let (origin, far) = if scan.reverse { (end, start) } else { (start, end) };
        let Some(range) = self.leader.overlay.cache.dead.of(origin, scan.reverse) else { return scan };
        let far = Bytes::copy_from_slice(far);
        if scan.at >= range.newest {
            *(if scan.reverse { &mut scan.end } else { &mut scan.start }) = range.nearer(&range.edge, &far);
        }
        range.wanted = Some(far);
        range.idle_ticks = 0;
        scan
    }

    /// Returns at most `count_max` probes to run. Call it at each tick.
    pub(crate) fn probe_dead_ranges(&mut self, count_max: usize) -> Result<Vec<BackgroundScan>> {
        let mut ranges = std::mem::take(&mut self.leader.overlay.cache.dead.ranges);
        ranges.retain(|range| range.idle_ticks < IDLE_TICKS);
        let mut scans = Vec::new();
        for range in &mut ranges {
            let Some(probe) = range.tick(scans.len() < count_max)? else { continue };
            for key in self.leader.overlay.keys(&probe.start, &probe.end) {
                range.cut(key);
            }
            let (ours, theirs) = Slot::pair();
            range.probe = Some(ours);
            scans.push(BackgroundScan::DeadKeys(probe, self.state().tombstones.clone(), theirs));
        }
        // The ranges take turns if not all may be probed.
        ranges.rotate_left(scans.len());
        self.leader.overlay.cache.dead.ranges = ranges;
        Ok(scans)
    }
}
