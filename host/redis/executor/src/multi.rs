//! `EXEC`: the queued commands as one transaction. A watched key is a precondition of it: nobody has written
//! the key since `WATCH`, and it has not expired.

use nokv_redis_data::unit::{Args, Multi, Watched};

use crate::budget::ITEM_BYTES;
use crate::executor::{Executor, borrowed};
use crate::fail::{Answer, Fail};
use crate::journal::Origin;
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;
use crate::store::backend::Table;

impl Executor<'_> {
    /// Runs a transaction.
    pub fn multi(&mut self, multi: &Multi) -> Answer<Reply> {
        if multi.is_broken {
            return Err(Fail::of("EXECABORT Transaction discarded because of previous errors."));
        }
        // If a script of this transaction was paused, resume after the commands that already have replies.
        let replies = self.site.paused().and_then(|paused| paused.replies.take());
        if replies.is_none() {
            self.keys
                .budget()
                .allow(multi.commands.iter().flatten().map(|arg| arg.len() + ITEM_BYTES / 2).sum());
            for watched in &multi.watches {
                if !self.require(watched)? && !planted::is(Bug::WatchIsIgnored) {
                    return Ok(Reply::NilArray);
                }
            }
        }
        self.queue(&multi.commands, replies.unwrap_or_default()).map(Reply::Array)
    }

    /// Makes the commit depend on a watched key. Returns false if the key has changed already.
    fn require(&mut self, watched: &Watched) -> Answer<bool> {
        let Watched { db, condition, existed, is_dirty } = watched;
        // The key also counts as changed if `SWAPDB` made its name refer to a different key, or if it has
        // expired but is not deleted yet.
        let is_unchanged = !is_dirty
            && condition.table == Table::Keys(self.keys.space(*db))
            // Earlier units that share this transaction may have written the key.
            && (self.keys.txn().changes().get(condition.table, &condition.key).is_none() || planted::is(Bug::GroupsIgnoreWatches))
            && self.keys.txn().backend().is_unchanged(condition)?
            && (!existed || self.keys.holds(*db, &condition.key)?);
        if is_unchanged {
            self.keys.txn().require(condition.clone());
        }
        Ok(is_unchanged)
    }

    /// Runs the commands after those that have `replies`, and returns the replies of all.
    pub fn queue(&mut self, commands: &[Args], mut replies: Vec<Reply>) -> Answer<Vec<Reply>> {
        for args in commands.iter().skip(replies.len()) {
            let args = borrowed(args);
            let before = self.keys.budget().usage();
            let result = self.catalog.resolve(&args).and_then(|spec| {
                if !self.site.is_paused() {
                    self.site.check_queued(spec, &args)?;
                }
                self.nested(spec, &args, Origin::Multi)
            });
            self.keys.budget().check()?;

            if let Some(paused) = self.site.paused().filter(|paused| paused.run.is_some()) {
                *paused.replies = Some(replies);
                return Ok(Vec::new());
            }

            let reply = match result {
                Ok(reply) => reply,
                // A replica applies its master's transaction completely or not at all.
                Err(fail) if !fail.is_of_command() || self.session.is_master => return Err(fail),
                Err(fail) => {
                    let line = fail.line().into_owned();
                    self.journal.error(&line);
                    Reply::Error(line.into())
                }
            };

            // Release the command's temporary memory from the budget. Only its reply and its writes stay
            // charged.
            self.keys.budget().release(before);
            self.keys.charge_pending()?;
            replies.push(self.keys.budget().reply(reply)?);
        }
        Ok(replies)
    }
}
