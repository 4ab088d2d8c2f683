//! Single steps at the primary key of a transaction, in whichever region it lies.
//!
//! Who may call it: the services of NoKV 0.7, whose clients run the two phases themselves.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{CheckTxn, Commit, Lock, TxnStatus};

use super::Cluster;
use super::lock_resolver::Reader;
use super::send::{TxnRefusal, protocol};
use crate::error::Result;
use crate::net::Net;

/// The result of [`Cluster::commit_primary`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Committed at this timestamp, now or earlier.
    Committed(u64),
    /// Not committed: the timestamp must be at least this one.
    TooLow(u64),
    /// The primary key is not locked and not committed.
    Aborted,
}

impl<N: Net> Cluster<N> {
    /// The status of a transaction, which is never rolled back by this call. If it is alive, it can no longer commit at or below
    /// `push`.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    #[doc(hidden)]
    pub async fn check_primary(&self, primary: &Bytes, start: u64, push: u64) -> Result<Status> {
        let check = CheckTxn { primary: primary.clone(), start, now: start, push, ttl_ms: u64::MAX };
        let answer = self.send(primary, &Command::CheckTxn(check), &mut self.backoff()).await?;
        match answer.map_err(TxnRefusal::into_error)? {
            Answer::TxnStatus(TxnStatus { status: Some(status) }) => Ok(status),
            _ => Err(protocol("a leader", "no status of a transaction when asked for one")),
        }
    }

    /// Commits the primary key at `commit`, or with `at_least` at the lowest allowed timestamp from there on. Later timestamps are
    /// above a commit that this returns.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError). The transaction may have committed.
    #[doc(hidden)]
    pub async fn commit_primary(
        &self,
        primary: &Bytes,
        start: u64,
        commit: u64,
        at_least: bool,
    ) -> Result<Decision> {
        let (keys, mut backoff) = (vec![primary.clone()], self.backoff());
        let command = Command::Commit(Commit { start, primary: primary.clone(), keys, commit, at_least });
        let at = match self.send(primary, &command, &mut backoff).await? {
            Ok(Answer::Done(_)) => commit,
            Ok(Answer::TxnStatus(TxnStatus { status: Some(Status::Committed(at)) }))
            | Err(TxnRefusal::Committed(at)) => at,
            Ok(_) => return Err(protocol("a leader", "no word on a commit")),
            Err(TxnRefusal::CommitTooLow(least)) => return Ok(Decision::TooLow(least)),
            Err(TxnRefusal::RolledBack) => return Ok(Decision::Aborted),
            Err(refused) => return Err(refused.into_error()),
        };
        self.advance_tso(at, &backoff).await?;
        Ok(Decision::Committed(at))
    }

    /// Gets a lock out of the way of a reader at `at`. True: the reader may ignore all locks of that transaction. False: this lock
    /// was resolved.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    #[doc(hidden)]
    pub async fn push_lock(&self, lock: Lock, at: u64) -> Result<bool> {
        let mut reader = Reader::at(at);
        self.resolve_for_read(lock, &mut reader, &mut self.backoff()).await?;
        Ok(!reader.bypassed().is_empty())
    }
}
