//! The Redis gateway inside `nokv serve`: a client of the cluster, with the node's credentials, on its own
//! thread. Its requests to the node's own store bypass the network.
//!
//! 1. It listens before the node starts, so that a wrong setting leaves no files behind. Clients wait until
//!    the cluster is available.
//! 2. It never stops the node. After an error, or a client's `SHUTDOWN`, it starts again.
//! 3. It stops before the node, which its last commands may need.

use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use nokv_client::internal::LocalStore;
use nokv_client::{Client, ClusterOptions, Wire};
use nokv_db::internal::conditions::Reporter;
use nokv_node::internal::self_address;
use nokv_node::{Node, NodeOptions};
use nokv_raftstore::internal::memory::RaftMemory;
use nokv_raftstore::limits;
use nokv_redis::internal::Acl;
use nokv_redis::internal::{NativePort, open_port, require_usable_ports};
use nokv_redis::{Bound, Config};
use tokio::sync::oneshot;

use crate::backup::continuous;
use crate::directory::is_database;
use crate::listener::Listener;
use crate::memory::{self, Budget, Parts, Shares};
use crate::native_port::{Owner, Port};
use crate::{Error, Result};

/// The pause between two attempts to reach the cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two starts.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// The stack size of the gateway's thread. Scripts and JSON paths need as much stack as on a main thread.
const STACK_BYTES: usize = 8 << 20;

/// The server's storage backend, once the cluster is available.
type Backend = Arc<OnceLock<Weak<nokv_redis_cluster::Gateway>>>;

/// Fits the Redis settings to the node that the gateway runs in. Returns `None` if nothing asks for a
/// gateway.
pub(crate) fn config(resolved: Option<Config>, has_tls: bool, node: &NodeOptions) -> Result<Option<Config>> {
    let Some(mut config) = resolved.or_else(|| has_tls.then(memory::redis_defaults)) else { return Ok(None) };
    if has_tls {
        encrypt(&mut config, node)?;
    }
    // With TLS the flag does not open the node's own port, and may be left over from before TLS was enabled.
    match (node.insecure, &node.credentials.ca) {
        (true, None) => config.is_protected = false,
        (true, Some(_)) => tracing::warn!(
            "--insecure lets one port of this node be weaker than another; to open the Redis gateway of a node with TLS \
             to other machines, set protected-mode = false below [redis]"
        ),
        (false, _) => {}
    }
    if config.dir.as_os_str().is_empty() {
        let dir = &node.database.work_dir;
        config.dir = std::path::absolute(dir).unwrap_or_else(|_| dir.clone());
    }

    // The gateway has the node's rights, so a client that needs no password would bypass the tokens.
    if node.tokens.is_some() && Acl::new(&config).is_ok_and(|acl| !acl.is_closed()) {
        let what = "the node requires tokens, but its Redis gateway would admit clients without a password";
        return Err(Error::new(
            what,
            "--tokens",
            "add --redis-password-file, or set requirepass below [redis]",
        )
        .about_flag("tokens"));
    }

    continuous::Settings::of(&config, true)?;
    for (name, is_set) in [
        ("daemonize", config.daemonize),
        ("logfile", config.log_file.is_some()),
        ("loglevel", config.log_level.is_some()),
        ("nokv-options", config.options_file.is_some()),
        ("pidfile", config.pid_file.is_some()),
    ] {
        if is_set {
            tracing::warn!("the Redis setting {name} has no effect in nokv serve");
        }
    }
    Ok(Some(config))
}

/// The gateway of a local cluster, which has default settings.
pub struct LocalGateway {
    pub listener: Listener,
    native: Port,
}

impl LocalGateway {
    /// Listens at `addr`. Its dumps go to `dir`.
    pub fn bind(addr: &str, password: Option<String>, dir: &Path, budget: Budget) -> Result<Self> {
        let native = Port::of_local_cluster(dir);
        if password.is_none() && *nokv_net::Credentials::of_process().files() != Default::default() {
            let what = "the nodes would ask for credentials, but the Redis port would admit anyone";
            return Err(Error::new(what, addr, "add --redis-password-file"));
        }
        let mut config = Config { password, ..memory::redis_defaults() };
        crate::settings::set_address(&mut config, addr)?;
        config.dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        let shares = Parts::default().redis(&config).divide(budget)?;
        Ok(Self { listener: Listener::bind(config, &shares)?, native })
    }

    /// Returns the server, and closes the ports of `nodes` if it has a password. The caller has locked the
    /// directory.
    pub fn server(mut self, nodes: Vec<String>) -> Result<Bound> {
        self.native.set_owner(Owner::LocalCluster, nodes);
        self.listener.close(Arc::new(self.native)).map_err(weaker_port)?;
        self.listener.server(None).map_err(|error| Error::new(error.to_string(), self.listener.address(), ""))
    }
}

fn weaker_port(why: String) -> Error {
    Error::new(why, "", "")
}

/// Returns the number of file descriptors that a node needs for its files and connections.
fn descriptors_of(node: &NodeOptions, memory: RaftMemory) -> usize {
    let clients = node.max_clients.unwrap_or(limits::CLIENTS);
    let stores = memory.store_connections();
    [
        node.database.open_files_max,
        limits::OWN_FILES,
        nokv_net::internal::UNAUTHENTICATED_MIN,
        clients,
        stores,
    ]
    .into_iter()
    .fold(0, usize::saturating_add)
}

/// Makes the gateway's port a TLS port. Files that the settings do not name are the node's.
fn encrypt(config: &mut Config, node: &NodeOptions) -> Result<()> {
    let tls = &mut config.tls;
    let own = node.credentials.clone();
    if tls.cert.is_none() && tls.key.is_none() {
        tls.cert = own.cert;
        tls.key = own.key;
    }
    tls.ca_cert = tls.ca_cert.take().or(own.ca);
    let port = std::mem::take(&mut config.port);
    tls.port = if tls.port == 0 { port } else { tls.port };
    config.takes_free_port = false;
    match (tls.port, &tls.cert) {
        (0, _) => Err(Error::new("TLS needs a fixed port", "--redis-tls", "name a port in --redis-addr")
            .about_flag("redis-tls")),
        (_, None) => {
            let next =
                "add --cluster-ca, --cluster-cert and --cluster-key, or set tls-cert-file below [redis]";
            Err(Error::new("the node has no certificate", "--redis-tls", next).about_flag("redis-tls"))
        }
        _ => Ok(()),
    }
}

struct Running {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<std::result::Result<(), String>>,
    backend: Backend,
    has_metrics: bool,
}

/// A node's gateway. [`Gateway::step`] starts it and keeps it running.
pub(crate) struct Gateway {
    listener: Listener,
    /// `None` under `--insecure`, which opens nothing that would bypass tokens.
    native: Option<Arc<Port>>,
    /// The file descriptors that its clients must leave to the node.
    descriptors_kept: usize,
    running: Option<Running>,
    next_start: Instant,
    reporter: Reporter,
}

impl Gateway {
    pub(crate) fn bind(
        config: Config,
        node: &NodeOptions,
        shares: &Shares,
        memory: RaftMemory,
    ) -> Result<Self> {
        let native = (!node.insecure || node.tokens.is_some()).then(|| Arc::new(Port::of_node(node)));
        // Any other node may find passwords in its cluster.
        if node.join.is_empty() && !is_database(&node.database.work_dir) {
            require_usable_ports(&config, native.as_ref().map(|native| native.configured()))
                .map_err(weaker_port)?;
        }

        let mut listener = Listener::bind(config, shares)?;
        let address = if node.address.is_empty() { node.listen.to_string() } else { node.address.clone() };
        listener.choose_host(Some(&address), &node.join.join(","));
        if let Some(native) = &native {
            listener.close(native.clone()).map_err(weaker_port)?;
        }
        Ok(Self {
            listener,
            native,
            descriptors_kept: descriptors_of(node, memory),
            running: None,
            next_start: Instant::now(),
            reporter: Reporter::default(),
        })
    }

    /// Closes the port of a node that has just opened its directory.
    pub(crate) fn attach(&mut self, node: &Node) -> std::result::Result<(), String> {
        let Some(native) = &self.native else { return Ok(()) };
        native.set_owner(Owner::Node(node.db().clone()), vec![self_address(node.address())]);
        self.listener.close(native.clone())
    }

    /// The startup line.
    pub(crate) fn banner(&self) -> String {
        let tls = if self.listener.is_encrypted() { " with TLS" } else { "" };
        format!("its Redis gateway{tls} is at {}", self.listener.address())
    }

    /// Starts the gateway if it is not running, and adds its counters to the node's statistics. Call it
    /// periodically.
    pub(crate) fn step(&mut self, node: &Node) {
        if let Some(ended) = self.running.take_if(|running| running.thread.is_finished()) {
            match ended.finish() {
                Ok(()) => {
                    tracing::warn!("a client has shut the Redis gateway down; starting it again")
                }
                Err(error) => {
                    tracing::error!(error, "the Redis gateway has failed; starting it again");
                    // A node may learn of its peers only after its start.
                    let weaker = self.attach(node).err();
                    self.reporter.report(weaker.map(open_port));
                }
            }
        }

        match &mut self.running {
            None if Instant::now() >= self.next_start => {
                self.next_start = Instant::now() + RESTART_INTERVAL;
                let started = self.start(node);
                self.running = started
                    .inspect_err(|error| tracing::error!(%error, "cannot start the Redis gateway"))
                    .ok();
            }
            Some(running) if !running.has_metrics => {
                if let Some(metrics) = running.backend.get().and_then(|backend| backend.upgrade()?.metrics())
                {
                    node.db().info().set_redis_metrics(metrics);
                    running.has_metrics = true;
                    self.reporter.report([]);
                }
            }
            _ => {}
        }
    }

    fn start(&mut self, node: &Node) -> std::io::Result<Running> {
        let mut bound = self.listener.server(Some(node.db().engine().caches().clone()))?;
        bound.keep_descriptors(self.descriptors_kept);
        let (stop, stopped) = oneshot::channel();
        let backend = Backend::default();
        let shared = backend.clone();
        let address = self_address(node.address());
        let store = node.local_store();
        let thread = std::thread::Builder::new().name("nokv-redis".to_owned()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || serve(bound, &address, store, &shared, stopped))?;
        Ok(Running { stop, thread, backend, has_metrics: false })
    }

    /// Whether the gateway answers clients. It does not before it has reached the cluster, or if it cannot
    /// start.
    pub(crate) fn is_serving(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.backend.get().is_some())
    }

    /// Sends the last replies, closes the connections and waits for the thread.
    pub(crate) fn stop(self) {
        if let Some(Err(error)) = self.running.map(Running::finish) {
            tracing::error!(error, "the Redis gateway has failed");
        }
    }
}

impl Running {
    fn finish(self) -> std::result::Result<(), String> {
        drop(self.stop);
        self.thread.join().unwrap_or_else(|_| Err("its thread panicked".to_owned()))
    }
}

fn serve(
    bound: Bound,
    address: &str,
    store: Arc<dyn LocalStore>,
    backend: &Backend,
    mut stopped: oneshot::Receiver<()>,
) -> std::result::Result<(), String> {
    let wire = |runtime| Wire::new(runtime).with_local(store);
    let client =
        Client::with_wire(&[address], ClusterOptions::default(), wire).map_err(|error| error.to_string())?;
    if !wait_for_cluster(&client, &mut stopped) {
        return Ok(());
    }
    let (gateway, rows) = nokv_redis_cluster::Gateway::on_wire(client.clone());
    backend.get_or_init(|| Arc::downgrade(&gateway));
    tracing::info!("the Redis gateway is serving");
    let served = bound.run_with(rows, Some(gateway.router()), stopped);
    client.close();
    served.map_err(|error| error.to_string())
}

/// Waits until the cluster issues timestamps. Returns false if the gateway is stopped first.
fn wait_for_cluster(client: &Client, stopped: &mut oneshot::Receiver<()>) -> bool {
    let mut logged = String::new();
    loop {
        let asked = client.wait(async {
            match select(&mut *stopped, pin!(client.cluster().timestamps(1))).await {
                Either::Left(_) => Ok(false),
                Either::Right((timestamp, _)) => timestamp.map(|_| true),
            }
        });
        match asked.map_err(|error| error.to_string()) {
            Ok(is_available) => return is_available,
            Err(error) if error != logged => {
                tracing::warn!(error, "the Redis gateway is waiting for the cluster");
                logged = error;
            }
            Err(_) => {}
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}
