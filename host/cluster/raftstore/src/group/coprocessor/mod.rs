//! Coprocessor requests: commands that read and write at the region's leader in one step, without a client
//! transaction.
//!
//! The store treats a request's `program` as opaque bytes; an [`Evaluator`] interprets them.
//!
//! ```text
//! status record := status of a committed transaction, reply      column family `write`, at the request's key and start timestamp
//! ```
//! 1. A request sees the newest rows, including proposed ones. Its writes commit like a one-phase write,
//!    above every version it read.
//! 2. The reply is stored in the same Raft entry as the writes. A retried request gets the stored reply and
//!    does not run again.
//! 3. A request that writes nothing is a read: its reply waits for ReadIndex.
//! 4. Coprocessor requests never conflict, so they could starve transactions. After a transaction hits a
//!    write conflict on a key, they back off from that key briefly.
//! 5. A lock or full disks fail only the command of the request that runs into them: see [`Obstacle`].
//! 6. A request evaluates expiry at the region's `max_read_ts`, and commits before any value that it read
//!    expires. The client shows the reply only after cluster time has reached that timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::{Error, Result};
use nokv_percolator::{self as rules, FinalStatus, Rows, unix_ms};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Mutation, MutationKind, PeerState, Ran, Run};

use self::rows::Effects;
use super::call::RequestOptions;
use super::txn::mutations;
use super::validate::DiskSpace;
use super::writes::evaluate::{Evaluation, Writing};
use super::writes::overlay::Overlay;
use super::{Group, StoreContext, control};
use crate::planted::{self, Bug};
use crate::refusal::{refusal_of, refused};

mod applied;
mod cache;
mod range_index;
mod recent;
mod rows;
mod sorted_rows;
mod touched;

pub use self::applied::Applied;
pub(crate) use self::applied::outcome_of;
pub(crate) use self::cache::{CacheMemory, LeaderCache};
pub(crate) use self::range_index::ColdRanges;
pub use self::rows::{CoprocessorRows, NeedsTransaction, Obstacle, Page};

/// Maximum size of a coprocessor reply, in bytes.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// Coprocessor requests yield to a conflicting transaction for twice the duration of its failed attempt,
/// within these bounds in milliseconds.
const YIELD_MS_MIN: u64 = 20;
const YIELD_MS_MAX: u64 = 1000;
/// Maximum number of contended keys tracked per region.
const CONTENDED_MAX: usize = 64;

/// Executes coprocessor requests. The result must depend only on the arguments. A request may run more than
/// once and on any thread; only one run takes effect.
pub trait Evaluator: std::fmt::Debug + Send + Sync {
    /// Runs `program`. Returns `rows`, which now holds its writes, and the reply. Returns `None` if the
    /// program is not supported.
    fn run(&self, program: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)>;

    /// Returns the prefix of `key`, if any, that marks all keys with it as used together. Automatic splits
    /// avoid separating them.
    fn affinity<'a>(&self, _key: &'a [u8]) -> Option<&'a [u8]> {
        None
    }

    /// Returns at most the given number of keys whose rows `program` reads first, in that order. They are
    /// fetched together if the region's rows are on the disk.
    fn keys(&self, _program: &Bytes, _keys_max: usize) -> Vec<Bytes> {
        Vec::new()
    }

    /// Divides `program` into at most the given number of programs that together read about the same rows.
    /// Their disk reads overlap to fill the caches, and their results are discarded. Returns `None` if it
    /// cannot be divided.
    fn divide(&self, _program: &Bytes, _parts_max: usize) -> Option<Vec<Bytes>> {
        None
    }
}

/// Keys on which a transaction recently hit a write conflict. Each maps to the conflicting version and the
/// monotonic time until which the transaction has priority over coprocessor requests.
#[derive(Debug, Default)]
pub(super) struct Contended(BTreeMap<Vec<u8>, (u64, u64)>);

impl Contended {
    /// Records that a transaction, `age_ms` after its start, conflicted with `version` of `key`.
    pub(super) fn note(&mut self, key: &[u8], version: u64, age_ms: u64, now_ms: u64) {
        self.0.retain(|_, (_, until)| *until > now_ms);
        if self.0.len() < CONTENDED_MAX {
            self.0.insert(key.to_vec(), (version, now_ms + (2 * age_ms).clamp(YIELD_MS_MIN, YIELD_MS_MAX)));
        }
    }

    /// Whether a coprocessor request's `writes` must yield to a transaction that hit a write conflict on one
    /// of those keys and is expected to retry. The transaction loses this priority once the key has a newer
    /// version.
    fn holds_up(&self, writes: &[Mutation], rows: &Evaluation<'_>, now_ms: u64) -> Result<bool> {
        for write in writes {
            if let Some((version, until)) = self.0.get(&write.key[..])
                && *until > now_ms
                && rows.newest(&write.key)? == *version
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A view of the rows that reads nothing, used to commit a coprocessor request. The request has already
/// checked that its written keys are unlocked and that it has no status record, and it knows their newest
/// version. Locks and versions of the key of its transaction status record do not matter.
struct Admitted<'a, R>(&'a mut R);

impl<R: Rows<Error = nokv_db::Error>> Rows for Admitted<'_, R> {
    type Error = nokv_db::Error;

    fn lock(&self, _: &[u8]) -> Result<Option<rules::Lock>> {
        Ok(None)
    }

    fn newest(&self, _: &[u8]) -> Result<u64> {
        Ok(0)
    }

    fn outcome(&self, _: &[u8], _: u64) -> Result<Option<FinalStatus>> {
        Ok(None)
    }

    fn change(&mut self, change: rules::Change<'_>) {
        self.0.change(change);
    }
}

/// Runs a request against the applied rows and discards the result, so that the rows it reads are in memory
/// afterwards. It builds no range index, because it lacks the leader's progress. [`ColdRanges`] covers those
/// rows.
pub(super) fn trial_run(
    evaluator: &dyn Evaluator,
    program: &Bytes,
    start: u64,
    data: &Arc<dyn Applied>,
    state: &PeerState,
    time: (u64, i64),
) -> Result<()> {
    let mut overlay = Overlay::default();
    overlay.tombstones.clone_from(&state.tombstones);
    let rows = CoprocessorRows::new(
        data.clone(),
        Arc::new(overlay),
        LeaderCache::default(),
        state,
        time,
        DiskSpace::Enough,
    )
    .without_index_builds();
    let Some((rows, _)) = evaluator.run(program, start, rows) else { return Ok(()) };
    rows.finish().0.unread.iter().try_for_each(|key| data.newest(key).map(drop))
}

impl Group {
    /// What this replica keeps between coprocessor requests while it is the leader.
    pub(crate) const fn cache(&mut self) -> &mut LeaderCache {
        &mut self.leader.overlay.cache
    }

    /// Runs a coprocessor request and adds its writes to the pending Raft entry.
    pub(super) fn run_coprocessor(
        &mut self,
        run: &Run,
        options: &mut RequestOptions,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        if let Some(answer) = self.earlier_answer(run, ctx)? {
            return Ok(answer);
        }
        if run.writes && run.start < self.applied.state().outcomes_from {
            return Ok(refused(Why::Forgotten(run.start)));
        }
        if run.start < self.applied.state().readable_from && (run.writes || run.start != 0) {
            return Ok(refused(Why::RolledBack(true)));
        }

        let declined =
            || Ok(refused(Why::Invalid("this node cannot run this coprocessor request".to_owned())));
        let Some(evaluator) = ctx.evaluator else {
            return declined();
        };

        let disk_space = self.disk_space(ctx);
        let run_at = options.run_at.max(run.start);
        // Mark timestamps as read only up to one below the newest issued timestamp. The write that started at
        // the newest one can then still commit at its start timestamp + 1.
        let known = self.timestamps.max_issued_ts().saturating_sub(1).max(run_at);
        self.timestamps.count_as_read(known);
        let at = self.timestamps.max_read_ts().max(known);

        // The coprocessor takes ownership of its view of the rows, so move the overlay (the proposed but
        // unapplied writes) and the cache out of `self` during the call. The cache is lost if the view is not
        // returned.
        let mut cache = std::mem::take(&mut self.leader.overlay.cache);
        cache.prepare(ctx.now.mono_ms);
        let overlay = Arc::new(std::mem::take(&mut self.leader.overlay));
        let rows = CoprocessorRows::new(
            ctx.data.applied(),
            overlay.clone(),
            cache,
            self.applied.state(),
            (at, options.clock_offset_ms),
            disk_space,
        )
        .counted_by(self.stats.hot_keys.clone());
        let result = evaluator.run(&run.program, run_at, rows).map(|(rows, reply)| (rows.finish(), reply));

        self.leader.overlay = Arc::try_unwrap(overlay).unwrap_or_else(|shared| shared.without_cache());
        let result = result.map(|((effects, cache), reply)| {
            self.leader.overlay.cache = cache;
            (effects, reply)
        });

        // The evaluator does not pass on a cache miss, but its result is then invalid. The request is parked
        // and runs again.
        if self.reads.cold.take_miss() {
            return Err(Error::WouldBlock);
        }
        let Some((effects, reply)) = result else { return declined() };

        // The sender vouches for an earlier time than this. A new leader may have renewed the value since.
        if effects.depends_on_time && !planted::is(Bug::SendersConfirmExpiries) {
            options.sender = None;
        }

        let touched = effects.touched.units();
        if run.writes {
            self.stats.load.count_units(&touched);
            for (lowest, highest) in touched.iter() {
                self.stats.affinities.count(lowest, highest);
            }
        } else {
            self.stats.load.count_reading_units(&touched);
        }
        self.stats.load.work.add_writes(&effects.writes);
        self.stats.load.work.add_sent_bytes(reply.len() as u64);
        self.stats.count_reads(effects.touched.read_keys());

        if reply.len() > REPLY_BYTES_MAX || !(run.writes || effects.writes.is_empty()) {
            return declined();
        }
        // A repeated write stores its reply even if it writes nothing, so that a delayed earlier copy cannot
        // run afterwards.
        if effects.writes.is_empty() && !(run.writes && run.repeated) {
            let is_ahead = unix_ms(at) > unix_ms(known);
            let mut answer =
                self.coprocessor_answer(reply, effects.newest.max(if is_ahead { at } else { 0 }));
            if let (Answer::Ran(ran), true) = (&mut answer, self.admits_untimed_reads(ctx)) {
                ran.valid_until_ms = if effects.deadline_ms == 0 { u64::MAX } else { effects.deadline_ms };
            }
            return Ok(answer);
        }
        self.commit_coprocessor(run, run_at, effects, reply, ctx)
    }

    /// Returns the stored response if this coprocessor request is a retry of one that already committed or
    /// was rolled back.
    fn earlier_answer(&mut self, run: &Run, ctx: &StoreContext<'_>) -> Result<Option<Answer>> {
        if !run.writes || !self.leader.overlay.cache.recent.may_have_outcome(&run.key, run.start) {
            return Ok(None);
        }
        let outcome = match self.leader.overlay.outcome(&run.key, run.start) {
            None => ctx.data.applied().outcome_with_reply(&run.key, run.start)?,
            pending => pending,
        };
        Ok(outcome.map(|(outcome, reply)| match outcome {
            FinalStatus::Committed(commit) => self.coprocessor_answer(reply, commit),
            FinalStatus::RolledBack => refused(Why::RolledBack(true)),
        }))
    }

    fn commit_coprocessor(
        &mut self,
        run: &Run,
        run_at: u64,
        Effects { mut writes, unread, replaced, mut newest, deadline_ms, .. }: Effects,
        reply: Bytes,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        if let Some(range) = self.leased_range(&writes, run_at, 0, ctx.now.mono_ms) {
            return Ok(super::txn::leases::refusal(range, false));
        }

        self.prepare_counters(replaced, unread.iter(), ctx)?;
        let index = self.next_index();
        let data = ctx.data;
        let rows = &mut Evaluation {
            overlay: &mut self.leader.overlay,
            data,
            ops: self.proposals.ops(),
            index,
            reply: reply.clone(),
        };

        // A request that has waited long enough stops yielding, so that transactions cannot starve it.
        let has_waited = unix_ms(self.timestamps.max_issued_ts().saturating_sub(run_at)) > YIELD_MS_MAX;
        if !has_waited && self.leader.contended.holds_up(&writes, rows, ctx.now.mono_ms)? {
            return Ok(refused(Why::retry_after_ms(2)));
        }

        for key in &unread {
            newest = newest.max(rows.newest_above(key, self.timestamps.max_read_ts().max(run.start))?);
        }

        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        // The status record is stored under the first mutation's key, so put the request's key first.
        writes.insert(
            0,
            Mutation { kind: MutationKind::Check.into(), key: run.key.clone(), ..Mutation::default() },
        );
        let written = mutations(&writes).map_err(rules::Refusal::Invalid).and_then(|list| {
            rules::write_before(
                &mut Admitted(&mut Writing::new(rows, run.start, &writes, u64::MAX)),
                run.start,
                &list,
                true,
                (self.timestamps.max_read_ts().max(newest), deadline_ms),
            )
        });

        match written {
            Ok(Some(written)) => {
                self.timestamps.count_as_read(written.commit);
                Ok(self.coprocessor_answer(reply, written.commit))
            }
            // A value that the request read would expire before the commit timestamp. The retry sees that
            // value as expired.
            Ok(None) => {
                self.timestamps.on_read(deadline_ms << control::COUNTER_BITS);
                Ok(refused(Why::retry_after_ms(0)))
            }
            Err(refusal) => refusal_of(refusal),
        }
    }

    /// Builds the response for a coprocessor reply that exposes versions up to `newest`. If the TSO may not
    /// have reached `newest` yet, the response tells the client to wait until it has.
    fn coprocessor_answer(&self, reply: Bytes, newest: u64) -> Answer {
        Answer::Ran(Ran {
            reply,
            pass: if newest > self.timestamps.max_issued_ts() { newest } else { 0 },
            valid_until_ms: 0,
        })
    }
}
