//! The parts of a client's state.

use std::time::Instant;

use nokv_redis_data::steps::Rest;

use super::client::ReplyMode;
use super::subscriptions::Names;
use crate::replication::replicas::Feed;
use crate::server::socket::Socket;

/// A client's connection.
#[derive(Debug)]
pub struct Link {
    /// The remote address.
    pub peer: String,
    /// The local address.
    pub local: String,
    /// The socket's file descriptor, or -1.
    pub fd: i64,
    /// The connection uses TLS.
    pub is_tls: bool,
    /// The connection uses a Unix socket.
    pub is_unix: bool,
    /// The default user has no password, but this connection's port asks for one.
    pub is_shut_out: bool,
    /// The client's socket; `None` for a TLS connection, and with I/O threads.
    pub socket: Option<Socket>,
    /// When the client connected.
    pub created: Instant,
    /// When it last sent a command.
    pub active: Instant,
    /// When the close was first requested.
    pub closing: Option<Instant>,
    /// The tick may pass this client over.
    pub(in crate::server) is_resting: bool,
}

impl Link {
    pub(super) fn new(peer: String, local: String) -> Self {
        let now = Instant::now();
        Self {
            peer,
            local,
            fd: -1,
            is_tls: false,
            is_unix: false,
            is_shut_out: false,
            socket: None,
            created: now,
            active: now,
            closing: None,
            is_resting: false,
        }
    }
}

/// What a client has said about itself.
#[derive(Debug, Default)]
pub struct Profile {
    /// Set by `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// Set by `CLIENT SETINFO LIB-NAME`.
    pub lib_name: Vec<u8>,
    /// The library's version.
    pub lib_version: Vec<u8>,
    /// `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: bool,
}

/// The size of a client's query buffer, which its connection owns.
#[derive(Debug, Default)]
pub struct Input {
    /// Unconsumed bytes in the query buffer.
    pub bytes: usize,
    /// The part of `bytes` already parsed as arguments of an incomplete command.
    pub args_bytes: usize,
    /// Free capacity of the query buffer.
    pub free_bytes: usize,
    /// The client is idle, so its connection should free empty buffers.
    pub is_idle: bool,
}

/// The replies and messages on their way to a client.
#[derive(Debug, Default)]
pub struct Output {
    /// The output buffer.
    pub buffer: Vec<u8>,
    /// Bytes taken from `buffer` but not yet written to the socket.
    pub sending: usize,
    /// Set by `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// The seq that must be durable before its replies leave.
    pub needs_durable: u64,
    /// When pending output rose above the soft limit.
    pub over_soft_limit: Option<Instant>,
    /// The unwritten remainder of a streamed reply.
    pub rest: Option<Box<Rest>>,
    /// A command is running. Push messages are held back until its reply is written.
    pub holds_pushes: bool,
    /// Push messages held back while `holds_pushes`.
    pub(super) deferred_pushes: Vec<u8>,
}

/// What a client listens to.
#[derive(Debug, Default)]
pub struct Subscribed {
    /// Subscribed channels.
    pub channels: Names,
    /// Subscribed patterns.
    pub patterns: Names,
    /// Subscribed shard channels.
    pub shard_channels: Names,
    /// The client is in `MONITOR` mode.
    pub is_monitor: bool,
}

/// A client's part in replication: as a master, a replica, or a writer that waits for replicas.
#[derive(Debug, Default)]
pub struct Replication {
    /// The client is the replication master of this server.
    pub is_master: bool,
    /// A request of it had to wait while this server was a master. If the server is a replica, it refuses the
    /// client's writes even with `replica-read-only no`.
    pub(crate) expects_master: bool,
    /// For a replica: the data to send before the live replication stream.
    pub feed: Option<Box<Feed>>,
    /// The replication offset after the client's last command.
    pub written_to: u64,
    /// The `WAIT` or `WAITAOF` in which it is blocked.
    pub(crate) awaited_acks: Option<crate::replication::replicas::Waiting>,
}
