//! The write path as steps.
//!
//! ```text
//! prepare   large values go to the value log                       any thread
//! log       preconditions, seqs, one log record for the group      the leader, under `commit`
//! apply     insert the own batch into its memtable, publish        each member, in parallel
//! sync_to   make the log durable up to the own record              members that asked for it
//! ```
//! A write is visible when `published` has passed its last seq; the host waits for that before it answers.
//! A host that needs no group commit calls [`Engine::write`] instead.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef, Kind, Seq};

use crate::access::budget::spend_rows;
use crate::engine::space::{FULLER_THAN_IT_SEEMED, Waiter, frees_space};
use crate::engine::state::{TimeHold, is_transient};
use crate::engine::writes::separate::Separator;
use crate::engine::{Commit, Engine, ReadMode};
use crate::error::{Error, Result};
use crate::formats::envelope;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::prefetch::{self, KEYS_MAX};
use crate::read::ahead::Few;
use crate::read::view::View;
use crate::sync::{Arc, PanicWatch};
use crate::vfs::Vfs;
use crate::wal::{Appended, Position, Section};
use crate::write::WriteBatch;

#[cfg(feature = "std")]
pub(super) mod compressed_ahead;
mod conflicts;
pub(super) mod ingest;
pub(super) mod markers;
mod one_call;
mod open_ranges;
pub(super) mod range_check;
pub(super) mod separate;
pub(super) mod table_commit;
pub(super) mod value_compression;

/// A batch's assigned position in commit order.
pub struct Ticket<I> {
    number: u64,
    first: Seq,
    last: Seq,
    memtable: Arc<Memtable<I>>,
    /// End of its log record; `None` without one.
    end: Option<Position>,
    _time_hold: Option<TimeHold>,
}

impl<I> Ticket<I> {
    /// The seq of its first operation.
    pub const fn first_seq(&self) -> Seq {
        self.first
    }

    /// The seq of its last operation.
    pub const fn last_seq(&self) -> Seq {
        self.last
    }
}

/// A batch in a write group, and its result.
pub struct Member<'a, I> {
    /// The prepared batch.
    pub batch: &'a WriteBatch,
    /// Skips the WAL. A crash before the flush loses the whole batch.
    pub disable_wal: bool,
    /// Set by [`Engine::log`].
    pub outcome: Option<Result<Ticket<I>>>,
}

/// Marks a writer whose values are in the value log while its pointers are not yet published.
pub struct Separated<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    id: u64,
    watch: Option<PanicWatch<'e>>,
}

impl<V: Vfs, I: MemIndex> Drop for Separated<'_, V, I> {
    fn drop(&mut self) {
        // ORDER: before GC can go on. The WAL may hold pointers that no memtable has.
        drop(self.watch.take());
        self.engine.in_flight.leave(self.id);
    }
}

/// A batch with large values replaced by pointers, and the guard that protects their segments from GC.
pub type Prepared<'b, 'e, V, I> = (Cow<'b, WriteBatch>, Option<Separated<'e, V, I>>);

/// Checks that seqs remain for another batch. Only a corrupt manifest or 2^56 writes can exhaust them.
pub(super) fn check_seqs(next: Seq) -> Result<()> {
    if next <= Seq::BATCH_START_MAX {
        Ok(())
    } else {
        Err(Error::read_only("sequence numbers are exhausted"))
    }
}

/// Whether the ticket of each member continues the seqs of the previous one.
fn have_consecutive_seqs<I>(members: &[Member<'_, I>]) -> bool {
    members.windows(2).all(|pair| match (&pair[0].outcome, &pair[1].outcome) {
        (Some(Ok(earlier)), Some(Ok(later))) => later.first.0 == earlier.last.0 + 1,
        _ => false,
    })
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Moves large values to the value log. The guard is kept until the batch is published, or given up.
    ///
    /// # Errors
    /// Fails if the batch is too large or the value-log append fails.
    pub fn prepare<'b>(&self, batch: &'b WriteBatch) -> Result<Prepared<'b, '_, V, I>> {
        batch.check_database(self.identity())?;
        self.become_writable()?;
        if batch.value_bytes_max() < self.value_threshold_min() {
            self.check_bytes(batch, batch.bytes())?;
            return Ok((Cow::Borrowed(batch), None));
        }
        let bytes = Separator::new(self).bytes_after(batch.iter(), batch.bytes());
        self.check_bytes(batch, bytes)?;

        let note = |error: &Error| self.note_write_error(error, batch.bytes());
        loop {
            self.check_free_space(batch.bytes() as u64).inspect_err(note)?;
            let stamp = self.reserve_stamp();
            match self.separate(batch, bytes) {
                Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) => {}
                separated => return separated.inspect_err(note),
            }
        }
    }

    /// Copies `batch` with its large values moved to the value log. `bytes` is the size of the copy.
    fn separate<'b>(&self, batch: &WriteBatch, bytes: usize) -> Result<Prepared<'b, '_, V, I>> {
        let guard = self.register_in_flight();
        let mut separator = Separator::new(self);
        let mut ops = Vec::with_capacity(bytes);
        batch.iter().try_for_each(|op| separator.pass(&op, |op| op.encode(&mut ops)))?;
        separator.finish();
        self.counters.shared.separated_bytes.add(batch.bytes().saturating_sub(bytes) as u64);
        Ok((Cow::Owned(batch.with_ops(ops)), Some(guard)))
    }

    /// Registers an in-flight value-log writer until the guard is dropped.
    pub(crate) fn register_in_flight(&self) -> Separated<'_, V, I> {
        let id = self.in_flight.enter();
        Separated { engine: self, id, watch: Some(self.health.panics.watch()) }
    }

    fn check_bytes(&self, batch: &WriteBatch, bytes: usize) -> Result<()> {
        let limit = self.options.memtable_bytes;
        if bytes > limit {
            return Err(Error::BatchTooLarge {
                bytes: bytes as u64,
                count: batch.len() as u64,
                limit: limit as u64,
            });
        }
        Ok(())
    }

    /// Assigns seqs to the batches of `group` and logs them as one record, fragmented if it exceeds a
    /// segment. Each member gets a ticket or an error; a rejected member has no effect. On [`Error::Busy`],
    /// run background work and retry. [`Error::UnknownFamily`] means that the family never existed; writes to
    /// a dropped family are ignored.
    pub fn log(&self, group: &mut [Member<'_, I>]) {
        let _appending = group.iter().any(|member| !member.disable_wal).then(|| self.appending.lock());
        let mut commit = self.commit.lock();
        if let Err(error) = self.log_locked(&mut commit, group, &[]) {
            for member in group {
                if !matches!(member.outcome, Some(Err(_))) {
                    member.outcome = Some(Err(error.clone()));
                }
            }
        }
    }

    /// [`Engine::log`], with `extra` sections in the log record of the first batch; returns the last record.
    /// The caller holds `appending` too, unless all batches bypass the WAL.
    pub(crate) fn log_locked(
        &self,
        commit: &mut Commit<I>,
        group: &mut [Member<'_, I>],
        extra: &[Section<'_>],
    ) -> Result<Option<Appended>> {
        self.health.check_writable()?;
        // An ingest or a large commit is about to take the next seqs for its tables.
        if commit.paused {
            return Err(Error::Busy("an ingest is in progress"));
        }
        let Some(batch_log) = self.wal.log() else { return Err(Error::Closed) };
        check_seqs(commit.next_seq)?;

        // Rotate before any ticket is issued, so that the whole group goes to one memtable.
        if self.is_full(&commit.active) || self.seals_early(commit) {
            self.rotate_locked(commit)?;
            self.signals.work_ready();
        }

        let is_logged = group.iter().any(|member| !member.disable_wal);
        let waiter = || Waiter::of_all(group.iter().map(|member| member.batch));
        let refusal = if is_logged { self.wal_reserve_error(waiter) } else { None };
        let is_shared = refusal.is_some() && self.is_wal_reserve_shared();
        // Deletes may use the reserve, or a full disk could never be emptied.
        let is_exempt = |batch: &WriteBatch| is_shared && batch.uses_reserve || frees_space(batch);

        let first = commit.next_seq;
        debug_assert!(commit.active.first_seq() <= first, "the active memtable starts after the next seq");
        let mut next = first;
        let mut number = commit.next_ticket;
        let mut logged = false;
        let mut unlogged = None;
        for i in 0..group.len() {
            let (before, rest) = group.split_at_mut(i);
            let member = &mut rest[0];
            if let Some(full) = refusal.as_ref()
                && !member.disable_wal
                && !is_exempt(member.batch)
            {
                self.note_write_error(full, 0);
                member.outcome = Some(Err(full.clone()));
                continue;
            }

            let _time_hold = match self.admit(commit, member.batch, next, number, before) {
                Ok(hold) => hold,
                Err(error) => {
                    member.outcome = Some(Err(error));
                    continue;
                }
            };

            let last = Seq(next.0 + member.batch.len() as u64 - 1);
            let memtable = commit.active.clone();
            member.outcome = Some(Ok(Ticket { number, first: next, last, memtable, end: None, _time_hold }));
            next = Seq(last.0 + 1);
            number += 1;
            logged |= !member.disable_wal;
            unlogged = if member.disable_wal { Some(last) } else { unlogged };
        }
        debug_assert!(
            group.iter().all(|m| m.outcome.is_some()),
            "a member has neither a ticket nor an error"
        );

        let mut appended = None;
        if logged {
            let stamp = self.reserve_stamp();
            appended = match self.append(batch_log, group, extra) {
                Err(_) if planted::is(Bug::FailedAppendAcknowledged) => None,
                // The next attempt decides by the real free space who may use it.
                Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) => {
                    self.note_new_segment();
                    return Err(FULLER_THAN_IT_SEEMED);
                }
                result => Some(result.inspect_err(|error| self.note_write_error(error, 0))?),
            };

            let end = appended.as_ref().map(|last| last.end);
            for member in group.iter_mut() {
                if !member.disable_wal
                    && let Some(Ok(ticket)) = &mut member.outcome
                {
                    ticket.end = end;
                }
            }
        }

        // Seqs and tickets are consumed only now. After a failed append, nobody would apply these tickets,
        // and publishing would wait for them for ever.
        commit.next_seq = next;
        commit.next_ticket = number;
        if let Some(last) = unlogged {
            self.watermarks.note_unlogged(last);
        }
        Ok(appended)
    }

    fn append(
        &self,
        batch_log: &crate::wal::BatchLog<V>,
        group: &[Member<'_, I>],
        extra: &[Section<'_>],
    ) -> Result<Appended> {
        let logged = |m: &&Member<'_, I>| !m.disable_wal && matches!(m.outcome, Some(Ok(_)));
        let mut last = None;
        let mut rest = group;
        // A record's operations have consecutive seqs, so a batch without a record ends the record.
        while let Some(from) = rest.iter().position(|m| logged(&m)) {
            let run = rest[from..].iter().take_while(|m| logged(m)).count();
            let members = &rest[from..from + if planted::is(Bug::FollowersNotLogged) { 1 } else { run }];
            rest = &rest[from + run..];
            let Some(Ok(first)) = members.first().and_then(|m| m.outcome.as_ref()) else { break };
            debug_assert!(have_consecutive_seqs(members), "the seqs of a log record have a gap");

            if planted::is(Bug::BatchInPieces)
                && let [member] = members
            {
                last = planted::wrong::batch_in_pieces(batch_log, member.batch, first.first)?.or(last);
                continue;
            }

            let single;
            let parts: &[&[u8]] = if let [member] = members {
                single = [member.batch.encoded()];
                &single
            } else {
                &members.iter().map(|m| m.batch.encoded()).collect::<Vec<_>>()
            };
            let section = Section { kind: envelope::SECTION_BATCH, group: 0, parts };
            let append = || match extra {
                [] => batch_log.append(first.first, &[section]),
                extra => {
                    let sections: Vec<_> = extra.iter().copied().chain([section]).collect();
                    batch_log.append(first.first, &sections)
                }
            };

            // Once a record of the group is logged, a full disk would be fatal.
            let appended = if last.is_some() { self.retry_with_reserve(append) } else { append() };
            match appended {
                Ok(appended) => {
                    last = Some(appended);
                    self.note_appended(batch_log, appended);
                    self.counters.shared.log_records.add(1);
                    self.counters.shared.log_bytes.add(appended.bytes());
                }
                // A full disk is recoverable: the record is void and no seq has been consumed.
                Err(error) if is_transient(&error) && last.is_none() => return Err(error),
                // The failed record, or an earlier one of this group, may be replayed. Their seqs must
                // not be issued again.
                Err(error) => {
                    self.health.poison(&error);
                    return Err(Error::OutcomeUnknown(error.to_string()));
                }
            }
        }
        // `ok_or` would build and drop the error for every write.
        let Some(last) = last else { return Err(Error::Busy("nothing to log")) };
        Ok(last)
    }

    /// Checks whether the batch may commit after the group members in `before`.
    fn admit(
        &self,
        commit: &Commit<I>,
        batch: &WriteBatch,
        first: Seq,
        number: u64,
        before: &[Member<'_, I>],
    ) -> Result<Option<TimeHold>> {
        if batch.is_empty() {
            return Err(Error::InvalidArgument("a batch without operations".to_string()));
        }
        // The ticket's slot in the publisher's ring still belongs to an unpublished batch.
        if !self.publisher.has_capacity(number) {
            return Err(Error::Busy("too many writes in flight"));
        }
        // Recovery would take a record with an unknown family for a truncated manifest.
        let family = batch.family_max();
        if family > CfId::WRITE && !self.catalog.families().was_made(family) {
            return Err(Error::UnknownFamily(format!("number {}", family.0)));
        }
        self.check_preconditions(commit.next_ticket, batch, first, before)?;
        self.check_deadline(batch, first)
    }

    /// Inserts a logged batch into its memtable and publishes completed batches. Returns true if `published`
    /// advanced; the caller must then wake waiters.
    #[inline]
    pub fn apply(&self, batch: &WriteBatch, ticket: &Ticket<I>) -> bool {
        if planted::is(Bug::PublishedBeforeApplied) {
            self.publisher.done(ticket.number, ticket.last);
        }

        debug_assert!(ticket.memtable.first_seq() <= ticket.first, "the ticket precedes its memtable");
        let mut seq = ticket.first;
        let mut ranges = Vec::new();
        let mut tally = self.counters.tally();
        let mut coming = batch.iter().map(|op| op.key);
        for (at, op) in batch.iter().enumerate() {
            if prefetch::WORKS && at % KEYS_MAX == 0 && at + 1 < batch.len() {
                ticket.memtable.prefetch(Few::of(&mut coming).keys());
            }
            tally.op(op.key.cf);
            match op.kind {
                Kind::RangeDelete => ranges.push((op.key, op.value, seq)),
                _ => ticket.memtable.apply(&op, seq),
            }
            seq = Seq(seq.0 + 1);
        }
        if !ranges.is_empty() {
            ticket.memtable.delete_ranges(ranges);
        }
        debug_assert_eq!(seq.0, ticket.last.0 + 1, "the ticket belongs to another batch");

        if batch.bookkeeping != 0 {
            ticket.memtable.note_bookkeeping(batch.bookkeeping.into());
        }
        tally.done(batch.bytes());

        let moved =
            planted::is(Bug::PublishedBeforeApplied) || self.publisher.done(ticket.number, ticket.last);
        if self.schedule.take_flush_wakeup(&self.publisher) {
            self.signals.work_ready();
        }
        moved
    }

    /// Is the batch visible to reads?
    #[inline]
    pub fn is_published(&self, ticket: &Ticket<I>) -> bool {
        self.publisher.published() >= ticket.last
    }

    /// Makes the batch, and everything before it in commit order, durable.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`]: the sync failed, the database is read-only from now on.
    pub fn sync_to(&self, ticket: &Ticket<I>) -> Result<()> {
        if ticket.end.is_none() {
            return Ok(());
        }
        if !self.is_synced(ticket) {
            self.sync_log()?;
        }
        self.watermarks.note_synced(ticket.last);
        Ok(())
    }

    /// Syncs everything logged before the call. Returns the last seq covered.
    ///
    /// # Errors
    /// As [`Engine::sync_to`].
    pub fn sync(&self) -> Result<Seq> {
        // An open that waits for space has accepted no write.
        if self.health.is_deferred() {
            return Ok(self.opened_at);
        }
        self.health.check_writable()?;
        let last = Seq(self.commit.lock().next_seq.0 - 1);
        self.sync_log()?;
        self.watermarks.note_synced(last);
        Ok(last)
    }

    pub(super) fn rotate_locked(&self, commit: &mut Commit<I>) -> Result<()> {
        // Only this function adds sealed memtables, and the caller holds `commit`.
        if self.view.load().sealed.len() >= self.options.sealed_memtables_max {
            return Err(Error::Busy("memtables are waiting to be flushed"));
        }
        let batch_log = self.wal.log().ok_or(Error::Closed)?;
        let fresh = Arc::new(Memtable::new(
            &self.options.index,
            self.options.memtable_bytes,
            batch_log.end().segment,
            commit.next_seq,
        ));
        commit.active.note_sealed_at(self.clock.monotonic_ns());
        commit.active.seal(Seq(commit.next_seq.0 - 1));
        let full = core::mem::replace(&mut commit.active, fresh.clone());
        self.view.replace(|old| {
            let sealed = core::iter::once(full).chain(old.sealed.iter().cloned()).collect();
            View { id: old.id + 1, active: fresh, sealed, tables: old.tables.clone() }
        });
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether `key` may have been written after `since`. Also true if compaction may have removed the
    /// evidence.
    ///
    /// # Errors
    /// Corruption or an I/O error; [`Error::Closed`].
    pub fn changed_since(&self, key: KeyRef<'_>, since: Seq) -> Result<bool> {
        self.changed_since_in(ReadMode::Latest, key, since)
    }

    /// As [`Engine::changed_since`]. The answer is about the latest state in every mode. It is exact while a
    /// snapshot at or before `since` has been open since that seq was published.
    ///
    /// # Errors
    /// As [`Engine::changed_since`]; [`Error::WouldBlock`] in [`ReadMode::NonBlocking`].
    pub fn changed_since_in(&self, mode: ReadMode<'_, V, I>, key: KeyRef<'_>, since: Seq) -> Result<bool> {
        self.health.check_open()?;
        spend_rows(mode.budget(), 1)?;
        self.may_have_changed(&self.view.load(), key, since, mode.budget())
    }

    /// Were all writes that have a ticket applied?
    pub fn is_drained(&self) -> bool {
        let next = self.commit.lock().next_ticket;
        self.publisher.is_drained(next)
    }

    /// Whether the batch is durable or has no WAL record to sync.
    #[inline]
    pub fn is_synced(&self, ticket: &Ticket<I>) -> bool {
        match (ticket.end, self.wal.log()) {
            (Some(end), Some(log)) => log.durable() >= end,
            _ => true,
        }
    }

    /// As [`Engine::sync`], for callers that ask for a ticket afterwards ([`Engine::sync_to`]).
    ///
    /// # Errors
    /// As [`Engine::sync_to`].
    #[inline(never)]
    pub fn sync_log(&self) -> Result<()> {
        let Some(batch_log) = self.wal.log() else { return Ok(()) };
        if planted::is(Bug::SyncDoesNothing) {
            return Ok(());
        }
        // ORDER: sync values before their pointers. Pointers logged after the value sync must not be marked
        // durable.
        let started = self.clock.monotonic_ns();
        let result = batch_log.sync_after(|| {
            if planted::is(Bug::PointerBeforeValue) { Ok(()) } else { self.vlog.sync_logged() }
        });
        self.counters.synced(self.clock.monotonic_ns().saturating_sub(started));
        result.map(|_| ()).map_err(|error| {
            self.health.poison(&error);
            // Report the first failure; later errors are its consequences.
            Error::OutcomeUnknown(self.health.failure().unwrap_or(error).to_string())
        })
    }

    /// Seals the active memtable, unless it is empty, so that it can be flushed.
    ///
    /// # Errors
    /// [`Error::Busy`] while as many as allowed are sealed already.
    #[inline(never)]
    pub fn rotate_memtable(&self) -> Result<()> {
        self.health.check_writable()?;
        let mut commit = self.commit.lock();
        if commit.next_seq.0 == commit.active.first_seq().0 {
            return Ok(());
        }
        self.rotate_locked(&mut commit)?;
        drop(commit);
        self.signals.work_ready();
        Ok(())
    }
}
