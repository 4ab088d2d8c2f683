//! Locks of others: what became of their transaction is asked at its first key.
//!
//! Who may call it: reads and writes that were refused because of a lock.
//!
//! | the transaction | a reader | a writer |
//! |---|---|---|
//! | is under way | makes it commit above the reader's timestamp, and reads on | waits a little |
//! | was given up, or committed above the reader's timestamp | reads on; the lock goes in the background | removes the lock |
//! | committed at or below it | commits this key, too, and reads again | commits this key, too |

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{CheckTxn, Commit, Lock, Rollback};

use super::Cluster;
use super::send::{Refused, protocol};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::PASSED_MAX;
use crate::patience::Patience;

/// Where a reader stands.
#[derive(Debug, Clone, Default)]
pub(super) struct Reader {
    /// Its timestamp; 0 = the newest values.
    pub(super) at: u64,
    /// Starts of transactions that cannot commit at or below it any more.
    passed: Vec<u64>,
}

impl Reader {
    pub(super) const fn at(at: u64) -> Self {
        Self { at, passed: Vec::new() }
    }

    pub(super) fn passed(&self) -> Vec<u64> {
        self.passed.clone()
    }

    fn pass(&mut self, start: u64) {
        if self.passed.len() >= PASSED_MAX {
            self.passed.remove(0);
        }
        self.passed.push(start);
    }
}

/// Who wants to know about a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker {
    /// A timestamp from after the reason to ask.
    pub(super) now: u64,
    /// The transaction may not commit at or below this one any more; 0: leave it.
    pub(super) push: u64,
    /// How long the lock that was met lives. 0: there was none, and a transaction that has no lock at its first key is given up.
    pub(super) ttl_ms: u64,
}

impl<N: Net> Cluster<N> {
    /// Gets a lock out of a reader's way.
    pub(super) async fn read_past(
        &self,
        lock: Lock,
        reader: &mut Reader,
        patience: &mut Patience,
    ) -> Result<()> {
        let now = self.time(1, 0, patience).await?;
        let at = if reader.at == 0 { now } else { reader.at };
        let asker = Asker { now, push: at, ttl_ms: lock.ttl_ms };
        let status = self.check_txn(&lock.primary, lock.start, asker, patience).await?;
        match status {
            Status::AliveMs(_) => {
                reader.at = at;
                reader.pass(lock.start);
            }
            Status::Committed(commit) if reader.at == 0 || commit <= reader.at => {
                self.remove_lock(lock, status, patience).await?;
            }
            _ => {
                reader.pass(lock.start);
                self.remove_lock_later(lock, status);
            }
        }
        Ok(())
    }

    /// A writer met a lock: it waits a little, unless the lock's transaction is over.
    pub(super) async fn give_way(&self, lock: Lock, patience: &mut Patience) -> Result<()> {
        match self.remove_if_over(lock, patience).await? {
            Some(held) => patience.pause(&self.inner.net, 0, held).await,
            None => Ok(()),
        }
    }

    /// Removes a lock that somebody else met, if its transaction is over.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] while the transaction lives; any other [`ClusterError`].
    pub async fn resolve_lock(&self, lock: Lock) -> Result<()> {
        self.remove_if_over(lock, &mut self.patience()).await?.map_or(Ok(()), Err)
    }

    /// Removes a lock whose transaction is over. Else it gives the error of who can't wait.
    pub(super) async fn remove_if_over(
        &self,
        lock: Lock,
        patience: &mut Patience,
    ) -> Result<Option<ClusterError>> {
        let now = self.time(1, 0, patience).await?;
        let asker = Asker { now, push: 0, ttl_ms: lock.ttl_ms };
        let status = self.check_txn(&lock.primary, lock.start, asker, patience).await?;
        if matches!(status, Status::AliveMs(_)) {
            return Ok(Some(ClusterError::Locked { key: lock.key, start: lock.start }));
        }
        self.remove_lock(lock, status, patience).await.map(|()| None)
    }

    /// What became of a transaction. One that expired is given up by this question.
    pub(super) async fn check_txn(
        &self,
        primary: &Bytes,
        start: u64,
        asker: Asker,
        patience: &mut Patience,
    ) -> Result<Status> {
        let Asker { mut now, push, ttl_ms } = asker;
        loop {
            let command = Command::CheckTxn(CheckTxn { primary: primary.clone(), start, now, push, ttl_ms });
            let status = match self.send(primary, &command, patience).await? {
                Ok(Answer::TxnStatus(status)) => status.status,
                Ok(_) => None,
                // The lock that was met is gone since, and so are all others: nothing is left to do, as after a rollback.
                Err(Refused::Forgotten(_)) if ttl_ms != 0 => Some(Status::RolledBack(true)),
                Err(refused) => return Err(refused.into_error()),
            };
            match status {
                Some(Status::NotLockedYet(_)) => {
                    let held = ClusterError::Locked { key: primary.clone(), start };
                    patience.pause(&self.inner.net, 0, held).await?;
                    now = self.time(1, 0, patience).await?;
                }
                Some(status) => return Ok(status),
                None => return Err(protocol("a leader", "no status of a transaction when asked for one")),
            }
        }
    }

    /// Ends a transaction that is over at the key of `lock`, too.
    async fn remove_lock(&self, lock: Lock, status: Status, patience: &mut Patience) -> Result<()> {
        let Lock { key, primary, start, .. } = lock;
        // What decides a transaction also removes the lock of its first key.
        if key == primary {
            return Ok(());
        }
        let keys = vec![key.clone()];
        let command = match status {
            Status::Committed(commit) => {
                Command::Commit(Commit { start, primary, keys, commit, at_least: false })
            }
            _ => Command::Rollback(Rollback { start, primary, keys }),
        };
        match self.send(&key, &command, patience).await? {
            Ok(_) | Err(Refused::Forgotten(_)) => Ok(()),
            Err(refused) => Err(refused.into_error()),
        }
    }

    /// The same in the background. If too much goes on there already, the lock stays for the next one who meets it.
    fn remove_lock_later(&self, lock: Lock, status: Status) {
        if lock.key == lock.primary {
            return;
        }
        let cluster = self.clone();
        let _ = self.try_later(async move {
            let _ = cluster.remove_lock(lock, status, &mut cluster.patience()).await;
        });
    }
}
