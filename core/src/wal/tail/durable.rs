//! Making the end of a log durable: syncs, seals and the close. The invariants are those of [`super`].

use alloc::collections::VecDeque;

use nokv_formats::walfs::Position;

use super::{Rotated, Tail, is_refused, write_index};
use crate::error::Result;
use crate::planted::{self, Bug};
use crate::vfs::Vfs;

/// The log up to one moment.
struct Snapshot<V: Vfs> {
    rotated: VecDeque<Rotated<V>>,
    active: Rotated<V>,
    end: Position,
}

/// What a flush did.
struct Flushed<V: Vfs> {
    /// Everything before is durable.
    end: Position,
    active: Rotated<V>,
    /// An error is a header that found no space: its segment waits for a later flush to seal it.
    sealed: Result<()>,
}

impl<V: Vfs> Tail<V> {
    fn advance_durable(&self, to: Position) {
        let mut durable = self.durable.lock();
        *durable = to.max(*durable);
    }

    /// Declares the tail dead if `result` is a failure of a write or sync.
    fn poison<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(e) = &result {
            self.state.lock().dead.get_or_insert_with(|| e.clone());
        }
        result
    }

    /// Makes everything appended before the call durable, after `before` did its part. Callers share flushes.
    ///
    /// `before` makes durable what records point to. It runs behind the look at the end of the log, and nothing
    /// behind that end is claimed: a record that is appended meanwhile may point to what `before` did not see.
    pub fn sync_after(&self, before: impl FnOnce() -> Result<()>) -> Result<Position> {
        let wanted = {
            let state = self.state.lock();
            state.alive()?;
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
        // Seals that found no space are left to a later flush: the bytes are durable.
        self.flush_snapshot(snapshot).map(|flushed| flushed.end)
    }

    /// Makes everything appended before the call durable. Callers share flushes. A full disk may leave no space for the
    /// proof, where headers are the only one; the log goes on then.
    pub fn sync(&self) -> Result<Position> {
        self.sync_after(|| Ok(()))
    }

    /// Seals what was rotated, so that the next sync need not. Data up to the end is flushed with it: a seal claims
    /// durability, and a claim may not end inside a batch that goes on in the next segment.
    pub fn seal_rotated(&self) -> Result<()> {
        let _one_at_a_time = self.flush.lock();
        let nothing_to_do = {
            let state = self.state.lock();
            state.alive()?;
            state.rotated.is_empty()
        };
        if nothing_to_do { Ok(()) } else { self.flush_to_end(false).map(|_| ()) }
    }

    /// Syncs, seals the active segment too if `seal` says so and it has records, and takes no more records.
    pub fn close(&self, seal: bool) -> Result<Position> {
        let _one_at_a_time = self.flush.lock();
        {
            let mut state = self.state.lock();
            state.alive()?;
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

    /// Holder of `flush` only. With `closing`, the closed flag is not an error.
    pub(in crate::wal) fn flush_to_end(&self, closing: bool) -> Result<(Position, Rotated<V>)> {
        let snapshot = self.snapshot(closing)?;
        let Flushed { end, active, sealed } = self.flush_snapshot(snapshot)?;
        sealed.map(|()| (end, active))
    }

    /// What a flush will cover.
    fn snapshot(&self, closing: bool) -> Result<Snapshot<V>> {
        let state = self.state.lock();
        if !closing || state.dead.is_some() {
            state.alive()?;
        }
        if !closing {
            state.active.segment.write_ahead(state.active.end);
        }
        Ok(Snapshot { rotated: state.rotated.clone(), active: state.active.clone(), end: state.end() })
    }

    /// Holder of `flush` only.
    fn flush_snapshot(&self, snapshot: Snapshot<V>) -> Result<Flushed<V>> {
        let Snapshot { rotated, active, end } = snapshot;
        if planted::is(Bug::EndBeforeBytes) {
            self.poison(active.segment.update_header(|h| h.write_offset = active.end))?;
        }
        // ORDER: all data, then the seals, then the durable position; so no claim ends inside a batch.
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
            // It claims the segments before it too, sealed or not.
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
            // Durable or not: later damage to what no header claims would pass for an append that a stop interrupted. The
            // next sync tries again.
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
            // The index can be rebuilt from the records at any time: failing to write it loses nothing, and no
            // reader believes one that is wrong.
            let _ = write_index(&self.fs, &self.config, old.segment.number);
        }
        Ok(())
    }
}
