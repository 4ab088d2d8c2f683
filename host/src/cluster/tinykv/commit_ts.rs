//! The commit timestamp of a transaction.
//!
//! Snapshot isolation needs a commit timestamp that was issued after the last lock was written. The Go client takes it before the
//! prewrite, so the timestamp in a request is only a lower bound.
//!
//! | step | a crash after it leaves |
//! |---|---|
//! | a. a prewrite writes its locks | no answer; the client repeats the prewrite, or its locks expire |
//! | b. it takes a timestamp, and raises the primary's minimum commit timestamp above that | the same |
//! | c. the primary commits: at the client's timestamp if that reaches the minimum, else at a fresh one | a committed transaction |
//! | d. each other key commits at the primary's timestamp | nothing |
//!
//! 1. If step b finds the primary not locked yet, the primary's own step b comes later and covers it.
//! 2. A client that takes its timestamp after the last prewrite keeps it, unless a reader has pushed the transaction.

use nokv_client::Decision;
use nokv_client::space::default_key;
use nokv_proto::Bytes;
use nokv_proto::pb::KeyError;
use nokv_proto::v1::txn_status::Status;

use super::errors::{RequestResult, abort, commit_expired};
use super::keys;
use super::local_store::RequestContext;

/// The cluster levels at which nodes of earlier releases may run. They commit each key at the client's timestamp, so all nodes must.
/// A new cluster has level 1 only until its stores have reported.
const EXACT_LEVELS: std::ops::Range<u32> = 2..4;

/// The error for a key that is neither locked nor committed.
pub fn not_locked() -> KeyError {
    abort("the transaction holds no lock on the key: it was rolled back")
}

impl RequestContext<'_> {
    fn may_raise_commits(&self) -> RequestResult<bool> {
        Ok(!EXACT_LEVELS.contains(&self.rows().level()?))
    }

    /// Step b. `least` is the minimum commit timestamp that the client asked for.
    pub async fn raise_min_commit(&self, primary: &Bytes, start: u64, least: u64) -> RequestResult<()> {
        if self.may_raise_commits()? {
            let push = self.now().await?.max(least.saturating_sub(1));
            self.client().check_primary(primary, start, push).await?;
        }
        Ok(())
    }

    /// The commit timestamp of a transaction, if its primary has committed.
    pub async fn committed_at(&self, primary: &Bytes, start: u64) -> RequestResult<Option<u64>> {
        Ok(match self.client().check_primary(primary, start, 0).await? {
            Status::Committed(at) => Some(at),
            _ => None,
        })
    }

    /// Step c, unless it is done: gives the commit timestamp. `locked` are the request's keys. A client that commits any key has
    /// finished its prewrites, so the primary need not be among them.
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
            if default_key(primary).is_none() || !self.caller().may(nokv_net::Level::Write, primary) {
                return Ok(Err(abort("the primary key of the transaction is not committed")));
            }
        }
        let may_raise = self.may_raise_commits()?;
        // Step b always puts the minimum above start + 1, which is what the Go gateway sends.
        let mut decision = if may_raise && least == start + 1 {
            Decision::TooLow(least)
        } else {
            self.client().commit_primary(primary, start, least, false).await?
        };
        if may_raise && matches!(decision, Decision::TooLow(_)) {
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
