//! Individual two-phase commit operations on a transaction's primary key, routed to its region.
//!
//! The compatibility services of the Go original use them, because their clients drive two-phase commit
//! themselves.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{CheckTxn, Commit, Lock, TxnStatus};

use super::lock_resolver::Reader;
use crate::cluster::Cluster;
use crate::cluster::routing::send::{TxnRefusal, protocol};
use crate::error::Result;
use crate::net::Net;

/// The result of [`Cluster::commit_primary`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// The transaction is committed, by this call or an earlier one. Holds its commit timestamp.
    Committed(u64),
    /// The transaction is not committed, because the requested commit timestamp is too low. Holds the minimum
    /// allowed.
    TooLow(u64),
    /// The primary key is not locked and not committed.
    Aborted,
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns a transaction's status without ever rolling it back. If it is in progress, its minimum commit
    /// timestamp is raised above `push`.
    ///
    /// # Errors
    /// Fails if the primary key's region is unavailable until the deadline.
    pub async fn check_primary(&self, primary: &Bytes, start: u64, push: u64) -> Result<Status> {
        let check = CheckTxn { primary: primary.clone(), start, now: start, push, ttl_ms: u64::MAX };
        let answer = self.send(primary, &Command::CheckTxn(check), &mut self.backoff()).await?;
        match answer.map_err(TxnRefusal::into_error)? {
            Answer::TxnStatus(TxnStatus { status: Some(status) }) => Ok(status),
            _ => Err(protocol("a leader", "expected a transaction status")),
        }
    }

    /// Commits the primary key at `commit` or, with `at_least`, at the lowest permitted timestamp not below
    /// `commit`. After a successful commit, all new timestamps are greater than the commit timestamp.
    ///
    /// # Errors
    /// Fails if a region is unavailable until the deadline. The transaction may have committed nevertheless.
    pub async fn commit_primary(
        &self,
        primary: &Bytes,
        start: u64,
        commit: u64,
        at_least: bool,
    ) -> Result<Decision> {
        let keys = vec![primary.clone()];
        let mut backoff = self.backoff();
        let commit_key =
            Commit { start, primary: primary.clone(), keys, commit, at_least, ..Commit::default() };
        let command = Command::Commit(commit_key);
        let at = match self.send(primary, &command, &mut backoff).await? {
            Ok(Answer::Done(_)) => commit,
            Ok(Answer::TxnStatus(TxnStatus { status: Some(Status::Committed(at)) }))
            | Err(TxnRefusal::Committed(at)) => at,
            Ok(_) => return Err(protocol("a leader", "expected a commit result")),
            Err(TxnRefusal::CommitTooLow(least)) => return Ok(Decision::TooLow(least)),
            Err(TxnRefusal::RolledBack) => return Ok(Decision::Aborted),
            Err(refused) => return Err(refused.into_error()),
        };
        self.advance_tso(at, &backoff).await?;
        Ok(Decision::Committed(at))
    }

    /// Unblocks a read at timestamp `at`. Returns true if the reader may ignore all locks of the transaction,
    /// or false if this lock was resolved.
    ///
    /// # Errors
    /// Fails if a region is unavailable until the deadline.
    pub async fn push_lock(&self, lock: Lock, at: u64) -> Result<bool> {
        let mut reader = Reader::at(at);
        self.resolve_for_read(vec![lock], &mut reader, &self.backoff()).await?;
        Ok(!reader.bypassed().is_empty())
    }
}
