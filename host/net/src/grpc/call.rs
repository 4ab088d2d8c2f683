//! The server side of one gRPC call: request messages, response messages and a final status.
//!
//! Only the future returned by [`Service::serve`] may use a [`Call`], directly or through `join!` and
//! `select!`. That future is polled whenever data arrives, and is dropped when the client disconnects or the
//! call's deadline passes.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tonic::codegen::Bytes;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use super::inbound::{HEAD_BYTES, Inbound, OVERHEAD_BYTES};
use super::quota::Class;
use super::{Account, Caller, MemoryCharge};
use crate::audit::Actor;

/// Memory charged for each open call: its state in this module, in HTTP/2 and in the service.
const CALL_BYTES: usize = 32 << 10;

/// The future that handles one call.
pub type Serving<'a> = Pin<Box<dyn Future<Output = Result<(), Status>> + Send + 'a>>;

/// A gRPC service. It must not block, and must check the permissions of [`Call::caller`].
pub trait Service: Send + Sync {
    /// Returns the fully qualified service name, such as `pb.PD`.
    fn name(&self) -> &'static str;

    /// Returns the maximum size of a request message, in bytes.
    fn message_bytes_max(&self) -> usize;

    /// Returns whether callers without valid credentials may use the service. They have no permissions.
    fn is_public(&self) -> bool {
        false
    }

    /// Returns the handler for a call to `method`; `None` if the service has no such method.
    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>>;
}

/// A buffer of framed response messages. Its memory is charged to the connection until it is written to the
/// socket.
pub struct ResponseBuffer {
    bytes: Vec<u8>,
    charge: MemoryCharge,
}

impl ResponseBuffer {
    /// Creates an empty buffer that is charged to `account`.
    pub fn new(account: &Account) -> Self {
        Self { bytes: Vec::new(), charge: account.charge(0) }
    }

    /// Adds a message of `len` bytes, which `write` appends.
    pub fn push(&mut self, len: usize, write: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.capacity() - self.bytes.len() < HEAD_BYTES + len {
            self.bytes.reserve(HEAD_BYTES + len);
            self.charge.set(self.bytes.capacity() + 4 * OVERHEAD_BYTES);
        }
        self.bytes.push(0);
        self.bytes.extend_from_slice(&(len as u32).to_be_bytes());
        write(&mut self.bytes);
    }
}

impl AsRef<[u8]> for ResponseBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

struct Outbound {
    respond: SendResponse<Bytes>,
    /// The response body; `None` until the headers are sent.
    stream: Option<SendStream<Bytes>>,
}

fn disconnected<E>(_: E) -> Status {
    Status::cancelled("the client has disconnected")
}

fn too_late() -> Status {
    Status::deadline_exceeded("the deadline has passed; a write may still take effect")
}

/// Rejects a call before any response headers were sent. Sending fails only if the client has disconnected,
/// which is ignored.
pub(super) fn refuse(respond: &mut SendResponse<Bytes>, status: Status) {
    let _ = respond.send_response(shortened(status).into_http(), true);
}

/// Cuts a message that repeats a long input. Clients drop the status if its headers exceed 8 KiB, and
/// percent-encoding can triple the message.
fn shortened(status: Status) -> Status {
    const BYTES_MAX: usize = 2000;
    let message = status.message();
    if message.len() <= BYTES_MAX {
        return status;
    }
    Status::new(status.code(), format!("{}...", &message[..message.floor_char_boundary(BYTES_MAX)]))
}

impl Outbound {
    fn open(&mut self) -> Result<&mut SendStream<Bytes>, Status> {
        match &mut self.stream {
            Some(stream) => Ok(stream),
            none => {
                let mut response = Response::new(());
                response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
                Ok(none.insert(self.respond.send_response(response, false).map_err(disconnected)?))
            }
        }
    }

    fn poll_window(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let stream = self.open()?;
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            ready!(stream.poll_capacity(cx)).ok_or(()).map_err(disconnected)?.map_err(disconnected)?;
        }
        Poll::Ready(Ok(()))
    }

    fn is_reset(&mut self, cx: &mut Context<'_>) -> bool {
        match &mut self.stream {
            Some(stream) => stream.poll_reset(cx).is_ready(),
            None => self.respond.poll_reset(cx).is_ready(),
        }
    }

    fn end(&mut self, status: Status) {
        let Some(stream) = &mut self.stream else { return refuse(&mut self.respond, status) };
        let mut trailers = HeaderMap::new();
        if shortened(status).add_header(&mut trailers).is_ok() {
            let _ = stream.send_trailers(trailers);
        }
    }
}

/// The server side of one gRPC call. Use it only from the future that [`Service::serve`] returns.
pub struct Call {
    path: String,
    caller: Caller,
    /// The sender as its connection identifies it, without a token.
    peer: Arc<Actor>,
    account: Account,
    deadline: Option<Instant>,
    inbound: Mutex<Inbound>,
    outbound: Mutex<Outbound>,
    _charge: MemoryCharge,
}

impl Call {
    pub(super) fn new(
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
        service: &dyn Service,
        caller: Caller,
        peer: Arc<Actor>,
        account: &Account,
    ) -> Self {
        Self {
            path: request.uri().path().to_owned(),
            caller,
            peer,
            account: account.clone(),
            deadline: None,
            inbound: Mutex::new(Inbound::new(request, service.message_bytes_max(), account)),
            outbound: Mutex::new(Outbound { respond, stream: None }),
            _charge: account.charge(CALL_BYTES),
        }
    }

    /// Runs the service's handler for this call until `deadline`, and sends the final status.
    pub(super) async fn run(mut self, service: &dyn Service, deadline: Option<Instant>) {
        self.deadline = deadline;
        let method = self.path.splitn(3, '/').nth(2).unwrap_or_default();
        let Some(mut serving) = service.serve(method, &self) else {
            return self.outbound.lock().end(Status::unimplemented("there is no such method"));
        };

        let result = poll_fn(|cx| {
            // Do not start work whose deadline has passed: the timer below fires only on its next tick.
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Poll::Ready(Err(too_late()));
            }
            self.inbound.lock().fill(cx, &self.account)?;

            // All connections pause until an evicted one has freed its memory.
            if self.account.quota().is_evicting() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            match serving.as_mut().poll(cx) {
                Poll::Pending if self.outbound.lock().is_reset(cx) => Poll::Ready(Err(disconnected(()))),
                polled => polled,
            }
        });

        let result = match deadline {
            Some(deadline) => timeout_at(deadline, result).await.unwrap_or_else(|_| Err(too_late())),
            None => result.await,
        };

        let status = result.err().unwrap_or_else(|| Status::ok(""));
        if status.code() == Code::PermissionDenied {
            self.actor().denied(&self.path, status.message());
        }
        self.outbound.lock().end(status);
    }

    /// Returns the request path, `/SERVICE/METHOD`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the time until the client's deadline, if it has set one.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Returns the authenticated caller.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Describes the caller for the audit log.
    pub fn actor(&self) -> Actor {
        match &self.caller {
            Caller::Token(grant) => self.peer.named(&format!("token {}", grant.name)),
            Caller::Store | Caller::Client => Actor::clone(&self.peer),
        }
    }

    /// Returns the memory account of the call's connection.
    pub const fn account(&self) -> &Account {
        &self.account
    }

    /// Requires the caller to be a store, and moves the connection to the quota for stores.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller is a client.
    pub fn require_store(&self) -> Result<(), Status> {
        self.caller.require_store()?;
        self.account.promote(Class::Store);
        Ok(())
    }

    /// Returns the next request message; `None` after the last one. The service must charge the message's
    /// memory from here on.
    pub async fn receive(&self) -> Option<Bytes> {
        poll_fn(|_| self.inbound.lock().next()).await
    }

    /// Sends the response headers, which clients of a bidirectional stream wait for.
    ///
    /// # Errors
    /// `CANCELLED` if the client has disconnected.
    pub fn accept(&self) -> Result<(), Status> {
        self.outbound.lock().open().map(drop)
    }

    /// Waits until the client has read enough of the earlier responses to open the flow-control window.
    ///
    /// # Errors
    /// `CANCELLED` if the client has disconnected.
    pub async fn drained(&self) -> Result<(), Status> {
        poll_fn(|cx| self.outbound.lock().poll_window(cx)).await?;
        // Release the reserved send capacity, so that an idle stream does not hold part of the connection's
        // flow-control window.
        self.outbound.lock().open()?.reserve_capacity(0);
        Ok(())
    }

    /// Queues response messages. For backpressure, wait for [`Call::drained`] before producing more.
    ///
    /// # Errors
    /// `CANCELLED` if the client has disconnected.
    pub fn send(&self, buffer: ResponseBuffer) -> Result<(), Status> {
        self.account.touch();
        self.outbound.lock().open()?.send_data(Bytes::from_owner(buffer), false).map_err(disconnected)
    }
}
