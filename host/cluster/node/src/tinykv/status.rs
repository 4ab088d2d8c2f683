//! `KvCheckTxnStatus`: reports the status of a transaction, and rolls it back if its lock has expired.
//!
//! The store's command looks up and rolls back in one step. It is therefore sent twice: first with the
//! transaction's start timestamp as the current time, so that nothing expires, then with a fresh timestamp.

use nokv_client::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::pb::{CheckTxnStatusAction as Action, CheckTxnStatusRequest, CheckTxnStatusResponse};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{CheckTxn, TxnStatus};

use super::errors::{RequestResult, abort};
use super::keys;
use super::local_store::RequestContext;
use super::reads::unexpected_response;

/// An infinite TTL for a primary that is not locked yet, so that the status check never rolls the transaction
/// back.
const NO_TIMEOUT: u64 = u64::MAX;

fn ended(action: Action) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { action: action.into(), ..CheckTxnStatusResponse::default() }
}

fn alive(lock_ttl: u64, action: Action) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { lock_ttl, ..ended(action) }
}

fn committed(commit_version: u64) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { commit_version, ..CheckTxnStatusResponse::default() }
}

impl RequestContext<'_> {
    async fn status(&self, check: CheckTxn) -> RequestResult<Status> {
        match self.ask(&Command::CheckTxn(check)).await? {
            Ok(Answer::TxnStatus(TxnStatus { status: Some(status) })) => Ok(status),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns a transaction's status at one key, without changing it.
    pub async fn look_up(&self, key: &Bytes, start: u64) -> RequestResult<Status> {
        self.status(CheckTxn { primary: key.clone(), start, now: start, push: 0, ttl_ms: NO_TIMEOUT }).await
    }

    /// Handles `KvCheckTxnStatus`.
    pub async fn check_txn(&self, request: &CheckTxnStatusRequest) -> RequestResult<CheckTxnStatusResponse> {
        if request.primary_key.is_empty() || request.lock_ts == 0 {
            let error = Some(abort("the primary key and the lock timestamp are required"));
            return Ok(CheckTxnStatusResponse { error, ..CheckTxnStatusResponse::default() });
        }

        let start = request.lock_ts;
        let primary = keys::to_cluster_key(&request.primary_key)?;
        let look = CheckTxn { primary, start, now: start, push: 0, ttl_ms: NO_TIMEOUT };
        let ttl_ms = match self.status(look.clone()).await? {
            Status::Committed(at) => return Ok(committed(at)),
            Status::RolledBack(_) => return Ok(ended(Action::CheckTxnStatusLockNotExistRollback)),
            Status::NotLockedYet(_) if !request.rollback_if_not_exist => {
                return Ok(CheckTxnStatusResponse::default());
            }
            Status::NotLockedYet(_) => {
                return Ok(match self.status(CheckTxn { ttl_ms: 0, ..look }).await? {
                    Status::Committed(at) => committed(at),
                    // The prewrite of the primary has arrived in the meantime.
                    Status::AliveMs(ttl_ms) => alive(ttl_ms, Action::CheckTxnStatusNoAction),
                    _ => ended(Action::CheckTxnStatusLockNotExistRollback),
                });
            }
            Status::AliveMs(ttl_ms) => ttl_ms,
        };

        let now = self.now().await?;
        let least = self.rows().lock_of(&look.primary, start)?.map_or(u64::MAX, |lock| lock.commit_min);
        // Push only for a reader that the lock still blocks, which is one at or above its minimum commit
        // timestamp.
        let push = if request.caller_start_ts >= least { request.caller_start_ts } else { 0 };
        if push == 0 && unix_ms(start).saturating_add(ttl_ms) > unix_ms(now) {
            return Ok(alive(ttl_ms, Action::CheckTxnStatusNoAction));
        }

        Ok(match self.status(CheckTxn { now, push, ..look }).await? {
            Status::Committed(at) => committed(at),
            Status::AliveMs(_) => alive(ttl_ms, Action::CheckTxnStatusMinCommitTsPushed),
            _ => ended(Action::CheckTxnStatusTtlExpireRollback),
        })
    }
}
