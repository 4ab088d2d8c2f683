//! KvGet, KvBatchGet and KvScan.
//!
//! 1. A get of a locked key returns the lock. This holds even if the lock is released while the read waits:
//!    its transaction commits above the read timestamp, and a client that reads before starting a write must
//!    not build on the old value.
//! 2. A scan returns the requested number of pairs, or all pairs up to the end of the region. The client's
//!    way of resuming after a shorter page would skip keys.
//! 3. A scan never returns a lock, because the Go client would skip the rest of the region. It waits for the
//!    lock, then reads past it.
//! 4. A scan skips Redis collections, and a get of one returns an error.

use std::collections::{BTreeMap, VecDeque};

use nokv_client::internal::Chunks;
use nokv_client::space::redis_collection;
use nokv_client::unix_ms;
use nokv_proto::pb::{
    BatchGetRequest, BatchGetResponse, GetRequest, GetResponse, Kv, ScanRequest, ScanResponse,
};
use nokv_proto::tonic::Status;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Scan, Value};
use nokv_proto::{Bytes, Message};

use super::errors::{self, RequestError, RequestResult};
use super::local_store::RequestContext;
use super::unary::{self, AnswerSize};
use super::{KEYS_MAX, keys};

/// The read version with which a client asks for the latest value.
const NEWEST: u64 = u64::MAX;
/// The maximum number of pairs in a scan response. In memory, a small pair takes many times its encoded size.
const PAIRS_MAX: usize = 1_000_000;

/// Returns whether a value exists and is neither deleted nor expired at timestamp `at`.
const fn is_there(value: &Value, at: u64) -> bool {
    let is_expired = value.expires_at != 0 && value.expires_at <= unix_ms(at);
    value.version != 0 && !value.deleted && !is_expired
}

/// The error for a read below the GC safe point, which the store reports as `RolledBack`.
pub fn too_old() -> RequestError {
    Status::out_of_range(
        "the read version is older than the GC safe point (set by the GC lifetime) or the cluster's restore",
    )
    .into()
}

/// The error for a store response that does not match the command.
pub fn unexpected_response() -> RequestError {
    Status::internal("unexpected response from the node").into()
}

/// Builds the get response for a key that has `value` at timestamp `at`.
fn response(key: &[u8], value: Value, at: u64) -> GetResponse {
    if !is_there(&value, at) {
        return GetResponse { not_found: true, ..GetResponse::default() };
    }
    match redis_collection(key, &value) {
        Some(name) => {
            let error = Some(errors::abort(&format!("the key holds {name} of the Redis server")));
            GetResponse { error, ..GetResponse::default() }
        }
        None => GetResponse { value: value.value, ..GetResponse::default() },
    }
}

impl RequestContext<'_> {
    /// Returns whether a key has a value at timestamp `at`, or the blocking lock. Uses a keys-only scan to
    /// avoid fetching the value.
    pub async fn exists(&self, key: Bytes, at: u64) -> RequestResult<Result<bool, errors::Refused>> {
        let end = [&key[..], &[0]].concat().into();
        let scan = Scan { start: key, end, limit: 1, at, keys_only: true, ..Scan::default() };
        match self.ask(&Command::Scan(scan)).await? {
            Ok(Answer::Pairs(page)) => Ok(Ok(page
                .pairs
                .iter()
                .filter_map(|pair| pair.value.as_ref())
                .any(|value| is_there(value, at)))),
            Ok(_) => Err(unexpected_response()),
            Err(refused) => Ok(Err(refused)),
        }
    }

    /// Replaces the head of a chunked string of the Redis server by the string.
    async fn joined(&self, key: &[u8], value: Value, at: u64) -> RequestResult<Value> {
        if Chunks::of(key, &value).is_none() || !is_there(&value, at) {
            return Ok(value);
        }
        let joined = Box::pin(self.client().joined(at, key, value)).await;
        joined.map_err(|error| Status::unavailable(error.to_string()).into())
    }

    /// Reads distinct keys at timestamp `at`, one store response at a time. Passes each key's result to
    /// `emit`, in any order.
    async fn get_each(
        &self,
        keys: Vec<Bytes>,
        at: u64,
        mut emit: impl FnMut(&Bytes, GetResponse) -> RequestResult<()>,
    ) -> RequestResult<()> {
        let failed = |error| GetResponse { error: Some(error), ..GetResponse::default() };
        let met = |key: &Bytes| self.rows().blocking_lock(self.caller(), key.clone(), at);

        let mut open = VecDeque::new();
        for key in keys {
            match met(&key)? {
                Some(locked) => emit(&key, failed(locked))?,
                None => open.push_back(key),
            }
        }

        // Send at least one command even if no keys remain, to confirm that this store is the leader.
        loop {
            let keys: Vec<Bytes> = open.iter().take(KEYS_MAX).cloned().collect();
            let expected = keys.len().min(1)..=keys.len();
            match self.ask(&Command::Get(Get { keys, at, ..Get::default() })).await? {
                Ok(Answer::Values(found)) if expected.contains(&found.values.len()) => {
                    for (key, value) in open.drain(..found.values.len()).zip(found.values) {
                        let value = self.joined(&key, value, at).await?;
                        // Check for a lock again: one may have been written while the read was in flight.
                        emit(&key, met(&key)?.map_or_else(|| response(&key, value, at), failed))?;
                    }
                }
                Err(errors::Refused::Locked(lock)) => {
                    open.remove(
                        open.iter().position(|key| *key == lock.key).ok_or_else(unexpected_response)?,
                    );
                    emit(&lock.key, failed(self.rows().locked(&lock)?))?;
                }
                Err(errors::Refused::RolledBack) => return Err(too_old()),
                _ => return Err(unexpected_response()),
            }

            if open.is_empty() {
                return Ok(());
            }
        }
    }

    async fn get_all(&self, requests: &[GetRequest]) -> RequestResult<Vec<GetResponse>> {
        // The indexes of the gets in the request, grouped by read version and key.
        let mut indexes = BTreeMap::<u64, BTreeMap<Bytes, Vec<usize>>>::new();
        for (index, get) in requests.iter().enumerate() {
            if get.key.is_empty() {
                return Err(Status::internal("the key is empty").into());
            }
            indexes
                .entry(get.version)
                .or_default()
                .entry(keys::to_cluster_key(&get.key)?)
                .or_default()
                .push(index);
        }

        // No value exists at version 0, so these gets only need a leadership check.
        if indexes.remove(&0).is_some() {
            self.confirm().await?;
        }

        let missing = GetResponse { not_found: true, ..GetResponse::default() };
        let mut responses = vec![missing; requests.len()];
        let mut size = AnswerSize::default();

        for (version, indexes) in indexes {
            let at = if version == NEWEST { self.now().await? } else { version };
            let emit = |key: &Bytes, response: GetResponse| {
                if response.error.is_none() {
                    self.note_read(key, at);
                }
                for index in &indexes[key] {
                    size.add(response.value.len() + response.error.as_ref().map_or(0, Message::encoded_len))?;
                    responses[*index] = response.clone();
                }
                Ok(())
            };
            self.get_each(indexes.keys().cloned().collect(), at, emit).await?;
        }
        Ok(responses)
    }

    /// Handles `KvGet`.
    pub async fn get(&self, request: &GetRequest) -> RequestResult<GetResponse> {
        self.get_all(std::slice::from_ref(request)).await?.pop().ok_or_else(unexpected_response)
    }

    /// Handles `KvBatchGet`.
    pub async fn batch_get(&self, request: &BatchGetRequest) -> RequestResult<BatchGetResponse> {
        Ok(BatchGetResponse { responses: self.get_all(&request.requests).await? })
    }

    /// Handles `KvScan`.
    pub async fn scan(&self, request: &ScanRequest) -> RequestResult<ScanResponse> {
        let (at, version) = match request.version {
            0 | NEWEST => (self.now().await?, NEWEST),
            version => (version, version),
        };

        let Some((first, end)) = keys::span(self.region()) else { return Err(unexpected_response()) };
        let mut start = keys::to_cluster_key(&request.start_key)?;
        // The Go original's scans have no end key, so stop at the end of the range that the caller may read.
        let end = match self.caller().reach(nokv_net::Level::Read, &start).unwrap_or(&start) {
            [] => end,
            reach => end.min(reach.to_vec().into()),
        };
        if !request.include_start {
            start = [&start[..], &[0]].concat().into();
        }
        start = start.max(first);

        let limit = request.limit.max(1) as usize;
        let mut kvs = Vec::new();
        let mut size = AnswerSize::default();
        let mut pushed = Vec::new();
        while kvs.len() < limit && start < end {
            let left = u32::try_from(limit - kvs.len()).unwrap_or(u32::MAX);
            let scan = Scan {
                start: start.clone(),
                end: end.clone(),
                limit: left,
                at,
                pushed: pushed.clone(),
                ..Scan::default()
            };

            let page = match self.ask(&Command::Scan(scan)).await? {
                Ok(Answer::Pairs(page)) => page,
                Err(errors::Refused::Locked(lock)) => {
                    self.read_past(lock, at, &mut pushed).await?;
                    continue;
                }
                Err(errors::Refused::RolledBack) => return Err(too_old()),
                _ => return Err(unexpected_response()),
            };

            for pair in page.pairs {
                let Some(value) = pair.value.filter(|value| is_there(value, at)) else { continue };
                let value = self.joined(&pair.key, value, at).await?;
                if redis_collection(&pair.key, &value).is_some() {
                    continue;
                }

                unary::count(2 * size_of::<Kv>());
                size.add(pair.key.len() + value.value.len())?;
                if kvs.len() == PAIRS_MAX {
                    let what =
                        format!("the response exceeds the limit of {PAIRS_MAX} pairs: lower the scan limit");
                    return Err(Status::resource_exhausted(what).into());
                }
                let key = keys::to_client_key(&pair.key);
                let value = value.value;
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
