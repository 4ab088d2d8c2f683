//! Cluster support in the command line: `nokv cluster`, `nokv serve`, and the `--cluster` flag of other
//! commands.
//!
//! Needs the Cargo feature `cluster`. Without the feature the arguments still parse, and the commands fail
//! with an error.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueHint};

use crate::args::quantity::size;
use crate::args::{Cli, Command};
use crate::process::service::ServiceArgs;
use crate::store::Result;

pub(crate) mod certs;
#[cfg(feature = "cluster")]
mod client;
pub(crate) mod hints;
mod legacy_args;
#[cfg(feature = "cluster")]
mod monitor;
#[cfg(feature = "cluster")]
mod node;
#[cfg(feature = "cluster")]
mod operate;
#[cfg(feature = "cluster")]
mod run;
#[cfg(not(feature = "cluster"))]
#[path = "unsupported.rs"]
mod run;
mod security;
pub(crate) mod subcommands;
pub(crate) mod topology;

pub use legacy_args::PdArgs;
pub(crate) use run::run;
pub use security::{AccessArgs, CredentialArgs, TokenArgs};
pub use subcommands::ClusterCommand;

/// The default directory of `nokv cluster`.
pub(crate) const DIR: &str = "nokv-cluster";

const GATEWAY: &str = "Redis gateway";

/// The environment variable with the default of `--cluster`.
const VARIABLE: &str = "NOKV_CLUSTER";

/// Lower bound of `--split-bytes`: the per-region overhead would dominate in smaller regions.
const SPLIT_BYTES_MIN: u64 = 1 << 20;

/// `nokv cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The subcommand for a running cluster. Without one, `nokv cluster` runs a local cluster.
    #[command(subcommand)]
    pub command: Option<ClusterCommand>,

    /// Number of nodes: odd, at most 9 [default: 3, or the size of the existing cluster]
    ///
    /// Three nodes tolerate one failure, five tolerate two.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: Option<u64>,

    /// Listen address of the Redis server
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6380")]
    pub redis_addr: String,

    /// Require the password in this file from Redis clients
    ///
    /// Once Redis clients need a password, other clients need the file SECRET of the cluster's directory as
    /// --token-file.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub redis_password_file: Option<PathBuf>,

    /// The memory budget.
    #[command(flatten)]
    pub budget: MemoryArgs,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
}

impl ClusterArgs {
    /// Returns whether the command is a local cluster or `backup --follow`, which run as services.
    pub(crate) const fn is_server(&self) -> bool {
        match &self.command {
            Some(ClusterCommand::Data(subcommands::data::DataCommand::Backup(args))) => args.follow,
            command => command.is_none(),
        }
    }
}

/// `nokv serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Id of this node, unique in its cluster [default: the id in the directory, or a newly assigned one]
    ///
    /// A directory keeps its id permanently. If both this flag and --addr are omitted, the node also reuses
    /// its last address.
    #[arg(long, value_name = "N", default_value = "", hide_default_value = true, value_parser = store_id)]
    pub store_id: u64,

    /// Listen address for clients and other nodes [default: 127.0.0.1:20160]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Address of another node, optionally with its node id; can be repeated
    ///
    /// Separate several nodes with commas. The list may include this node. Once this node is a member, it
    /// uses the flag only to find nodes whose address has changed. With --pd-addr, N may also be the peer id
    /// of a replica on that node.
    #[arg(long, value_name = "[N=]HOST:PORT", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// Split regions larger than this; at least 1MiB [default: 256MiB; up to 32GiB while every node holds
    /// every region]
    #[arg(long, visible_alias = "split-size", value_name = "SIZE", value_parser = size::<u64>(SPLIT_BYTES_MIN..))]
    pub split_bytes: Option<u64>,

    /// Split regions that receive more requests per second than this; 0 disables load-based splitting
    /// [default: 3000, and only on a saturated node]
    #[arg(long, value_name = "N")]
    pub split_load: Option<u64>,

    /// Flags shared with `nokv pd`.
    #[command(flatten)]
    pub node: NodeArgs,

    /// The Redis gateway.
    #[command(flatten)]
    pub gateway: GatewayArgs,

    /// The Go original's topology flags.
    #[command(flatten)]
    pub topology: legacy_args::TopologyArgs,

    /// Raft flags.
    #[command(flatten)]
    pub raft: legacy_args::RaftArgs,
}

/// Flags shared by `nokv serve` and `nokv pd`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Address that clients and other nodes use to reach this node [default: --addr]
    ///
    /// If --addr is for all interfaces, such as :20160, the default is the address in --join or --peer that
    /// belongs to this machine, or else the node's last address, or else the one from which it reaches those
    /// nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,

    /// Join the running cluster that has a node at this address
    ///
    /// Separate several addresses with commas; one reachable node is enough. The other members are discovered
    /// from it, so --peer is not needed. A member can restart without this flag, and uses it only to find
    /// nodes whose address has changed.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,

    /// Failure domain of this node, such as a rack or data centre
    ///
    /// The replicas of a region are spread across zones. Each node without a zone counts as a zone of its
    /// own.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub zone: String,

    /// GC lifetime: how long old MVCC versions are kept, such as 90s or 2h [default: 15m]
    ///
    /// An open snapshot holds back the GC safe point for longer. Use the same value on all nodes: the value
    /// on the control region's leader applies.
    #[arg(long = "gc-lifetime", visible_alias = "history", value_name = "TIME", value_parser = history)]
    pub history: Option<Duration>,

    /// Treat the disk as full when less than this is free [default: 512MiB]
    #[arg(long, value_name = "SIZE", value_parser = size::<u64>(..))]
    pub reserve_bytes: Option<u64>,

    /// Cap the cluster version, so that an upgrade can be rolled back [default: the newest supported]
    ///
    /// A new cluster version is enabled when all nodes support it, and cannot be lowered again. The lowest is 8.
    #[arg(long = "cluster-version", visible_alias = "level", value_name = "N", value_parser = clap::value_parser!(u32).range(8..))]
    pub level: Option<u32>,

    /// Allow a non-loopback address without TLS, and one port to be weaker than another
    #[arg(long)]
    pub insecure: bool,

    /// Limit for Raft snapshot traffic per second, sent plus received; at least 1MiB [default: 100MiB]
    #[arg(long, value_name = "SIZE", value_parser = size::<u64>(1 << 20..))]
    pub snapshot_rate: Option<u64>,

    /// Maximum number of client connections; at the limit, the longest-idle one is closed [default: by
    /// --memory, up to 4096]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(16..))]
    pub max_clients: Option<usize>,

    /// Memory limit for the requests and responses of all clients; at least 128MiB [default: by --memory, up
    /// to 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = size::<usize>(128 << 20..))]
    pub client_bytes: Option<usize>,

    /// Threads for sockets, TLS and point reads [default: 0 on up to 3 cores, else half of the cores]
    ///
    /// With 0, the node's Raft thread does this work, which is fastest on few cores.
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(0..=1024))]
    pub network_threads: Option<usize>,

    /// Threads that run the node's Raft groups [default: a quarter of the cores, at least 1]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=1024))]
    pub raft_workers: Option<usize>,

    /// The memory budget.
    #[command(flatten)]
    pub budget: MemoryArgs,

    /// Accept node directories restored from older copies; newer writes may be lost
    ///
    /// For disaster recovery only: stop all nodes, then start each of them once with this flag. Each copy
    /// then replaces its original, as after `nokv take-over`.
    #[arg(long)]
    pub trust_disks: bool,

    /// Client authentication.
    #[command(flatten)]
    pub access: AccessArgs,

    /// Exit when standard input is closed
    ///
    /// For programs that spawn nodes: the node does not outlive its parent.
    #[arg(long)]
    pub end_with_stdin: bool,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,

    /// Append the log to this file instead of standard error; it can be rotated at any time
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Metrics and log")]
    pub log_file: Option<PathBuf>,
}

/// `--memory`.
#[derive(Debug, Args)]
pub struct MemoryArgs {
    /// Memory budget for all caches and buffers, such as 4GiB [default: 3/4 of the cgroup's limit]
    ///
    /// Options that size one cache or buffer override the budget. Without a cgroup limit, each part has its
    /// default size, or less if they would exceed 3/4 of the machine's memory. `nokv cluster` divides the
    /// budget among its processes.
    #[arg(long, value_name = "SIZE", value_parser = size::<u64>(..))]
    pub memory: Option<u64>,
}

/// The flags of the Redis gateway inside `nokv serve`.
#[derive(Debug, Default, Args)]
pub struct GatewayArgs {
    /// Also serve the cluster to Redis clients at this address
    ///
    /// An address that other machines can reach needs --redis-tls, a password or --insecure. Further Redis
    /// settings go below a line [redis] in the file of --config.
    #[arg(long, value_name = "HOST:PORT", help_heading = GATEWAY)]
    pub redis_addr: Option<String>,

    /// Accept only TLS from Redis clients, with the certificate of the node
    ///
    /// Clients need a certificate, unless tls-auth-clients is set to no. It is from the CA of tls-ca-cert-file,
    /// or else from the cluster's, which is refused if Redis users restrict the clients.
    #[arg(long, help_heading = GATEWAY)]
    pub redis_tls: bool,

    /// Require the password in this file from Redis clients
    ///
    /// Without TLS, other clients then need the file SECRET of the node's directory as --token-file. Several
    /// nodes need the same --token-file themselves.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = GATEWAY)]
    pub redis_password_file: Option<PathBuf>,
}

/// Parses `--store-id`. The empty default value becomes 0, which means that the flag was omitted.
fn store_id(text: &str) -> std::result::Result<u64, &'static str> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse().ok().filter(|id| *id != 0).ok_or("it must be a positive integer")
}

fn history(text: &str) -> std::result::Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_sound = (1..=365 * 86_400).contains(&time.as_secs());
    is_sound.then_some(time).ok_or_else(|| "it must be between 1s and 365d".to_owned())
}

/// Returns the comma-separated addresses of the cluster that the command is a client of, or `None` for a
/// local command.
pub(crate) fn addresses(cli: &Cli) -> Result<Option<String>> {
    let given = match &cli.command {
        #[cfg(feature = "redis")]
        Command::Redis(args) => args.cluster(cli.pd_addr.as_ref())?,
        // For `serve`, `--pd-addr` names the node's PD; the node is not a client.
        Command::Serve(_) => None,
        // These commands refuse the flag with their own advice.
        Command::Restore(_) | Command::Flash(_) => None,
        _ => cli.pd_addr.clone(),
    };
    let variable = || std::env::var(VARIABLE).ok().filter(|addresses| !addresses.trim().is_empty());
    if given.is_none()
        && let Some(addresses) = variable()
        && takes_cluster(&cli.command)
        && !names_database(cli)
    {
        return Ok(Some(addresses));
    }
    Ok(given)
}

/// Returns whether the arguments, or their configuration file, name a directory or a process to work on.
fn names_database(cli: &Cli) -> bool {
    let is_process = matches!(&cli.command, Command::Top(args) if args.expvar.is_some());
    // The command reads the file again and reports its errors, which a pipe would not allow.
    let is_pipe = cli.config_files().iter().any(|path| !path.is_file());
    let mut out = std::io::sink();
    let mut err = std::io::sink();
    let mut session =
        crate::session::Session::new(&crate::store::db::Files, &mut out, &mut err, false, false);
    cli.workdir.is_some() || is_process || is_pipe || session.load_config(cli) != Ok(None)
}

/// Returns whether the command accepts `--cluster`.
fn takes_cluster(command: &Command) -> bool {
    #[cfg(feature = "redis")]
    if matches!(command, Command::Redis(_) | Command::Check) {
        return true;
    }
    matches!(command, Command::Cluster(args) if args.command.is_some())
        || matches!(
            command,
            Command::Import(_)
                | Command::Top(_)
                | Command::Export(_)
                | Command::Get(_)
                | Command::Set(_)
                | Command::Del(_)
                | Command::Scan(_)
                | Command::Workload(_)
        )
}
