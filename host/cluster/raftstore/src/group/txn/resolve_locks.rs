//! Resolves old locks of crashed clients that no reader runs into. Such locks would block the GC of all later
//! transaction status records.
//!
//! ```text
//! region report   the lock's region reports it      -> scheduler -> `check_old_lock` at the primary key's region
//! verdict         the transaction's applied status  -> scheduler -> `resolve` at the lock's region
//! ```
//! Both steps use the commands that a client would send. If a message is lost, the lock is reported again.
//!
//! Unlike client requests, both steps bypass the read pool and may wait for the disk on the store's thread.
//! They are rare, as a lock must be older than the safe point, and each reads one status record or one page
//! of locks.

use nokv_db::Result;
use nokv_percolator::FinalStatus;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{CheckTxn, Commit, OldLock, Rollback, Verdict};

use crate::flush_locks::FlushLocks;
use crate::group::call::RequestOptions;
use crate::group::{Group, INTERNAL_TICKET, StoreContext};
use crate::planted::{self, Bug};
use crate::region::{covers, upper};

impl Group {
    /// Takes the transaction statuses that were determined for old locks since the last call.
    pub fn verdicts(&mut self) -> Vec<Verdict> {
        std::mem::take(&mut self.gc.verdicts)
    }

    pub(in crate::group) fn check_old_lock(&mut self, lock: &OldLock, ctx: &StoreContext<'_>) -> Result<()> {
        if !covers(self.region(), &lock.primary) {
            return Ok(());
        }
        let commit = match ctx.data.outcome(&lock.primary, lock.start)? {
            Some(FinalStatus::Committed(_)) if planted::is(Bug::OldLocksAreRolledBack) => 0,
            Some(FinalStatus::Committed(commit)) => commit,
            Some(FinalStatus::RolledBack) => 0,
            None => {
                let primary = lock.primary.clone();
                let now = self.applied.state().readable_from;
                let check = CheckTxn { primary, start: lock.start, now, ..CheckTxn::default() };
                return self.evaluate(
                    INTERNAL_TICKET,
                    &Command::CheckTxn(check),
                    RequestOptions::default(),
                    ctx,
                );
            }
        };
        self.gc.verdicts.push(Verdict { lock: Some(lock.clone()), commit });
        Ok(())
    }

    /// Resolves a transaction's old locks: commits or rolls them back, as `verdict` says. Scans only one page
    /// of the lock column family, starting at the reported lock.
    pub(in crate::group) fn resolve(&mut self, verdict: &Verdict, ctx: &StoreContext<'_>) -> Result<()> {
        let known = self.gc.locks.iter().position(|lock| Some(lock) == verdict.lock.as_ref());
        let Some(lock) = known.map(|at| self.gc.locks.remove(at)) else { return Ok(()) };
        let page = ctx.data.locks(&lock.key, upper(self.region()))?;
        let flushes: Vec<_> = FlushLocks::of(self.state()).as_old_locks().collect();
        for OldLock { key, primary, start } in flushes.into_iter().chain(page.found) {
            if (start, &primary) == (lock.start, &lock.primary) && self.serves() {
                let command = match verdict.commit {
                    0 => Command::Rollback(Rollback { start, primary, keys: vec![key] }),
                    commit => Command::Commit(Commit {
                        start,
                        primary,
                        keys: vec![key],
                        commit,
                        ..Commit::default()
                    }),
                };
                self.evaluate(INTERNAL_TICKET, &command, RequestOptions::default(), ctx)?;
            }
        }
        self.gc.locks.extend(page.next.map(|next| OldLock { key: next.into(), ..lock }));
        Ok(())
    }
}
