//! A client of `pb.TinyKv` and `pb.PD`. It runs both phases of a commit itself, and resolves the locks that
//! it meets.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use nokv_client::Bytes;
use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{self, CheckTxnStatusAction as Action};
use nokv_proto::tonic::transport::{Channel, Endpoint};
use nokv_proto::tonic::{Response, Status};
use nokv_sim::history::lists::Step;
use tokio::runtime::Runtime;

use super::{Answer, DEADLINE_MS, Failure, Session, key_of, list_name, take_step, text};
use crate::real::hosts::{STORES, address};
use crate::real::sleep_ms;
use crate::tinykv::client::{context, covers};

const TRY: Duration = Duration::from_millis(800);
const LOCK_MS: u64 = 1500;

pub struct Grpc {
    runtime: Runtime,
    channels: BTreeMap<u64, Channel>,
    /// The store that is asked as PD.
    pd: u64,
    /// Regions, each with the store that answered last.
    routes: Vec<(pb::RegionMeta, u64)>,
    /// Of the operation under way.
    deadline: Instant,
}

/// One request to the region of a key, repeated until the deadline.
macro_rules! ask {
    ($self:ident, $key:expr, $method:ident, $message:ident, $request:expr) => {
        $self.route($key, async |channel, context| {
            let message = pb::$message { context: Some(context), request: Some($request.clone()) };
            let answer = TinyKvClient::new(channel).$method(message).await?;
            Ok(answer.map(|answer| answer.response.ok_or(answer.region_error.map(Box::new))))
        })
    };
}

/// Until the commit of the first key is sent, every failure means that nothing is written.
fn refused(why: impl Debug) -> Failure {
    Failure::Refused(format!("{why:?}"))
}

impl Grpc {
    pub fn new(pd: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        Self { runtime, channels: BTreeMap::new(), pd, routes: Vec::new(), deadline: Instant::now() }
    }

    /// Locks a key and leaves, as a client does that dies.
    pub fn abandon_lock(&mut self, key: &str) -> Answer<()> {
        let start = self.begin()?;
        self.prewrite(start, &key.to_owned().into(), mutation(key, Some("abandoned".to_owned())))
    }

    fn call<T>(
        &mut self,
        store: u64,
        call: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
    ) -> Answer<T> {
        self.runtime.block_on(async {
            let url = format!("http://{}", address(store));
            let connect = || Endpoint::from_shared(url).expect("a URL").connect_timeout(TRY).connect_lazy();
            let channel = self.channels.remove(&store).unwrap_or_else(connect);
            let answer = tokio::time::timeout(TRY, call(channel.clone())).await.map_err(refused)?;
            self.channels.insert(store, channel);
            answer.map(Response::into_inner).map_err(|status| refused((status.code(), status.message())))
        })
    }

    /// Waits before the next try, if there is time for one.
    fn pause(&self, failure: Failure) -> Answer<()> {
        sleep_ms(60);
        if Instant::now() < self.deadline { Ok(()) } else { Err(failure) }
    }

    fn ask_pd<T>(
        &mut self,
        call: impl AsyncFn(PdClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Answer<T> {
        loop {
            match self.call(self.pd, async |channel| call(PdClient::new(channel)).await) {
                Ok(answer) => return Ok(answer),
                Err(failure) => {
                    self.pd = self.pd % STORES.end() + 1;
                    self.pause(failure)?;
                }
            }
        }
    }

    /// Takes the route of a key out of the cache, or asks PD.
    fn locate(&mut self, key: &Bytes) -> Answer<(pb::RegionMeta, u64)> {
        if let Some(at) = self.routes.iter().position(|(region, _)| covers(region, key)) {
            return Ok(self.routes.swap_remove(at));
        }
        let request = pb::GetRegionByKeyRequest { key: key.clone() };
        let found = self.ask_pd(async |mut pd| pd.get_region_by_key(request.clone()).await)?;
        let region = found.region.ok_or_else(|| refused("no region"))?;
        let store = region.peers[0].store_id;
        Ok((region, store))
    }

    fn route<T>(
        &mut self,
        key: &Bytes,
        call: impl AsyncFn(
            Channel,
            pb::Context,
        ) -> Result<Response<Result<T, Option<Box<pb::RegionError>>>>, Status>,
    ) -> Answer<T> {
        loop {
            let (region, store) = self.locate(key)?;
            match self.call(store, async |channel| call(channel, context(&region)).await) {
                Ok(Ok(response)) => {
                    self.routes.push((region, store));
                    return Ok(response);
                }
                Ok(Err(error)) => {
                    let error = error.expect("a response or a region error");
                    let leader = error.not_leader.and_then(|not_leader| not_leader.leader);
                    self.routes.extend(leader.map(|leader| (region, leader.store_id)));
                    self.pause(refused(error))?;
                }
                Err(failure) => self.pause(failure)?,
            }
        }
    }

    fn timestamp(&mut self) -> Answer<u64> {
        Ok(self.ask_pd(async |mut pd| pd.tso(pb::TsoRequest { count: 1 }).await)?.timestamp)
    }

    fn begin(&mut self) -> Answer<u64> {
        self.deadline = Instant::now() + Duration::from_millis(DEADLINE_MS);
        self.timestamp()
    }

    /// Finishes or undoes the lock that an error names, if its transaction is over.
    fn resolve(&mut self, error: &pb::KeyError) -> Answer<()> {
        let lock = error.locked.as_ref().ok_or_else(|| refused(error))?;
        let request = pb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            rollback_if_not_exist: true,
            ..Default::default()
        };
        let status = ask!(self, &lock.primary_lock, kv_check_txn_status, KvCheckTxnStatusRequest, request)?;
        let undone = [Action::CheckTxnStatusTtlExpireRollback, Action::CheckTxnStatusLockNotExistRollback];
        if status.commit_version != 0 || undone.contains(&status.action()) {
            let request = pb::ResolveLockRequest {
                start_version: lock.lock_version,
                commit_version: status.commit_version,
                keys: vec![lock.key.clone()],
            };
            ask!(self, &lock.key, kv_resolve_lock, KvResolveLockRequest, request)?;
        }
        Ok(())
    }

    fn read(&mut self, version: u64, key: &str) -> Answer<String> {
        let request = pb::GetRequest { key: key.to_owned().into(), version };
        loop {
            let found = ask!(self, &request.key, kv_get, KvGetRequest, request)?;
            let Some(error) = found.error else { return Ok(text(&found.value)) };
            self.resolve(&error)?;
            self.pause(refused(error))?;
        }
    }

    fn prewrite(&mut self, start_version: u64, primary: &Bytes, write: pb::Mutation) -> Answer<()> {
        let key = write.key.clone();
        let request = pb::PrewriteRequest {
            mutations: vec![write],
            primary_lock: primary.clone(),
            start_version,
            lock_ttl: LOCK_MS,
            ..Default::default()
        };
        match ask!(self, &key, kv_prewrite, KvPrewriteRequest, request)?.errors.pop() {
            None => Ok(()),
            Some(error) => self.resolve(&error).and(Err(refused(error))),
        }
    }

    fn commit(&mut self, start_version: u64, writes: &[pb::Mutation]) -> Answer<()> {
        let Some(primary) = writes.first().map(|write| &write.key) else { return Ok(()) };
        let locked = writes.iter().try_for_each(|write| self.prewrite(start_version, primary, write.clone()));
        if locked.is_err() {
            // Others undo the remaining locks.
            let request = pb::BatchRollbackRequest { keys: vec![primary.clone()], start_version };
            return locked
                .and(ask!(self, primary, kv_batch_rollback, KvBatchRollbackRequest, request).map(drop));
        }
        let commit = |this: &mut Self, key: &Bytes, commit_version| {
            let request = pb::CommitRequest { keys: vec![key.clone()], start_version, commit_version };
            ask!(this, key, kv_commit, KvCommitRequest, request).map(|response| response.error)
        };
        let at = loop {
            let at = self.timestamp()?;
            match commit(self, primary, at) {
                Ok(None) => break at,
                // A reader has pushed the transaction.
                Ok(Some(error)) if error.commit_ts_expired.is_some() => self.pause(refused(error))?,
                Ok(Some(error)) if !error.abort.is_empty() => return Err(refused(error)),
                other => return Err(Failure::Unknown(format!("{other:?}"))),
            }
        };
        // It is decided. Others finish what fails here.
        let _ = writes[1..].iter().try_for_each(|write| commit(self, &write.key, at).map(drop));
        Ok(())
    }
}

fn mutation(key: &str, value: Option<String>) -> pb::Mutation {
    let op = if value.is_some() { pb::mutation::Op::Put } else { pb::mutation::Op::Delete };
    let (key, value) = (key.to_owned().into(), value.unwrap_or_default().into());
    pb::Mutation { op: op.into(), key, value, assertion_not_exist: false }
}

impl Session for Grpc {
    fn kind(&self) -> &'static str {
        "gRPC"
    }

    fn get(&mut self, key: &str) -> Answer<String> {
        let start = self.begin()?;
        self.read(start, key)
    }

    fn set(&mut self, key: &str, value: Option<String>) -> Answer<()> {
        let start = self.begin()?;
        self.commit(start, &[mutation(key, value)])
    }

    fn transact(&mut self, round: u64, plan: &[Step], done: &mut Vec<Step>) -> Answer<()> {
        let start = self.begin()?;
        let mut writes: BTreeMap<String, String> = BTreeMap::new();
        for step in plan {
            let key = list_name(round, key_of(step));
            let stored = writes.get(&key).cloned().map_or_else(|| self.read(start, &key), Ok)?;
            writes.extend(take_step(step, &stored, done).map(|list| (key, list)));
        }
        let writes: Vec<_> = writes.into_iter().map(|(key, list)| mutation(&key, Some(list))).collect();
        self.commit(start, &writes)
    }
}
