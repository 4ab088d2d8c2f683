//! Per-client state, shared by the connection and the tasks that reply to it. Keep borrows short.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_core::read::fetch::Fetch;
use tokio::sync::Notify;

use super::subscriptions::{Names, Watches};
use super::tracking::{Mode, Tracks};
use super::wait_queues::Waiting;
use crate::acl::User;
use crate::config::{OutputLimit, OutputLimits};
use crate::replication::replicas::Feed;
use crate::resp::reply::{Protocol, Reply};
use crate::server::net::socket::Socket;
use crate::server::remote::routing::Routing;
use crate::server::request::RequestState;
use crate::server::streamed::Rest;

/// A client, shared by its connection and the server.
pub type ClientRef = Rc<RefCell<Client>>;

/// State shared by all clients.
#[derive(Debug)]
pub struct Common {
    /// Output buffer limits.
    pub output: Cell<OutputLimits>,
    /// Blocked clients, by key.
    pub waiting: Waiting,
    /// With `appendfsync always`: the seq of the last commit. Push messages wait until it is durable.
    pub committed: Cell<u64>,
}

impl Common {
    /// Creates the shared state with the given output limits.
    pub fn new(output: OutputLimits) -> Rc<Self> {
        Rc::new(Self { output: Cell::new(output), waiting: Waiting::default(), committed: Cell::new(0) })
    }
}

/// What `CLIENT REPLY` asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// All replies.
    #[default]
    On,
    /// No replies.
    Off,
    /// Suppress the replies to `CLIENT REPLY SKIP` itself and to the next command.
    SkipNext,
    /// Suppress the next reply.
    Skip,
}

/// Commands that wait for `EXEC`.
#[derive(Debug, Default)]
pub struct Queue {
    /// The arguments of each command.
    pub commands: Vec<Vec<Vec<u8>>>,
    /// A command could not be queued, so `EXEC` aborts.
    pub is_broken: bool,
    /// Approximate total size in bytes.
    pub bytes: usize,
}

/// A command blocked on keys.
#[derive(Debug)]
pub struct Blocked {
    /// Its arguments; it runs again when a key was written.
    pub args: Vec<Vec<u8>>,
    /// The database.
    pub db: u8,
    /// The keys.
    pub keys: Vec<Vec<u8>>,
    /// The deadline, if any.
    pub until: Option<Instant>,
    /// The reply on timeout.
    pub otherwise: Reply,
    /// When the command blocked.
    pub since: Instant,
    /// Execution time so far.
    pub spent: Duration,
    bytes: usize,
}

/// Memory overhead per argument and per key. A key is stored both here and in the wait queues.
const ARG_OVERHEAD: usize = 32;
const KEY_OVERHEAD: usize = 128;

impl Blocked {
    fn size(args: &[Vec<u8>], keys: &[Vec<u8>]) -> usize {
        let args: usize = args.iter().map(|arg| arg.len() + ARG_OVERHEAD).sum();
        args + keys.iter().map(|key| 2 * key.len() + KEY_OVERHEAD).sum::<usize>()
    }

    /// Approximate memory usage.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Describes the command `args` blocked on `keys`, with the reply `otherwise` at the deadline `until`.
    pub fn new(
        args: &[&[u8]],
        db: u8,
        keys: &[&[u8]],
        (since, until): (Instant, Option<Instant>),
        otherwise: Reply,
    ) -> Self {
        let owned = |parts: &[&[u8]]| parts.iter().map(|part| part.to_vec()).collect::<Vec<_>>();
        let args = owned(args);
        let keys = owned(keys);
        let bytes = Self::size(&args, &keys);
        Self { args, db, keys, until, otherwise, since, spent: Duration::ZERO, bytes }
    }
}

/// Initial capacity of the output buffer.
const FIRST_OUT_BYTES: usize = 1 << 10;

/// When to close a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Close {
    /// After pending replies are sent.
    AfterReplies,
    /// Immediately, discarding pending replies.
    Now,
}

/// A client.
#[derive(Debug)]
pub struct Client {
    /// The client id.
    pub id: u64,
    /// The remote address.
    pub peer: String,
    /// The local address.
    pub local: String,
    /// Set by `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// Set by `CLIENT SETINFO LIB-NAME`.
    pub lib_name: Vec<u8>,
    /// The library's version.
    pub lib_version: Vec<u8>,
    /// The selected database.
    pub db: u8,
    /// The version of the protocol.
    pub protocol: Protocol,
    /// The user; `None` before AUTH where it is required.
    pub user: Option<Rc<User>>,
    /// When the client connected.
    pub created: Instant,
    /// When it last sent a command.
    pub active: Instant,
    /// The name of its last command.
    pub last_command: &'static str,
    /// The output buffer.
    pub out: Vec<u8>,
    /// Unconsumed bytes in the query buffer.
    pub query_bytes: usize,
    /// The part of `query_bytes` already parsed as arguments of an incomplete command.
    pub args_bytes: usize,
    /// Free capacity of the query buffer.
    pub query_free: usize,
    /// The client is idle, so its connection should free empty buffers.
    pub is_idle: bool,
    /// Wakes its connection: there is something to send, or to do.
    pub wake: Rc<Notify>,
    /// Set once the connection should close.
    pub close: Option<Close>,
    /// Set by `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// Commands since MULTI.
    pub queue: Option<Queue>,
    /// Keys since WATCH.
    pub watched: Watches,
    /// The `CLIENT TRACKING` options, if enabled.
    pub tracks: Option<Box<Tracks>>,
    /// The command that waits for keys.
    pub blocked: Option<Blocked>,
    /// Subscribed channels.
    pub channels: Names,
    /// Subscribed patterns.
    pub patterns: Names,
    /// Subscribed shard channels.
    pub shard_channels: Names,
    /// The client is in `MONITOR` mode.
    pub is_monitor: bool,
    /// `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The seq that must be durable before its replies leave.
    pub needs_durable: u64,
    /// When pending output rose above the soft limit.
    pub over_soft_limit: Option<Instant>,
    /// State shared by all clients.
    pub common: Rc<Common>,
    /// Bytes taken from `out` but not yet written to the socket.
    pub sending: usize,
    /// The value of [`Client::bytes`] last added to the total of all clients.
    pub counted: usize,
    /// When the close was first requested.
    pub closing: Option<Instant>,
    /// The socket's file descriptor, or -1.
    pub fd: i64,
    /// The connection uses TLS.
    pub is_tls: bool,
    /// The connection uses a Unix socket.
    pub is_unix: bool,
    /// The default user has no password, but this connection's port asks for one.
    pub is_shut_out: bool,
    /// The client's next command is held back by `CLIENT PAUSE`.
    pub is_postponed: bool,
    /// The client is the replication master of this server.
    pub is_master: bool,
    /// A request of it had to wait while this server was a master. If the server is a replica, it refuses the
    /// client's writes even with `replica-read-only no`.
    pub(crate) expects_master: bool,
    /// For a replica: the data to send before the live replication stream.
    pub feed: Option<Box<Feed>>,
    /// The replication offset after the client's last command.
    pub written_to: u64,
    /// A command is running. Push messages are held back until its reply is written.
    pub is_asking: bool,
    /// Push messages held back while `is_asking`.
    deferred_pushes: Vec<u8>,
    /// The unwritten remainder of a streamed reply.
    pub rest: Option<Box<Rest>>,
    /// The client's socket; `None` for a TLS connection, and with I/O threads.
    pub socket: Option<Socket>,
    /// The `WAIT` or `WAITAOF` in which it is blocked.
    pub(crate) awaited_acks: Option<crate::replication::replicas::Waiting>,
    /// Set if the client was unblocked while its command was in flight. Holds the reply to send, or `None`
    /// for the command's timeout reply.
    pub(crate) unblocked: Option<Option<Reply>>,
    /// On a cluster: the retry deadline, and whether units may share a transaction.
    pub routing: Routing,
    /// On a cluster: the other gateways' answers, by query, for the command in flight (such as
    /// `CLIENT LIST`).
    pub peer_answers: BTreeMap<Vec<Vec<u8>>, Vec<String>>,
    pub request: RequestState,
    /// The blocks that its next requests have missed.
    pub(in crate::server) fetch: Fetch,
}

impl Client {
    /// Creates the state of a new connection.
    pub fn new(id: u64, peer: String, local: String, common: Rc<Common>) -> Self {
        let now = Instant::now();
        Self {
            id,
            peer,
            local,
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            db: 0,
            protocol: Protocol::V2,
            user: None,
            created: now,
            active: now,
            last_command: "NULL",
            out: Vec::new(),
            query_bytes: 0,
            args_bytes: 0,
            query_free: 0,
            is_idle: false,
            wake: Rc::new(Notify::new()),
            close: None,
            reply_mode: ReplyMode::On,
            queue: None,
            watched: Watches::default(),
            tracks: None,
            blocked: None,
            channels: Names::default(),
            patterns: Names::default(),
            shard_channels: Names::default(),
            is_monitor: false,
            no_evict: false,
            no_touch: false,
            needs_durable: 0,
            over_soft_limit: None,
            common,
            sending: 0,
            counted: 0,
            closing: None,
            fd: -1,
            is_tls: false,
            is_unix: false,
            is_shut_out: false,
            is_postponed: false,
            is_master: false,
            expects_master: false,
            feed: None,
            written_to: 0,
            is_asking: false,
            deferred_pushes: Vec::new(),
            rest: None,
            socket: None,
            awaited_acks: None,
            unblocked: None,
            routing: Routing::default(),
            request: RequestState::default(),
            fetch: Fetch::default(),
            peer_answers: BTreeMap::new(),
        }
    }

    /// Returns whether the client uses loopback or a Unix socket.
    pub fn is_local(&self) -> bool {
        let is_loopback = |at: std::net::SocketAddr| at.ip().to_canonical().is_loopback();
        self.is_unix || self.peer.parse().is_ok_and(is_loopback)
    }

    /// The number of channel, pattern and shard channel subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shard_channels.len()
    }

    /// Memory used by buffers, watches, subscriptions, tracking prefixes, and queued or blocked commands.
    pub fn bytes(&self) -> usize {
        let held = self.channels.bytes() + self.patterns.bytes() + self.shard_channels.bytes();
        let held = held + self.watched.bytes() + self.blocked.as_ref().map_or(0, |blocked| blocked.bytes);
        let held = held
            + match self.tracks.as_deref() {
                Some(Tracks { mode: Mode::Broadcast(prefixes), .. }) => prefixes.bytes(),
                _ => 0,
            };
        self.query_bytes
            + self.query_free
            + self.queue.as_ref().map_or(0, |queue| queue.bytes)
            + self.waiting_bytes()
            + (self.out.capacity() - self.out.len())
            + held
    }

    /// Output bytes not yet written to the socket.
    pub fn waiting_bytes(&self) -> usize {
        self.out.len() + self.deferred_pushes.len() + self.sending
    }

    /// Returns whether the client is closing and no streamed reply is unfinished.
    pub const fn is_done(&self) -> bool {
        self.close.is_some() && self.rest.is_none()
    }

    /// Returns whether the client is a subscriber or a monitor.
    pub fn is_listener(&self) -> bool {
        self.is_monitor || self.subscriptions() > 0
    }

    /// Writes the command's reply, then the push messages held back while it ran.
    pub fn answer(&mut self, reply: &Reply) {
        self.reply(reply);
        if !matches!(reply, Reply::None) {
            self.rest = None;
        }
        if self.rest.is_none() {
            self.answer_later();
        }
    }

    /// Writes an already encoded reply, like [`Client::answer`].
    pub(crate) fn answer_encoded(&mut self, bytes: Vec<u8>) {
        if self.reply_mode == ReplyMode::On {
            self.append(bytes);
        } else {
            self.reply(&Reply::None);
        }
        self.answer_later();
    }

    /// Appends to the output buffer. A large reply replaces an empty buffer without a copy.
    pub(crate) fn append(&mut self, bytes: Vec<u8>) {
        if self.close == Some(Close::Now) {
            return;
        }
        if self.out.is_empty()
            && (self.request.is_piped || bytes.len() > self.out.capacity().max(FIRST_OUT_BYTES))
        {
            self.out = bytes;
        } else {
            self.out.extend_from_slice(&bytes);
        }
        self.hold_to_limits();
    }

    /// Holds back push messages until the reply is written, or until [`Client::answer_later`].
    #[inline]
    pub const fn hold_pushes(&mut self) {
        self.is_asking = true;
    }

    /// Releases held-back push messages once the command has replied or left the connection thread.
    pub fn answer_later(&mut self) {
        self.is_asking = false;
        if !self.deferred_pushes.is_empty() {
            let deferred_pushes = std::mem::take(&mut self.deferred_pushes);
            if self.close != Some(Close::Now) {
                self.out.extend_from_slice(&deferred_pushes);
                self.wake.notify_one();
                self.hold_to_limits();
            }
        }
    }

    /// Writes a reply unless `CLIENT REPLY` suppresses it; subscription confirmations are always written.
    /// Does nothing while blocked: the reply mode applies to the eventual reply.
    pub fn reply(&mut self, reply: &Reply) {
        if self.blocked.is_some() {
            return;
        }
        if self.reply_mode != ReplyMode::On && reply.is_push() {
            self.write(reply);
        }
        match self.reply_mode {
            ReplyMode::On => self.write(reply),
            ReplyMode::Off => {}
            ReplyMode::SkipNext => self.reply_mode = ReplyMode::Skip,
            ReplyMode::Skip => self.reply_mode = ReplyMode::On,
        }
    }

    /// Queues a push message and wakes the connection. Like a reply, it waits for durability. A closing
    /// client receives nothing.
    pub fn push(&mut self, message: &Reply) {
        self.needs_durable = self.needs_durable.max(self.common.committed.get());
        self.push_at_once(message);
    }

    /// As [`Client::push`], without waiting for durability.
    pub fn push_at_once(&mut self, message: &Reply) {
        if self.close.is_some() {
            return;
        }
        if self.is_asking {
            message.write(self.protocol, &mut self.deferred_pushes);
            self.hold_to_limits();
        } else {
            self.write(message);
            self.wake.notify_one();
        }
    }

    fn write(&mut self, reply: &Reply) {
        if self.close != Some(Close::Now) {
            if self.out.capacity() == 0 {
                self.out.reserve(FIRST_OUT_BYTES);
            }
            reply.write(self.protocol, &mut self.out);
            self.hold_to_limits();
        }
    }

    /// The `client-output-buffer-limit` of its class.
    pub(in crate::server) fn output_limit(&self) -> OutputLimit {
        let limits = self.common.output.get();
        match &self.feed {
            Some(_) => limits.replica,
            None if self.is_listener() => limits.pubsub,
            None => limits.normal,
        }
    }

    /// Disconnects the client if its pending output exceeds `client-output-buffer-limit`.
    pub fn hold_to_limits(&mut self) {
        let limit = self.output_limit();
        let fed = self.feed.as_ref().map_or(0, |feed| feed.waiting_bytes());
        let waiting = self.waiting_bytes().saturating_add(fed);
        let is_over = limit.hard != 0 && waiting > limit.hard;
        let is_over_soft = limit.soft != 0 && waiting > limit.soft;
        if !is_over_soft {
            self.over_soft_limit = None;
        } else {
            let since = self.over_soft_limit.get_or_insert_with(Instant::now);
            if since.elapsed().as_secs() >= limit.soft_seconds.max(1) {
                tracing::warn!(client = self.id, waiting, "a client does not read; it is let go");
                return self.drop_now();
            }
        }
        if is_over {
            tracing::warn!(client = self.id, waiting, "a client does not read; it is let go");
            self.drop_now();
        }
    }

    /// Returns whether `CLIENT TRACKING` records the keys that the client's current command reads.
    pub fn tracks_reads(&self) -> bool {
        self.tracks.as_ref().is_some_and(|tracks| tracks.notes_reads())
    }

    /// Returns whether tracking gives the client's current command any effect that another client's would not
    /// have.
    pub fn uses_tracking(&self) -> bool {
        self.tracks.as_ref().is_some_and(|tracks| {
            tracks.is_asked || tracks.no_loop || !matches!(tracks.mode, super::tracking::Mode::OptIn)
        })
    }

    /// Resets `CLIENT CACHING`, which applies to one command or one transaction.
    pub fn forget_caching(&mut self) {
        if self.queue.is_none()
            && let Some(tracks) = &mut self.tracks
        {
            tracks.is_asked = false;
        }
    }

    /// Closes the connection and discards pending output.
    pub fn drop_now(&mut self) {
        self.out = Vec::new();
        self.deferred_pushes = Vec::new();
        self.rest = None;
        self.end(Close::Now);
    }

    /// Marks the connection for closing and unblocks the client. Every close goes through here, so an element
    /// is never popped for a client that will not read it.
    pub fn end(&mut self, close: Close) {
        self.closing.get_or_insert_with(Instant::now);
        if self.close != Some(Close::Now) {
            self.close = Some(close);
        }
        if self.stop_waiting().is_some() || close == Close::Now {
            self.request.cancellation.set();
        }
        self.note_drained();
        self.wake.notify_one();
    }

    /// Removes the client from the wait queues and returns its blocked command.
    pub fn stop_waiting(&mut self) -> Option<Blocked> {
        let blocked = self.blocked.take()?;
        self.common.waiting.remove(self.id, &blocked);
        Some(blocked)
    }

    /// Returns whether the client waits for the reply to this command.
    pub(crate) fn is_blocked_in(&self, command: &str) -> bool {
        self.blocked.is_some() && self.last_command == command
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn client_is_disconnected_one_byte_over_its_limit() {
        let hard = OutputLimit { hard: 20, ..OutputLimit::default() };
        let limits = OutputLimits { normal: hard, ..Config::default().output };
        let mut client = Client::new(1, String::new(), String::new(), Common::new(limits));
        for _ in 0..4 {
            client.reply(&Reply::Ok);
        }
        assert_eq!((client.waiting_bytes(), client.close), (20, None));
        client.reply(&Reply::Ok);
        assert_eq!((client.waiting_bytes(), client.close), (0, Some(Close::Now)));
        client.push(&Reply::Ok);
        assert_eq!(client.waiting_bytes(), 0);
    }
}
