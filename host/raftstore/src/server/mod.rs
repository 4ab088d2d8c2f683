//! A store as a process has it: one thread for its turns, and sockets around it.
//!
//! Who may call it: programs that are a node of a cluster.
//!
//! ```text
//! service     streams of clients and of other stores     -> inputs
//! calls       one stream of a client, with its bounds
//! messages    weighed before they are decoded
//! validate    what no store sends
//! event_loop  inputs, one log record and one sync for all of them, outputs
//! links       one stream to each other store             <- outputs
//! authorize   the rights that each command needs
//! transfer    data of replicas that lag, sent and received beside that
//! snapshots   the same, installed
//! ```
//! All of it is one thread, so a command costs no switch between threads. Large reads and snapshots have threads of their own.
//!
//! 1. While a sync runs, nothing else does: a store whose disk hangs falls silent, and the others go on without it.
//! 2. Everything that waits has a bound in bytes: who sends more is not read from until there is room.
//! 3. A store that meets an error ends. What it had acknowledged is on its disk.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "here the store meets threads and clocks"
)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::{Db, Error, MemIndex, Result, Vfs};
use nokv_net::{Authenticator, ConnectionLimits};
use nokv_proto::v1::{Lock, StoreInfo};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;

use crate::group::raft::RaftOptions;
use crate::limits;
use crate::store::{CLUSTER_VERSION, Store, StoreOptions};

mod authorize;
mod calls;
mod event_loop;
mod input;
mod links;
pub mod messages;
mod region_stats;
mod service;
mod snapshots;
mod traffic;
mod transfer;
mod validate;

use calls::Calls;
use input::Inputs;
use links::Links;
use service::Service;
pub use traffic::Traffic;
pub use transfer::SnapshotCounters;
use transfer::{Budget, Parts};

/// How a server is made.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// The store's number in its cluster.
    pub id: u64,
    /// Where it listens. Port 0 picks a free one.
    pub listen: SocketAddr,
    /// Where others reach it, `HOST:PORT`; empty: where it listens.
    pub address: String,
    /// See [`StoreOptions::others`].
    pub others: Vec<StoreInfo>,
    /// Any number that no other start of a store has.
    pub seed: u64,
    /// See [`StoreOptions::evaluator`].
    pub evaluator: Option<std::sync::Arc<dyn crate::group::coprocessor::Evaluator>>,
    /// The unit of [`RaftOptions`].
    pub tick: Duration,
    /// How groups behave.
    pub raft: RaftOptions,
    /// Bytes of snapshots in a second, sent and received together; at least [`limits::SNAPSHOT_RATE_MIN`].
    pub snapshot_rate: u64,
    /// A snapshot is given up when none of its pieces gets through for so long.
    pub snapshot_patience: Duration,
    /// Whom it lets in, and what it shows to other stores.
    pub gate: Authenticator,
    /// Takes the locks that are in the way of callers who may not resolve them.
    pub resolver: Option<mpsc::Sender<Lock>>,
    /// A region that takes more on the disk is split.
    pub split_bytes: u64,
    /// Snapshots can be read for so long: then what only they could see goes.
    pub history: Duration,
    /// Where the store stands: replicas of a region are spread over zones. May be empty.
    pub zone: String,
    /// See [`StoreOptions::no_data`].
    pub no_data: bool,
    /// See [`StoreOptions::level`].
    pub level: u32,
    /// See [`StoreOptions::reserve_bytes`].
    pub reserve_bytes: u64,
    /// See [`StoreOptions::split_load`].
    pub split_load: u64,
    /// Connections of clients.
    pub clients: usize,
    /// Memory for their requests and answers; at least [`limits::CLIENT_BYTES_MIN`].
    pub client_bytes: usize,
}

impl ServerOptions {
    /// The options of store `id`, which listens there.
    pub fn new(id: u64, listen: SocketAddr, seed: u64) -> Self {
        Self {
            id,
            listen,
            address: String::new(),
            others: Vec::new(),
            seed,
            evaluator: None,
            tick: Duration::from_millis(50),
            raft: RaftOptions::of_node(),
            snapshot_rate: limits::SNAPSHOT_RATE,
            snapshot_patience: Duration::from_secs(30),
            gate: Authenticator::default(),
            resolver: None,
            split_bytes: limits::SPLIT_BYTES,
            history: limits::GC_LIFETIME,
            zone: String::new(),
            no_data: false,
            level: CLUSTER_VERSION,
            reserve_bytes: limits::RESERVE_BYTES,
            split_load: limits::SPLIT_LOAD,
            clients: limits::CLIENTS,
            client_bytes: limits::CLIENT_BYTES,
        }
    }

    /// The options of its store, which others reach at `address`.
    pub fn store(&self, address: String) -> StoreOptions {
        StoreOptions {
            id: self.id,
            address,
            others: self.others.clone(),
            seed: self.seed,
            evaluator: self.evaluator.clone(),
            raft: self.raft.clone(),
            split_bytes: self.split_bytes,
            history_ms: self.history.as_millis() as u64,
            zone: self.zone.clone(),
            no_data: self.no_data,
            level: self.level,
            reserve_bytes: self.reserve_bytes,
            split_load: self.split_load,
        }
    }
}

/// Why a server does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] Error),
    /// The address cannot be listened at.
    #[error("cannot listen at {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        source: std::io::Error,
    },
    /// The system gives no threads.
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
}

/// A store that runs.
pub struct Server {
    thread: Option<std::thread::JoinHandle<Result<()>>>,
    inputs: Inputs,
    address: SocketAddr,
    snapshots: Arc<SnapshotCounters>,
}

impl Server {
    /// Opens the store that `db` holds, and serves it.
    ///
    /// # Errors
    /// [`StartError`]; of the store as [`Store::open`].
    pub fn start<V: Vfs, I: MemIndex>(
        db: Db<V, I>,
        options: ServerOptions,
    ) -> std::result::Result<Self, StartError> {
        Self::start_with(db, options, |_, _| Vec::new())
    }

    /// [`Server::start`], with more services on its port: `more` makes them. They run in the store's thread, whose runtime it is
    /// given. The address is where the store listens.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with<V: Vfs, I: MemIndex>(
        db: Db<V, I>,
        options: ServerOptions,
        more: impl FnOnce(Handle, SocketAddr) -> Vec<Box<dyn nokv_net::Service>>,
    ) -> std::result::Result<Self, StartError> {
        let listen = |source| StartError::Listen { address: options.listen, source };
        let runtime = Builder::new_current_thread().enable_all().build().map_err(StartError::Threads)?;
        let listener = runtime.block_on(TcpListener::bind(options.listen)).map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;
        let advertised =
            if options.address.is_empty() { address.to_string() } else { options.address.clone() };
        let store = Store::open(db.clone(), options.store(advertised))?;
        let (inputs, receiver) = input::channel(store.cluster());
        let budget = Arc::new(Budget::new(options.snapshot_rate, options.snapshot_patience));
        let (parts, snapshots) = (Parts::new(db.clone(), budget.clone()), budget.counters.clone());
        runtime.spawn(parts.clone().sweep());
        let links = Links::new(inputs.clone(), options.gate.credentials().clone(), budget);
        let bounds = ConnectionLimits {
            clients: options.clients,
            client_bytes: options.client_bytes.max(limits::CLIENT_BYTES_MIN),
            files: db.options().open_files_max.saturating_add(limits::OWN_FILES),
        };
        let calls = Calls::new(db, inputs.clone(), options.resolver, bounds.client_bytes);
        let mut services = more(runtime.handle().clone(), address);
        services.push(Box::new(Service { id: options.id, inputs: inputs.clone(), parts, calls }));
        let own = inputs.clone();
        let run = move || {
            runtime.spawn(nokv_net::serve(listener, options.gate, services, bounds));
            let result = runtime.block_on(event_loop::run(store, receiver, own, links, options.tick));
            runtime.shutdown_timeout(Duration::from_secs(1));
            result
        };
        let thread = std::thread::Builder::new().name("nokv-store".to_owned()).spawn(run);
        Ok(Self { thread: Some(thread.map_err(StartError::Threads)?), inputs, address, snapshots })
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Tells the store where others may be, in addition to [`ServerOptions::others`]. Their ids must be known.
    pub fn add_hints(&self, mut hints: Vec<StoreInfo>) {
        hints.retain(|hint| hint.id != 0 && !hint.address.is_empty());
        // A store that has ended needs none.
        self.inputs.send(input::Input::Hints(hints));
    }

    /// What its snapshots have moved.
    pub const fn snapshots(&self) -> &Arc<SnapshotCounters> {
        &self.snapshots
    }

    /// What it has sent to the other stores.
    pub fn traffic(&self) -> Traffic {
        self.inputs.traffic.clone()
    }

    /// Has the store ended by itself, as it does after an error?
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(std::thread::JoinHandle::is_finished)
    }

    /// Ends it, and gives what the store met, if it ended by itself before.
    ///
    /// # Errors
    /// What the store met.
    pub fn stop(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        self.inputs.stop();
        match self.thread.take().map(std::thread::JoinHandle::join) {
            Some(Err(_)) => Err(Error::Closed),
            Some(Ok(result)) => result,
            None => Ok(()),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
