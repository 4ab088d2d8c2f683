//! The arguments that users of NoKV 0.7 type: those of `nokv pd`, and a part of those of `nokv serve`.
//!
//! Who may call it: the argument parser, in builds without the feature `cluster`, too.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use super::NodeArgs;
use crate::cli::topology::Scope;

const TOPOLOGY: &str = "Topology of NoKV 0.7";
const RAFT: &str = "Raft";

/// Where a node finds its cluster, beside `--pd-addr`.
#[derive(Debug, Args)]
pub struct TopologyArgs {
    /// Take directory, addresses and first regions from this topology file
    ///
    /// Flags override it. The nodes form their cluster as soon as all of them run.
    #[arg(long, value_name = "FILE", help_heading = TOPOLOGY)]
    pub raft_config: Option<PathBuf>,

    /// Which addresses and directories of the file count
    #[arg(long, value_enum, default_value = "host", help_heading = TOPOLOGY)]
    pub scope: Scope,

    /// How long PD or another node may take for one answer at the start
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = humantime::parse_duration, help_heading = TOPOLOGY)]
    pub pd_timeout: Duration,
}

/// How the Raft groups of a node behave.
#[derive(Debug, Default, Args)]
pub struct RaftArgs {
    /// Ticks without a leader before an election [default: 8; with PD or a topology file 10]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = RAFT)]
    pub election_tick: Option<u32>,

    /// Ticks between two heartbeats [default: 2]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = RAFT)]
    pub heartbeat_tick: Option<u32>,

    /// Length of a tick [default: 50ms; with PD or a topology file 100ms]
    ///
    /// The times of elections and heartbeats are rounded up to 50 ms.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, help_heading = RAFT)]
    pub raft_tick_interval: Option<Duration>,

    /// Bytes of entries in one message [default: 1048576]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=16 << 20), help_heading = RAFT)]
    pub raft_max_msg_bytes: Option<u64>,

    /// Messages on their way to one follower [default: 64; with PD or a topology file 256]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..), help_heading = RAFT)]
    pub raft_max_inflight: Option<u16>,

    /// Log what the replicas do, on top of --log
    #[arg(long, help_heading = RAFT)]
    pub raft_debug_log: bool,
}

/// `nokv pd`.
#[derive(Debug, Args)]
pub struct PdArgs {
    /// Address where clients and the other nodes reach this node [default: 127.0.0.1:2379]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Number of this node in its cluster
    #[arg(long, value_name = "N", default_value_t = 2379, value_parser = value_parser!(u64).range(1..))]
    pub store_id: u64,

    /// Hand out no id below this one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u64).range(..=10_000_000))]
    pub id_start: u64,

    /// Hand out no timestamp below this one
    ///
    /// Timestamps are Unix milliseconds times 2^18, far above the counters of NoKV 0.7. One of the future is refused.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub ts_start: u64,

    /// Which address and directory of the topology file count
    #[arg(long, value_enum, default_value = "host")]
    pub scope: Scope,

    /// What every node takes.
    #[command(flatten)]
    pub node: NodeArgs,
}
