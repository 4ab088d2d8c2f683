//! One process of a cluster: a store with its database in a directory.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Cluster, Wire};
use nokv_net::{Authenticator, TokenFile};
use nokv_raftstore::limits::SNAPSHOT_RATE;
use nokv_raftstore::rows;
use nokv_raftstore::server::{Server, ServerOptions, StartError};

use super::{
    ClusterOptions, CredentialFiles, Credentials, SnapshotCounters, StoreInfo, join, resolver, tokens,
};
use crate::{Db, Error, Options};

/// How a node is started.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Its number in the cluster. A directory belongs to one number for ever.
    pub id: u64,
    /// Where it listens, for clients and for the other nodes.
    pub listen: SocketAddr,
    /// Where they reach it, `HOST:PORT`; empty: where it listens.
    pub address: String,
    /// The others, as far as they are known. They need not run yet. A member needs them only to find nodes that have moved.
    pub others: Vec<StoreInfo>,
    /// Addresses of nodes of a cluster that runs: a new directory joins it. One that answers is enough, and tells the others.
    /// A member needs them only to find nodes that have moved.
    pub join: Vec<String>,
    /// Where it stands, such as a rack: the replicas of a region are spread over zones. May be empty.
    pub zone: String,
    /// A region that takes more bytes is split; `None`: 256 MiB.
    pub split_bytes: Option<u64>,
    /// A region that gets more commands in a second is split; `None`: 3,000; 0: never.
    pub split_load: Option<u64>,
    /// Old versions stay for so long, and longer for open snapshots; `None`: 15 minutes.
    pub history: Option<Duration>,
    /// The disk counts as full when less is free; `None`: 512 MiB.
    pub reserve_bytes: Option<u64>,
    /// Keeps the cluster at this level of features, so that an upgrade can be undone; `None`: the highest.
    pub level: Option<u32>,
    /// It takes no replicas but one of the control region.
    pub no_data: bool,
    /// How its Raft groups behave, in ticks of 50 ms; `None`: the defaults.
    pub raft: Option<nokv_raftstore::group::raft::RaftOptions>,
    /// Its service `pb.PD` hands out no id below this one.
    pub first_id: u64,
    /// Options of its database. Those that would make its replicas differ have no effect.
    pub database: Options,
    /// Listen where other machines can reach it, without encryption or password.
    pub insecure: bool,
    /// Its authorities, certificate and key, for TLS; by default those of [`Credentials::of_process`]. A node uses no token.
    pub credentials: CredentialFiles,
    /// The list of [`tokens`] that clients are asked for. Without one, a node with TLS asks them for a certificate.
    pub tokens: Option<PathBuf>,
    /// Ask clients for a certificate even if they have a token.
    pub require_client_cert: bool,
    /// Bytes of snapshots in a second, sent and received together, at least 1 MiB; `None`: 100 MiB.
    pub snapshot_rate: Option<u64>,
    /// Connections of clients; `None`: 4,096.
    pub max_clients: Option<usize>,
    /// Memory for their requests and answers, at least 128 MiB; `None`: 1 GiB.
    pub client_bytes: Option<usize>,
    /// Forget how far the disks of the cluster had come. Only for one start of all nodes from copies of different ages.
    pub trust_disks: bool,
}

impl NodeOptions {
    /// Node `id` with its data in `dir`, on a free port of this machine.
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
        }
    }

    /// Whom the node lets in.
    fn gate(&self) -> Result<Authenticator, NodeError> {
        let needs_certificate = self.require_client_cert;
        let tokens =
            self.tokens.clone().map(|path| TokenFile { path, parse: tokens::parse, needs_certificate });
        let gate = Authenticator::load(self.credentials.clone(), tokens).map_err(NodeError::Credentials)?;
        if gate.is_open() && needs_certificate {
            let what = "client certificates need TLS, but no CA certificate is configured";
            return Err(NodeError::Credentials(std::io::Error::other(what)));
        }
        if gate.is_open() && !self.listen.ip().is_loopback() && !self.insecure {
            return Err(NodeError::Unprotected(self.listen));
        }
        Ok(gate)
    }
}

/// Why a node does not start, or ends.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// Other machines could reach it, and nothing would keep them out.
    #[error("{0} can be reached by other machines, and there is neither encryption nor a password")]
    Unprotected(SocketAddr),
    /// Its certificate, key, authorities or list of tokens cannot be used.
    #[error(transparent)]
    Credentials(std::io::Error),
    /// The directory cannot be opened, or belongs to another node.
    #[error(transparent)]
    Database(#[from] Error),
    /// No cluster could be joined.
    #[error("cannot join the cluster at {addresses}: {why}")]
    Join {
        /// Where it was looked for.
        addresses: String,
        /// What stood in the way.
        why: String,
    },
    /// The directory is new, and the cluster has another node of this number.
    #[error("this directory is new, and store {id} of the cluster is the node at {address}")]
    Taken {
        /// The number.
        id: u64,
        /// The other node.
        address: String,
    },
    /// The network or the system refused.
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

/// A running node. It ends when it is dropped: as after a crash, nothing that was acknowledged is lost.
pub struct Node {
    server: Server,
    db: Db,
}

impl Node {
    /// Starts it. A new directory belongs to no cluster until one is made of it, the others write to it, or it joins one.
    /// A member waits for no other node.
    ///
    /// # Errors
    /// [`NodeError`].
    pub fn start(options: NodeOptions) -> Result<Self, NodeError> {
        let gate = options.gate()?;
        let credentials = gate.credentials().clone();
        let (resolver, locks) = tokio::sync::mpsc::channel(resolver::LOCKS_MAX);
        let db = Db::open(database(options.database))?;
        let is_member = rows::load(&db)?.identity.is_some();
        // The clients inside of a member must not follow a hint into another cluster.
        let seeds: Vec<String> = match is_member {
            true => Vec::new(),
            false => options.others.iter().map(|store| store.address.clone()).collect(),
        };
        let hints = options.join.iter().map(|at| StoreInfo { address: at.clone(), ..StoreInfo::default() });
        if options.trust_disks {
            nokv_raftstore::store::trust_disks(&db)?;
            tracing::warn!(
                "older disks are trusted, so writes may be missing; all nodes must be started this way"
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
            #[cfg(feature = "redis")]
            evaluator: Some(std::sync::Arc::new(super::redis::Commands)),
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
        let server = Server::start_with(db.clone(), server, |runtime, address| {
            let wire = || Wire::with_credentials(runtime.clone(), credentials.clone());
            let own = self_address(address);
            let all: Vec<String> = [own.clone()].into_iter().chain(seeds).collect();
            runtime.spawn(resolver::run(Cluster::new(wire(), &all, ClusterOptions::default()), locks));
            super::tinykv::serve(wire(), own, all, (db.clone(), options.first_id))
        })?;
        let node = Self { server, db };
        if !is_member
            && !options.join.is_empty()
            && let Err(error) = join::join(&node.server, options.id, &options.join, &credentials)
        {
            node.stop()?;
            return Err(error);
        }
        Ok(node)
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Its database, to look at: statistics, files.
    pub const fn db(&self) -> &Db {
        &self.db
    }

    /// What its snapshots have moved.
    pub const fn snapshots(&self) -> &Arc<SnapshotCounters> {
        self.server.snapshots()
    }

    /// What it has sent to the other nodes: the statistics `transport`.
    pub fn traffic(&self) -> nokv_raftstore::server::Traffic {
        self.server.traffic()
    }

    /// Has it ended by itself?
    pub fn has_ended(&self) -> bool {
        self.server.has_ended()
    }

    /// Ends it.
    ///
    /// # Errors
    /// Why it had ended before, if it had; what closing the database met.
    pub fn stop(self) -> Result<(), NodeError> {
        self.server.stop()?;
        match self.db.close() {
            // What could not be flushed is in the Raft log, and the next start applies it again.
            Err(error) if error.is_no_space() => Ok(()),
            closed => Ok(closed?),
        }
    }
}

/// Where a node that listens at `address` reaches itself.
pub(super) fn self_address(address: SocketAddr) -> String {
    let own = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port()),
        IpAddr::V6(ip) if ip.is_unspecified() => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), address.port()),
        _ => address,
    };
    own.to_string()
}

/// The largest command has to fit, with what is applied along with it.
const MEM_TABLE_BYTES_MIN: usize = 32 << 20;

/// The options that a store has to have.
pub(super) fn database(options: Options) -> Options {
    Options {
        // What is applied was decided by the leader: no store may refuse it for reasons of its own.
        mem_table_bytes: options.mem_table_bytes.max(MEM_TABLE_BYTES_MIN),
        max_batch_count: 0,
        max_batch_bytes: 0,
        write_hot_key_limit: 0,
        // Others count on what is flushed.
        manifest_sync: true,
        write_batch_wait: Duration::ZERO,
        ..options
    }
}
