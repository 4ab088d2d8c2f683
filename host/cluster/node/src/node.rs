//! A cluster node: a Raft store, its database and its network services.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::internal::LocalStore;
use nokv_client::{Cluster, ClusterOptions, Wire};
use nokv_db::internal::State;
use nokv_db::origin::Origin;
use nokv_db::{Db, Error, Options};
use nokv_net::{Authenticator, CredentialFiles, Credentials, TokenFile};
use nokv_proto::v1::StoreInfo;
use nokv_raftstore::group::coprocessor::Evaluator;
use nokv_raftstore::internal::AutomaticSplits;
use nokv_raftstore::internal::memory::RaftMemory;
use nokv_raftstore::limits::SNAPSHOT_RATE;
use nokv_raftstore::rows;
use nokv_raftstore::server::{NodeThreads, Server, ServerOptions, SnapshotCounters, StartError};

use super::join::{Joining, Seeds};
use super::own_store::OwnStore;
use super::{resolver, secret, tokens};

/// The configuration of a [`Node`].
///
/// These limits have no option:
///
/// | Item | Limit |
/// |---|---|
/// | Connections from other nodes | 512 |
/// | Connections without credentials | closed after 5 seconds, except for 64 that call the health service |
/// | Concurrent calls per connection | 256 |
/// | Reply to a keepalive ping, sent every 10 seconds | 20 seconds |
/// | Unanswered commands per stream | 8,192 or 64 MiB; the client waits |
/// | Message | 32 MiB |
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The node's store id. A data directory is permanently bound to one id. With 0, the node uses the id in
    /// its directory, or is assigned one by `init` or by the cluster that it joins.
    pub id: u64,
    /// The address to listen on, for both clients and other nodes.
    pub listen: SocketAddr,
    /// The address advertised to clients and other nodes, as `HOST:PORT`. If empty, the listening address is
    /// used.
    pub address: String,
    /// The other nodes, if known. They need not be running yet. An existing member uses them only to find
    /// nodes that have moved. An entry's id may be 0 if only the address is known.
    pub others: Vec<StoreInfo>,
    /// Seed addresses of a running cluster for a new node to join. One reachable address is enough. An
    /// existing member uses them only to find nodes that have moved.
    pub join: Vec<String>,
    /// The node's failure domain, such as a rack. The replicas of a region are spread over zones. May be
    /// empty.
    pub zone: String,
    /// A region splits when it grows beyond this many bytes. Default: 256 MiB, or up to 32 GiB while every
    /// node holds every region.
    pub split_bytes: Option<u64>,
    /// A region splits when it receives more than this many commands per second. Default: 3,000, and only
    /// while its leader's node is saturated. 0 disables load-based splits.
    pub split_load: Option<u64>,
    /// The GC lifetime: how long old MVCC versions are kept. Open snapshots extend it. Default: 15 minutes.
    pub history: Option<Duration>,
    /// The disk counts as full when fewer bytes than this are free. Default: 512 MiB.
    pub reserve_bytes: Option<u64>,
    /// Caps the cluster version, so that an upgrade can be rolled back. Default: the highest version that
    /// this build supports.
    pub level: Option<u32>,
    /// If true, the node hosts no data regions, only a replica of the control region.
    pub no_data: bool,
    /// Raft settings, with times in ticks of 50 ms. `None` selects the defaults.
    pub raft: Option<nokv_raftstore::group::raft::RaftOptions>,
    /// The lowest id that the Go original's service `pb.PD` allocates.
    pub first_id: u64,
    /// Options of the node's storage engine. Options that could make replicas diverge are overridden.
    pub database: Options,
    /// Allows listening on a non-loopback address without TLS, and ignores the directory's file `SECRET`.
    pub insecure: bool,
    /// The node's TLS files: CA certificates, certificate and key. Default: those of
    /// [`Credentials::of_process`]. Without TLS, a token is a secret that all nodes and clients must present.
    pub credentials: CredentialFiles,
    /// The path of the [`tokens`] file that clients authenticate against. Without one, a node with TLS
    /// requires client certificates.
    pub tokens: Option<PathBuf>,
    /// Requires a client certificate even from clients that present a token.
    pub require_client_cert: bool,
    /// The rate limit for Raft snapshots in bytes per second, sent and received combined. Minimum: 1 MiB.
    /// Default: 100 MiB.
    pub snapshot_rate: Option<u64>,
    /// The maximum number of client connections. Default: 4,096.
    pub max_clients: Option<usize>,
    /// The memory limit for client requests and responses, in bytes. Minimum: 128 MiB. Default: 1 GiB.
    pub client_bytes: Option<usize>,
    /// Discards the records that are used to detect a rolled-back disk. Use this only for a single start of
    /// all nodes from disk copies of different ages. Each copy then replaces its original.
    pub trust_disks: bool,
    /// The numbers of threads.
    pub threads: NodeThreads,
    /// The limits for the memory that the other options do not cover.
    #[doc(hidden)]
    pub memory: RaftMemory,
    /// Runs requests at the leaders of regions. `nokv::cluster::redis::Commands` runs Redis commands there;
    /// without it, gateways run each one as a transaction, which takes more round trips.
    pub evaluator: Option<Arc<dyn Evaluator>>,
}

impl NodeOptions {
    /// Default options for node `id`, with its data in `dir`, listening on a free loopback port.
    pub fn new(id: u64, dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            address: String::new(),
            others: Vec::new(),
            join: Vec::new(),
            zone: String::new(),
            split_bytes: None,
            split_load: None,
            history: None,
            reserve_bytes: None,
            level: None,
            no_data: false,
            raft: None,
            first_id: 0,
            database: Options::new(dir),
            insecure: false,
            credentials: Credentials::of_process().files().clone(),
            tokens: None,
            require_client_cert: false,
            snapshot_rate: None,
            max_clients: None,
            client_bytes: None,
            trust_disks: false,
            threads: NodeThreads::default(),
            memory: RaftMemory::default(),
            evaluator: None,
        }
    }

    /// Builds the node's authenticator. Fails if the node would be exposed to the network without protection.
    fn gate(&self) -> Result<Authenticator, NodeError> {
        let needs_certificate = self.require_client_cert;
        let tokens =
            self.tokens.clone().map(|path| TokenFile { path, parse: tokens::parse, needs_certificate });
        let gate = Authenticator::load(self.credentials.clone(), tokens).map_err(NodeError::Credentials)?;
        if !gate.has_tls() && needs_certificate {
            let what = "client certificates need TLS, but no CA certificate is configured";
            return Err(NodeError::Credentials(std::io::Error::other(what)));
        }
        if self.insecure {
            return Ok(gate);
        }
        if !gate.has_tls() && !self.listen.ip().is_loopback() {
            return Err(NodeError::Unprotected(self.listen));
        }
        gate.or_secret(secret::of_node(&self.database.work_dir)).map_err(NodeError::Credentials)
    }
}

/// The reason why a node failed to start or stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node would listen on this non-loopback address without TLS or authentication.
    #[error("{0} is reachable from other machines, but neither TLS nor authentication is configured")]
    Unprotected(SocketAddr),
    /// The certificate, key, CA certificates or token file cannot be loaded.
    #[error(transparent)]
    Credentials(std::io::Error),
    /// The database failed, or its directory cannot be opened or belongs to another node.
    #[error(transparent)]
    Database(#[from] Error),
    /// The node could not join a cluster.
    #[error("cannot join the cluster at {addresses}: {why}")]
    Join {
        /// The seed addresses that were tried, separated by commas.
        addresses: String,
        /// The reason for the failure.
        why: String,
    },
    /// The data directory is new, but a running node of the cluster already has this store id.
    #[error(
        "this directory is new, but node id {id} is already used by the node at {address}: choose another id"
    )]
    Taken {
        /// The duplicate store id.
        id: u64,
        /// The address of the node that has this id.
        address: String,
    },
    /// The data directory was repaired, so it may lack acknowledged writes and Raft votes.
    #[error("this directory was repaired, so it may lack writes and Raft votes, and no node can run on it")]
    Repaired,
    /// The data directory is a copy of a node's directory. `nokv take-over` makes it replace the original.
    #[error("this directory is a copy of another node's, and would take that node's place")]
    Copy,
    /// The server could not start, for example because its address is in use.
    #[error(transparent)]
    Start(StartError),
}

impl From<StartError> for NodeError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Store(error) => Self::Database(error),
            other => Self::Start(other),
        }
    }
}

/// A running node. Dropping it stops the node; as after a crash, no acknowledged write is lost.
pub struct Node {
    joining: Option<Joining>,
    server: Server,
    db: Db,
}

impl Node {
    /// Starts a node. A new data directory belongs to no cluster until a cluster is initialised with it,
    /// contacts it, or is joined through [`NodeOptions::join`]. An existing member starts without waiting for
    /// other nodes. If the nodes to join belong to no cluster yet, this returns, and the node keeps trying in
    /// the background.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the security settings are invalid, the database or the listening socket
    /// cannot be opened, or joining fails.
    pub fn start(options: NodeOptions) -> Result<Self, NodeError> {
        let gate = options.gate()?;
        let credentials = gate.credentials().clone();
        let to_join = Seeds::of(&options);
        let secret_file = secret::of_node(&options.database.work_dir);
        let (resolver, locks) = tokio::sync::mpsc::channel(resolver::LOCKS_MAX);

        let db = Db::open(database(options.database))?;
        // From here on, the hot-key trackers leave out the node's own rows.
        db.client_keys();

        // A repair may have lost the rows that show a member.
        if matches!(db.state()?, State::Repaired | State::Repairing) {
            return Err(NodeError::Repaired);
        }
        let is_member = rows::load(&db)?.identity.is_some();
        let address =
            if options.address.is_empty() { options.listen.to_string() } else { options.address.clone() };
        claim_directory(&db, &address, !is_member || options.trust_disks)?;

        if let (None, Some(given)) = (&options.credentials.ca, &options.credentials.token) {
            secret::keep(given, &secret_file).map_err(NodeError::Credentials)?;
        }

        // A member's internal clients ignore the seed addresses, which might lead to another cluster.
        let seeds: Vec<String> = if is_member {
            Vec::new()
        } else {
            options.others.iter().map(|store| store.address.clone()).collect()
        };
        let hints = options.join.iter().map(|at| StoreInfo { address: at.clone(), ..StoreInfo::default() });

        if options.trust_disks {
            nokv_raftstore::store::trust_disks(&db)?;
            tracing::warn!(
                "stale disk detection is reset, so acknowledged writes may be missing; start all nodes with this option"
            );
        }

        let seed = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), std::process::id());
        let server = ServerOptions {
            address: options.address,
            gate,
            resolver: Some(resolver),
            snapshot_rate: options.snapshot_rate.unwrap_or(SNAPSHOT_RATE),
            others: options.others.into_iter().chain(hints).collect(),
            zone: options.zone,
            evaluator: options.evaluator,
            memory: options.memory,
            threads: options.threads,
            automatic_splits: AutomaticSplits {
                size: options.split_bytes.is_none(),
                load: options.split_load.is_none(),
            },
            no_data: options.no_data,
            ..ServerOptions::new(options.id, options.listen, seed)
        };
        let server = ServerOptions {
            split_bytes: options.split_bytes.unwrap_or(server.split_bytes),
            split_load: options.split_load.unwrap_or(server.split_load),
            history: options.history.unwrap_or(server.history),
            reserve_bytes: options.reserve_bytes.unwrap_or(server.reserve_bytes),
            level: options.level.unwrap_or(server.level),
            clients: options.max_clients.unwrap_or(server.clients),
            client_bytes: options.client_bytes.unwrap_or(server.client_bytes),
            raft: options.raft.unwrap_or(server.raft),
            ..server
        };

        let fence_doubts = server.fence_doubts.clone();
        let server = Server::start(db.clone(), server, |runtime, address, calls| {
            let local = OwnStore::shared(calls, address);
            let wire =
                || Wire::with_credentials(runtime.clone(), credentials.clone()).with_local(local.clone());
            let own = self_address(address);
            let all: Vec<String> = [own.clone()].into_iter().chain(seeds).collect();
            let client = Cluster::new(wire(), &all, ClusterOptions::default());
            runtime.spawn(super::fence::run(client.clone(), fence_doubts));
            runtime.spawn(resolver::run(client, locks));

            let api = super::api::Api::new(Cluster::new(wire(), &all, ClusterOptions::default()));
            let mut services = super::tinykv::serve(wire(), own, all, db.clone(), options.first_id);
            services.push(Box::new(api));
            services.extend(super::reflection::services());
            services
        })?;

        let own = self_address(server.address());
        let joining = match to_join {
            Some(seeds) if !is_member => Some(Joining::start(seeds, own, credentials)),
            _ => None,
        };

        match joining.transpose() {
            Ok(joining) => Ok(Self { joining, server, db }),
            Err(error) => Self { joining: None, server, db }.stop().and(Err(error)),
        }
    }

    /// The node's store id. It is 0 while a new node waits for one to be assigned.
    pub fn id(&self) -> u64 {
        self.server.id()
    }

    /// The address that the node listens on.
    pub const fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// The node's storage engine, for inspecting statistics and files. Do not write to it.
    pub const fn db(&self) -> &Db {
        &self.db
    }

    /// Counters of the Raft snapshots that this node has sent and received.
    pub const fn snapshots(&self) -> &Arc<SnapshotCounters> {
        self.server.snapshots()
    }

    /// Counters of the traffic sent to other nodes, reported in the statistics as `transport`.
    pub fn traffic(&self) -> nokv_raftstore::server::Traffic {
        self.server.traffic()
    }

    /// Returns whether the node has stopped on its own. [`Node::stop`] then returns the cause.
    pub fn has_ended(&self) -> bool {
        self.server.has_ended()
    }

    /// Stops the node and closes its database. The node first transfers its leaders to other nodes and
    /// completes the commands in flight, for at most five seconds.
    ///
    /// # Errors
    /// Returns the error that had already stopped the node, if any, or the error from closing the database.
    pub fn stop(self) -> Result<(), NodeError> {
        drop(self.joining);
        self.server.stop()?;
        match self.db.close() {
            // A full disk is harmless here: unflushed writes are in the Raft log, and the next start applies
            // them again.
            Err(error) if error.is_no_space() => Ok(()),
            closed => Ok(closed?),
        }
    }
}

#[doc(hidden)]
impl Node {
    /// The address at which this process can connect to the node.
    pub fn own_address(&self) -> String {
        self_address(self.address())
    }

    /// The node's store, for a client in this process: see [`Wire::with_local`]. Such a client has the node's
    /// own permissions.
    pub fn local_store(&self) -> Arc<dyn LocalStore> {
        OwnStore::shared(self.server.local(), self.address())
    }

    /// The node's latency histograms and event counters.
    pub fn diagnostics(&self) -> nokv_raftstore::internal::Diagnostics {
        self.server.diagnostics()
    }

    /// Tells the cluster and health checks that [`Node::stop`] will follow. The node keeps serving.
    pub fn announce_stop(&self) {
        self.server.announce_stop();
    }
}

/// Records that this directory is the node's. Fails for a copy, unless `may_be_copy`.
fn claim_directory(db: &Db, address: &str, may_be_copy: bool) -> Result<(), NodeError> {
    let (fs, dir) = (db.engine().fs(), db.engine().dir());
    match Origin::of(fs, dir, address)? {
        Origin::Original => Ok(()),
        origin if origin.is_copy() && !may_be_copy => Err(NodeError::Copy),
        _ => Ok(Origin::Original.record(fs, dir, address)?),
    }
}

/// The address at which a node that listens on `address` can connect to itself.
pub fn self_address(address: SocketAddr) -> String {
    let own = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port()),
        IpAddr::V6(ip) if ip.is_unspecified() => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), address.port()),
        _ => address,
    };
    own.to_string()
}

/// The minimum memtable size of a node. A memtable must hold the largest command together with the rest of
/// its apply batch.
pub const MEM_TABLE_BYTES_MIN: usize = nokv_db::internal::NODE_MEM_TABLE_BYTES_MIN;

/// Overrides the engine options that a Raft store depends on, and logs each change.
pub fn database(mut options: Options) -> Options {
    for warning in nokv_db::internal::Host::Node.adapt(&mut options) {
        tracing::warn!("{warning}");
    }
    options
}
