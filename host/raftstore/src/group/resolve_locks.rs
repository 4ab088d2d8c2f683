//! Locks that dead clients left where nobody reads. Stores resolve them, or they would keep all later outcomes for ever.
//!
//! ```text
//! report    the region of a lock names it       -> the control region -> `judge` at the region of its first key
//! verdict   once the outcome is applied there   -> the control region -> `resolve` at the region of the lock
//! ```
//! Both steps are the commands that a client would send. What is lost on the way is reported again.

use nokv_db::Result;
use nokv_percolator::Outcome;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{CheckTxn, Commit, OldLock, Rollback, Verdict};

use super::call::RequestTime;
use super::{Group, INTERNAL_TICKET, StoreContext};
use crate::planted::{self, Bug};
use crate::region::{covers, upper};

impl Group {
    /// What it found out since the last call.
    pub fn verdicts(&mut self) -> Vec<Verdict> {
        std::mem::take(&mut self.gc.verdicts)
    }

    pub(super) fn check_old_lock(&mut self, lock: &OldLock, ctx: &StoreContext<'_>) -> Result<()> {
        if !covers(self.region(), &lock.primary) {
            return Ok(());
        }
        let commit = match ctx.data.outcome(&lock.primary, lock.start)? {
            Some(Outcome::Committed(_)) if planted::is(Bug::OldLocksAreRolledBack) => 0,
            Some(Outcome::Committed(commit)) => commit,
            Some(Outcome::RolledBack) => 0,
            None => {
                let (primary, now) = (lock.primary.clone(), self.state.readable_from);
                let check = CheckTxn { primary, start: lock.start, now, ..CheckTxn::default() };
                return self.evaluate(
                    INTERNAL_TICKET,
                    &Command::CheckTxn(check),
                    RequestTime::default(),
                    ctx,
                );
            }
        };
        self.gc.verdicts.push(Verdict { lock: Some(lock.clone()), commit });
        Ok(())
    }

    /// Ends the transaction at a page of its locks.
    pub(super) fn resolve(&mut self, verdict: &Verdict, ctx: &StoreContext<'_>) -> Result<()> {
        let known = self.gc.locks.iter().position(|lock| Some(lock) == verdict.lock.as_ref());
        let Some(lock) = known.map(|at| self.gc.locks.remove(at)) else { return Ok(()) };
        let page = ctx.data.locks(&lock.key, upper(self.region()))?;
        for OldLock { key, primary, start } in page.found {
            if (start, &primary) == (lock.start, &lock.primary) && self.serves() {
                let command = match verdict.commit {
                    0 => Command::Rollback(Rollback { start, primary, keys: vec![key] }),
                    commit => {
                        Command::Commit(Commit { start, primary, keys: vec![key], commit, at_least: false })
                    }
                };
                self.evaluate(INTERNAL_TICKET, &command, RequestTime::default(), ctx)?;
            }
        }
        self.gc.locks.extend(page.next.map(|next| OldLock { key: next.into(), ..lock }));
        Ok(())
    }
}
