//! Client streams from the store's own process. They skip the socket and the encoding, and nothing else: such
//! a stream counts as a client connection, and its requests pass the same limits, quotas and diagnostics.
//!
//! The stream runs in the client's task, so requests go straight into the event loop's queue. The store never
//! waits for it, and it ends when the event loop does.

use std::pin::Pin;
use std::sync::Arc;

use nokv_db::{MemIndex, Vfs};
use nokv_net::internal::audit::{Actor, Port};
use nokv_net::internal::{Connections, LocalConnection};
use nokv_net::{Account, Caller, MemoryCharge};
use nokv_proto::Message;
use nokv_proto::tonic::Status;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Request, Response};
use tokio_stream::{Stream, StreamExt};

use super::calls::{Calls, Requests, Responses};
use super::messages::OVERHEAD_BYTES;
use crate::limits;
use crate::store::reads::terms::PublishedTerms;

/// Maximum number of responses in one batch.
const BATCH_MAX: usize = 256;

type RequestStream = Pin<Box<dyn Stream<Item = Request> + Send>>;
type Respond = Box<dyn FnMut(&mut Vec<Response>) + Send>;
type Served = Pin<Box<dyn Future<Output = Status> + Send>>;
type Serve = dyn Fn(RequestStream, Respond) -> Result<Served, Status> + Send + Sync;

/// The entry point for clients in the store's own process. They have the permissions of a store.
#[derive(Clone)]
pub struct LocalCalls {
    serve: Arc<Serve>,
    advertised: String,
    terms: PublishedTerms,
}

fn stopped() -> Status {
    Status::unavailable("the node has stopped")
}

impl LocalCalls {
    pub(super) fn new<V: Vfs, I: MemIndex>(
        calls: Arc<Calls<V, I>>,
        connections: Connections,
        advertised: String,
        terms: PublishedTerms,
    ) -> Self {
        let serve = move |requests, respond| {
            if calls.inputs.is_closed() {
                return Err(stopped());
            }
            Ok(Box::pin(run(calls.clone(), connections.local(), requests, respond)) as Served)
        };
        Self { serve: Arc::new(serve), advertised, terms }
    }

    /// Returns the terms of the store's replicas.
    pub const fn terms(&self) -> &PublishedTerms {
        &self.terms
    }

    /// Returns the store's advertised address.
    pub fn advertised(&self) -> &str {
        &self.advertised
    }

    /// Opens a stream. The future serves it on any Tokio runtime, and returns why it has ended; an unanswered
    /// request may have been executed. `respond` takes each batch of responses, and must leave it empty.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the store has stopped.
    pub fn serve(&self, requests: RequestStream, respond: Respond) -> Result<Served, Status> {
        (self.serve)(requests, respond)
    }
}

async fn run<V: Vfs, I: MemIndex>(
    calls: Arc<Calls<V, I>>,
    mut connection: LocalConnection,
    requests: RequestStream,
    respond: Respond,
) -> Status {
    let account = connection.account().clone();
    let requests = Incoming { requests, account: account.clone() };
    let responses = Outgoing { respond, batch: Vec::new(), account: account.clone() };
    let actor = Actor::new(Port::Native, Some("(this node)"), "local");
    tokio::select! {
        // Deliver the store's last replies before noticing that it has stopped.
        biased;
        () = connection.evicted() => Status::unavailable("evicted by the connection quota"),
        served = calls.serve_stream(&Caller::Store, &actor, &account, requests, responses) => {
            served.err().unwrap_or_else(stopped)
        }
        () = calls.inputs.closed() => stopped(),
    }
}

struct Incoming {
    requests: RequestStream,
    account: Account,
}

impl Requests for Incoming {
    type Arrived = (Request, MemoryCharge);

    async fn next(&mut self) -> Result<Option<(Self::Arrived, usize)>, Status> {
        let Some(request) = self.requests.next().await else { return Ok(None) };
        let bytes = request.encoded_len();
        let lists = request.command.as_ref().map_or(0, lists_of);
        if bytes > limits::MESSAGE_BYTES_MAX {
            let what = format!("a message of {bytes} bytes: the limit is {}", limits::MESSAGE_BYTES_MAX);
            return Err(Status::resource_exhausted(what));
        }
        if lists > limits::REQUEST_LISTS_BYTES_MAX {
            return Err(Status::resource_exhausted("the message has too many elements"));
        }
        let weight = bytes + lists + OVERHEAD_BYTES;
        Ok(Some(((request, self.account.charge(weight)), weight)))
    }

    fn decode(arrived: Self::Arrived) -> Result<(Request, MemoryCharge), Status> {
        Ok(arrived)
    }
}

/// Returns the memory of a command's long lists, doubled as [`nokv_proto::weight`] does for an encoded
/// request.
fn lists_of(command: &Command) -> usize {
    2 * match command {
        Command::Get(get) => size_of_val(&get.keys[..]),
        Command::Write(write) => size_of_val(&write.mutations[..]),
        Command::Prewrite(prewrite) => size_of_val(&prewrite.mutations[..]),
        Command::Commit(commit) => size_of_val(&commit.keys[..]) + size_of_val(&commit.secondaries[..]),
        Command::Rollback(rollback) => size_of_val(&rollback.keys[..]),
        Command::Post(post) => size_of_val(&post.notices[..]),
        Command::LeaseRanges(lease) => size_of_val(&lease.ranges[..]),
        _ => 0,
    }
}

struct Outgoing {
    respond: Respond,
    batch: Vec<Response>,
    account: Account,
}

impl Responses for Outgoing {
    fn push(&mut self, response: Response) -> bool {
        self.batch.push(response);
        self.batch.len() >= BATCH_MAX
    }

    async fn flush(&mut self) -> Result<(), Status> {
        self.account.touch();
        (self.respond)(&mut self.batch);
        Ok(())
    }
}
