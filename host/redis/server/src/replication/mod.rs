//! Redis-compatible replication, as a replica and as a master.
//!
//! ```text
//! role      changes of the role and of the id; the stored position
//!   unconfirmed  keeps a repaired, restored or copied master from replacing a replica's data
//! failover  a planned switch of the roles
//!   handover     its request to take over, and what ends a doubt about the outcome
//!   stored_role  the file that carries the new role over a restart
//! follow    a replica's connection to its master: handshake, full or partial sync, command stream
//!   wire        TCP or TLS
//!   receive     stores the dump of a full sync
//!   load        loads that, or a file at startup
//!   read_ahead  loads the cold keys of the next commands
//!   room        what a replica does when its disk is full
//!   decoder     turns the stream into commands
//!   apply       applies the command stream
//! master    REPLCONF, PSYNC and WAIT
//!   replicas    their stages and acknowledgements
//!   feed        fills their output buffers, from a `dump` and from the backlog
//!   retention   what the backlog keeps: in memory (`backlog`), and on the disk (`spill`)
//!   kept        the file that carries it over a clean stop
//! sentinels what Redis Sentinel learns of this server, and may do to it
//! report    counters, metrics and conditions
//! ```
//! 1. A position is a replication id (40 hex digits) and a byte offset. Replica and master have the same data
//!    when both match.
//! 2. A replica stores its position in the same batch as the changes, so it can resume after a crash.
//! 3. Without a replica or a backlog, commands are not recorded.

pub mod apply;
pub mod backlog;
pub mod decoder;
pub mod dump;
pub(crate) mod equivalents;
pub(crate) mod failover;
mod feed;
pub mod follow;
mod handover;
#[cfg(test)]
mod idempotence_tests;
pub(crate) mod kept;
pub mod load;
pub mod master;
pub mod pause;
mod read_ahead;
pub mod receive;
pub mod replicas;
pub(crate) mod report;
pub mod resharding;
pub(crate) mod retention;
pub(crate) mod role;
mod room;
mod saturation;
mod sentinels;
mod spill;
pub(crate) mod stored_role;
#[cfg(test)]
mod stream_tests;
pub(crate) mod temporary;
pub(crate) mod unconfirmed;
pub mod unsupported;
mod wire;

pub use nokv_redis_executor::replication::times;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use tokio::sync::Notify;

use self::backlog::Backlog;
use self::replicas::{Replica, Waiting};
use crate::commands::{Command, Flags};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::clients::client::Unblock;
use crate::server::clients::client::{Client, ClientRef};
use crate::server::state::State;

/// The state of a replica's link to its master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// There is no connection.
    #[default]
    Down,
    /// Connecting, or in the handshake.
    Connecting,
    /// Receiving or loading a full sync.
    Syncing,
    /// Applying the command stream.
    Up,
}

/// A replica's connection to its master.
#[derive(Debug, Default)]
pub struct Link {
    /// The link state.
    pub state: LinkState,
    /// When data last arrived from the master.
    pub heard: Option<Instant>,
    /// When the link went down.
    pub down_since: Option<Instant>,
    /// The last link error.
    pub failure: Option<String>,
    /// The same, for those who may not see data.
    pub(crate) outage: Option<report::Outage>,
    pub(crate) saturation: saturation::Saturation,
    /// The replication offset received so far.
    pub read_offset: u64,
    /// When this connection began a full sync.
    pub copied: Option<Instant>,
    /// Whether the master's `JSON.DEL` deletes a document that it leaves empty.
    pub(crate) deletes_empty_json: bool,
}

impl Link {
    /// Records that the stream has begun.
    pub(crate) fn set_up(&mut self) {
        self.state = LinkState::Up;
        self.heard = Some(Instant::now());
        self.down_since = None;
        self.failure = None;
        self.outage = None;
        self.saturation = saturation::Saturation::default();
    }
}

/// The server's replication state.
pub struct Replication {
    /// The replication id.
    pub id: String,
    /// The replication offset.
    pub offset: u64,
    /// The previous replication id, and the offset up to which it is valid.
    pub before: Option<(String, u64)>,
    /// The backlog, kept while replicas are connected or may reconnect.
    pub backlog: Option<Backlog>,
    /// The database selected in the stream. `None` forces a `SELECT`.
    pub db: Option<u8>,
    /// Clients that are replicas, or are about to be.
    pub replicas: BTreeMap<u64, Replica>,
    /// Clients that wait for replicas.
    pub waiting: Vec<Waiting>,
    /// Since when there has been no replica.
    pub alone_since: Option<Instant>,
    /// When replicas were last pinged.
    pub pinged: Option<Instant>,
    /// The connection to the master.
    pub link: Link,
    /// The file that marks a copy whose data is not confirmed.
    pub(crate) copied_file: Option<std::path::PathBuf>,
    /// `id` and `offset` describe the stored data, so a partial resync is possible.
    pub is_anchored: bool,
    /// Signalled when the configured master changes.
    pub changed: Rc<Notify>,
    pub(crate) resync: Resync,
    pub(crate) sentinel: crate::commands::sentinel::Sentinel,
}

/// What decides between a partial and a full resync, and how often each has happened.
#[derive(Default)]
pub(crate) struct Resync {
    pub(crate) failover: Option<failover::Failover>,
    /// The stream has stopped at a command for which the disk has no room.
    lacks_space: bool,
    /// The present link asks for a full sync, because the master has shrunk.
    expects_smaller_copy: bool,
    pub(crate) lineage: role::Lineage,
    pub(crate) retention: retention::Retention,
    stored_role: stored_role::StoredRole,
    pub(crate) syncs: report::Syncs,
}

/// Generates a random replication id.
pub(crate) fn new_id() -> String {
    let mut random = [0u8; 20];
    // The id is not a secret.
    let _ = getrandom::fill(&mut random);
    base16ct::lower::encode_string(&random)
}

impl Replication {
    /// Creates the initial state, with a new replication id.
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
            resync: Resync::default(),
            sentinel: Default::default(),
            copied_file: None,
            is_anchored: false,
            changed: Rc::new(Notify::new()),
        }
    }

    /// Updates the state on promotion to master.
    pub(crate) fn promoted(&mut self) {
        self.begin_history();
        // The backlog still has the former master's commands.
        self.link = Link { deletes_empty_json: self.link.deletes_empty_json, ..Link::default() };
        self.alone_since = Some(Instant::now());
    }

    /// Switches to a new replication id. The old one stays valid up to the current offset.
    pub(crate) fn begin_history(&mut self) {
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
    /// Returns whether no role check applies: not loading, not a replica, and no `min-replicas-to-write`.
    pub(crate) const fn takes_all(&self) -> bool {
        self.persistence.loading.is_none()
            && !self.is_replica()
            && !self.config.replicated.requires_replicas()
    }

    /// Returns whether this replica's link is not up and it must not serve stale data.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_replica()
            && !self.config.replicated.serves_stale
            && self.replication.link.state != LinkState::Up
    }

    /// The error for client writes, if they are refused now.
    pub(crate) fn denies_writes(&self) -> Option<&'static str> {
        if self.is_replica() {
            let is_read_only = self.config.replicated.is_read_only
                || self.is_gateway()
                || self.replication.resync.failover.is_some();
            is_read_only.then_some(READ_ONLY)
        } else if self.has_replicas() {
            None
        } else {
            Some(TOO_FEW)
        }
    }

    /// As [`State::denies_writes`], but a write that was meant for the master never becomes a replica's local
    /// write.
    pub(crate) fn denies_writes_of(&self, client: &Client) -> Option<&'static str> {
        if client.replication.expects_master && self.is_replica() {
            Some(READ_ONLY)
        } else {
            self.denies_writes()
        }
    }

    /// Notes that a pause holds a request of `client` back.
    pub(crate) fn note_postponed(&self, client: &mut Client) {
        client.replication.expects_master |= !self.is_replica() || self.replication.resync.failover.is_some();
    }

    /// Checks a command against the loading state, the replica role and `min-replicas-to-write`.
    ///
    /// # Errors
    /// `LOADING`, `READONLY`, `NOREPLICAS` or `MASTERDOWN`; wrapped in `EXECABORT` for `EXEC`.
    pub(crate) fn check_role(&self, client: &ClientRef, command: &Command, args: &[&[u8]]) -> Answer<()> {
        if self.takes_all() {
            return Ok(());
        }

        let mut client = client.borrow_mut();
        let is_exec = command.name == "exec";
        let own = self.flags_of(command, args);
        let queue = match &client.queue {
            Some(queue) if is_exec => queue.commands.as_slice(),
            _ => &[],
        };
        let queued =
            queue.iter().filter_map(|args| Some(self.flags_of(self.table.find(args.first()?)?, args)));
        let flags = queued.chain([own]);

        // The check includes commands that `MULTI` queued before the load began. A gateway allows `REPLICAOF`
        // while loading; otherwise a cluster that lost its master would stay in `LOADING` forever.
        let ends_load = self.is_gateway() && is_replicaof(command);
        let needs_data = !ends_load && flags.clone().any(|flags| !flags.has(Flags::LOADING));
        let writes = flags.clone().any(|flags| flags.has(Flags::WRITE));
        let needs_master = flags.clone().any(|flags| !flags.has(Flags::STALE));

        let why = match self.denies_writes_of(&client) {
            _ if needs_data && self.persistence.loading.is_some() => LOADING,
            _ if client.replication.is_master => return Ok(()),
            Some(why) if writes => why,
            _ if needs_master && self.is_stale() => STALE,
            _ => return Ok(()),
        };

        if is_exec {
            client.queue = None;
            client.watched.clear();
            return Err(Fail::text(format!("EXECABORT Transaction discarded because of: {why}")));
        }
        Err(Fail::of(why))
    }

    /// The role check for a command inside a script. A script that has already written may keep writing.
    ///
    /// # Errors
    /// The replica is stale, or writes are refused.
    pub(crate) fn check_role_in_script(
        &self,
        client: &Client,
        command: &Command,
        has_written: bool,
    ) -> Answer<()> {
        if client.replication.is_master || self.takes_all() {
            return Ok(());
        }
        if !command.flags.has(Flags::STALE) && self.is_stale() {
            return Err(Fail::of("ERR Can not execute the command on a stale replica"));
        }
        match self.denies_writes_of(client) {
            Some(why) if command.flags.has(Flags::WRITE) && !has_written => Err(Fail::of(why)),
            _ => Ok(()),
        }
    }

    /// Unblocks the clients when the server becomes a replica, since only the master writes from then on.
    pub(crate) fn unblock_for_master(&mut self) {
        let moved =
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
        let clients: Vec<_> = self.clients.by_id.values().cloned().collect();
        let needs_master = |client: &Client| client.blocked.is_some() && !client.is_blocked_in("shutdown");
        for client in clients.iter().filter(|client| needs_master(&client.borrow())) {
            self.stop_waiting(client, Unblock::With(Reply::Error(moved.into())));
        }
    }
}

impl Default for Replication {
    fn default() -> Self {
        Self::new()
    }
}

pub(crate) fn is_replicaof(command: &Command) -> bool {
    matches!(command.name, "replicaof" | "slaveof")
}
