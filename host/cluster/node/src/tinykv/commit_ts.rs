//! Chooses the commit timestamp of a transaction of the Go original.
//!
//! Snapshot isolation needs a commit timestamp that was issued after the last lock was written. The Go client
//! fetches its commit timestamp before the prewrite, so the timestamp in a request is only a lower bound.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. a prewrite writes its locks | no response; the client repeats the prewrite, or its locks expire |
//! | b. the prewrite fetches a timestamp, and raises the primary's minimum commit timestamp above it | as after a |
//! | c. the primary commits at the client's timestamp if that reaches the minimum, otherwise at a fresh one | the transaction is committed |
//! | d. each secondary key commits at the primary's timestamp | nothing is left over |
//!
//! 1. If step b finds the primary not locked yet, the primary's own prewrite runs step b later, with a higher
//!    timestamp.
//! 2. A client that fetches its timestamp after the last prewrite commits at that timestamp, unless a reader
//!    has pushed the transaction.

use nokv_client::internal::Decision;
use nokv_client::space::default_key;
use nokv_proto::Bytes;
use nokv_proto::pb::KeyError;
use nokv_proto::v1::txn_status::Status;

use super::errors::{RequestResult, abort, commit_expired};
use super::keys;
use super::local_store::RequestContext;

/// The error for a key that is neither locked nor committed.
pub fn not_locked() -> KeyError {
    abort("the transaction holds no lock on the key: it was rolled back")
}

impl RequestContext<'_> {
    /// Raises the primary's minimum commit timestamp above the current time (step b), and at least to the
    /// client's minimum `least`.
    pub async fn raise_min_commit(&self, primary: &Bytes, start: u64, least: u64) -> RequestResult<()> {
        let push = self.now().await?.max(least.saturating_sub(1));
        self.client().check_primary(primary, start, push).await?;
        Ok(())
    }

    /// The commit timestamp of a transaction, if its primary has committed.
    pub async fn committed_at(&self, primary: &Bytes, start: u64) -> RequestResult<Option<u64>> {
        Ok(match self.client().check_primary(primary, start, 0).await? {
            Status::Committed(at) => Some(at),
            _ => None,
        })
    }

    /// Commits the primary (step c) unless it is already committed, and returns the commit timestamp.
    /// `locked` holds the request's keys. The primary need not be among them, because a client that commits
    /// any key has finished all its prewrites.
    pub async fn decide(
        &self,
        primary: &Bytes,
        locked: &[Bytes],
        start: u64,
        least: u64,
    ) -> RequestResult<Result<u64, KeyError>> {
        if !locked.contains(primary) {
            if let Some(at) = self.committed_at(primary, start).await? {
                return Ok(Ok(at));
            }
            // Committing a primary that the request does not name needs a permission check of its own.
            if default_key(primary).is_none() || !self.caller().may(nokv_net::Level::Write, primary) {
                return Ok(Err(abort("the primary key of the transaction is not committed")));
            }
        }

        // The Go gateway commits at start + 1. The prewrite always raises the minimum above that, so skip the
        // futile attempt.
        let mut decision = if least == start + 1 {
            Decision::TooLow(least)
        } else {
            self.client().commit_primary(primary, start, least, false).await?
        };
        if matches!(decision, Decision::TooLow(_)) {
            let fresh = self.now().await?.max(least);
            decision = self.client().commit_primary(primary, start, fresh, true).await?;
        }

        Ok(match decision {
            Decision::Committed(at) => Ok(at),
            Decision::TooLow(minimum) => Err(commit_expired(keys::to_client_key(primary), least, minimum)),
            Decision::Aborted => Err(not_locked()),
        })
    }
}
