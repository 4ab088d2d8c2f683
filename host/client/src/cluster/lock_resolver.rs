//! Resolves other transactions' locks, by checking the transaction status at the primary key.
//!
//! Reads and writes call this module after a lock has blocked them.
//!
//! | the lock's transaction | a reader | a writer |
//! |---|---|---|
//! | is in progress | pushes its commit above the read timestamp, and ignores the lock | backs off |
//! | rolled back, or committed above the read timestamp | ignores the lock, and resolves it in the background | resolves the lock |
//! | committed at or below the read timestamp | commits the locked key, and reads again | commits the locked key |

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

/// A read's timestamp, and the locks that it may ignore.
#[derive(Debug, Clone, Default)]
pub(super) struct Reader {
    /// The read timestamp; 0 reads the latest values.
    pub(super) at: u64,
    /// Start timestamps of the transactions whose locks the read ignores, because they can no longer commit at or below
    /// the read timestamp.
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

/// Parameters of a transaction status check.
#[derive(Debug, Clone, Copy)]
pub(super) struct StatusQuery {
    /// A timestamp obtained after the lock was found, used to decide whether the lock has expired.
    pub(super) now: u64,
    /// The status check pushes the checked transaction's minimum commit timestamp above this timestamp; 0 means no
    /// push.
    pub(super) push: u64,
    /// TTL in milliseconds of the lock that the caller found. With 0 (no lock found), a transaction without a primary
    /// lock is rolled back immediately.
    pub(super) ttl_ms: u64,
}

impl<N: Net> Cluster<N> {
    /// Unblocks a read: resolves the lock, or records in `reader` that it can be ignored.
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

    /// Unblocks a write: resolves the lock if its transaction has finished, and otherwise backs off.
    pub(super) async fn resolve_for_write(&self, lock: Lock, backoff: &mut Backoff) -> Result<()> {
        match self.resolve_if_finished(lock, backoff).await? {
            Some(locked) => backoff.wait(&self.inner.net, 0, locked).await,
            None => Ok(()),
        }
    }

    /// Resolves a lock if its transaction has finished or expired.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] if the transaction is still in progress; other errors if a region is unavailable.
    pub async fn resolve_lock(&self, lock: Lock) -> Result<()> {
        self.resolve_if_finished(lock, &mut self.backoff()).await?.map_or(Ok(()), Err)
    }

    /// Resolves a lock if its transaction has finished. Otherwise returns the `Locked` error to report if the caller
    /// stops waiting.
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

    /// Returns a transaction's status. The check rolls back a transaction whose primary lock has expired.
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
                // The transaction's status record was garbage-collected, which happens only after all its locks are
                // resolved. No lock is left to roll back, so it is safe to report a rollback.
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
                None => return Err(protocol("a leader", "expected a transaction status")),
            }
        }
    }

    /// Commits or rolls back the locked key, according to the `status` of its finished transaction.
    async fn finish_lock(&self, lock: Lock, status: Status, backoff: &mut Backoff) -> Result<()> {
        let Lock { key, primary, start, .. } = lock;
        // The primary lock was removed when the transaction committed or rolled back.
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

    /// Resolves a lock in the background. If too many tasks are running, the lock is left for the next client that
    /// finds it.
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
