//! Replication with Redis servers, both ways: as a replica of one, and as the master of others.
//!
//! ```text
//! follow    a replica's connection to its master: hello, full or partial sync, the stream of commands
//!   load      fills the database from a full sync, or from a file at the start
//!   apply     runs that stream
//!     times     of keys, as old masters send them
//! effects   what a command did, as commands that do the same everywhere
//!   replicas  get them, and acknowledge them
//!     master    what replicas ask, and their first copy
//!     backlog   the last bytes of the stream, for replicas that come back
//! ```
//! 1. The stream is counted in bytes from the start of a history, which has a name of 40 digits. Replica and master agree when
//!    both are the same.
//! 2. A replica notes name and offset in the batch that has the changes: after a crash it goes on where it was.
//! 3. Without a replica, and without a backlog of one, nothing is noted of commands.

pub mod apply;
pub mod backlog;
pub mod effects;
pub mod follow;
pub(crate) mod load;
pub mod master;
pub(crate) mod pause;
pub mod replicas;
pub mod times;
pub(crate) mod unsupported;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use tokio::sync::Notify;

use self::backlog::Backlog;
use self::replicas::{Replica, Waiting};
use crate::acl::user::hex;
use crate::cluster::inbound::role::is_replicaof;
use crate::commands::{Command, Flags};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::client::{Client, ClientRef};
use crate::server::exec::Server;
use crate::server::state::State;
use crate::store::backend::{CommitError, Table};
use crate::store::keyspace::Keyspace;
use nokv_core::formats::redis::{Followed, SYSTEM_MASTER};

/// How a replica stands with its master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// There is no connection.
    #[default]
    Down,
    /// It says hello.
    Connecting,
    /// It receives a first copy, or stores it.
    Syncing,
    /// It follows.
    Up,
}

/// A replica's connection to its master.
#[derive(Debug, Default)]
pub struct Link {
    /// How it stands.
    pub state: LinkState,
    /// When something came last.
    pub heard: Option<Instant>,
    /// Since when it is not up.
    pub down_since: Option<Instant>,
    /// Why it ended last.
    pub failure: Option<String>,
    /// Bytes that were read of the stream.
    pub read_offset: u64,
    /// When this connection began to receive a first copy.
    pub copied: Option<Instant>,
}

/// What the server knows of its replicas and its master.
pub struct Replication {
    /// The name of the history.
    pub id: String,
    /// Bytes of the stream since its start.
    pub offset: u64,
    /// The history before, and up to where it is the same.
    pub before: Option<(String, u64)>,
    /// The last bytes, while there are replicas or may be again soon.
    pub backlog: Option<Backlog>,
    /// The database that the stream has selected; `None`: it has to say.
    pub db: Option<u8>,
    /// Clients that are replicas, or are about to be.
    pub replicas: BTreeMap<u64, Replica>,
    /// Clients that wait for replicas.
    pub waiting: Vec<Waiting>,
    /// Since when there has been no replica.
    pub alone_since: Option<Instant>,
    /// When replicas were sent a sign of life.
    pub pinged: Option<Instant>,
    /// The connection to the master.
    pub link: Link,
    /// `id` and `offset` are those of the data, so that another server may go on from there.
    pub is_anchored: bool,
    /// There is another master, or none.
    pub changed: Rc<Notify>,
}

/// A new name for a history.
pub fn new_id() -> String {
    let mut random = [0u8; 20];
    // It is a name, not a secret.
    let _ = getrandom::fill(&mut random);
    hex(&random)
}

impl Replication {
    /// Of a server that just started.
    pub fn new() -> Self {
        Self {
            id: new_id(),
            offset: 0,
            before: None,
            backlog: None,
            db: None,
            replicas: BTreeMap::new(),
            waiting: Vec::new(),
            alone_since: None,
            pinged: None,
            link: Link::default(),
            is_anchored: false,
            changed: Rc::new(Notify::new()),
        }
    }

    /// There is no master any more.
    pub fn promoted(&mut self) {
        self.begin_history();
        self.link = Link::default();
        self.alone_since = Some(Instant::now());
    }

    /// Another history begins here, and the one before is known up to here.
    pub fn begin_history(&mut self) {
        let before = std::mem::replace(&mut self.id, new_id());
        self.before = Some((before, self.offset));
        self.db = None;
    }
}

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
const LOADING: &str = "LOADING Redis is loading the dataset in memory";
const TOO_FEW: &str = "NOREPLICAS Not enough good replicas to write.";
const STALE: &str = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

impl State {
    /// Does every command run now, whoever asks?
    pub const fn takes_all(&self) -> bool {
        self.loading.is_none() && !self.is_replica() && self.config.replicated.replicas_min == 0
    }

    /// A replica does not follow its master now, and is to say nothing until it does.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_replica()
            && !self.config.replicated.serves_stale
            && self.replication.link.state != LinkState::Up
    }

    /// Why no client may write now.
    pub(crate) fn denies_writes(&self) -> Option<&'static str> {
        match self.is_replica() {
            true if self.config.replicated.is_read_only || self.is_routed() => Some(READ_ONLY),
            false if !self.has_replicas() => Some(TOO_FEW),
            _ => None,
        }
    }

    /// May a command run on a server that is loading, or a replica, or has too few replicas?
    ///
    /// # Errors
    /// What Redis says.
    pub fn check_role(&self, client: &ClientRef, command: &Command, args: &[&[u8]]) -> Answer<()> {
        if self.takes_all() {
            return Ok(());
        }
        let mut client = client.borrow_mut();
        let is_exec = command.name == "exec";
        let own = self.flags_of(command, args);
        let queue = client.queue.iter().filter(|_| is_exec).flat_map(|queue| &queue.commands);
        let queued = queue.filter_map(|args| Some(self.flags_of(self.table.find(args.first()?)?, args)));
        let flags: Vec<Flags> = queued.chain([own]).collect();
        // Commands that were queued before the load began count, too.
        // A cluster whose master is gone for good would otherwise be loading for ever.
        let ends_load = self.is_routed() && is_replicaof(command);
        let needs_data = !ends_load && flags.iter().any(|flags| !flags.has(Flags::LOADING));
        let writes = flags.iter().any(|flags| flags.has(Flags::WRITE));
        let needs_master = flags.iter().any(|flags| !flags.has(Flags::STALE));
        let why = match self.denies_writes().filter(|_| writes) {
            _ if needs_data && self.loading.is_some() => LOADING,
            _ if client.is_master => return Ok(()),
            Some(why) => why,
            None if needs_master && self.is_stale() => STALE,
            None => return Ok(()),
        };
        if is_exec {
            client.queue = None;
            client.watched.clear();
            return Err(Fail::text(format!("EXECABORT Transaction discarded because of: {why}")));
        }
        Err(Fail::of(why))
    }

    /// The same for a command of a script that a client runs. One that has written may go on.
    ///
    /// # Errors
    /// What Redis says.
    pub fn check_role_in_script(&self, client: &Client, command: &Command, has_written: bool) -> Answer<()> {
        if client.is_master || self.takes_all() {
            return Ok(());
        }
        if !command.flags.has(Flags::STALE) && self.is_stale() {
            return Err(Fail::of("ERR Can not execute the command on a stale replica"));
        }
        match self.denies_writes() {
            Some(why) if command.flags.has(Flags::WRITE) && !has_written => Err(Fail::of(why)),
            _ => Ok(()),
        }
    }

    /// Releases the blocked clients of a server that has got a master. They wait for writes, which only that makes now.
    pub(crate) fn unblock_for_master(&mut self) {
        let moved =
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
        let clients: Vec<_> = self.clients.values().cloned().collect();
        for client in clients.iter().filter(|client| client.borrow().blocked.is_some()) {
            self.stop_waiting(client, Some(Reply::Error(moved.into())));
        }
    }

    /// Goes on where a replica was when it ended. What is a master now has a history of its own.
    ///
    /// # Errors
    /// What the store met; what is noted makes no sense.
    pub fn recall_master(&mut self, keys: &mut Keyspace) -> Answer<()> {
        let Some(row) = keys.txn().get(Table::System, SYSTEM_MASTER)? else { return Ok(()) };
        if self.is_replica() {
            let followed = Followed::decode(&row.value)?;
            let of = &mut self.replication;
            of.id = String::from_utf8_lossy(&followed.history).into_owned();
            (of.offset, of.db, of.is_anchored) = (followed.offset, Some(followed.db), true);
            return Ok(());
        }
        keys.txn().delete(Table::System, SYSTEM_MASTER);
        match keys.commit() {
            Ok(_) | Err(CommitError::Conflict) => Ok(()),
            Err(CommitError::Store(error)) => Err(error.into()),
        }
    }
}

impl Server {
    /// This server, which was a replica, has a history of its own from now on.
    pub fn promote(&mut self) {
        self.state.replication.promoted();
        self.begin();
        self.keys.txn().delete(Table::System, SYSTEM_MASTER);
        if self.keys.commit().is_err() {
            tracing::warn!("the store takes no writes: the next start may believe that this is a replica");
        }
    }
}

impl Default for Replication {
    fn default() -> Self {
        Self::new()
    }
}
