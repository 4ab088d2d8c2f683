//! `nokv redis`: the database as a Redis server.

use std::path::{Path, PathBuf};

use clap::Args;
use nokv_redis::SyncPolicy;
use nokv_redis::conf_file::Directive;
use nokv_server::listener::Listener;
use nokv_server::memory::Budget;
use nokv_server::redis::{Plan, Server};
use nokv_server::settings::Sources;

use super::cluster::MemoryArgs;
use super::cluster::topology::{Scope, Topology};
use crate::output::meter;
use crate::process::service::ServiceArgs;
use crate::process::signals;
use crate::session::Session;
use crate::store::{Access, Backend, Failure, Result, Store};

pub(crate) mod client;
mod process;
pub(crate) mod settings;

/// `nokv redis`.
#[derive(Debug, Args)]
#[command(mut_arg("memory", |flag| flag.display_order(0)))]
pub struct RedisArgs {
    /// Listen address [default: 127.0.0.1:6380]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Listen port [default: 6380]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,

    /// When to sync writes to disk, like appendfsync in Redis [default: everysec]
    #[arg(long, value_enum, value_name = "WHEN")]
    pub sync: Option<Sync>,

    /// Disable protected mode: accept remote clients without a password or TLS
    #[arg(long)]
    pub insecure: bool,

    /// Port for TLS connections, on the host of --addr
    ///
    /// If the port in --addr is 0, the server accepts only TLS.
    #[arg(long, value_name = "PORT")]
    pub tls_port: Option<u16>,

    /// Certificate chain of the server (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: Option<PathBuf>,

    /// Private key of the server (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_key_file: Option<PathBuf>,

    /// CA certificates for verifying client certificates (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_ca_cert_file: Option<PathBuf>,

    /// Whether TLS clients must present a certificate [default: yes]
    #[arg(long, value_enum, value_name = "WHO")]
    pub tls_auth_clients: Option<AuthClients>,

    /// Serve the cluster described by this topology file of the Go original
    #[arg(long, value_name = "FILE")]
    pub raft_config: Option<PathBuf>,

    /// Which addresses of the topology file to use: host or docker
    #[arg(long, value_name = "SCOPE", default_value = "host")]
    pub addr_scope: String,

    /// Serve a cluster instead of a directory: the address of any of its nodes [env: NOKV_CLUSTER]
    #[arg(long = "cluster", visible_alias = "pd-addr", value_name = "HOST:PORT")]
    pub pd_addr: Option<String>,

    /// The `--NAME VALUE` arguments. The module `settings` takes them before parsing.
    #[arg(skip)]
    pub settings: Vec<Directive>,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,

    #[command(flatten)]
    pub budget: MemoryArgs,
}

/// `--sync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Sync {
    /// Before each reply: a power failure loses no acknowledged write
    Always,
    /// Once per second: a power failure loses up to about one second of writes
    Everysec,
    /// Left to the operating system: a power failure loses whatever it has not written back
    No,
}

/// `--tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AuthClients {
    /// A valid certificate is required
    Yes,
    /// A certificate is optional, but must be valid if presented
    Optional,
    /// No certificate is requested
    No,
}

impl From<Sync> for SyncPolicy {
    fn from(sync: Sync) -> Self {
        match sync {
            Sync::Always => Self::Always,
            Sync::Everysec => Self::EverySecond,
            Sync::No => Self::No,
        }
    }
}

impl RedisArgs {
    /// Returns the addresses of the cluster to serve: PD first, then the stores of the topology file.
    pub(crate) fn cluster(&self, pd: Option<&String>) -> Result<Option<String>> {
        let pd = self.pd_addr.as_ref().or(pd).cloned();
        let Some(path) = &self.raft_config else { return Ok(pd) };
        let file = Topology::load(path)?;
        let scope = if self.addr_scope.eq_ignore_ascii_case("docker") { Scope::Docker } else { Scope::Host };
        let mut all = vec![pd.unwrap_or_else(|| file.pd_address(scope))];
        all.extend(file.stores.iter().map(|store| store.address(scope)));
        all.retain(|address| !address.is_empty());
        if all.is_empty() {
            let next = "add pd.addr, or pass the address of a node with --cluster";
            return Err(Failure::new("the file has no address", path.display().to_string(), next));
        }
        Ok(Some(all.join(",")))
    }

    /// Returns `max_retries` of the topology file, or 0 without a file.
    #[cfg(feature = "cluster")]
    pub(crate) fn max_retries(&self) -> Result<i64> {
        self.raft_config.as_deref().map_or(Ok(0), |path| Ok(Topology::load(path)?.max_retries))
    }

    /// Adds the flags that set Redis settings.
    pub(crate) fn add_flags(&self, sources: &mut Sources) {
        sources.add_flag("--port", "port", self.port, |config| &mut config.port);
        sources.add_address_flag("addr", self.addr.clone());
        sources.add_flag("--sync", "appendfsync", self.sync.map(Into::into), |config| &mut config.sync);
        let is_protected = self.insecure.then_some(false);
        sources.add_flag("--insecure", "protected-mode", is_protected, |config| &mut config.is_protected);
    }
}

/// Returns the URL of a server, and the command that connects to it.
fn ways_to_connect(listener: &Listener) -> (String, String) {
    let at = listener.address();
    let Some(address) = listener.tcp_address() else {
        return (format!("unix://{at}"), format!("redis-cli -s {at}"));
    };
    let (scheme, tls) = if listener.is_encrypted() { ("rediss", " --tls") } else { ("redis", "") };
    (format!("{scheme}://{at}"), format!("redis-cli -h {} -p {}{tls}", address.ip(), address.port()))
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn redis(&mut self, dir: &Path, args: &RedisArgs) -> Result<()> {
        let mut plan = Plan::new(std::mem::take(&mut self.settings), dir, self.is_gateway)?;
        if plan.has_no_data_source {
            crate::store::db::refuse_backup(&plan.config.dir)?;
        }

        if process::should_daemonize(plan.config.daemonize) {
            let said = process::start_background()?;
            return self.out.write_all(&said).map_err(|error| Failure::output(&error));
        }
        args.service.start_log_of(&mut plan.config)?;

        let dir = plan.storage.clone();
        let pid_file = plan.config.pid_file.clone();
        let listening = plan.bind(Budget::new(args.budget.memory), &mut meter::note)?;
        self.config = Some(listening.options.clone());
        let store = self.open_records(&dir, Access::Serve)?;
        let server = Server::new(listening, store.database(), store.caches())?;

        let metrics =
            self.serve_with(&args.service, |addr, options| match server.serve_metrics(addr, options) {
                Some(served) => Ok(served?),
                None => store.serve(addr, options),
            })?;

        let (backend, router) = store.redis()?;
        server.check_files(&*backend)?;

        // Install the handlers before printing the startup line, because a script may signal the server as
        // soon as it sees it.
        let mut signals = signals::catch()?;
        let (url, how) = ways_to_connect(&server.listener);
        // Commands that find the database locked point to this URL.
        store.announce(&url);
        let version = env!("CARGO_PKG_VERSION");
        writeln!(self.out, "nokv {version} serves {} at {}: {how}", dir.display(), server.listener.address())
            .and_then(|()| self.out.flush())
            .map_err(|error| Failure::output(&error))?;

        let pid_file = process::PidFile::write(pid_file.as_deref());
        process::notify_ready();

        let place = if backend.is_shared() { "stored in the cluster" } else { "on disk" };
        let served = signals::until_stop(&mut signals, |stopped| server.run(backend, router, stopped));
        drop(metrics);
        store.close()?;
        drop(pid_file);
        served?;
        self.note(&format!("the Redis server has stopped, and all its writes are {place}: {}", dir.display()))
    }
}
