//! Runs a store in a real process: an event loop on one thread, and a gRPC server around it.
//!
//! ```text
//! service        incoming streams from clients and other stores
//! health         the standard gRPC health service
//! threads        the network pool and the read pool
//! calls          one client stream and its quotas
//! local          client streams from the store's own process
//! authorize      the permissions that each command requires
//! bounds         hides region bounds from tokens
//! audit          the audit records of commands
//! messages       memory accounting before decoding
//! validate       rejects malformed Raft batches
//! input          the event loop's queue
//! event_loop     takes inputs, runs the store's stages, dispatches messages and replies
//! log_writer     appends and syncs the log
//! workers        the threads that run the groups
//! read_pool      reads rows for commands that missed the cache
//! links          outgoing Raft streams, two to each other store
//! transfer       sends and receives snapshot data
//! snapshots      installs received snapshots
//! region_stats   replica counts, and log lines for region changes
//! diagnostics    latency histograms, event counters and the most requested keys
//! stage_timer    times the event loop's syncs, commits and applies
//! traffic        counters of outgoing Raft traffic
//! ```
//! Sockets, TLS, encoding and point reads that hit memory run on the network threads. Without any (see
//! [`NodeThreads`]) they share the event loop's thread, so a command needs no thread switch. All other reads
//! run on the read pool.
//!
//! 1. The event loop does not wait for the log. If the disk hangs, the store's watchdog gives up its leaders.
//! 2. Every queue is bounded in bytes. A sender that exceeds its quota is not read from until quota is free.
//! 3. A store stops at its first fatal error. Everything it has acknowledged is durable.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module drives the store with real threads and clocks"
)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::{Db, Error, MemIndex, Result, Vfs};
use nokv_net::internal::{Connections, StoreLimits};
use nokv_net::{Authenticator, ConnectionLimits};
use nokv_proto::features::OLDEST_VERSION;
use nokv_proto::v1::{Lock, StoreInfo};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::group::raft::RaftOptions;
use crate::limits;
use crate::memory::RaftMemory;
use crate::store::replicas::split_policy::AutomaticSplits;
use crate::store::{CLUSTER_VERSION, Store, StoreOptions};

mod audit;
mod authorize;
pub(crate) mod bounds;
mod calls;
pub(crate) mod diagnostics;
mod event_loop;
mod health;
mod idle_flush;
mod input;
mod links;
pub(crate) mod local;
mod log_writer;
pub mod messages;
mod read_pool;
mod region_stats;
mod service;
mod snapshots;
mod stage_timer;
mod threads;
mod throttling;
mod traffic;
mod transfer;
mod utilization;
mod validate;
mod workers;

use calls::Calls;
pub(crate) use diagnostics::Diagnostics;
use input::Inputs;
use links::Links;
pub(crate) use local::LocalCalls;
use log_writer::LogWriter;
use read_pool::ReadPool;
use service::Service;
pub use threads::NodeThreads;
use threads::Runtimes;
pub use traffic::Traffic;
pub use transfer::SnapshotCounters;
use transfer::{Budget, Parts};
use workers::WorkerPool;

/// Configuration of a [`Server`].
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// See [`StoreOptions::id`].
    pub id: u64,
    /// The listen address. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The advertised address, `HOST:PORT`; empty means the listen address.
    pub address: String,
    /// See [`StoreOptions::others`].
    pub others: Vec<StoreInfo>,
    /// A random seed, which must differ for every start of every store.
    pub seed: u64,
    /// See [`StoreOptions::evaluator`].
    pub evaluator: Option<std::sync::Arc<dyn crate::group::coprocessor::Evaluator>>,
    /// The duration of one Raft tick, the time unit of [`RaftOptions`].
    pub tick: Duration,
    /// Raft timeouts and limits.
    pub raft: RaftOptions,
    /// Snapshot rate limit in bytes per second, sent and received combined; at least
    /// [`limits::SNAPSHOT_RATE_MIN`].
    pub snapshot_rate: u64,
    /// A snapshot transfer is aborted after making no progress for this long.
    pub snapshot_patience: Duration,
    /// Authenticates incoming requests, and holds the credentials for connections to other stores.
    pub gate: Authenticator,
    /// The channel to the node's lock resolver. A transaction lock is sent here when it blocks a client that
    /// lacks the permission to resolve it.
    pub resolver: Option<mpsc::Sender<Lock>>,
    /// Notified when the fence may be out of date: it has refused a request, or the shared state has changed
    /// without it. The node then announces what the fence's rows say.
    pub fence_doubts: Arc<tokio::sync::Notify>,
    /// Size on disk, in bytes, above which a region is split.
    pub split_bytes: u64,
    /// The GC lifetime: how long an unpinned snapshot stays readable.
    pub history: Duration,
    /// The store's failure domain; may be empty. The replicas of a region are spread across zones.
    pub zone: String,
    /// See [`StoreOptions::no_data`].
    pub no_data: bool,
    /// See [`StoreOptions::level`].
    pub level: u32,
    /// See [`StoreOptions::reserve_bytes`].
    pub reserve_bytes: u64,
    /// See [`StoreOptions::split_load`].
    pub split_load: u64,
    /// Maximum number of client connections.
    pub clients: usize,
    /// Memory limit for client requests and responses, in bytes; at least [`limits::CLIENT_BYTES_MIN`].
    pub client_bytes: usize,
    /// The memory limits of Raft.
    pub memory: RaftMemory,
    /// The numbers of threads.
    pub threads: NodeThreads,
    /// Which split thresholds the cluster may adapt.
    pub automatic_splits: AutomaticSplits,
}

impl ServerOptions {
    /// Returns the default options for store `id` listening on `listen`.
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
            fence_doubts: Arc::default(),
            split_bytes: limits::SPLIT_BYTES,
            history: limits::GC_LIFETIME,
            zone: String::new(),
            no_data: false,
            level: CLUSTER_VERSION,
            reserve_bytes: limits::RESERVE_BYTES,
            split_load: limits::SPLIT_LOAD,
            clients: limits::CLIENTS,
            client_bytes: limits::CLIENT_BYTES,
            memory: RaftMemory::default(),
            threads: NodeThreads::default(),
            automatic_splits: AutomaticSplits::default(),
        }
    }

    /// Returns the corresponding [`StoreOptions`], with `address` as the advertised address.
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

/// The reason a server failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Opening the store failed.
    #[error(transparent)]
    Store(#[from] Error),
    /// The listen address cannot be bound.
    #[error("cannot listen at {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The I/O error from binding the listen address.
        source: std::io::Error,
    },
    /// A thread or the async runtime cannot be started.
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
}

/// A running store. Dropping it stops the store at once.
pub struct Server {
    thread: Option<std::thread::JoinHandle<Result<()>>>,
    inputs: Inputs,
    address: SocketAddr,
    snapshots: Arc<SnapshotCounters>,
    local: LocalCalls,
}

impl Server {
    /// Opens the store that `db` holds, and serves it. `more` builds further gRPC services for the same port,
    /// from the handle of the network's runtime, the bound address and the result of [`Server::local`].
    ///
    /// # Errors
    /// [`StartError`] if the address cannot be bound, a thread cannot be started, or [`Store::open`] fails.
    pub fn start<V: Vfs, I: MemIndex>(
        db: Db<V, I>,
        options: ServerOptions,
        more: impl FnOnce(Handle, SocketAddr, &LocalCalls) -> Vec<Box<dyn nokv_net::Service>>,
    ) -> std::result::Result<Self, StartError> {
        if options.level < OLDEST_VERSION {
            let what = format!("the lowest cluster version is {OLDEST_VERSION}, not {}", options.level);
            return Err(Error::InvalidArgument(what).into());
        }

        let ServerOptions { memory, threads, automatic_splits, .. } = options;
        let listen = |source| StartError::Listen { address: options.listen, source };
        let client_bytes = options.client_bytes.max(limits::CLIENT_BYTES_MIN);
        let runtimes = Runtimes::start(threads, client_bytes).map_err(StartError::Threads)?;
        let network = runtimes.network().handle().clone();
        let listener = runtimes.network().block_on(TcpListener::bind(options.listen)).map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;

        let advertised =
            if options.address.is_empty() { address.to_string() } else { options.address.clone() };
        let mut store = Store::open(db.clone(), options.store(advertised.clone()))?;
        store.raise_old_version()?;
        store.set_default_snapshot_rate(options.snapshot_rate);
        store.limit_memory(memory);
        store.set_automatic_splits(automatic_splits);

        let (mut inputs, receiver) = input::channel(store.cluster(), store.id(), memory.waiting_bytes());
        inputs.reads = store.read_watch().clone();
        let budget = Arc::new(Budget::new(options.snapshot_rate, options.snapshot_patience));
        let parts = Parts::new(db.clone(), budget.clone());
        let snapshots = budget.counters.clone();
        network.spawn(parts.clone().sweep());
        let links = Links::new(network.clone(), inputs.clone(), options.gate.credentials().clone(), budget);

        let bounds = ConnectionLimits {
            clients: options.clients,
            client_bytes,
            files: db.options().open_files_max.saturating_add(limits::OWN_FILES),
        };
        let stages = event_loop::Stages {
            log_writer: LogWriter::start(db.clone(), inputs.clone()).map_err(StartError::Threads)?,
            workers: WorkerPool::start(threads.raft_workers).map_err(StartError::Threads)?,
            read_pool: ReadPool::new(runtimes.readers().blocking, inputs.clone()),
            fence_doubts: options.fence_doubts,
        };

        let stores = StoreLimits { connections: memory.store_connections(), bytes: memory.store_bytes() };
        let connections = Connections::new(bounds, stores);
        if memory.lends {
            network.spawn(connections.clone().lend_to(db.engine().caches().clone()));
        }
        let calls =
            Arc::new(Calls::new(db, inputs.clone(), options.resolver, client_bytes, runtimes.readers()));
        let local = LocalCalls::new(calls.clone(), connections.clone(), advertised, store.terms().clone());
        let mut services = more(network.clone(), address, &local);
        services.push(Box::new(Service { inputs: inputs.clone(), parts, calls }));
        let health = inputs.health.clone();
        services.push(Box::new(health::HealthService::new(health.clone(), &services)));

        let own = inputs.clone();
        let run = move || {
            network.spawn(connections.serve(listener, options.gate, services));
            // As a task, because the runtime polls its sockets once more before each wake-up of its main
            // future.
            let task =
                runtimes.store.spawn(event_loop::run(store, receiver, own, links, options.tick, stages));
            let result = runtimes.store.block_on(task).unwrap_or(Err(Error::Closed));
            runtimes.store.block_on(health.finish());
            runtimes.stop();
            result
        };
        let thread = std::thread::Builder::new().name("nokv-store".to_owned()).spawn(run);
        Ok(Self { thread: Some(thread.map_err(StartError::Threads)?), inputs, address, snapshots, local })
    }

    /// Returns the entry point for clients in this process.
    pub const fn local(&self) -> &LocalCalls {
        &self.local
    }

    /// Returns the store id; 0 until one has been assigned.
    pub fn id(&self) -> u64 {
        self.inputs.store()
    }

    /// Returns the address that the server is bound to.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Tells other stores, status requests and health checks that [`Server::stop`] will follow. The store
    /// keeps serving.
    pub fn announce_stop(&self) {
        self.inputs.health.advance(health::Phase::Stopping);
        // Sending fails only if the store has already stopped.
        self.inputs.send(input::Input::AnnounceShutdown);
    }

    /// Returns the counters of snapshot transfers.
    pub const fn snapshots(&self) -> &Arc<SnapshotCounters> {
        &self.snapshots
    }

    /// Returns the latency histograms and event counters.
    pub fn diagnostics(&self) -> Diagnostics {
        self.inputs.diagnostics.clone()
    }

    /// Returns the counters of outgoing Raft traffic.
    pub fn traffic(&self) -> Traffic {
        self.inputs.traffic.clone()
    }

    /// Returns whether the store has stopped by itself, as it does after a fatal error.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(std::thread::JoinHandle::is_finished)
    }

    /// Shuts the store down gracefully (see [`Store::begin_shutdown`]), and waits for its thread.
    ///
    /// # Errors
    /// Returns the fatal error, if the store had already stopped because of one.
    pub fn stop(mut self) -> Result<()> {
        self.end(input::Input::Shutdown)
    }

    fn end(&mut self, how: input::Input) -> Result<()> {
        self.inputs.stop(how);
        match self.thread.take().map(std::thread::JoinHandle::join) {
            Some(Err(_)) => Err(Error::Closed),
            Some(Ok(result)) => result,
            None => Ok(()),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.end(input::Input::Stop);
    }
}
