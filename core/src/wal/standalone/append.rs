//! Appending to a log: one record, several, with log indexes or without.

use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::walfs::{HEADER_BYTES, Position, encode_frame, frame_len};

use super::log::Log;
use crate::error::{Error, Result};
use crate::sync::{Ordering, WatchedGuard};
use crate::vfs::Vfs;
use crate::wal::survey::check_log_index;
use crate::wal::tail::{State, Tail};

/// Maximum number of rotated but unsealed segments. Each holds a file open until it is sealed.
pub(super) const UNSEALED_MAX: usize = 4;

impl<V: Vfs> Log<V> {
    /// Appends a record with log index `log_index`, 0 for none. It survives a process crash when this
    /// returns, and a power failure after the next [`Log::sync`].
    ///
    /// For lookups by log index, a record supersedes all earlier records with the same or a higher index.
    ///
    /// # Errors
    /// Fails if the payload exceeds a segment, the log index is `u64::MAX`, or the disk is full
    /// (recoverable). Any other write error poisons the log.
    pub fn append(&self, payload: &[u8], log_index: u64) -> Result<Position> {
        let tail = self.tail()?;
        let stored = self.store_record(tail, tail.state(), payload, log_index);
        let (state, position) = stored.inspect_err(|_| self.changed())?;
        drop(state);
        self.appended(tail, frame_len(payload.len()).unwrap_or(0) as u64)?;
        Ok(position)
    }

    /// Appends records in order, over as many segments as it takes; `first_log_index` is that of the first.
    /// After an error a prefix may have been appended: [`Log::append_into`] tells which.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn append_batch(&self, payloads: &[&[u8]], first_log_index: u64) -> Result<Vec<Position>> {
        let index_of =
            |i: usize| if first_log_index == 0 { 0 } else { first_log_index.saturating_add(i as u64) };
        let mut positions = Vec::with_capacity(payloads.len());
        let records = payloads.iter().enumerate().map(|(i, payload)| (*payload, index_of(i)));
        self.append_into(records, &mut positions)?;
        Ok(positions)
    }

    /// As [`Log::append_batch`], each record with a log index of its own; one that does not follow the index
    /// before starts a new segment.
    ///
    /// # Errors
    /// As [`Log::append`], and lists of different length, which change nothing.
    pub fn append_indexed(&self, payloads: &[&[u8]], log_indexes: &[u64]) -> Result<Vec<Position>> {
        if payloads.len() != log_indexes.len() {
            let text = alloc::format!("{} records with {} log indexes", payloads.len(), log_indexes.len());
            return Err(Error::InvalidArgument(text));
        }
        let mut positions = Vec::with_capacity(payloads.len());
        self.append_into(payloads.iter().copied().zip(log_indexes.iter().copied()), &mut positions)?;
        Ok(positions)
    }

    /// Appends records with their log indexes and adds their positions to `positions`: also after an error
    /// those of the records that were appended.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn append_into<'a>(
        &self,
        records: impl IntoIterator<Item = (&'a [u8], u64)>,
        positions: &mut Vec<Position>,
    ) -> Result<()> {
        let tail = self.tail()?;
        let mut bytes = 0;
        let stored = self.store_records(tail, records, positions, &mut bytes);
        // No lock is held here: the hook may call back.
        self.appended(tail, bytes)?;
        stored
    }

    fn store_records<'a>(
        &self,
        tail: &Tail<V>,
        records: impl IntoIterator<Item = (&'a [u8], u64)>,
        positions: &mut Vec<Position>,
        bytes: &mut u64,
    ) -> Result<()> {
        let mut state = tail.state();
        for (payload, index) in records {
            let (next, position) = self.store_record(tail, state, payload, index)?;
            state = next;
            positions.push(position);
            *bytes += frame_len(payload.len()).unwrap_or(0) as u64;
        }
        Ok(())
    }

    /// Runs the hooks and any automatic sync after an append. Call with no lock held.
    #[inline]
    fn appended(&self, tail: &Tail<V>, bytes: u64) -> Result<()> {
        self.changed();
        self.announce(tail);
        if self.options.sync_every_write || self.options.bytes_per_sync != 0 {
            self.sync_by_policy(tail, bytes)?;
        }
        self.forget_sealed();
        Ok(())
    }

    fn sync_by_policy(&self, tail: &Tail<V>, bytes: u64) -> Result<()> {
        if self.options.sync_every_write {
            return self.sync_appended(tail);
        }
        let unsynced = self.unsynced.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        if bytes != 0 && unsynced >= self.options.bytes_per_sync {
            let taken = self.unsynced.swap(0, Ordering::Relaxed);
            self.sync_appended(tail).inspect_err(|_| {
                // The next append retries the sync.
                self.unsynced.fetch_add(taken, Ordering::Relaxed);
            })?;
            self.counted_syncs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Syncs appended records. Reports a full disk as an unknown outcome, since retrying the append would
    /// duplicate them.
    fn sync_appended(&self, tail: &Tail<V>) -> Result<()> {
        match tail.sync() {
            Err(e) if e.is_no_space() => Err(Error::OutcomeUnknown(e.to_string())),
            synced => synced.map(drop),
        }
    }

    /// Calls the change hook. Call with no lock held.
    #[inline]
    pub(in crate::wal) fn changed(&self) {
        if let Some(hook) = &self.options.on_change {
            hook();
        }
    }

    /// Calls the rotation hook once per new active segment. Call with no lock held.
    #[inline]
    pub(super) fn announce(&self, tail: &Tail<V>) {
        if tail.active_number.load(Ordering::Acquire) > self.announced.load(Ordering::Acquire) {
            self.announce_new(tail);
        }
    }

    #[cold]
    fn announce_new(&self, tail: &Tail<V>) {
        loop {
            let announced = self.announced.load(Ordering::Acquire);
            let active = tail.active_number.load(Ordering::Acquire);
            if active <= announced {
                return;
            }
            let next = announced + 1;
            if self.announced.compare_exchange(announced, next, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                self.rotations.fetch_add(1, Ordering::Relaxed);
                self.counted_syncs.store(0, Ordering::Relaxed);
                if let Some(hook) = &self.options.on_rotate {
                    hook(next);
                }
            }
        }
    }

    /// Stores one record. The fast path continues a non-empty segment that has enough space.
    #[inline]
    fn store_record<'t>(
        &self,
        tail: &'t Tail<V>,
        mut state: WatchedGuard<'t, State<V>>,
        payload: &[u8],
        log_index: u64,
    ) -> Result<(WatchedGuard<'t, State<V>>, Position)> {
        let len = frame_len(payload.len()).map_or(u64::MAX, |n| n as u64);
        let is_usual = state.active.entries != 0
            && following_index(&state) == log_index
            && log_index != u64::MAX
            && len <= state.free_bytes()
            && !state.is_closed();
        if !is_usual {
            return self.store_record_slow(tail, state, payload, log_index);
        }
        let position = self.store(&mut state, payload, log_index, log_index != 0)?;
        Ok((state, position))
    }

    /// Stores one record, rotating first if its index or length requires it.
    ///
    /// A power failure may lose the tail of an unsealed segment but keep the next one. With consecutive log
    /// indexes, the next header reveals the loss; otherwise the old segment is sealed first. Segments of a
    /// log that is never synced are also sealed, a few rotations late.
    #[cold]
    fn store_record_slow<'t>(
        &self,
        tail: &'t Tail<V>,
        mut state: WatchedGuard<'t, State<V>>,
        payload: &[u8],
        log_index: u64,
    ) -> Result<(WatchedGuard<'t, State<V>>, Position)> {
        check_log_index(log_index)?;
        let len = frame_len(payload.len()).map_or(u64::MAX, |n| n as u64);
        loop {
            state.check_usable()?;
            let largest = tail.config.segment_bytes.max(state.active.segment.capacity) - HEADER_BYTES as u64;
            let too_large = |limit| Error::BatchTooLarge { bytes: payload.len() as u64, count: 1, limit };
            if len > largest {
                return Err(too_large(largest));
            }

            // Unless the indexes are consecutive, no header would reveal a lost tail, so earlier segments are
            // sealed first.
            let follows = following_index(&state);
            let is_consecutive = log_index != 0 && follows == log_index;
            if state.active.entries == 0 && !is_consecutive && !state.rotated.is_empty() {
                drop(state);
                tail.seal_rotated()?;
                state = tail.state();
                continue;
            }

            if follows != log_index || len > state.free_bytes() {
                if state.active.entries != 0 && !is_consecutive {
                    tail.rotate(&mut state, follows)?;
                    continue;
                }
                if state.rotated.len() >= UNSEALED_MAX {
                    drop(state);
                    tail.seal_rotated()?;
                    state = tail.state();
                    continue;
                }
                tail.rotate(&mut state, log_index)?;
                if len > state.free_bytes() {
                    return Err(too_large(state.free_bytes()));
                }
            }

            let position = self.store(&mut state, payload, log_index, is_consecutive)?;
            return Ok((state, position));
        }
    }

    /// Stores a record at the end of the active segment, which has room for it.
    #[inline]
    fn store(
        &self,
        state: &mut State<V>,
        payload: &[u8],
        log_index: u64,
        is_consecutive: bool,
    ) -> Result<Position> {
        state.frame.clear();
        encode_frame(payload, &mut state.frame);
        let position = state.store_frame()?;
        self.note(log_index, is_consecutive, position);
        Ok(position)
    }

    /// Adds a record to the in-memory index. The caller holds the append lock.
    #[inline]
    fn note(&self, log_index: u64, is_consecutive: bool, position: Position) {
        if log_index == 0 || !self.options.log_index {
            return;
        }
        if !is_consecutive {
            self.positions.delete_range(log_index, u64::MAX);
        }
        self.positions.set(log_index, position);
    }
}

/// Log index of the next record if it follows the one before; 0 for none.
pub(super) fn following_index<V: Vfs>(state: &State<V>) -> u64 {
    match state.active.segment.first_log_index() {
        0 => 0,
        first => first.saturating_add(state.active.entries),
    }
}
