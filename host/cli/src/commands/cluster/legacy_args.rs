//! Arguments kept for compatibility with the Go original: those of `nokv pd`, and the topology and Raft flags
//! of `nokv serve`.
//!
//! Also compiled without the feature `cluster`, because the argument parser needs them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use super::NodeArgs;
use super::topology::Scope;
use crate::args::quantity::size;

const TOPOLOGY: &str = "Topology of the Go original";
const RAFT: &str = "Raft";

/// Flags that locate the node's cluster, in addition to `--pd-addr`.
#[derive(Debug, Args)]
pub struct TopologyArgs {
    /// Read the directory, addresses and initial regions from this topology file
    ///
    /// Flags override the file. The cluster is bootstrapped as soon as all its nodes are running.
    #[arg(long, value_name = "FILE", help_heading = TOPOLOGY)]
    pub raft_config: Option<PathBuf>,

    /// Which addresses and directories of the topology file to use
    #[arg(long, value_enum, default_value = "host", help_heading = TOPOLOGY)]
    pub scope: Scope,

    /// Timeout for each request to PD or another node during startup
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = humantime::parse_duration, help_heading = TOPOLOGY)]
    pub pd_timeout: Duration,
}

/// Raft tuning flags.
#[derive(Debug, Default, Args)]
pub struct RaftArgs {
    /// Raft election timeout, in ticks [default: 8; with PD or a topology file 10]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = RAFT)]
    pub election_tick: Option<u32>,

    /// Raft heartbeat interval, in ticks [default: 2]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = RAFT)]
    pub heartbeat_tick: Option<u32>,

    /// Duration of a tick [default: 50ms; with PD or a topology file 100ms]
    ///
    /// The election timeout and the heartbeat interval are rounded up to multiples of 50 ms.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, help_heading = RAFT)]
    pub raft_tick_interval: Option<Duration>,

    /// Maximum size of the log entries in one Raft message [default: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = size::<u64>(1..=16 << 20), help_heading = RAFT)]
    pub raft_max_msg_bytes: Option<u64>,

    /// Maximum in-flight append messages per follower [default: 64; with PD or a topology file 256]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..), help_heading = RAFT)]
    pub raft_max_inflight: Option<u16>,

    /// Log Raft activity at debug level, in addition to --log
    #[arg(long, help_heading = RAFT)]
    pub raft_debug_log: bool,
}

/// `nokv pd`.
#[derive(Debug, Args)]
pub struct PdArgs {
    /// Listen address for clients and other nodes [default: 127.0.0.1:2379]
    #[arg(long, value_name = "HOST:PORT")]
    pub addr: Option<String>,

    /// Id of this node, unique in its cluster
    #[arg(long, value_name = "N", default_value_t = 2379, value_parser = value_parser!(u64).range(1..))]
    pub store_id: u64,

    /// Lowest id that the id allocator may return
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u64).range(..=10_000_000))]
    pub id_start: u64,

    /// Lowest timestamp that may be issued
    ///
    /// Timestamps are Unix milliseconds times 2^18, far above the counters of the Go original. A value in the
    /// future is rejected.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub ts_start: u64,

    /// Which address and directory of the topology file to use
    #[arg(long, value_enum, default_value = "host")]
    pub scope: Scope,

    /// Flags shared with `nokv serve`.
    #[command(flatten)]
    pub node: NodeArgs,
}
