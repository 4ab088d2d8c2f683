//! The regions that are too slow for a gateway's common cleanup, each with its own queue of expired keys.
//!
//! 1. A region becomes *late* when it keeps the cleanup waiting. Scans of the expiry index then put its keys
//!    into its queue and go on, so it delays no other region.
//! 2. A queue is only a shortcut. When a region rejoins, the scans go back to the first key that they have
//!    left to it. So a queue can drop any key.
//! 3. A region rejoins once its queue is empty, and is closed or has been idle.
//!    Queues close when they are full or old, because only the common cleanup deletes large collections.
//!    A region that promptly declines such a key does not wait for that.
//! 4. If its leader has declined keys, transactions then wait for its reads for a while, however slow they
//!    are.

use std::collections::{BTreeMap, BTreeSet};

/// A region is late after this time, plus a multiple of what a read of the expiry index has just taken.
const REGION_TIMEOUT_MS: u64 = 1000;
const REGION_TIMEOUT_FACTOR: u64 = 4;
/// A region with an empty queue rejoins this long after its last answer.
const IDLE_MS: u64 = 10_000;
/// How long transactions wait for a region's reads after it has rejoined (rule 4).
const AWAITED_MS: u64 = 10_000;
/// A queue closes when it is this old (rule 3).
const AGE_MS_MAX: u64 = 60_000;
/// The queues share this much memory. A key counts with `ENTRY_BYTES` more.
const BYTES_MAX: usize = 4 << 20;
const ENTRY_BYTES: usize = 64;

/// How long the cleanup waits for one region. A slow network slows the index too, and makes no region late.
pub const fn region_timeout_ms(index_read_ms: u64) -> u64 {
    REGION_TIMEOUT_MS + REGION_TIMEOUT_FACTOR * index_read_ms
}

/// An entry of the expiry index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueKey {
    /// When the key expires.
    pub time: u64,
    /// Its key space.
    pub space: u8,
    /// Its name.
    pub name: Vec<u8>,
}

#[derive(Default)]
struct Queue {
    keys: BTreeSet<DueKey>,
    bytes: usize,
    /// For each space, the earliest time that scans have left to this queue.
    skipped_from: BTreeMap<u8, u64>,
    since_ms: u64,
    answered_ms: u64,
    /// Whether the last step took less than half the timeout.
    is_prompt: bool,
    has_overflowed: bool,
    has_declined: bool,
    has_task: bool,
}

impl Queue {
    const fn is_closed(&self) -> bool {
        self.has_overflowed || self.answered_ms > self.since_ms + AGE_MS_MAX
    }
}

/// What the task of a late region does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Delete these keys, which are all of one space.
    Delete(Vec<DueKey>),
    Wait,
    Rejoin,
}

/// The late regions of a gateway, with their queues of expired keys. See the module.
#[derive(Default)]
pub struct LateRegions {
    queues: BTreeMap<u64, Queue>,
    rewinds: Vec<(u8, u64)>,
    /// For each region, the time until which transactions wait for its reads (rule 4).
    awaited_until_ms: BTreeMap<u64, u64>,
}

impl LateRegions {
    /// Returns whether the region is late.
    pub fn contains(&self, region: u64) -> bool {
        self.queues.contains_key(&region)
    }

    /// Leaves keys to a region's queue, and makes the region late.
    pub fn defer(&mut self, region: u64, keys: impl IntoIterator<Item = DueKey>, now_ms: u64) {
        let bytes_max = BYTES_MAX / (self.queues.len() + 1);
        let new = || Queue { since_ms: now_ms, answered_ms: now_ms, ..Queue::default() };
        let queue = self.queues.entry(region).or_insert_with(new);
        for key in keys {
            let from = queue.skipped_from.entry(key.space).or_insert(key.time);
            *from = key.time.min(*from);
            queue.has_overflowed |= queue.bytes > bytes_max;
            let bytes = ENTRY_BYTES + key.name.len();
            if !queue.is_closed() && queue.keys.insert(key) {
                queue.bytes += bytes;
            }
        }
    }

    /// The regions for which the caller has to start a task.
    pub(super) fn take_new(&mut self) -> Vec<u64> {
        let mut new = Vec::new();
        for (region, queue) in &mut self.queues {
            if !std::mem::replace(&mut queue.has_task, true) {
                new.push(*region);
            }
        }
        new
    }

    pub(super) fn next_step(&self, region: u64, keys_max: usize, now_ms: u64) -> Step {
        let Some(queue) = self.queues.get(&region) else { return Step::Rejoin };
        match queue.keys.first() {
            Some(first) => {
                let keys = queue.keys.iter().filter(|key| key.space == first.space);
                Step::Delete(keys.take(keys_max).cloned().collect())
            }
            // A prompt answer alone proves nothing: the step may have found nothing to write.
            None if queue.is_prompt && queue.has_declined => Step::Rejoin,
            None if queue.is_closed() || now_ms >= queue.answered_ms + IDLE_MS => Step::Rejoin,
            None => Step::Wait,
        }
    }

    /// Records that the leader has answered a step that began at `began_ms`.
    pub(super) fn finish_step(&mut self, region: u64, keys: &[DueKey], began_ms: u64, now_ms: u64) {
        let Some(queue) = self.queues.get_mut(&region) else { return };
        for key in keys {
            if queue.keys.remove(key) {
                queue.bytes -= ENTRY_BYTES + key.name.len();
            }
        }
        queue.answered_ms = now_ms;
        queue.is_prompt = now_ms < began_ms + REGION_TIMEOUT_MS / 2;
    }

    /// Records that only a transaction can delete some of the region's keys.
    pub(super) fn note_declined(&mut self, region: u64) {
        self.queues.entry(region).and_modify(|queue| queue.has_declined = true);
    }

    pub(super) fn rejoin(&mut self, region: u64, now_ms: u64) {
        let Some(queue) = self.queues.remove(&region) else { return };
        self.rewinds.extend(queue.skipped_from);
        self.awaited_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        if queue.has_declined {
            self.awaited_until_ms.insert(region, now_ms + AWAITED_MS);
        }
    }

    /// Returns whether transactions wait for the region's reads, however slow they are (rule 4).
    pub fn is_awaited(&self, region: u64, now_ms: u64) -> bool {
        self.awaited_until_ms.get(&region).is_some_and(|until_ms| now_ms < *until_ms)
    }

    pub(super) fn has_overflow(&self) -> bool {
        self.queues.values().any(|queue| queue.has_overflowed)
    }

    /// The spaces whose scans have to go back, each with the time.
    pub(super) fn take_rewinds(&mut self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.rewinds)
    }

    /// The expiry time of the key that has waited longest.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.queues.values().filter_map(|queue| queue.keys.first()).map(|key| key.time).min()
    }

    /// Whether keys expire faster in this region than it deletes them.
    pub(super) fn slows_writers(&self, region: u64) -> bool {
        self.queues.get(&region).is_some_and(|queue| queue.has_overflowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(times: std::ops::Range<u64>) -> Vec<DueKey> {
        times.map(|time| DueKey { time, space: 3, name: vec![0; 1000] }).collect()
    }

    #[test]
    fn a_full_queue_slows_only_its_writers_and_the_scan_returns_for_the_dropped_keys() {
        let mut late = LateRegions::default();
        late.defer(7, keys(50..10_000), 0);
        late.defer(8, keys(60..61), 0);
        late.defer(7, keys(20..21), 0);
        assert_eq!([7, 8, 9].map(|region| late.slows_writers(region)), [true, false, false]);

        let Step::Delete(queued) = late.next_step(7, usize::MAX, 0) else { panic!("no keys") };
        assert!(queued.len() * 1000 < BYTES_MAX);
        late.finish_step(7, &queued, 0, 5000);
        assert_eq!(late.next_step(7, 1, 5000), Step::Rejoin);
        late.rejoin(7, 5000);
        assert_eq!(late.take_rewinds(), [(3, 20)]);
        assert_eq!(late.oldest(), Some(60));
    }

    #[test]
    fn only_a_region_with_declined_keys_is_awaited_and_only_for_a_while() {
        let mut late = LateRegions::default();
        late.defer(7, keys(0..1), 0);
        late.defer(8, keys(0..1), 0);
        late.note_declined(7);
        late.rejoin(7, 0);
        late.rejoin(8, 0);
        assert!(late.is_awaited(7, 1) && !late.is_awaited(8, 1) && !late.is_awaited(7, AWAITED_MS));
    }

    #[test]
    fn an_empty_queue_rejoins_when_it_is_idle_or_old() {
        for (answered_ms, now_ms, expected) in [
            (100, 100, Step::Wait),
            (2000, 2000, Step::Wait),
            (2000, 2000 + IDLE_MS, Step::Rejoin),
            (AGE_MS_MAX + 1, AGE_MS_MAX + 1, Step::Rejoin),
        ] {
            let mut late = LateRegions::default();
            late.defer(7, keys(0..3), 0);
            late.finish_step(7, &keys(0..3), 0, answered_ms);
            assert_eq!(late.next_step(7, 1, now_ms), expected);
        }
    }
}
