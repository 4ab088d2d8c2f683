//! The distributed database on the command line: `nokv cluster`, `nokv serve`, and `--pd-addr` of other commands.
//!
//! All of it needs the feature `cluster`. Without it the same flags are there, and say so.

use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;

use super::args::{Cli, Command};
use super::service::ServiceArgs;
use super::store::Result;

#[cfg(feature = "cluster")]
mod bootstrap;
mod commands;
#[cfg(feature = "cluster")]
mod launch;
mod legacy_args;
#[cfg(feature = "cluster")]
mod metrics;
#[cfg(feature = "cluster")]
mod operate;
#[cfg(feature = "cluster")]
mod overview;
#[cfg(feature = "cluster")]
mod page;
#[cfg(feature = "cluster")]
mod run;
#[cfg(not(feature = "cluster"))]
#[path = "cluster/unsupported.rs"]
mod run;
mod security;
#[cfg(feature = "cluster")]
mod serve;
#[cfg(feature = "cluster")]
mod store;
#[cfg(feature = "cluster")]
mod timing;
#[cfg(feature = "cluster")]
mod top;
#[cfg(feature = "cluster")]
mod view;
#[cfg(feature = "cluster")]
mod waiting;

pub use commands::ClusterCommand;
pub use legacy_args::PdArgs;
pub(super) use run::run;
pub use security::{AccessArgs, CredentialArgs, TokenArgs};

/// The directory of a cluster, if none is named.
pub(super) const DIR: &str = "nokv-cluster";

/// Smaller regions would cost more than they are worth.
const SPLIT_BYTES_MIN: u64 = 1 << 20;

/// `nokv cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// What to ask of a cluster that runs; nothing: run one.
    #[command(subcommand)]
    pub command: Option<ClusterCommand>,

    /// Number of nodes, which must be odd [default: 3, or as many as the directory has]
    ///
    /// Three nodes survive the failure of one, five that of two.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: Option<u64>,

    /// Address of the Redis server
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:6380")]
    pub redis_addr: String,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// `nokv serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Number of this node in its cluster [default: that of the directory]
    ///
    /// A new directory needs one, and keeps it for good. Without this flag and --addr, the node also takes its last address.
    #[arg(long, value_name = "N", default_value = "", hide_default_value = true, value_parser = store_id)]
    pub store_id: u64,

    /// Address where clients and the other nodes reach this node [default: 127.0.0.1:20160]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Number and address of another node; can be repeated
    ///
    /// A member uses it only to find a node that has moved. With --pd-addr, N may be the number of a replica on that node.
    #[arg(long, value_name = "N=HOST:PORT")]
    pub peer: Vec<String>,

    /// Split regions that take more bytes than this [default: 256 MiB]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(SPLIT_BYTES_MIN..))]
    pub split_bytes: Option<u64>,

    /// Split regions that get more commands in a second than this; 0: never [default: 3000]
    #[arg(long, value_name = "N")]
    pub split_load: Option<u64>,

    /// What every node takes.
    #[command(flatten)]
    pub node: NodeArgs,

    /// The topology of NoKV 0.7.
    #[command(flatten)]
    pub topology: legacy_args::TopologyArgs,

    /// Raft.
    #[command(flatten)]
    pub raft: legacy_args::RaftArgs,
}

/// What `nokv serve` and `nokv pd` have in common.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Address that the others should use, if it differs from --addr
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,

    /// Join the running cluster that has a node at this address
    ///
    /// Separate several addresses with commas: one that answers is enough. The node learns all others from it, so --peer is
    /// not needed. A member starts without the flag, and uses it only to find nodes that have moved.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,

    /// Where the node stands, such as a rack or a data centre
    ///
    /// The replicas of a region are spread over zones. Nodes without a zone count as one place each.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub zone: String,

    /// Keep old versions for this time, such as 90s or 2h [default: 15m]
    ///
    /// Open snapshots keep theirs for longer. Give all nodes the same time: that of the control region's leader counts.
    #[arg(long, value_name = "TIME", value_parser = history)]
    pub history: Option<Duration>,

    /// Count the disk as full when fewer bytes are free [default: 512 MiB]
    #[arg(long, value_name = "N")]
    pub reserve_bytes: Option<u64>,

    /// Keep the cluster at this level of features, so that an upgrade can be undone [default: the highest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub level: Option<u32>,

    /// Accept other machines, without encryption or password
    #[arg(long)]
    pub insecure: bool,

    /// Bytes of snapshots that the node sends and receives in a second, all together [default: 100 MiB]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1 << 20..))]
    pub snapshot_rate: Option<u64>,

    /// Connections of clients; one more closes the one that was quiet for longest [default: 4096]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(16..))]
    pub max_clients: Option<usize>,

    /// Bytes of memory for the requests and answers of all clients [default: 1 GiB]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(128 << 20..))]
    pub client_bytes: Option<usize>,

    /// Accept older copies of directories, and the loss of what they lack. Give it to all nodes, for one start
    #[arg(long)]
    pub trust_disks: bool,

    /// Which clients it lets in.
    #[command(flatten)]
    pub access: AccessArgs,

    /// Stop when standard input ends
    ///
    /// For programs that start nodes: no node outlives them.
    #[arg(long)]
    pub end_with_stdin: bool,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// 0 stands for a flag that was not given.
fn store_id(text: &str) -> std::result::Result<u64, &'static str> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse().ok().filter(|id| *id != 0).ok_or("it must be a number from 1 on")
}

fn history(text: &str) -> std::result::Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_sound = (1..=365 * 86_400).contains(&time.as_secs());
    is_sound.then_some(time).ok_or_else(|| "it must be between 1s and 365d".to_owned())
}

/// The cluster that a command is to work on, if it is one.
pub(super) fn addresses(cli: &Cli) -> Result<Option<String>> {
    match &cli.command {
        #[cfg(feature = "redis")]
        Command::Redis(args) => args.cluster(cli.pd_addr.as_ref()),
        // A node is no client: this is its PD.
        Command::Serve(_) => Ok(None),
        _ => Ok(cli.pd_addr.clone()),
    }
}

/// Can this command work on a cluster?
#[cfg(feature = "cluster")]
fn takes_cluster(command: &Command) -> bool {
    #[cfg(feature = "redis")]
    if matches!(command, Command::Redis(_)) {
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
