//! Programs: commands that read and write at the leader in one step. An [`Evaluator`] knows what they mean; the store does not.
//!
//! ```text
//! outcome of a program := outcome of a transaction that committed, reply      family write, under its key and start
//! ```
//! 1. A program sees the newest rows, proposed ones included. Its writes commit like a plain write, above all that it saw.
//! 2. The reply is stored in the same entry. A repeated program gets that reply and does not run.
//! 3. A program without writes is a read: its answer waits for a confirmed leader.
//! 4. Programs never conflict, so they could starve transactions. After a conflict they leave the key alone for a moment.
//! 5. A lock or full disks stop only the command that meets them: see [`Obstacle`].
//! 6. A program judges expiry at the highest timestamp that a reader was served, and commits before the next value that
//!    it saw expires. Its reply is shown only when cluster time has reached that timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::Result;
use nokv_percolator::{self as rules, Outcome, Rows, unix_ms};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Mutation, MutationKind, Ran, Run};

use self::rows::Effects;
use super::evaluate::Evaluation;
use super::txn::{count_as_read, mutations};
use super::{Group, StoreContext, control};
use crate::refusal::{refusal_of, refused};

mod applied;
mod rows;

pub use self::applied::Applied;
pub use self::rows::{CoprocessorRows, NeedsTransaction, Obstacle, Page};

/// The level from which all stores read an outcome that has a reply.
const MIN_CLUSTER_VERSION: u32 = 2;
/// The largest reply.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// How long programs give way to a transaction, in milliseconds: twice as long as its failed try took, within these bounds.
const YIELD_MS_MIN: u64 = 20;
const YIELD_MS_MAX: u64 = 1000;
/// Keys of a region on which programs give way.
const CONTENDED_MAX: usize = 64;

/// Runs programs, on the store's thread. The result depends on the arguments alone.
pub trait Evaluator: std::fmt::Debug + Send + Sync {
    /// Gives the rows back with the program's writes, and its reply; `None` for a program that it cannot run.
    fn run(&self, program: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)>;
}

/// Keys on which a transaction failed: the version that was in its way, and until when it has precedence, by [`super::Now`].
#[derive(Debug, Default)]
pub(super) struct Contended(BTreeMap<Vec<u8>, (u64, u64)>);

impl Contended {
    /// A transaction that had run for `age_ms` met `version` of `key`.
    pub(super) fn note(&mut self, key: &[u8], version: u64, age_ms: u64, now_ms: u64) {
        self.0.retain(|_, (_, until)| *until > now_ms);
        if self.0.len() < CONTENDED_MAX {
            self.0.insert(key.to_vec(), (version, now_ms + (2 * age_ms).clamp(YIELD_MS_MIN, YIELD_MS_MAX)));
        }
    }

    /// Is a transaction expected back for one of these keys? Not after it has written the key.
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

/// Rows for the commit of a program. What it writes has no lock, and a lock on the key of its outcome does not matter.
struct Admitted<'a, R>(&'a mut R);

impl<R: Rows<Error = nokv_db::Error>> Rows for Admitted<'_, R> {
    type Error = nokv_db::Error;

    fn lock(&self, _: &[u8]) -> Result<Option<rules::Lock>> {
        Ok(None)
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        self.0.newest(key)
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<Outcome>> {
        self.0.outcome(first_key, start)
    }

    fn change(&mut self, change: rules::Change<'_>) {
        self.0.change(change);
    }
}

impl Group {
    /// Evaluates a program into the entry of this turn.
    pub(super) fn run_coprocessor(
        &mut self,
        run: &Run,
        clock_offset_ms: i64,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        if let Some(answer) = self.earlier_answer(run, ctx)? {
            return Ok(answer);
        }
        if run.writes && run.start < self.state.outcomes_from {
            return Ok(refused(Why::Forgotten(run.start)));
        }
        if run.start < self.state.readable_from {
            return Ok(refused(Why::RolledBack(true)));
        }
        let declined = || Ok(refused(Why::Invalid("this store does not run this program".to_owned())));
        let Some(evaluator) = ctx.evaluator.filter(|_| ctx.level >= MIN_CLUSTER_VERSION) else {
            return declined();
        };
        let is_full = self.is_full(ctx);
        // The timestamp behind the newest start is left for the commit of its command.
        let known = self.max_issued_ts.saturating_sub(1).max(run.start);
        count_as_read(&mut self.max_read_ts, known);
        let at = self.max_read_ts.max(known);
        // The evaluator owns its rows while it runs, so the overlay is lent to them.
        let overlay = Arc::new(std::mem::take(&mut self.overlay));
        let rows = CoprocessorRows::new(
            ctx.data.applied(),
            overlay.clone(),
            self.region(),
            (unix_ms(at), clock_offset_ms),
            is_full,
        );
        let result = evaluator.run(&run.program, run.start, rows).map(|(rows, reply)| (rows.finish(), reply));
        self.overlay = Arc::unwrap_or_clone(overlay);
        let Some((effects, reply)) = result else { return declined() };
        if let Some((lowest, highest)) = &effects.touched {
            self.load.count(&[lowest, highest]);
        }
        if reply.len() > REPLY_BYTES_MAX || !(run.writes || effects.writes.is_empty()) {
            return declined();
        }
        if effects.writes.is_empty() && !(run.writes && run.repeated) {
            let is_ahead = unix_ms(at) > unix_ms(known);
            return Ok(self.coprocessor_answer(reply, effects.newest.max(if is_ahead { at } else { 0 })));
        }
        self.commit_coprocessor(run, effects, reply, ctx)
    }

    /// The answer of a program that has an outcome.
    fn earlier_answer(&mut self, run: &Run, ctx: &StoreContext<'_>) -> Result<Option<Answer>> {
        if !run.writes {
            return Ok(None);
        }
        let outcome = match self.overlay.outcome(&run.key, run.start) {
            None => ctx.data.applied().outcome_with_reply(&run.key, run.start)?,
            pending => pending,
        };
        Ok(outcome.map(|(outcome, reply)| match outcome {
            Outcome::Committed(commit) => self.coprocessor_answer(reply, commit),
            Outcome::RolledBack => refused(Why::RolledBack(true)),
        }))
    }

    fn commit_coprocessor(
        &mut self,
        run: &Run,
        Effects { mut writes, newest, deadline_ms, .. }: Effects,
        reply: Bytes,
        ctx: &StoreContext<'_>,
    ) -> Result<Answer> {
        let (index, data) = (self.next_index(), ctx.data);
        let rows = &mut Evaluation {
            overlay: &mut self.overlay,
            data,
            ops: &mut self.change,
            index,
            reply: reply.clone(),
        };
        let has_waited = unix_ms(self.max_issued_ts.saturating_sub(run.start)) > YIELD_MS_MAX;
        if !has_waited && self.contended.holds_up(&writes, rows, ctx.now.mono_ms)? {
            return Ok(refused(Why::Busy(2)));
        }
        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        // The first key of a write gets the outcome.
        writes.insert(
            0,
            Mutation { kind: MutationKind::Check.into(), key: run.key.clone(), ..Mutation::default() },
        );
        let written = mutations(&writes).map_err(rules::Refusal::Invalid).and_then(|list| {
            rules::write_before(
                &mut Admitted(rows),
                run.start,
                &list,
                true,
                (self.max_read_ts.max(newest), deadline_ms),
            )
        });
        match written {
            Ok(Some(written)) => {
                count_as_read(&mut self.max_read_ts, written.commit);
                Ok(self.coprocessor_answer(reply, written.commit))
            }
            // A value expires between its time and its commit. The next try finds that value expired.
            Ok(None) => {
                self.max_read_ts = self.max_read_ts.max(deadline_ms << control::COUNTER_BITS);
                Ok(refused(Why::Busy(0)))
            }
            Err(refusal) => refusal_of(refusal),
        }
    }

    /// The answer for a reply that shows versions up to `newest`.
    fn coprocessor_answer(&self, reply: Bytes, newest: u64) -> Answer {
        Answer::Ran(Ran { reply, pass: if newest > self.max_issued_ts { newest } else { 0 } })
    }
}
