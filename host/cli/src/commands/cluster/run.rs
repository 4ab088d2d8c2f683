//! Dispatches commands that target a cluster, and runs a local cluster for `nokv cluster`.

use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_client::{Client, ClusterError, ClusterOptions};
use nokv_node::internal::{node_count, secret};
use nokv_node::local::{FILE, Local, read_nodes};
use nokv_proto::v1::StoreInfo;
use nokv_server::directory::contents;
use nokv_server::memory::Budget;

use super::client::store::Clusters;
use super::monitor::page;
use super::security::install_secret;
use super::{ClusterArgs, hints, takes_cluster};
use crate::args::{Cli, Command};
use crate::process::signals::{self, Signals};
use crate::session::Session;
use crate::store::db::{Files, locate, refuse_backup};
use crate::store::{Backend, Exit, Failure, Result};

/// How often a node checks for shutdown, and `nokv cluster` checks its child processes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long nodes may take to respond after starting. Replaying a large WAL can be slow.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command on the cluster at `addresses`.
pub(crate) fn run(
    addresses: &str,
    cli: &Cli,
    out: &mut dyn Write,
    err: &mut dyn Write,
    draw: bool,
) -> Result<()> {
    if matches!(cli.command, Command::Hot(_) | Command::Pins(_)) {
        let next = "pass a node's metrics address with --expvar instead";
        return Err(Failure::new("this command asks one process, not a cluster", "--cluster", next));
    }
    if !takes_cluster(&cli.command) {
        let next = hints::of(&cli.command).unwrap_or("pass a directory with --workdir instead");
        return Err(Failure::new("this command works on files, not on a cluster", "--cluster", next));
    }
    if cli.workdir.is_some() {
        let next = "use only one of them";
        return Err(Failure::new(
            "--workdir and --cluster name two different databases",
            "command line",
            next,
        ));
    }

    check_addresses(addresses)?;
    if let Command::Cluster(ClusterArgs { command: Some(command), .. }) = &cli.command {
        let mut session = Session::new(&Files, out, err, cli.json, draw);
        return session.operate(&split_list(addresses), command);
    }
    if let Command::Top(args) = &cli.command {
        return Session::new(&Files, out, err, cli.json, draw).top_of_cluster(&split_list(addresses), args);
    }

    let clusters = match &cli.command {
        #[cfg(feature = "redis")]
        Command::Redis(args) => Clusters::new(true).with_tries(args.max_retries()?),
        Command::Export(_) => {
            Clusters::new(false).at(cli.command.read_time()).purpose(nokv_proto::v1::Purpose::Export)
        }
        Command::Import(_) => Clusters::new(false).purpose(nokv_proto::v1::Purpose::Import),
        _ => Clusters::new(false).at(cli.command.read_time()),
    };

    let mut session = Session {
        #[cfg(feature = "redis")]
        is_gateway: true,
        ..Session::new(&clusters, out, err, cli.json, draw)
    };
    session.load_config(cli)?;
    session.run_in(Path::new(addresses), &cli.command)
}

/// Fails if no address has the form `HOST:PORT`, since no retry could succeed. One usable address is enough.
fn check_addresses(addresses: &str) -> Result<()> {
    let is_usable = |address: &str| match address.trim().rsplit_once(':') {
        Some((host, port)) => !host.contains('/') && port.parse::<u16>().is_ok(),
        None => false,
    };
    if addresses.split(',').any(is_usable) {
        return Ok(());
    }
    Err(Failure::new(
        "invalid address",
        format!("--cluster {addresses}"),
        "use HOST:PORT, such as 127.0.0.1:20160",
    ))
}

pub(super) fn split_list(addresses: &str) -> Vec<String> {
    addresses.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
}

/// Returns the node addresses of the local cluster in `dir`.
fn nodes_in(dir: &Path) -> Result<Vec<String>> {
    let nodes = read_nodes(dir).into_iter().filter_map(|node| node["addr"].as_str().map(str::to_owned));
    let nodes: Vec<String> = nodes.collect();
    if nodes.is_empty() {
        let next = "pass the address of a node with --cluster (--pd-addr) or in NOKV_CLUSTER, or the directory of nokv cluster with --workdir";
        return Err(Failure::new("no cluster specified", dir.display().to_string(), next));
    }
    Ok(nodes)
}

/// A new cluster inside a database or a backup would be empty, as if the data were lost. A cluster that is
/// already there may start.
fn refuse_other_data(dir: &Path) -> Result<()> {
    if dir.join("node-1").is_dir() {
        return Ok(());
    }
    refuse_backup(dir)?;
    if !contents(&locate(dir)).has_database_files() {
        return Ok(());
    }
    let next = "choose another directory; nokv cluster promote turns a database into a node, and nokv serve starts a node";
    Err(Failure::new("this directory holds a single database or node", dir.display().to_string(), next))
}

/// Waits until all nodes respond, and bootstraps a cluster if all of them are new. An existing cluster starts
/// even if a minority of its nodes exits.
fn form(client: &Client, local: &mut Local, signals: &mut Signals, location: &str) -> Result<()> {
    let stores: Vec<StoreInfo> = local
        .nodes()
        .map(|node| StoreInfo { id: node.id, address: node.addr.clone(), ..StoreInfo::default() })
        .collect();
    let refused =
        |error: ClusterError| Failure::new(error.to_string(), location, "see the logs of the nodes");

    let end = Instant::now() + START_TIMEOUT;
    let mut are_new = true;
    let mut silent = stores.clone();
    let mut events = Vec::new();

    while let Some(store) = silent.pop() {
        match client.wait(client.cluster().status(&store.address)) {
            Ok(status) => are_new &= status.empty,
            Err(error) if Instant::now() > end => return Err(refused(error)),
            Err(_) => {
                silent.insert(0, store);
                std::thread::sleep(Duration::from_millis(5));
            }
        }

        if signals.pending().next().is_some() {
            return Err(Failure::new("interrupted before the nodes answered", location, "")
                .with_exit(Exit::Interrupted));
        }

        events.extend(local.watch().map_err(|error| Failure::new(error.to_string(), location, ""))?);
        let all_others_answer = !silent.is_empty() && silent.len() <= local.ended();
        if local.ended() * 2 > stores.len() || all_others_answer && are_new {
            return Err(Failure::new(events.join("; "), location, "fix the cause, then start it again"));
        }
        if all_others_answer {
            break;
        }
    }

    events.iter().for_each(|line| tracing::warn!("{line}"));
    if are_new { client.wait(client.cluster().init(stores, Vec::new())).map_err(refused) } else { Ok(()) }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn cluster(&mut self, dir: &Path, args: &ClusterArgs) -> Result<()> {
        if let Some(super::subcommands::ClusterCommand::Data(command)) = &args.command
            && let Some(done) = self.on_files(dir, command)
        {
            return done;
        }
        let secret_file = dir.join(secret::FILE);
        install_secret(secret_file.clone())?;
        if let Some(command) = &args.command {
            return self.operate(&nodes_in(dir)?, command);
        }

        refuse_other_data(dir)?;
        args.service.start_log()?;
        let mut signals = signals::catch()?;
        let page = page::listener(&args.service)?;
        let location = || dir.display().to_string();
        let system = |error: std::io::Error| {
            let is_own = error.kind() == std::io::ErrorKind::InvalidInput;
            let next = if is_own { "" } else { "check that the directory is writable" };
            Failure::new(error.to_string(), location(), next)
        };

        let program = std::env::current_exe().map_err(system)?;
        let budgets = Budget::new(args.budget.memory).among(node_count(dir, args.nodes).map_err(system)?)?;
        #[cfg(feature = "redis")]
        let unstarted = {
            let password = args.redis_password_file.as_deref().map(nokv_server::settings::read_password);
            nokv_server::gateway::LocalGateway::bind(
                &args.redis_addr,
                password.transpose()?,
                dir,
                budgets.gateway,
            )?
        };
        #[cfg(not(feature = "redis"))]
        if args.redis_password_file.is_some() {
            let next = "build nokv with the feature redis";
            return Err(Failure::new(
                "this build of nokv has no Redis gateway",
                "--redis-password-file",
                next,
            ));
        }
        let configs: Vec<&Path> = self.config_paths.iter().map(AsRef::<Path>::as_ref).collect();
        let mut local = Local::start(dir, args.nodes, &program, &configs, page.is_some(), budgets.node)
            .map_err(system)?;
        let addresses: Vec<String> = local.nodes().map(|node| node.addr.clone()).collect();
        #[cfg(feature = "redis")]
        let (at, bound) = (unstarted.listener.address(), unstarted.server(addresses.clone())?);

        let client = Client::new(&addresses, ClusterOptions::default())
            .map_err(|error| Failure::new(error.to_string(), location(), ""))?;
        form(&client, &mut local, &mut signals, &location())?;

        let first = addresses.first().cloned().unwrap_or_default();
        let nodes = addresses.len();
        let mut text = format!("nokv cluster: {nodes} nodes in {}; Ctrl-C stops them\n", dir.display());
        #[cfg(feature = "redis")]
        {
            let (host, port) = at.rsplit_once(':').unwrap_or((&at, ""));
            let login = if args.redis_password_file.is_some() { " --askpass" } else { "" };
            text += &format!("  redis-cli -h {host} -p {port}{login} set hello world\n");
            local.set_redis(at.clone()).map_err(system)?;
        }
        // Scripts read the address from this line, so it keeps the flag's older name.
        let token = secret_file.is_file().then(|| format!(" --token-file {}", secret_file.display()));
        text += &format!("  nokv get --cluster {first}{} hello\n", token.unwrap_or_default());
        text += &format!("  {} lists all addresses\n", dir.join(FILE).display());

        #[cfg(feature = "redis")]
        let (gateway, rows) = nokv_redis_cluster::Gateway::on_wire(client.clone());
        #[cfg(feature = "redis")]
        let counters: page::Counters = {
            let gateway = gateway.clone();
            Box::new(move || gateway.metrics())
        };
        #[cfg(not(feature = "redis"))]
        let counters: page::Counters = Box::new(|| None);

        let shows_keys = self.config.as_ref().is_some_and(|options| options.hot_ring_enabled);
        let serve = |listener| page::serve_cluster(listener, dir, &addresses, counters, shows_keys);
        let page = page.map(serve).transpose()?;
        if let Some(server) = &page {
            text += &format!("  http://{} shows it in a browser\n", server.local_addr());
        }

        let written = self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush());
        written.map_err(|error| Failure::output(&error))?;

        let end = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let watcher = scope.spawn(|| watch(&mut local, &end));
            #[cfg(feature = "redis")]
            let served = signals::until_stop(&mut signals, |stopped| {
                bound.run_with(rows, Some(gateway.router()), stopped)
            });
            #[cfg(not(feature = "redis"))]
            signals.forever().next();

            drop(page);
            end.store(true, Ordering::Release);
            let watched = watcher.join();
            client.close();
            #[cfg(feature = "redis")]
            served.map_err(|error| Failure::new(error.to_string(), location(), "start it again"))?;
            watched.unwrap_or(Ok(())).map_err(system)
        })?;
        self.note(&format!("the cluster has stopped, and all its writes are on disk: {}", location()))
    }
}

/// Restarts crashed nodes until `end` is set, then stops all nodes.
fn watch(local: &mut Local, end: &AtomicBool) -> std::io::Result<()> {
    let mut result = Ok(());
    while !end.load(Ordering::Acquire) {
        match local.watch() {
            Ok(events) => {
                events.iter().for_each(|line| tracing::warn!("{line}"));
                result = Ok(());
            }
            // For example a full disk. The other nodes keep running.
            Err(error) => {
                tracing::error!(%error, "cannot restart a node");
                result = Err(error);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    local.stop();
    result
}
