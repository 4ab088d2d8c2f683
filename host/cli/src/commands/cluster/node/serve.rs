//! `nokv serve` and `nokv pd`: run one node until shutdown.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_client::{Client, ClusterError, ClusterOptions};
use nokv_core::manifest::probe;
use nokv_db::{Error, Options, StdFs};
use nokv_node::internal::secret;
use nokv_node::{NodeError, NodeOptions};
use nokv_proto::v1::StoreInfo;
use nokv_server::directory::{Contents, contents};
use nokv_server::memory::Budget;
use nokv_server::node::Plan;
use nokv_server::settings::{Settings, resolve};

use super::advertise;
use super::bootstrap::{self, Bootstrapper};
use super::launch::{self, Launch};
use crate::args::Cli;
use crate::commands::cluster::monitor::page;
use crate::commands::cluster::run::{POLL_INTERVAL, split_list};
use crate::commands::cluster::security::install_secret;
use crate::commands::cluster::{GatewayArgs, NodeArgs, PdArgs, ServeArgs};
use crate::session::Session;
use crate::store::db::{NODE_DAMAGE_ADVICE, failure, locate, not_a_database};
use crate::store::{Backend, Failure, Result};

/// The longest wait for one request during the start.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(25);
/// How long a new node waits for PD to respond.
const PD_TIMEOUT: Duration = Duration::from_secs(5);

fn node_failure(dir: &Path, error: &NodeError) -> Failure {
    let place = dir.display().to_string();
    match error {
        NodeError::Database(error) => failure(&place, error),
        NodeError::Unprotected(_) => {
            let next =
                "use TLS (--cluster-ca) or a loopback address, or add --insecure if you trust the network";
            Failure::new(error.to_string(), "--addr", next).about_flag("addr")
        }
        NodeError::Credentials(_) => Failure::new(
            error.to_string(),
            place,
            "check --cluster-ca, --cluster-cert, --cluster-key and --tokens",
        ),
        NodeError::Join { .. } => {
            let next = "check the addresses of --join: at least one must be a node of the running cluster";
            Failure::new(error.to_string(), place, next).about_flag("join")
        }
        NodeError::Taken { .. } => {
            let next = "choose another --store-id, or omit it; nokv cluster stores lists those in use";
            Failure::new(error.to_string(), place, next).about_flag("store-id")
        }
        NodeError::Repaired => Failure::new(error.to_string(), place, NODE_DAMAGE_ADVICE),
        NodeError::Copy => {
            let parent = std::path::Path::new(&place).parent();
            let cluster = parent.filter(|parent| contents(parent) == Contents::LocalCluster);
            let dir = cluster.map_or_else(|| place.to_string(), |cluster| cluster.display().to_string());
            let next = format!(
                "if the original will never run again, run nokv take-over --workdir {dir}; to look at the data, \
                 use nokv get, scan or export"
            );
            Failure::new(error.to_string(), place, next)
        }
        NodeError::Start(_) => {
            Failure::new(error.to_string(), place, "choose another port with --addr").about_flag("addr")
        }
        _ => Failure::new(error.to_string(), place, ""),
    }
}

/// Fails if `dir` holds something other than a database. The engine would create its lock file before it
/// refuses.
fn refuse_other_contents(dir: &Path) -> Result<()> {
    let name = dir.to_string_lossy();
    if !matches!(probe(&StdFs::new(), &name), Err(Error::Corrupt { .. })) {
        return Ok(());
    }
    let below = locate(dir);
    if below != dir && launch::is_node(&below) {
        let next = format!("use --workdir {}", below.display());
        return Err(Failure::new("the node is in a subdirectory", name, next));
    }
    not_a_database(&name).map_or(Ok(()), Err)
}

/// Returns a flag that is set when standard input is closed.
fn end_of_input() -> Arc<AtomicBool> {
    let ended = Arc::new(AtomicBool::new(false));
    let flag = ended.clone();
    std::thread::spawn(move || {
        // A read error counts as end of input.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        flag.store(true, Ordering::Release);
    });
    ended
}

/// Creates a client for the requests made during startup.
fn client(address: &str, launch: &Launch) -> std::result::Result<Client, ClusterError> {
    let ms = launch.timeout.clamp(POLL_INTERVAL, REQUEST_TIMEOUT_MAX).as_millis() as u64;
    Client::new(&[address], ClusterOptions { deadline_ms: ms, try_ms: ms, ..ClusterOptions::default() })
}

/// Adds PD to the node's known peers. Only a new node contacts PD; a member uses the address just to find
/// moved nodes.
fn contact_pd(launch: &mut Launch, address: &str) -> std::result::Result<(), ClusterError> {
    if !launch.is_new {
        launch.options.join.push(address.to_owned());
        return Ok(());
    }

    let client = client(address, launch)?;
    let end = Instant::now() + PD_TIMEOUT;
    let status = loop {
        match client.wait(client.cluster().status(address)) {
            Ok(status) => break status,
            Err(error) if Instant::now() >= end => return Err(error),
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    };

    let pd = StoreInfo { address: address.to_owned(), ..status.store.unwrap_or_default() };
    if pd.id == launch.options.id {
        return Err(ClusterError::Invalid(format!("PD also has node id {}", pd.id)));
    }

    if launch.seeds.is_empty() && status.cluster != 0 {
        launch.options.join.push(pd.address.clone());
    }
    launch.options.others.retain(|other| other.id != pd.id);
    launch.options.others.push(pd);
    Ok(())
}

/// Copies the error that ends a node to its log file, because nobody may be reading standard error.
fn logged(result: Result<()>, args: &NodeArgs) -> Result<()> {
    if let (Err(failure), Some(_)) = (&result, &args.log_file) {
        tracing::error!("{failure}");
    }
    result
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn serve_node(
        &mut self,
        dir: Option<&Path>,
        pd: Option<&str>,
        args: &ServeArgs,
    ) -> Result<()> {
        let (id, last_address) = launch::identity(dir, args)?;
        let log_file = args.node.log_file.as_deref();
        let logging = args.node.service.start_log_of_node(id, args.raft.raft_debug_log, log_file);
        logging.map_err(|failure| self.file_flags.locate(failure))?;

        let launch = Launch::of_store(id, last_address, dir, pd, args);
        let served = launch.and_then(|launch| self.run_node(launch, &args.node, &args.gateway));
        logged(served.map_err(|failure| self.file_flags.locate(failure)), &args.node)
    }

    pub(crate) fn serve_pd(&mut self, cli: &Cli, args: &PdArgs) -> Result<()> {
        args.node.service.start_log_of_node(args.store_id, false, args.node.log_file.as_deref())?;
        let launch = Launch::of_pd(cli, args);
        logged(
            launch.and_then(|launch| self.run_node(launch, &args.node, &GatewayArgs::default())),
            &args.node,
        )
    }

    fn run_node(&mut self, mut launch: Launch, args: &NodeArgs, redis: &GatewayArgs) -> Result<()> {
        let dir = launch.options.database.work_dir.clone();
        launch.options = NodeOptions {
            address: args.advertise.clone().unwrap_or(launch.options.address),
            database: Options { work_dir: dir.clone(), ..self.config.clone().unwrap_or_default() },
            insecure: args.insecure,
            tokens: args.access.tokens(),
            require_client_cert: args.access.require_client_cert,
            snapshot_rate: args.snapshot_rate,
            max_clients: args.max_clients,
            client_bytes: args.client_bytes,
            trust_disks: args.trust_disks,
            join: split_list(&args.join.join(",")),
            zone: args.zone.clone(),
            history: args.history,
            reserve_bytes: args.reserve_bytes,
            level: args.level,
            ..launch.options
        };
        let options = &mut launch.options;
        advertise::complete(options)?;
        if !args.insecure {
            install_secret(secret::of_node(&dir))?;
        }
        let settings = self.settings_with_gateway(redis)?;
        let plan = Plan::new(options, settings, redis.redis_tls, Budget::new(args.budget.memory))?;

        for pd in split_list(launch.pd.as_deref().unwrap_or_default()) {
            let next = "start nokv pd first, or check --pd-addr";
            contact_pd(&mut launch, &pd).map_err(|error| Failure::new(error.to_string(), pd, next))?;
        }

        let mut signals = crate::process::signals::catch()?;
        let page = page::listener(&args.service)?;
        let input = if args.end_with_stdin { end_of_input() } else { Arc::default() };
        let mut must_stop = || signals.pending().next().is_some() || input.load(Ordering::Acquire);
        let threads = &mut launch.options.threads;
        threads.network_threads = args.network_threads.unwrap_or(threads.network_threads);
        threads.raft_workers = args.raft_workers.unwrap_or(threads.raft_workers);

        refuse_other_contents(&dir)?;
        let started = plan.start(&launch.options, args.end_with_stdin, &mut must_stop);
        let Some(mut running) = started.map_err(|error| node_failure(&dir, &error))? else { return Ok(()) };

        let node = &running.node;
        let id = node.id();
        let at = node.address();
        let others = &launch.options.others;
        crate::process::log::set_node(id);
        // Record the address in the lock file, so that commands that find the directory locked can suggest
        // `--pd-addr`.
        crate::store::db::announce(&dir.to_string_lossy(), &format!("nokv://{at}"));
        let own = StoreInfo { id, address: at.to_string(), ..StoreInfo::default() };
        let progress = Arc::<page::Progress>::default();
        let page = page.map(|listener| page::serve_node(listener, node, progress.clone())).transpose()?;
        if let Some(server) = &page {
            self.announce_metrics(server)?;
        }

        if at.ip().is_unspecified() && launch.options.address.is_empty() {
            self.note(&format!(
                "other machines cannot reach {at}: set this node's address with --advertise HOST:PORT"
            ))?;
        }

        let not_formed = |error: ClusterError| {
            Failure::new(
                error.to_string(),
                "bootstrapping the cluster",
                "check the addresses and regions of the topology",
            )
        };
        let mut bootstrapper = None;
        if launch.is_new && bootstrap::bootstrap_store(&launch.seeds) == Some(id) {
            let address =
                Some(&launch.options.address).filter(|at| !at.is_empty()).unwrap_or(&own.address).clone();
            let client = client(&address, &launch).map_err(not_formed)?;
            let stores = [StoreInfo { address, ..own }].into_iter().chain(others.clone());
            bootstrapper = Some(Bootstrapper::new(client, stores.collect(), launch.seeds, launch.leaders));
        }

        self.print(&(launch.banner)(at, id))?;
        self.print(running.gateway_banner().as_slice())?;
        self.out.flush().map_err(|error| Failure::output(&error))?;

        while !must_stop() && !running.node.has_ended() {
            crate::process::log::set_node(running.node.id());
            running.step();
            progress.update(&running.node, running.is_gateway_serving());
            bootstrapper.as_mut().map(Bootstrapper::step).transpose().map_err(not_formed)?;
            // Poll slowly: each wakeup costs CPU time on an otherwise idle node.
            std::thread::sleep(5 * POLL_INTERVAL);
        }
        running.stop().map_err(|error| node_failure(&dir, &error))
    }

    /// The settings of the files, with the flags of the gateway on top.
    #[cfg(feature = "redis")]
    fn settings_with_gateway(&mut self, args: &GatewayArgs) -> Result<Settings> {
        let password =
            args.redis_password_file.as_deref().map(nokv_server::settings::read_password).transpose()?;
        let sources = self.sources.get_or_insert_default();
        sources.add_address_flag("redis-addr", args.redis_addr.clone());
        sources.add_flag("--redis-password-file", "requirepass", password.map(Some), |config| {
            &mut config.password
        });
        Ok(resolve(sources)?)
    }

    #[cfg(not(feature = "redis"))]
    fn settings_with_gateway(&mut self, args: &GatewayArgs) -> Result<Settings> {
        if args.redis_addr.is_some() || args.redis_tls || args.redis_password_file.is_some() {
            let next = "build nokv with the feature redis";
            return Err(Failure::new("this build of nokv has no Redis gateway", "--redis-addr", next)
                .about_flag("redis-addr"));
        }
        Ok(resolve(self.sources.get_or_insert_default())?)
    }
}
