//! Per-client state, shared by the connection and the tasks that reply to it. Keep borrows short.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_core::read::fetch::Fetch;
use nokv_redis_data::unit::{Args, Multi};
use tokio::sync::Notify;

use super::parts::{Input, Link, Output, Profile, Replication, Subscribed};
use super::subscriptions::Watches;
use super::tracking::{Mode, Tracks};
use super::wait_queues::Waiting;
use crate::acl::User;
use crate::commands::Command;
use crate::config::{OutputLimit, OutputLimits};
use crate::resp::reply::{Protocol, Reply};
use crate::server::remote::routing::Routing;
use crate::server::request::RequestState;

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
    pub commands: Vec<Args>,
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

/// The reply with which a blocked command ends early.
#[derive(Debug)]
pub enum Unblock {
    /// That of its timeout.
    AsTimeout,
    With(Reply),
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
    pub link: Link,
    pub profile: Profile,
    pub input: Input,
    pub output: Output,
    pub subscribed: Subscribed,
    pub replication: Replication,
    /// The selected database.
    pub db: u8,
    /// The version of the protocol.
    pub protocol: Protocol,
    /// The user; `None` before AUTH where it is required.
    pub user: Option<Rc<User>>,
    /// The name of its last command.
    pub last_command: &'static str,
    /// Wakes its connection: there is something to send, or to do.
    pub wake: Rc<Notify>,
    /// Set once the connection should close.
    pub close: Option<Close>,
    /// Commands since MULTI.
    pub queue: Option<Queue>,
    /// Keys since WATCH.
    pub watched: Watches,
    /// The `CLIENT TRACKING` options, if enabled.
    pub tracks: Option<Box<Tracks>>,
    /// The command that waits for keys.
    pub blocked: Option<Blocked>,
    /// State shared by all clients.
    pub common: Rc<Common>,
    /// The value of [`Client::bytes`] last added to the total of all clients.
    pub counted: usize,
    /// The client's next command is held back by `CLIENT PAUSE`.
    pub is_postponed: bool,
    /// Set if the client was unblocked while its command was in flight.
    pub(crate) unblocked: Option<Unblock>,
    /// On a cluster: the retry deadline, and whether units may share a transaction.
    pub routing: Routing,
    pub request: RequestState,
    /// The blocks that its next requests have missed.
    pub(in crate::server) fetch: Fetch,
}

impl Client {
    /// Creates the state of a new connection.
    pub fn new(id: u64, peer: String, local: String, common: Rc<Common>) -> Self {
        Self {
            id,
            link: Link::new(peer, local),
            profile: Profile::default(),
            input: Input::default(),
            output: Output::default(),
            subscribed: Subscribed::default(),
            replication: Replication::default(),
            db: 0,
            protocol: Protocol::V2,
            user: None,
            last_command: "NULL",
            wake: Rc::new(Notify::new()),
            close: None,
            queue: None,
            watched: Watches::default(),
            tracks: None,
            blocked: None,
            common,
            counted: 0,
            is_postponed: false,
            unblocked: None,
            routing: Routing::default(),
            request: RequestState::default(),
            fetch: Fetch::default(),
        }
    }

    /// Returns whether the client uses loopback or a Unix socket.
    pub(crate) fn is_local(&self) -> bool {
        let is_loopback = |at: std::net::SocketAddr| at.ip().to_canonical().is_loopback();
        self.link.is_unix || self.link.peer.parse().is_ok_and(is_loopback)
    }

    /// The number of channel, pattern and shard channel subscriptions.
    pub(crate) fn subscriptions(&self) -> usize {
        self.subscribed.channels.len() + self.subscribed.patterns.len() + self.subscribed.shard_channels.len()
    }

    /// Memory used by buffers, watches, subscriptions, tracking prefixes, and queued or blocked commands.
    pub fn bytes(&self) -> usize {
        let held = self.subscribed.channels.bytes()
            + self.subscribed.patterns.bytes()
            + self.subscribed.shard_channels.bytes();
        let held = held + self.watched.bytes() + self.blocked.as_ref().map_or(0, |blocked| blocked.bytes);
        let held = held
            + match self.tracks.as_deref() {
                Some(Tracks { mode: Mode::Broadcast(prefixes), .. }) => prefixes.bytes(),
                _ => 0,
            };
        self.input.bytes
            + self.input.free_bytes
            + self.queue.as_ref().map_or(0, |queue| queue.bytes)
            + self.waiting_bytes()
            + (self.output.buffer.capacity() - self.output.buffer.len())
            + held
    }

    /// Output bytes not yet written to the socket.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.output.buffer.len() + self.output.deferred_pushes.len() + self.output.sending
    }

    /// Returns whether the client is closing and no streamed reply is unfinished.
    pub const fn is_done(&self) -> bool {
        self.close.is_some() && self.output.rest.is_none()
    }

    /// Returns whether the client is a subscriber or a monitor.
    pub(crate) fn is_listener(&self) -> bool {
        self.subscribed.is_monitor || self.subscriptions() > 0
    }

    /// Writes the command's reply, then the push messages held back while it ran.
    pub fn answer(&mut self, reply: &Reply) {
        self.reply(reply);
        if !matches!(reply, Reply::None) {
            self.output.rest = None;
        }
        if self.output.rest.is_none() {
            self.release_pushes();
        }
    }

    /// Writes an already encoded reply, like [`Client::answer`].
    pub(crate) fn answer_encoded(&mut self, bytes: Vec<u8>) {
        if self.output.reply_mode == ReplyMode::On {
            self.append(bytes);
        } else {
            self.reply(&Reply::None);
        }
        self.release_pushes();
    }

    /// Appends to the output buffer. A large reply replaces an empty buffer without a copy.
    pub(crate) fn append(&mut self, bytes: Vec<u8>) {
        if self.close == Some(Close::Now) {
            return;
        }
        if self.output.buffer.is_empty()
            && (self.request.is_piped || bytes.len() > self.output.buffer.capacity().max(FIRST_OUT_BYTES))
        {
            self.output.buffer = bytes;
        } else {
            self.output.buffer.extend_from_slice(&bytes);
        }
        self.hold_to_limits();
    }

    /// Holds back push messages until the reply is written, or until [`Client::release_pushes`].
    #[inline]
    pub(in crate::server) const fn hold_pushes(&mut self) {
        self.output.holds_pushes = true;
    }

    /// Releases held-back push messages once the command has replied or left the connection thread.
    pub(in crate::server) fn release_pushes(&mut self) {
        self.output.holds_pushes = false;
        if !self.output.deferred_pushes.is_empty() {
            let deferred_pushes = std::mem::take(&mut self.output.deferred_pushes);
            if self.close != Some(Close::Now) {
                self.output.buffer.extend_from_slice(&deferred_pushes);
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
        if self.output.reply_mode != ReplyMode::On && reply.is_push() {
            self.write(reply);
        }
        match self.output.reply_mode {
            ReplyMode::On => self.write(reply),
            ReplyMode::Off => {}
            ReplyMode::SkipNext => self.output.reply_mode = ReplyMode::Skip,
            ReplyMode::Skip => self.output.reply_mode = ReplyMode::On,
        }
    }

    /// Queues a push message and wakes the connection. Like a reply, it waits for durability. A closing
    /// client receives nothing.
    pub fn push(&mut self, message: &Reply) {
        self.output.needs_durable = self.output.needs_durable.max(self.common.committed.get());
        self.push_at_once(message);
    }

    /// As [`Client::push`], without waiting for durability.
    pub(crate) fn push_at_once(&mut self, message: &Reply) {
        if self.close.is_some() {
            return;
        }
        if self.output.holds_pushes {
            message.write(self.protocol, &mut self.output.deferred_pushes);
            self.hold_to_limits();
        } else {
            self.write(message);
            self.wake.notify_one();
        }
    }

    fn write(&mut self, reply: &Reply) {
        if self.close != Some(Close::Now) {
            if self.output.buffer.capacity() == 0 {
                self.output.buffer.reserve(FIRST_OUT_BYTES);
            }
            reply.write(self.protocol, &mut self.output.buffer);
            self.hold_to_limits();
        }
    }

    /// The `client-output-buffer-limit` of its class.
    pub(in crate::server) fn output_limit(&self) -> OutputLimit {
        let limits = self.common.output.get();
        match &self.replication.feed {
            Some(_) => limits.replica,
            None if self.is_listener() => limits.pubsub,
            None => limits.normal,
        }
    }

    /// Disconnects the client if its pending output exceeds `client-output-buffer-limit`.
    pub(crate) fn hold_to_limits(&mut self) {
        let limit = self.output_limit();
        let fed = self.replication.feed.as_ref().map_or(0, |feed| feed.waiting_bytes());
        let waiting = self.waiting_bytes().saturating_add(fed);
        let is_over = limit.hard != 0 && waiting > limit.hard;
        let is_over_soft = limit.soft != 0 && waiting > limit.soft;
        if !is_over_soft {
            self.output.over_soft_limit = None;
        } else {
            let since = self.output.over_soft_limit.get_or_insert_with(Instant::now);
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
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracks.as_ref().is_some_and(|tracks| tracks.notes_reads())
    }

    /// Returns whether tracking gives the client's current command any effect that another client's would not
    /// have.
    pub(crate) fn uses_tracking(&self) -> bool {
        self.tracks.as_ref().is_some_and(|tracks| {
            tracks.is_asked || tracks.no_loop || !matches!(tracks.mode, super::tracking::Mode::OptIn)
        })
    }

    /// Resets `CLIENT CACHING`, which applies to one command or one transaction.
    pub(crate) fn forget_caching(&mut self) {
        if self.queue.is_none()
            && let Some(tracks) = &mut self.tracks
        {
            tracks.is_asked = false;
        }
    }

    /// Closes the connection and discards pending output.
    pub(crate) fn drop_now(&mut self) {
        self.output.buffer = Vec::new();
        self.output.deferred_pushes = Vec::new();
        self.output.rest = None;
        self.end(Close::Now);
    }

    /// Marks the connection for closing and unblocks the client. Every close goes through here, so an element
    /// is never popped for a client that will not read it.
    pub fn end(&mut self, close: Close) {
        self.link.closing.get_or_insert_with(Instant::now);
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
    pub(crate) fn stop_waiting(&mut self) -> Option<Blocked> {
        let blocked = self.blocked.take()?;
        self.common.waiting.remove(self.id, &blocked);
        Some(blocked)
    }

    /// Returns whether the client waits for the reply to this command.
    pub(crate) fn is_blocked_in(&self, command: &str) -> bool {
        self.blocked.is_some() && self.last_command == command
    }
}

/// Takes the client's transaction and watched keys, if the command is `EXEC`.
pub(crate) fn take_multi(client: &ClientRef, command: &Command) -> Option<Multi> {
    let mut client = client.borrow_mut();
    let queue = client.queue.take_if(|_| command.name == "exec")?;
    let watches = std::mem::take(&mut client.watched).into_iter().collect();
    Some(Multi { commands: queue.commands, watches, is_broken: queue.is_broken })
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
