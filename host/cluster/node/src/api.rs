//! Serves `nokv_api.v1.KvService` on the node's port. [`KvService`] has the logic. This file adds what belongs to
//! a connection: deadlines, rights, memory, the audit log and flow control.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::internal::{Access, Caller, KvService};
use nokv_client::{Cluster, Wire};
use nokv_net::internal::audit::Outcome;
use nokv_net::{Call, Level, MemoryCharge, Serving};
use nokv_proto::Message;
use nokv_proto::api::kv_service_server::SERVICE_NAME;
use nokv_proto::api::{CommitRequest, Range, ScanRequest};
use nokv_proto::tonic::Status;
use nokv_raftstore::internal::not_unary;
use nokv_raftstore::limits::{MESSAGE_BYTES_MAX, REQUEST_LISTS_BYTES_MAX};
use nokv_raftstore::server::messages::{RawMessage, send};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The time for a call without a deadline, and the most for any call.
const CALL_TIME: Duration = Duration::from_secs(10);
const CALL_TIME_MAX: Duration = Duration::from_millis(nokv_proto::receipt::CALL_MS_MAX);
/// A call gives up this long before its deadline at most, so that the client learns the cause.
const MARGIN_MAX: Duration = Duration::from_millis(100);
/// How long a watcher may leave a response unread.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(10);
/// The memory for the work on a request, as a multiple of its decoded lists: the keys with their family, and the
/// commands for the stores.
const WORK_PER_LIST_BYTE: usize = 3;
/// The memory of all running commits. They outlast their connections, so the quota of those does not bound it.
const COMMITS_BYTES_MAX: usize = 128 << 20;
/// The memory of a commit's task, without its request.
const COMMIT_TASK_BYTES: usize = 8 << 10;

/// The sender of one call, and the memory that the call holds.
struct Sender {
    rights: nokv_net::Caller,
    held: Mutex<MemoryCharge>,
}

const fn level_of(access: Access) -> Level {
    match access {
        Access::Read => Level::Read,
        Access::Write => Level::Write,
    }
}

impl Caller for Sender {
    fn require_key(&self, access: Access, key: &[u8]) -> Result<(), String> {
        self.rights.require_keys(level_of(access), [key])
    }

    fn require_range(&self, access: Access, start: &[u8], end: &[u8]) -> Result<(), String> {
        if start.is_empty() && end.is_empty() {
            return self.rights.require_all(level_of(access));
        }
        self.rights.require_range(level_of(access), start, end)
    }

    fn charge(&self, bytes: usize) {
        let mut held = self.held.lock();
        let sum = held.bytes() + bytes;
        held.set(sum);
    }
}

/// Receives the single request of `call`.
async fn receive<Q: Message + Default>(call: &Call) -> Result<(Q, Arc<Sender>), Status> {
    let (Some(arrived), None) =
        (RawMessage::next(call, REQUEST_LISTS_BYTES_MAX).await?, call.receive().await)
    else {
        return Err(not_unary());
    };
    let work_bytes = WORK_PER_LIST_BYTE * arrived.lists();
    let (request, held) = arrived.decode()?;
    let sender = Sender { rights: call.caller().clone(), held: Mutex::new(held) };
    sender.charge(work_bytes);
    Ok((request, Arc::new(sender)))
}

fn time_ms(call: &Call) -> u64 {
    let time = call.time_left().map_or(CALL_TIME, |left| left - MARGIN_MAX.min(left / 20));
    (time.min(CALL_TIME_MAX).as_millis() as u64).max(1)
}

/// The gRPC service.
pub(super) struct Api {
    service: Arc<KvService<Wire>>,
    commit_bytes: Arc<Semaphore>,
}

impl Api {
    pub fn new(cluster: Cluster<Wire>) -> Self {
        Self {
            service: Arc::new(KvService::new(cluster)),
            commit_bytes: Arc::new(Semaphore::new(COMMITS_BYTES_MAX)),
        }
    }

    async fn get(&self, call: &Call) -> Result<(), Status> {
        let (request, sender) = receive(call).await?;
        send(call, &self.service.get(&request, sender, time_ms(call)).await?)
    }

    async fn scan(&self, call: &Call) -> Result<(), Status> {
        let (request, sender) = receive::<ScanRequest>(call).await?;
        let response = self.service.scan(&request, sender.clone(), time_ms(call)).await?;

        let is_whole = |range: &Range| range.prefix.is_empty() && range.start.is_empty();
        if request.range.as_ref().is_none_or(is_whole) && request.page_token.is_empty() && !request.keys_only
        {
            call.actor().ran("scan in pages from the start of a key space", Outcome::Started);
        }
        send(call, &response)
    }

    async fn commit(&self, call: &Call) -> Result<(), Status> {
        let (request, sender) = receive::<CommitRequest>(call).await?;
        let bytes = (COMMIT_TASK_BYTES + sender.held.lock().bytes()).min(COMMITS_BYTES_MAX);
        let turn = self.commit_bytes.clone().acquire_many_owned(bytes as u32);
        let Ok(Ok(permit)) = tokio::time::timeout(Duration::from_millis(time_ms(call)), turn).await else {
            return Err(Status::unavailable("this node is busy with other commits"));
        };

        // A task of its own finishes the commit if the client leaves, so that no locks stay behind.
        let service = self.service.clone();
        let ms = time_ms(call);
        let committed = tokio::spawn(async move {
            let _permit = permit;
            service.commit(&request, sender, ms).await
        })
        .await;
        send(call, &committed.map_err(|_| Status::unavailable("the node has stopped"))??)
    }

    async fn watch(&self, call: &Call) -> Result<(), Status> {
        let (request, sender) = receive(call).await?;
        let mut watching = self.service.watch(&request, sender).await?;
        call.actor().ran("read the change feed", Outcome::Started);

        let mut waiting = call.account().charge(0);
        loop {
            let response = watching.next().await?;
            waiting.set(watching.waiting_bytes());
            send(call, &response)?;
            let Ok(drained) = tokio::time::timeout(UNREAD_TIME_MAX, call.drained()).await else {
                let why =
                    format!("the watcher has stopped reading: resume at position {}", response.position);
                return Err(Status::resource_exhausted(why));
            };
            drained?;
        }
    }
}

impl nokv_net::Service for Api {
    fn name(&self) -> &'static str {
        SERVICE_NAME
    }

    fn message_bytes_max(&self) -> usize {
        MESSAGE_BYTES_MAX
    }

    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
        Some(match method {
            "Get" => Box::pin(self.get(call)),
            "Scan" => Box::pin(self.scan(call)),
            "Commit" => Box::pin(self.commit(call)),
            "Watch" => Box::pin(self.watch(call)),
            _ => return None,
        })
    }
}
