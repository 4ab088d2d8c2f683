//! Accepts connections, gives each its thread, and performs the TLS handshake.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::io::{Stream, Thread};
use super::listeners::Listening;
use super::tls::Tls;
use crate::config::TlsClients;
use crate::server::clients::client::{Client, ClientRef, Close};
use crate::server::connection;
use crate::server::diagnostics::audit;
use crate::server::socket::Socket;
use crate::server::state::Shared;
use crate::server::state::State;

/// How long accepting pauses after it failed, for example for want of file descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The TLS handshake timeout.
const HANDSHAKE: Duration = Duration::from_secs(10);

impl State {
    /// Checks that `maxclients` and the memory allow another connection, or returns the error reply. Sending
    /// that is best effort: the send buffer is empty, so it should fit.
    pub(in crate::server) fn admit_connection(&mut self) -> Result<(), &'static [u8]> {
        if self.clients.by_id.len() < self.config.clients_max && self.has_memory_for_client() {
            return Ok(());
        }
        self.diagnostics.counters.totals.refused += 1;
        Err(b"-ERR max number of clients reached\r\n")
    }
}

pub(in crate::server) async fn accept(shared: Rc<Shared>, listener: Listening, tls: Option<Tls>) {
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "a connection was not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // Replies are small and latency-sensitive.
        let _ = stream.set_nodelay(true);
        let keepalive = shared.server.borrow().state.config.tcp_keepalive;
        if keepalive != 0 {
            let probes = TcpKeepalive::new().with_time(Duration::from_secs(keepalive));
            // The connection is usable without keepalive.
            let _ = SockRef::from(&stream).set_tcp_keepalive(&probes);
        }

        let local = stream.local_addr().map_or_else(|_| String::new(), |at| at.to_string());
        let refusal = {
            let state = &mut shared.server.borrow_mut().state;
            let is_known = tls.is_some() && state.config.tls.clients == TlsClients::Yes;
            state.admit_connection().err().or_else(|| {
                state.refusal(peer.ip(), is_known).inspect(|_| {
                    state.diagnostics.counters.totals.refused += 1;
                    audit::connection_denied(&peer.to_string(), "protected mode");
                })
            })
        };

        match refusal {
            // A TLS client could not read plaintext.
            Some(refusal) => drop(tls.is_none().then(|| stream.try_write(refusal))),
            None => drop(start(&shared, stream.into(), peer.to_string(), local, tls.as_ref())),
        }
    }
}

/// Registers the client of an admitted socket, and starts its task.
pub(in crate::server) fn start(
    shared: &Rc<Shared>,
    mut socket: Socket,
    peer: String,
    local: String,
    tls: Option<&Tls>,
) -> Option<ClientRef> {
    let thread = shared.threads.borrow().pick();
    if let Some(thread) = &thread {
        let moved = socket.move_to(&thread.runtime);
        socket = moved.inspect_err(|error| tracing::warn!(%error, "a connection was not accepted")).ok()?;
    }

    let state = &mut shared.server.borrow_mut().state;
    state.diagnostics.counters.connections += 1;
    let id = state.clients.next_client();
    let mut client = Client::new(id, peer, local, state.clients.common.clone());
    client.link.fd = socket.number();
    client.link.is_tls = tls.is_some();
    state.log_in_by_default(&mut client);
    client.link.socket = (tls.is_none() && thread.is_none()).then(|| socket.clone());
    client.request.socket = Some(socket.clone());
    let client = Rc::new(RefCell::new(client));
    state.clients.insert(&client);

    match tls.cloned() {
        None => serve(shared.clone(), client.clone(), socket, thread),
        Some(tls) => tokio::task::spawn_local(encrypt(tls, shared.clone(), client.clone(), socket, thread)),
    };
    Some(client)
}

fn serve(
    shared: Rc<Shared>,
    client: ClientRef,
    stream: impl Stream,
    thread: Option<Thread>,
) -> JoinHandle<()> {
    match thread {
        None => tokio::task::spawn_local(connection::serve(shared, client, stream)),
        Some(thread) => {
            tokio::task::spawn_local(connection::serve_piped(shared, client, thread.lane.attach(stream)))
        }
    }
}

/// Performs the TLS handshake on the socket's thread, then serves the client.
async fn encrypt(tls: Tls, shared: Rc<Shared>, client: ClientRef, socket: Socket, thread: Option<Thread>) {
    let runtime = thread.as_ref().map_or_else(Handle::current, |thread| thread.runtime.clone());
    let mut handshake =
        runtime.spawn(async move { tokio::time::timeout(HANDSHAKE, tls.accept(socket)).await? });
    let stream = tokio::select! {
        done = &mut handshake => done.unwrap_or_else(|failure| Err(failure.into())),
        () = connection::close_requested(&client) => Err(io::ErrorKind::ConnectionAborted.into()),
    };
    handshake.abort();
    drop(handshake);

    match stream {
        Ok(stream) => {
            let revocation = Tls::revocation(&stream);
            let serving = serve(shared, client.clone(), stream, thread);
            if let Some(revocation) = revocation {
                tokio::select! {
                    _ = serving => {}
                    () = close_after(revocation, client) => {}
                }
            }
        }
        Err(error) => {
            let id = client.borrow().id;
            let from = client.borrow().link.peer.clone();
            // Other kinds are network errors, such as that of a port probe.
            if error.kind() == io::ErrorKind::InvalidData {
                audit::connection_denied(&from, &format!("TLS handshake failed: {error}"));
            } else {
                tracing::warn!(client = id, %from, %error, "TLS handshake failed; closing the connection");
            }
            shared.server.borrow_mut().forget(&client);
        }
    }
}

/// Closes the connection when its certificate is revoked.
async fn close_after(revocation: impl Future<Output = ()>, client: ClientRef) {
    revocation.await;
    let mut client = client.borrow_mut();
    audit::actor(&client).denied("stay connected", "the certificate is revoked");
    client.end(Close::Now);
}
