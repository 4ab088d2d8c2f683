//! Iterates over a record log concurrently with appends, truncation and trimming.
//!
//! Invariants
//! 1. Every truncation or trim advances the epoch. Cached positions are valid for one epoch.
//! 2. An iterator advances only if the epoch is unchanged since it located the record. It either returns the
//!    record as it was before a truncation, or retries.
//! 3. Iterators register their next id, and a truncation invalidates those whose position it removes.

use alloc::vec::Vec;

use nokv_formats::walfs::{Position, frame_len};

use super::{Record, RecordLog};
use crate::error::{Error, Result};
use crate::vfs::Vfs;
use crate::wal::PointReader;

/// Size of an iterator's read buffer.
const WINDOW_BYTES: usize = 64 << 10;

/// The epoch and the registry of iterators.
#[derive(Default)]
pub(super) struct Shared {
    epoch: u64,
    next_slot: u64,
    slots: Vec<Slot>,
}

struct Slot {
    slot: u64,
    /// Id of the next record; `None` while the iterator waits for its first one.
    next_id: Option<u64>,
    /// Whether a truncation or trim has removed the iterator's position.
    is_lost: bool,
}

impl Shared {
    /// Records the truncation of the ids after `kept`, up to `old_last`.
    pub(super) fn truncated(&mut self, kept: u64, old_last: u64) {
        self.epoch += 1;
        for slot in &mut self.slots {
            // An iterator about to return the first removed id stays valid and continues with new appends.
            let after_cut = |id: u64| id > kept.saturating_add(1) && id <= old_last.saturating_add(1);
            slot.is_lost |= slot.next_id.is_some_and(after_cut);
        }
    }

    /// Advances the epoch after records at the start were removed, which invalidates cached positions.
    pub(super) fn trimmed(&mut self) {
        self.epoch += 1;
    }

    fn slot(&mut self, slot: u64) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|s| s.slot == slot)
    }
}

/// Where a record is.
#[derive(Clone, Copy)]
struct RecordLocation {
    position: Position,
    /// The last observed end of the segment's records.
    segment_end: u64,
    epoch: u64,
}

/// An iterator over a record log.
pub struct RecordIter<'l, V: Vfs> {
    log: &'l RecordLog<V>,
    slot: u64,
    next_id: u64,
    /// Whether the next record is known to be `next_id`. If not, it is the first one from there on.
    is_positioned: bool,
    location: Option<RecordLocation>,
    reader: PointReader<'l, V>,
    buf: Vec<u8>,
}

impl<V: Vfs> Drop for RecordIter<'_, V> {
    fn drop(&mut self) {
        self.log.shared.lock().slots.retain(|s| s.slot != self.slot);
    }
}

impl<'l, V: Vfs> RecordIter<'l, V> {
    pub(super) fn new(log: &'l RecordLog<V>, start: u64) -> Self {
        // Block truncation until the iterator is registered, or it would miss the invalidation.
        let _no_cut = log.cutting.lock();
        let bounds = log.log.index_bounds();
        let next_id = bounds.map_or(start, |(first, _)| start.max(first));
        let is_positioned = bounds.is_some_and(|(_, last)| next_id <= last);
        let mut shared = log.shared.lock();
        let slot = shared.next_slot;
        shared.next_slot += 1;
        shared.slots.push(Slot { slot, next_id: is_positioned.then_some(next_id), is_lost: false });
        let reader = log.log.point_reader(WINDOW_BYTES);
        Self { log, slot, next_id, is_positioned, location: None, reader, buf: Vec::new() }
    }

    /// The next record; `None` where there is none yet.
    ///
    /// # Errors
    /// [`Error::RemovedUnderIterator`], permanently, if its position was removed; [`Error::Corrupt`], without
    /// advancing; I/O errors.
    #[expect(clippy::should_implement_trait, reason = "lends its buffer and can fail")]
    pub fn next(&mut self) -> Result<Option<Record<'_>>> {
        let id = loop {
            let epoch = self.check_epoch()?;
            let Some(location) = self.find(epoch)? else { return Ok(None) };
            match self.reader.read(location.position) {
                Ok(data) => {
                    self.buf.clear();
                    self.buf.extend_from_slice(data);
                }
                Err(e) => {
                    // A concurrent truncation may have removed the record. Wait for it, then retry.
                    drop(self.log.cutting.lock());
                    if self.log.shared.lock().epoch != epoch {
                        continue;
                    }
                    return Err(e);
                }
            }
            if let Some(id) = self.commit(location) {
                break id;
            }
        };
        Ok(Some(Record { id, data: &self.buf }))
    }

    /// Returns the epoch, or an error if the iterator was invalidated.
    fn check_epoch(&mut self) -> Result<u64> {
        let mut shared = self.log.shared.lock();
        let epoch = shared.epoch;
        match shared.slot(self.slot) {
            Some(slot) if slot.is_lost => Err(Error::RemovedUnderIterator { id: self.next_id }),
            _ => Ok(epoch),
        }
    }

    /// Where the next record is.
    fn find(&mut self, epoch: u64) -> Result<Option<RecordLocation>> {
        if let Some(location) = self.location
            && location.epoch == epoch
            && location.position.offset < location.segment_end
        {
            return Ok(Some(location));
        }

        let Some((first, last)) = self.log.log.index_bounds() else { return Ok(None) };
        if self.next_id < first {
            if self.is_positioned {
                // The error is permanent, even if the log is emptied later.
                if let Some(slot) = self.log.shared.lock().slot(self.slot) {
                    slot.is_lost = true;
                }
                return Err(Error::RemovedUnderIterator { id: self.next_id });
            }
            self.next_id = first;
        }
        if self.next_id > last {
            return Ok(None);
        }

        let log = &self.log.log;
        // The segment may have grown.
        let grown = self.location.filter(|p| {
            let end = log.extent(p.position.segment).map_or(0, |info| info.end);
            p.epoch == epoch && p.position.offset < end
        });
        let position = match grown {
            Some(location) => location.position,
            None => match log.position_for_index(self.next_id) {
                Ok(position) => position,
                // A concurrent truncation can cause any error here.
                Err(e) => return self.retry_after_truncation(epoch, e),
            },
        };

        let segment_end = log.extent(position.segment).map_or(0, |info| info.end);
        let location = RecordLocation { position, segment_end, epoch };
        self.location = Some(location);
        Ok(Some(location))
    }

    /// Waits for a concurrent truncation and retries. Returns `failed` if there was none.
    fn retry_after_truncation(&mut self, epoch: u64, failed: Error) -> Result<Option<RecordLocation>> {
        drop(self.log.cutting.lock());
        let now = self.check_epoch()?;
        if now == epoch { Err(failed) } else { self.find(now) }
    }

    /// Advances past the record at `location` and returns its id, unless the epoch has changed.
    fn commit(&mut self, location: RecordLocation) -> Option<u64> {
        let id = self.next_id;
        let mut shared = self.log.shared.lock();
        if shared.epoch != location.epoch {
            return None;
        }
        if let Some(slot) = shared.slot(self.slot) {
            slot.next_id = Some(id.saturating_add(1));
        }
        drop(shared);
        self.next_id = id.saturating_add(1);
        self.is_positioned = true;
        let len = frame_len(self.buf.len()).unwrap_or(0) as u64;
        let position = Position { offset: location.position.offset.saturating_add(len), ..location.position };
        self.location = Some(RecordLocation { position, ..location });
        Some(id)
    }
}
