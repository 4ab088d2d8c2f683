//! KvGet, KvBatchGet and KvScan.
//!
//! 1. A locked key is neither found nor missing: the answer has the lock.
//! 2. A scan gives as many pairs as were asked for, or all to the end of the region or to a lock: the client goes on behind the
//!    last pair in a way that passes over its neighbours.
//! 3. The Go client ignores the error of a scan. So a scan ends only at a lock that may hide a value, and after waiting for it.

use futures_util::future::join_all;
use nokv_client::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::pb::{
    BatchGetRequest, BatchGetResponse, GetRequest, GetResponse, Kv, ScanRequest, ScanResponse,
};
use nokv_proto::tonic::Status;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Scan, Value};

use super::errors::{self, Answered, Stop};
use super::here::Visit;
use super::{ANSWER_BYTES_MAX, AT_ONCE, keys, unary};

/// As a version: the newest value.
const NEWEST: u64 = u64::MAX;

/// Is there a value for a reader at this timestamp?
const fn is_there(value: &Value, at: u64) -> bool {
    let is_expired = value.expires_at != 0 && value.expires_at <= unix_ms(at);
    value.version != 0 && !value.deleted && !is_expired
}

/// How the store's `RolledBack` to a read is told.
pub fn too_old() -> Stop {
    Status::out_of_range("the version is older than the cluster's history").into()
}

/// The store answered another question.
pub fn nonsense() -> Stop {
    Status::internal("the store gave an answer without sense").into()
}

impl Visit<'_> {
    /// The value of a key at `at`, unless it has none; or the lock in the way.
    pub async fn value(&self, key: Bytes, at: u64) -> Answered<Result<Option<Value>, errors::Refused>> {
        let get = Get { keys: vec![key], at, pushed: Vec::new() };
        match self.ask(&Command::Get(get)).await? {
            Ok(Answer::Values(mut values)) => Ok(Ok(values.values.pop().filter(|value| is_there(value, at)))),
            Ok(_) => Err(nonsense()),
            Err(refused) => Ok(Err(refused)),
        }
    }

    /// KvGet.
    pub async fn get(&self, request: &GetRequest) -> Answered<GetResponse> {
        if request.key.is_empty() {
            return Err(Status::internal("an empty key").into());
        }
        let at = match request.version {
            NEWEST => self.now().await?,
            // Nothing is as old as that.
            0 => {
                self.confirm().await?;
                return Ok(GetResponse { not_found: true, ..GetResponse::default() });
            }
            version => version,
        };
        let key = keys::inward(&request.key)?;
        let (value, error) = match self.value(key.clone(), at).await? {
            Ok(value) => (value, self.rows().met_at(self.caller(), key, at)?),
            Err(errors::Refused::Locked(lock)) => (None, Some(self.rows().locked(&lock)?)),
            Err(errors::Refused::RolledBack) => return Err(too_old()),
            Err(_) => return Err(nonsense()),
        };
        Ok(match value {
            _ if error.is_some() => GetResponse { error, ..GetResponse::default() },
            Some(value) => GetResponse { value: value.value, ..GetResponse::default() },
            None => GetResponse { not_found: true, ..GetResponse::default() },
        })
    }

    /// KvBatchGet.
    pub async fn batch_get(&self, request: &BatchGetRequest) -> Answered<BatchGetResponse> {
        let mut responses = Vec::new();
        let mut bytes = 0;
        for some in request.requests.chunks(AT_ONCE) {
            for response in join_all(some.iter().map(|request| self.get(request))).await {
                let response = response?;
                bytes += response.value.len();
                if bytes > ANSWER_BYTES_MAX {
                    return Err(unary::too_much().into());
                }
                responses.push(response);
            }
        }
        Ok(BatchGetResponse { responses })
    }

    /// KvScan.
    pub async fn scan(&self, request: &ScanRequest) -> Answered<ScanResponse> {
        let (at, version) = match request.version {
            0 | NEWEST => (self.now().await?, NEWEST),
            version => (version, version),
        };
        let Some((first, end)) = keys::span(self.region()) else { return Err(nonsense()) };
        let mut start = keys::inward(&request.start_key)?;
        // These scans name no end: they stop where the caller's right to read does.
        let end = match self.caller().reach(nokv_net::Level::Read, &start).unwrap_or(&start) {
            [] => end,
            reach => end.min(reach.to_vec().into()),
        };
        if !request.include_start {
            start = [&start[..], &[0]].concat().into();
        }
        start = start.max(first);
        let limit = request.limit.max(1) as usize;
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        while kvs.len() < limit && start < end {
            let left = u32::try_from(limit - kvs.len()).unwrap_or(u32::MAX);
            let scan = Scan { start: start.clone(), end: end.clone(), limit: left, at, ..Scan::default() };
            let page = match self.ask(&Command::Scan(scan)).await? {
                Ok(Answer::Pairs(page)) => page,
                Err(errors::Refused::Locked(lock)) => {
                    if self.outwait(&lock).await {
                        continue;
                    }
                    return Ok(ScanResponse { kvs, error: Some(self.rows().locked(&lock)?) });
                }
                Err(errors::Refused::RolledBack) => return Err(too_old()),
                _ => return Err(nonsense()),
            };
            for pair in page.pairs {
                let Some(value) = pair.value.filter(|value| is_there(value, at)) else { continue };
                unary::count(2 * size_of::<Kv>());
                bytes += pair.key.len() + value.value.len();
                if bytes > ANSWER_BYTES_MAX {
                    return Err(unary::too_much().into());
                }
                let (key, value) = (keys::outward(&pair.key), value.value);
                kvs.push(Kv { key, value, version, ..Kv::default() });
            }
            if !page.more {
                break;
            }
            start = page.next;
        }
        Ok(ScanResponse { kvs, error: None })
    }
}
