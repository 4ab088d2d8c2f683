//! Making the end of a log durable: syncs, seals and the close. The invariants are those of [`super`].

use alloc::collections::VecDeque;

use nokv_formats::walfs::Position;

use super::{Rotated, Tail, is_refused, write_index};
use crate::error::Result;
use crate::planted::{self, Bug};
use crate::vfs::Vfs;

/// The log state that a sync will cover.
struct Snapshot<V: Vfs> {
    rotated: VecDeque<Rotated<V>>,
    active: Rotated<V>,
    end: Position,
}

/// The result of a sync.
struct Flushed<V: Vfs> {
    /// The position before which everything is durable.
    end: Position,
    active: Rotated<V>,
    /// An error if a full disk prevented a header update. A later sync seals that segment.
    sealed: Result<()>,
}

impl<V: Vfs> Tail<V> {
    fn advance_durable(&self, to: Position) {
        let mut durable = self.durable.lock();
        *durable = to.max(*durable);
    }

    /// Poisons the writer if `result` is an error.
    fn poison<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(e) = &result {
            self.state.lock().dead.get_or_insert_with(|| e.clone());
        }
        result
    }

    /// Calls `before`, then syncs everything appended before the call. Concurrent callers share a sync.
    ///
    /// `before` syncs the data that records point to. The end of the log is captured first and nothing later
    /// is marked durable, since a later record may point to data that `before` missed.
    pub fn sync_after(&self, before: impl FnOnce() -> Result<()>) -> Result<Position> {
        let wanted = {
            let state = self.state.lock();
            state.check_usable()?;
            state.end()
        };
        let durable = self.durable();
        if durable >= wanted {
            return Ok(durable);
        }
        let _one_at_a_time = self.flush.lock();
        let durable = self.durable();
        if durable >= wanted {
            return Ok(durable);
        }
        let snapshot = self.snapshot(false)?;
        before()?;
        // The data is durable, so seals that failed on a full disk can wait for a later sync.
        self.flush_snapshot(snapshot).map(|flushed| flushed.end)
    }

    /// Syncs everything appended before the call. Concurrent callers share a sync. If only headers record
    /// durability, a full disk can fail the header update; the log stays usable.
    pub fn sync(&self) -> Result<Position> {
        self.sync_after(|| Ok(()))
    }

    /// Seals rotated segments ahead of the next sync. Also syncs the active segment: a seal marks a durable
    /// position, which must not fall inside a batch that spans segments.
    pub fn seal_rotated(&self) -> Result<()> {
        let _one_at_a_time = self.flush.lock();
        let nothing_to_do = {
            let state = self.state.lock();
            state.check_usable()?;
            state.rotated.is_empty()
        };
        if nothing_to_do { Ok(()) } else { self.flush_to_end(false).map(|_| ()) }
    }

    /// Syncs, seals the active segment too if `seal` says so and it has records, and takes no more records.
    pub fn close(&self, seal: bool) -> Result<Position> {
        let _one_at_a_time = self.flush.lock();
        {
            let mut state = self.state.lock();
            state.check_usable()?;
            state.remove_remains()?;
            state.closed = true;
        }
        let (end, active) = self.flush_to_end(true)?;
        if seal && active.entries > 0 {
            self.seal_one(&active)?;
        } else {
            self.poison(active.segment.flush_header())?;
        }
        Ok(end)
    }

    /// Syncs the log up to its end, and returns that position and the active segment. The caller holds
    /// `flush`. With `closing`, the closed flag is not an error.
    pub(in crate::wal) fn flush_to_end(&self, closing: bool) -> Result<(Position, Rotated<V>)> {
        let snapshot = self.snapshot(closing)?;
        let Flushed { end, active, sealed } = self.flush_snapshot(snapshot)?;
        sealed.map(|()| (end, active))
    }

    /// The log state that a sync will cover.
    fn snapshot(&self, closing: bool) -> Result<Snapshot<V>> {
        let mut state = self.state.lock();
        if !closing || state.dead.is_some() {
            state.check_usable()?;
        }
        if !closing {
            state.active.segment.write_ahead(state.active.end).inspect_err(|e| state.kill(e))?;
        }
        Ok(Snapshot { rotated: state.rotated.clone(), active: state.active.clone(), end: state.end() })
    }

    /// Syncs the segments of `snapshot`, seals the rotated ones, and advances the durable position. The
    /// caller holds `flush`.
    fn flush_snapshot(&self, snapshot: Snapshot<V>) -> Result<Flushed<V>> {
        let Snapshot { rotated, active, end } = snapshot;
        if planted::is(Bug::EndBeforeBytes) {
            self.poison(active.segment.update_header(|h| h.write_offset = active.end))?;
        }

        // ORDER: all data, then the seals, then the durable position, so that no durable mark falls inside a
        // batch.
        for old in rotated.iter().chain([&active]) {
            self.poison(old.segment.flush(old.end))?;
        }
        let sealed = match self.seal_all(rotated) {
            Err(e) if !is_refused(&e) => return Err(e),
            sealed => sealed,
        };
        if !self.config.only_headers_prove {
            self.advance_durable(end);
        }

        // ORDER: the write offset is a proof of durability, so it comes after the flush.
        let mut claimed = sealed.clone();
        if active.entries > 0 {
            let now = self.config.now_ns();
            // This also marks all earlier segments durable, sealed or not.
            claimed = active.segment.update_header(|h| {
                h.write_offset = active.end;
                h.entry_count = active.entries;
                h.modified_ns = now.max(h.modified_ns);
            });
            if matches!(&claimed, Err(e) if !is_refused(e)) {
                self.poison(claimed.clone())?;
            }
        }

        if self.config.only_headers_prove {
            // Fail even though the data is synced: without the header, later corruption would look like a
            // torn tail. The next sync retries.
            claimed?;
            self.advance_durable(end);
        }
        Ok(Flushed { end, active, sealed })
    }

    fn seal_all(&self, rotated: VecDeque<Rotated<V>>) -> Result<()> {
        for old in rotated {
            self.seal_one(&old)?;
            let info = old.info();
            let mut state = self.state.lock();
            state.rotated.pop_front();
            state.settled.push_back(info);
            state.favors_recycling = old.segment.favors_recycling();
        }
        Ok(())
    }

    fn seal_one(&self, old: &Rotated<V>) -> Result<()> {
        let sealed = old.segment.seal(old.end, old.entries, self.config.now_ns());
        if matches!(&sealed, Err(e) if is_refused(e)) {
            return sealed;
        }
        self.poison(sealed)?;
        if self.config.write_index {
            // Ignore errors: readers validate the index file, and it can be rebuilt from the records.
            let _ = write_index(&self.fs, &self.config, old.segment.number);
        }
        Ok(())
    }
}
