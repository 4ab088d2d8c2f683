//! One gRPC call, as a service sees it: messages in, messages out, a status at the end.
//!
//! Who may call it: the future of [`Service::serve`], directly or through `join!` and `select!`. That future is polled whenever
//! data has arrived, and dropped when the caller leaves.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::inbound::{HEAD_BYTES, Inbound, OVERHEAD_BYTES};
use super::quota::Class;
use super::{Account, Caller, MemoryCharge};

/// What an open call takes: its state here, in HTTP/2 and in its service.
const CALL_BYTES: usize = 32 << 10;

/// A call that is being served.
pub type Serving<'a> = Pin<Box<dyn Future<Output = Result<(), Status>> + Send + 'a>>;

/// A gRPC service. It must not block, and has to check the rights of [`Call::caller`].
pub trait Service: Send + Sync {
    /// Its name with its package, such as `pb.PD`.
    fn name(&self) -> &'static str;

    /// The longest message that it takes.
    fn message_bytes_max(&self) -> usize;

    /// Serves a call; `None` if it has no such method.
    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>>;
}

/// Messages on their way to a caller. They count against its connection until the socket has them.
pub struct ResponseBuffer {
    bytes: Vec<u8>,
    charge: MemoryCharge,
}

impl ResponseBuffer {
    /// An empty one.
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
    /// Once the headers are sent.
    stream: Option<SendStream<Bytes>>,
}

fn disconnected<E>(_: E) -> Status {
    Status::cancelled("the caller has left")
}

/// Ends a call whose answer has not begun. A caller that has left does not mind.
pub(super) fn refuse(respond: &mut SendResponse<Bytes>, status: Status) {
    let _ = respond.send_response(status.into_http(), true);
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
        if status.add_header(&mut trailers).is_ok() {
            let _ = stream.send_trailers(trailers);
        }
    }
}

/// See the module.
pub struct Call {
    path: String,
    caller: Caller,
    account: Account,
    inbound: Mutex<Inbound>,
    outbound: Mutex<Outbound>,
    _charge: MemoryCharge,
}

impl Call {
    pub(super) fn new(
        (request, respond): (Request<RecvStream>, SendResponse<Bytes>),
        service: &dyn Service,
        caller: Caller,
        account: &Account,
    ) -> Self {
        Self {
            path: request.uri().path().to_owned(),
            caller,
            account: account.clone(),
            inbound: Mutex::new(Inbound::new(request.into_body(), service.message_bytes_max(), account)),
            outbound: Mutex::new(Outbound { respond, stream: None }),
            _charge: account.charge(CALL_BYTES),
        }
    }

    /// Lets `service` serve it, and sends the status.
    pub(super) async fn run(self, service: &dyn Service) {
        let method = self.path.splitn(3, '/').nth(2).unwrap_or_default();
        let Some(mut serving) = service.serve(method, &self) else {
            return self.outbound.lock().end(Status::unimplemented("there is no such method"));
        };
        let result = poll_fn(|cx| {
            self.inbound.lock().fill(cx, &self.account)?;
            if self.account.quota.is_evicting() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            match serving.as_mut().poll(cx) {
                Poll::Pending if self.outbound.lock().is_reset(cx) => Poll::Ready(Err(disconnected(()))),
                polled => polled,
            }
        });
        let status = result.await.err().unwrap_or_else(|| Status::ok(""));
        self.outbound.lock().end(status);
    }

    /// `/SERVICE/METHOD`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Who calls.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// That of its connection.
    pub const fn account(&self) -> &Account {
        &self.account
    }

    /// Counts the connection among those of stores from now on.
    ///
    /// # Errors
    /// The caller is no store.
    pub fn require_store(&self) -> Result<(), Status> {
        self.caller.require_store().map(|()| self.account.promote(Class::Store))
    }

    /// The next message; `None` after the last one. From here on the service has to count it.
    pub async fn receive(&self) -> Option<Bytes> {
        poll_fn(|_| self.inbound.lock().next()).await
    }

    /// Sends the headers. Callers that stream in both directions wait for them.
    ///
    /// # Errors
    /// The caller has left.
    pub fn accept(&self) -> Result<(), Status> {
        self.outbound.lock().open().map(drop)
    }

    /// Waits until the caller has taken most of what was sent.
    ///
    /// # Errors
    /// The caller has left.
    pub async fn drained(&self) -> Result<(), Status> {
        poll_fn(|cx| self.outbound.lock().poll_window(cx)).await?;
        // An idle stream must not keep a part of the connection's window.
        self.outbound.lock().open()?.reserve_capacity(0);
        Ok(())
    }

    /// Sends messages. Wait for [`Call::drained`] before making more.
    ///
    /// # Errors
    /// The caller has left.
    pub fn send(&self, buffer: ResponseBuffer) -> Result<(), Status> {
        self.account.touch();
        self.outbound.lock().open()?.send_data(Bytes::from_owner(buffer), false).map_err(disconnected)
    }
}
