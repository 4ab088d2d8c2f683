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
use super::send::{TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::BYPASSED_TXNS_MAX;

/// Where a reader stands.
#[derive(Debug, Clone, Default)]
pub(super) struct Reader {
    /// Its timestamp; 0 = the newest values.
    pub(super) at: u64,
    /// Starts of transactions that cannot commit at or below it any more.
    bypassed: Vec<u64>,
}

impl Reader {
    pub(super) const fn at(at: u64) -> Self {
        Self { at, bypassed: Vec::new() }
    }

    pub(super) fn bypassed(&self) -> Vec<u64> {
        self.bypassed.clone()
    }

    fn bypass(&mut self, start: u64) {
        if self.bypassed.len() >= BYPASSED_TXNS_MAX {
            self.bypassed.remove(0);
        }
        self.bypassed.push(start);
    }
}

/// Who wants to know about a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct StatusQuery {
    /// A timestamp from after the reason to ask.
    pub(super) now: u64,
    /// The transaction may not commit at or below this one any more; 0: leave it.
    pub(super) push: u64,
    /// How long the lock that was met lives. 0: there was none, and a transaction that has no lock at its first key is given up.
    pub(super) ttl_ms: u64,
}

impl<N: Net> Cluster<N> {
    /// Gets a lock out of a reader's way.
    pub(super) async fn resolve_for_read(
        &self,
        lock: Lock,
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<()> {
        let now = self.get_timestamps(1, 0, backoff).await?;
        let at = if reader.at == 0 { now } else { reader.at };
        let query = StatusQuery { now, push: at, ttl_ms: lock.ttl_ms };
        let status = self.check_txn(&lock.primary, lock.start, query, backoff).await?;
        match status {
            Status::AliveMs(_) => {
                reader.at = at;
                reader.bypass(lock.start);
            }
            Status::Committed(commit) if reader.at == 0 || commit <= reader.at => {
                self.finish_lock(lock, status, backoff).await?;
            }
            _ => {
                reader.bypass(lock.start);
                self.finish_lock_in_background(lock, status);
            }
        }
        Ok(())
    }

    /// A writer met a lock: it waits a little, unless the lock's transaction is over.
    pub(super) async fn resolve_for_write(&self, lock: Lock, backoff: &mut Backoff) -> Result<()> {
        match self.resolve_if_finished(lock, backoff).await? {
            Some(locked) => backoff.wait(&self.inner.net, 0, locked).await,
            None => Ok(()),
        }
    }

    /// Removes a lock that somebody else met, if its transaction is over.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] while the transaction lives; any other [`ClusterError`].
    pub async fn resolve_lock(&self, lock: Lock) -> Result<()> {
        self.resolve_if_finished(lock, &mut self.backoff()).await?.map_or(Ok(()), Err)
    }

    /// Removes a lock whose transaction is over. Else it gives the error of who can't wait.
    pub(super) async fn resolve_if_finished(
        &self,
        lock: Lock,
        backoff: &mut Backoff,
    ) -> Result<Option<ClusterError>> {
        let now = self.get_timestamps(1, 0, backoff).await?;
        let query = StatusQuery { now, push: 0, ttl_ms: lock.ttl_ms };
        let status = self.check_txn(&lock.primary, lock.start, query, backoff).await?;
        if matches!(status, Status::AliveMs(_)) {
            return Ok(Some(ClusterError::Locked { key: lock.key, start: lock.start }));
        }
        self.finish_lock(lock, status, backoff).await.map(|()| None)
    }

    /// What became of a transaction. One that expired is given up by this question.
    pub(super) async fn check_txn(
        &self,
        primary: &Bytes,
        start: u64,
        query: StatusQuery,
        backoff: &mut Backoff,
    ) -> Result<Status> {
        let StatusQuery { mut now, push, ttl_ms } = query;
        loop {
            let command = Command::CheckTxn(CheckTxn { primary: primary.clone(), start, now, push, ttl_ms });
            let status = match self.send(primary, &command, backoff).await? {
                Ok(Answer::TxnStatus(status)) => status.status,
                Ok(_) => None,
                // The lock that was met is gone since, and so are all others: nothing is left to do, as after a rollback.
                Err(TxnRefusal::Forgotten(_)) if ttl_ms != 0 => Some(Status::RolledBack(true)),
                Err(refused) => return Err(refused.into_error()),
            };
            match status {
                Some(Status::NotLockedYet(_)) => {
                    let locked = ClusterError::Locked { key: primary.clone(), start };
                    backoff.wait(&self.inner.net, 0, locked).await?;
                    now = self.get_timestamps(1, 0, backoff).await?;
                }
                Some(status) => return Ok(status),
                None => return Err(protocol("a leader", "no status of a transaction when asked for one")),
            }
        }
    }

    /// Ends a transaction that is over at the key of `lock`, too.
    async fn finish_lock(&self, lock: Lock, status: Status, backoff: &mut Backoff) -> Result<()> {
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
        match self.send(&key, &command, backoff).await? {
            Ok(_) | Err(TxnRefusal::Forgotten(_)) => Ok(()),
            Err(refused) => Err(refused.into_error()),
        }
    }

    /// The same in the background. If too much goes on there already, the lock stays for the next one who meets it.
    fn finish_lock_in_background(&self, lock: Lock, status: Status) {
        if lock.key == lock.primary {
            return;
        }
        let cluster = self.clone();
        let _ = self.try_spawn(async move {
            let _ = cluster.finish_lock(lock, status, &mut cluster.backoff()).await;
        });
    }
}
