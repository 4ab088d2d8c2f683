//! The arguments of `nokv cluster COMMAND`: what operators ask of a cluster that runs.
//!
//! Who may call it: the argument parser, in builds without the feature `cluster`, too.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::top::interval;

pub mod data;

/// `nokv cluster COMMAND`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show whether a running cluster is well, and what is wrong if it is not
    ///
    /// Like the other commands below `nokv cluster`, it asks the cluster at --pd-addr. Without that flag it asks the one that
    /// `nokv cluster` runs in the directory of --workdir. The exit code is 1 if something is wrong.
    #[command(after_help = "\
Examples:
  nokv cluster status --pd-addr 10.0.0.1:20160
  nokv cluster status --wait --timeout 5m")]
    Status(StatusArgs),

    /// List the stores of a running cluster with their replicas and sizes
    ///
    /// A store is a node with its directory. The list comes from the leader of the control region and may be some seconds old.
    Stores(DeadlineArgs),

    /// List the regions of a running cluster with their keys, leaders and stores
    ///
    /// Each region has the keys from START up to END, which belongs to the next one. Keys are escaped as `nokv scan` does it.
    /// STORES has the leader first.
    Regions(DeadlineArgs),

    /// Form a cluster from new nodes, once
    ///
    /// The cluster consists of the nodes at --pd-addr and of those that they name with --peer or --join of `nokv serve`. A
    /// majority of them must run; the others join when they start. Nodes that name each other form one cluster, however
    /// often and wherever the command runs: one run succeeds, and the others say that the cluster exists. `nokv cluster`
    /// without a command does this for its own nodes.
    #[command(after_help = "\
Example:
  nokv cluster init --pd-addr 10.0.0.1:20160,10.0.0.2:20160,10.0.0.3:20160")]
    Init(InitArgs),

    /// Split the region of a key: another region starts at the key then
    ///
    /// Large regions are split without this command.
    Split(SplitArgs),

    /// Merge a region into its left neighbour
    ///
    /// Small regions are merged without this command.
    Merge(MergeArgs),

    /// Move a replica of a region from one store to another
    ///
    /// The command ends when the new replica has all data and a vote, and the old one has left.
    Move(MoveArgs),

    /// Let another store lead a region
    ///
    /// The store must have a replica of the region. The cluster may move the lead again later, to balance the load.
    Lead(LeadArgs),

    /// Let a store give away all its replicas, before you stop it for good
    ///
    /// The others need room for them: each region needs as many other stores as it has replicas. `nokv cluster add` takes the
    /// store back.
    #[command(after_help = "\
Example:
  nokv cluster drain 2 --wait --timeout 30m")]
    Drain(LeaveArgs),

    /// Give up a store that is lost: its replicas are made again on others
    ///
    /// The cluster does this by itself when it has not heard of a store for a minute. Use `nokv cluster drain` for a store that
    /// still works. If no other store can take its replicas, regions go on with the next lower odd number of voters.
    Remove(LeaveArgs),

    /// Take back a store that was drained or removed
    ///
    /// New nodes need no such command: see `nokv serve --join`.
    Add(AddArgs),

    /// Backups, the change feed, export and promotion.
    #[command(flatten)]
    Data(data::DataCommand),
}

/// How long a command goes on.
#[derive(Debug, Clone, Copy, Args)]
pub struct DeadlineArgs {
    /// Give up after this time, such as 30s or 10m
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = interval)]
    pub timeout: Duration,
}

/// `nokv cluster status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until all is well
    #[arg(long)]
    pub wait: bool,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Replicas of each region: 1, 3 or 5 [default: 3; 5 with five nodes or more]
    ///
    /// A cluster with fewer nodes gets the missing replicas when more join. The number of voters is always odd: a second or
    /// fourth replica is a learner until another node joins.
    #[arg(long, value_name = "N", value_parser = replicas)]
    pub replicas: Option<u32>,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

fn replicas(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|count| [1, 3, 5].contains(count)).ok_or("take 1, 3 or 5")
}

/// `nokv cluster merge`.
#[derive(Debug, Args)]
pub struct MergeArgs {
    /// Number of the region that goes
    pub region: u64,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster split`.
#[derive(Debug, Args)]
pub struct SplitArgs {
    /// The first key of the new region
    pub key: OsString,

    /// Read escapes in KEY, as scan prints them: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Number of the region
    pub region: u64,

    /// Number of the store that loses its replica
    pub from: u64,

    /// Number of the store that gets one
    pub to: u64,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster lead`.
#[derive(Debug, Args)]
pub struct LeadArgs {
    /// Number of the region
    pub region: u64,

    /// Number of the store that is to lead it
    pub store: u64,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster drain` and `nokv cluster remove`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Number of the store
    pub store: u64,

    /// Wait until no region has a replica there, and show the progress
    #[arg(long)]
    pub wait: bool,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Number of the store
    pub store: u64,

    /// How long it goes on.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}
