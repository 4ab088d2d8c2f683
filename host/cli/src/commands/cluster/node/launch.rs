//! Resolves a node's startup configuration. Precedence, highest first: flags, topology file, the node's
//! directory, defaults.
//!
//! Used by [`super::serve`]. Only reads files, and contacts no other node.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_db::{RegionMeta, RegionState};
use nokv_node::NodeOptions;
use nokv_proto::v1::StoreInfo;
use nokv_raftstore::group::control::{FIRST_ID, map};
use nokv_raftstore::rows;

use super::{bootstrap, timing};
use crate::args::Cli;
use crate::commands::cluster::legacy_args::RaftArgs;
use crate::commands::cluster::topology::{Scope, Topology};
use crate::commands::cluster::{PdArgs, ServeArgs};
use crate::commands::monitor::regions;
use crate::store::db::{failure, open_read_only, replicas, text_of};
use crate::store::{Failure, Result};

const ADDRESS: &str = "127.0.0.1:20160";
const PD_ADDRESS: &str = "127.0.0.1:2379";
const PD_DIR: &str = "nokv-pd";
/// The number of regions listed in the startup banner.
const SAMPLES: usize = 5;

/// The configuration of a node that is about to start.
pub(crate) struct Launch {
    pub options: NodeOptions,
    /// The address of PD. `timeout` limits each request during startup.
    pub pd: Option<String>,
    pub timeout: Duration,
    /// The directory has never belonged to a cluster. Determined only for nodes that start from a topology.
    pub is_new: bool,
    /// The initial regions of a new cluster.
    pub seeds: Vec<RegionMeta>,
    /// The start key of each initial region with a preferred leader, and that leader's store id.
    pub leaders: Vec<(Vec<u8>, u64)>,
    /// Builds the startup lines, given the bound address and the store id (0 = not assigned yet).
    pub banner: Box<dyn FnOnce(SocketAddr, u64) -> Vec<String>>,
}

/// The cluster state stored in a node's directory.
#[derive(Default)]
struct StoredState {
    /// The initial regions recorded by `nokv config manifest`.
    seeds: Vec<RegionMeta>,
    /// The node's replicas, or `None` if it belongs to no cluster.
    replicas: Option<Vec<RegionMeta>>,
    stores: Vec<StoreInfo>,
    /// The node's store id and last address, if it belongs to a cluster. The address may be empty.
    own: Option<(u64, String)>,
}

impl StoredState {
    fn read(dir: &Path) -> Result<Self> {
        let dir = text_of(dir)?;
        // Problems with the directory are reported when the node opens it.
        if !nokv_core::manifest::probe(&nokv_vfs_std::StdFs::new(), dir).unwrap_or(false) {
            return Ok(Self::default());
        }
        let stored = open_read_only(dir).and_then(|db| {
            let replicas = replicas(&db)?;
            let mut stores = Vec::new();
            let mut own = None;
            if replicas.is_some() {
                let mut addresses: BTreeMap<u64, String> =
                    map::stores(&db)?.into_iter().map(|store| (store.id, store.address)).collect();
                addresses.extend(rows::addresses(&db)?);
                own = rows::load(&db)?
                    .identity
                    .map(|own| (own.store, addresses.remove(&own.store).unwrap_or_default()));
                stores = others(addresses, 0);
            }
            let seeds = db.regions().into_iter().filter(|region| region.state != RegionState::Tombstone);
            Ok(Self { seeds: seeds.collect(), replicas, stores, own })
        });
        stored.map_err(|error| failure(dir, &error))
    }
}

/// Returns the store id for `nokv serve` and, if the id comes from the directory, the node's last address.
/// The id is 0 if it is yet to be assigned.
pub(crate) fn identity(dir: Option<&Path>, args: &ServeArgs) -> Result<(u64, Option<String>)> {
    if args.store_id != 0 {
        return Ok((args.store_id, None));
    }
    let own = dir.map(StoredState::read).transpose()?.and_then(|stored| stored.own);
    Ok(own.map_or((0, None), |(id, address)| (id, given(address))))
}

/// Returns the address that the node in `dir` advertised last.
pub(crate) fn stored_address(dir: &Path) -> Result<Option<String>> {
    Ok(StoredState::read(dir)?.own.and_then(|(_, address)| given(address)))
}

/// Returns whether `dir` can be read and belongs to a cluster.
pub(super) fn is_node(dir: &Path) -> bool {
    StoredState::read(dir).is_ok_and(|stored| stored.own.is_some())
}

/// Resolves `HOST:PORT`, or `:PORT` for all interfaces. Prefers IPv4.
fn address(text: &str) -> Result<SocketAddr> {
    let whole = if text.starts_with(':') { format!("0.0.0.0{text}") } else { text.to_owned() };
    whole.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6)).ok_or_else(|| {
        Failure::new("invalid address", format!("--addr {text}"), "use IP:PORT, such as 127.0.0.1:20160")
            .about_flag("addr")
    })
}

/// Parses `[N=]HOST:PORT`. The id is 0 if it is omitted.
fn peer(text: &str) -> Result<(u64, String)> {
    let parts = match text.split_once('=') {
        Some((id, address)) => id.parse().ok().map(|id| (id, address)),
        None => text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map(|_| (0, text)),
    };
    parts.map(|(id, address)| (id, address.to_owned())).ok_or_else(|| {
        let next = "use HOST:PORT or N=HOST:PORT, such as 10.0.0.2:20160";
        Failure::new("invalid peer", format!("--peer {text}"), next).about_flag("peer")
    })
}

fn others(addresses: impl IntoIterator<Item = (u64, String)>, own: u64) -> Vec<StoreInfo> {
    let others = addresses.into_iter().filter(|(id, _)| *id == 0 || *id != own);
    others.map(|(id, address)| StoreInfo { id, address, ..StoreInfo::default() }).collect()
}

fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Maps the id in `--peer` to a store id. The Go original treats it as a peer id, although its help calls it
/// a store id.
fn store_of(id: u64, seeds: &[RegionMeta]) -> Option<u64> {
    let peers = || seeds.iter().flat_map(|region| &region.peers);
    let peer = peers().find(|peer| peer.peer_id == id).or_else(|| peers().find(|peer| peer.store_id == id));
    peer.map(|peer| peer.store_id)
}

/// The startup lines about regions, in the format of the Go original.
fn regions_lines(regions: &[RegionMeta], id: u64) -> Vec<String> {
    if regions.is_empty() {
        return vec!["Manifest contains no regions; waiting for bootstrap".to_owned()];
    }
    let here = regions.iter().filter(|region| region.peers.iter().any(|peer| peer.store_id == id)).count();
    let mut lines = vec![format!("Manifest regions: {}, local peers started: {here}", regions.len())];
    if here < regions.len() {
        lines.push(format!("Store {id} not present in {} region(s)", regions.len() - here));
    }
    lines.push("Sample regions:".to_owned());
    lines.extend(regions.iter().take(SAMPLES).map(regions::line));
    lines
}

impl Launch {
    /// Builds the configuration for `nokv serve` from the result of [`identity`].
    pub(crate) fn of_store(
        id: u64,
        last: Option<String>,
        dir: Option<&Path>,
        pd: Option<&str>,
        args: &ServeArgs,
    ) -> Result<Self> {
        let scope = args.topology.scope;
        let path = args.topology.raft_config.as_deref();
        if id == 0 && (pd.is_some() || path.is_some()) {
            let next = "pass --store-id: ids are not assigned with --pd-addr or a topology file";
            return Err(Failure::new("the id of this node is unknown", "--store-id", next));
        }

        let file = path.map(Topology::load).transpose()?.unwrap_or_default();
        let own = file.stores.iter().find(|store| store.store_id == id);
        if let (Some(path), None) = (path, own) {
            let next = "nokv config stores lists them";
            return Err(Failure::new(format!("the file has no node {id}"), path.display().to_string(), next));
        }

        let of_file = || given(file.dir(own?, scope == Scope::Docker)).map(PathBuf::from);
        let dir = dir.map(Path::to_owned).or_else(of_file).ok_or_else(crate::session::unnamed)?;
        let pd = pd.map(str::to_owned).or_else(|| given(file.pd_address(scope)));
        let is_legacy = pd.is_some() || path.is_some();

        let listen = args.addr.clone().or_else(|| given(own?.listen_address(scope)));
        let last = if listen.is_none() { last } else { None };
        let listen = address(listen.as_deref().or(last.as_deref()).unwrap_or(ADDRESS))?;
        let is_as_in_file = args.addr.is_none() || listen.ip().is_unspecified();
        let advertised = if is_as_in_file { own.map(|own| own.address(scope)) } else { None };
        let options = NodeOptions {
            listen,
            address: advertised.or(last).unwrap_or_default(),
            others: others(args.peer.iter().map(|text| peer(text)).collect::<Result<Vec<_>>>()?, id),
            split_bytes: args.split_bytes,
            split_load: args.split_load,
            raft: Some(timing::options(&args.raft, is_legacy)?),
            ..NodeOptions::new(id, &dir)
        };

        let banner = Box::new(move |at, id| match id {
            0 => vec![format!("nokv node of {}, without a node id yet, listens at {at}", dir.display())],
            id => vec![format!("nokv node {id} of {} listens at {at}", dir.display())],
        });
        let launch = Self {
            options,
            pd,
            timeout: args.topology.pd_timeout,
            is_new: false,
            seeds: Vec::new(),
            leaders: Vec::new(),
            banner,
        };
        if is_legacy { launch.in_topology(&file, args) } else { Ok(launch) }
    }

    /// Adds the regions and store addresses from the topology file and the directory.
    fn in_topology(mut self, file: &Topology, args: &ServeArgs) -> Result<Self> {
        let id = self.options.id;
        let stored = StoredState::read(&self.options.database.work_dir)?;
        self.seeds = if file.regions.is_empty() { stored.seeds } else { file.seeds() };
        self.leaders = file.leaders();
        self.is_new = stored.replicas.is_none();

        let mut addresses: BTreeMap<u64, String> =
            stored.stores.into_iter().map(|store| (store.id, store.address)).collect();
        for store in &file.stores {
            addresses.extend(given(store.address(args.topology.scope)).map(|at| (store.store_id, at)));
        }
        for StoreInfo { id, address, .. } in self.options.others {
            match store_of(id, &self.seeds) {
                Some(store) => drop(addresses.insert(store, address)),
                None => {
                    tracing::warn!("--peer {id}={address} is ignored: no region has such a replica")
                }
            }
        }

        let mut stores = self.seeds.iter().flat_map(|region| &region.peers).map(|peer| peer.store_id);
        let unknown = stores.find(|store| *store != id && !addresses.contains_key(store));
        match (bootstrap::bootstrap_store(&self.seeds), unknown) {
            _ if !self.is_new || self.seeds.is_empty() => {}
            (None, _) => {
                tracing::warn!(
                    "no region starts at the empty key: bootstrap the cluster with nokv cluster init"
                )
            }
            (Some(bootstrapper), Some(store)) if bootstrapper == id => {
                let what = format!("the regions have replicas on node {store}, whose address is unknown");
                return Err(
                    Failure::new(what, "--peer", format!("add --peer {store}=HOST:PORT")).about_flag("peer")
                );
            }
            _ => {}
        }
        self.options.others = others(addresses, id);

        let mut lines = regions_lines(stored.replicas.as_ref().unwrap_or(&self.seeds), id);
        let pd = self.pd.clone();
        let peers = given(args.peer.join(", "));
        self.banner = Box::new(move |at, _| {
            lines.push(format!("TinyKv service listening on {at} (store={id})"));
            lines.extend(pd.iter().map(|pd| format!("Serve mode: cluster (PD enabled, addr={pd})")));
            lines.extend(peers.map(|peers| format!("Configured peers: {peers}")));
            lines.extend(pd.map(|pd| format!("PD heartbeat sink enabled: {pd}")));
            lines
        });
        Ok(self)
    }

    /// Builds the configuration for `nokv pd`.
    pub(crate) fn of_pd(cli: &Cli, args: &PdArgs) -> Result<Self> {
        let file = cli.config.as_deref().map(Topology::load).transpose()?.unwrap_or_default();
        let dir = cli.workdir.clone().or_else(|| given(file.pd_dir(args.scope)).map(PathBuf::from));
        let dir = dir.unwrap_or_else(|| PD_DIR.into());
        let of_file = given(file.pd_address(args.scope));
        let listen = address(args.addr.as_deref().or(of_file.as_deref()).unwrap_or(PD_ADDRESS))?;

        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        if nokv_client::unix_ms(args.ts_start) >= now_ms {
            let next = "omit the flag: timestamps are Unix milliseconds times 2^18";
            return Err(Failure::new("this timestamp is in the future", "--ts-start", next));
        }

        let stored = StoredState::read(&dir)?;
        let is_as_in_file = args.addr.is_none() || listen.ip().is_unspecified();
        let options = NodeOptions {
            listen,
            address: if is_as_in_file { of_file.unwrap_or_default() } else { String::new() },
            others: others(stored.stores.into_iter().map(|store| (store.id, store.address)), args.store_id),
            no_data: true,
            first_id: args.id_start,
            raft: Some(timing::options(&RaftArgs::default(), true)?),
            ..NodeOptions::new(args.store_id, &dir)
        };

        let is_new = stored.replicas.is_none();
        let first_id = args.id_start.max(FIRST_ID);
        let regions = stored.replicas.map_or(0, |regions| regions.len());
        let banner = Box::new(move |at, _| {
            vec![
                format!("PD restored {regions} region(s) from manifest: {}", dir.display()),
                format!("PD allocator starts: id={first_id} ts={}", now_ms << 18),
                format!("PD-lite service listening on {at}"),
            ]
        });

        Ok(Self {
            options,
            pd: None,
            timeout: Duration::ZERO,
            is_new,
            seeds: Vec::new(),
            leaders: Vec::new(),
            banner,
        })
    }
}
