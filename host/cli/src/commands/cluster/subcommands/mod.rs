//! Arguments of the `nokv cluster` subcommands that administer a running cluster.
//!
//! Also compiled without the feature `cluster`, because the argument parser needs them.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::commands::monitor::top::interval;

pub mod data;

/// `nokv cluster COMMAND`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the health of a running cluster and list its problems
    ///
    /// Like the other subcommands, queries the cluster at --cluster or, without that flag, the local cluster
    /// that `nokv cluster` runs in --workdir. Asks every node, and says how many more nodes may fail and
    /// which may be stopped now. The exit code is 1 if the cluster is degraded, and 2 if the control region
    /// has no leader.
    ///
    /// A node is down if it does not answer within two seconds. A voter has caught up if, within about a
    /// second, it applies all that its leader had committed. Sizes lack up to one memtable of recent writes.
    ///
    /// The keys of --json are stable: well (overall health), troubles, warnings, notes, wrong_clocks,
    /// available (every key can be written), tolerated_failures, stores, regions, replicas (the target),
    /// voters (the minimum over all regions), bytes, free_bytes_min, and the lists of node ids may_stop (any
    /// one of them), down, behind, sick and no_data.
    #[command(after_help = "\
Examples:
  nokv cluster status --cluster 10.0.0.1:20160
  nokv cluster status --wait --timeout 5m")]
    Status(StatusArgs),

    /// List the nodes of a running cluster with their replica counts and sizes
    ///
    /// STORE is the node id. Every node is asked, so the list also works without a majority.
    ///
    /// The keys of --json are stable: id, address, zone, state, up, why_down, stopping, may_stop, replicas,
    /// leads, behind (replicas), lag (log entries), commands_per_second, bytes, silent_ms, free_bytes, sick
    /// (the degraded state, or null), no_data, and recent (window_ms, latency, events).
    Stores(DeadlineArgs),

    /// List the regions of a running cluster with their key ranges, leaders and nodes
    ///
    /// A region covers the keys from START (inclusive) to END (exclusive). Keys are escaped as in
    /// `nokv scan`. STORES lists the leader first. CMD/S is the region's load, and LAG the log entries that
    /// its slowest replica lacks.
    ///
    /// The keys of --json are stable: id, start, end (null for the last region), bytes, leader (null if there
    /// is none), commands_per_second, lag, and the lists of node ids stores, down, behind and, if there are
    /// any, learners. Boundaries start with "family N: " in other column families, and with "redis: " in the
    /// Redis server's own tables.
    Regions(DeadlineArgs),

    /// Bootstrap a cluster from new nodes
    ///
    /// The cluster consists of the nodes at --cluster and the nodes that those name in `nokv serve --peer` or
    /// --join. A majority must be running; the others join when they start. Running the command repeatedly or
    /// concurrently is safe: nodes that name each other form exactly one cluster, one run succeeds, and the
    /// others report that the cluster exists. A local cluster started by `nokv cluster` is bootstrapped
    /// automatically.
    #[command(after_help = "\
Example:
  nokv cluster init --cluster 10.0.0.1:20160,10.0.0.2:20160,10.0.0.3:20160")]
    Init(InitArgs),

    /// Create a certificate authority and TLS certificates for nodes and clients
    ///
    /// Writes ca.pem, node.pem and client.pem to DIR, each with its private key in a .key file. The node
    /// certificate works on every node of a cluster, and for a Redis server on one of the HOSTs. Does not
    /// need a running cluster.
    ///
    /// Without tokens, client.pem administers the cluster. An application gets its certificate from --app,
    /// which uses a second CA, redis-ca.pem: name that in the Redis setting tls-ca-cert-file.
    ///
    /// Running the command again is safe. It never replaces the certificate authority (CA) or a key. It
    /// reissues a certificate only if that has expired, lacks a HOST or has lost its key, or with --renew.
    ///
    /// Files from other tools may hold P-256, P-384, Ed25519 or RSA keys of 2048 to 4096 bits (a peer's or
    /// CA's up to 8192), as PKCS#8, PKCS#1 or SEC1, in PEM or DER. Signatures may use SHA-256 or SHA-384, and
    /// with RSA also SHA-512 and PSS. A chain may be in any order, and one self-signed certificate may be CA,
    /// server and client at once. A certificate with CA:TRUE or of X.509 version 1 (not for a node) must be
    /// signed directly by a trusted CA without name constraints. Refused are P-521, Ed448, keys restricted to
    /// RSA-PSS, SHA-1, MD5, passphrases, PKCS#7, PKCS#12, and a key usage without digitalSignature.
    ///
    /// --revoke NAME includes the certificates that renewals replaced, which the directory keeps in NAME.old.
    /// --revoke FILE takes those in a file, and all known ones with the same key. A revoked key gets no new
    /// certificate. Delete the .key file to reuse the name.
    ///
    /// A revocation list from another tool goes into the CA file, in PEM, and a CA in that file must have
    /// signed it. Put it first, so that a truncated copy trusts nobody:
    /// `cat list.crl ca.crt > new && mv new ca.pem`. A list stays in force after its next update is due.
    ///
    /// A node certificate from another tool needs the subject alternative name DNS:nokv-store and, if it has
    /// an extended key usage, both serverAuth and clientAuth.
    #[command(after_help = "\
Examples:
  nokv cluster certs certs db1.example.com 10.0.0.1 10.0.0.2 10.0.0.3
  nokv cluster certs certs --app shop --valid 90d
  nokv cluster certs certs --revoke shop
  nokv cluster certs certs --renew")]
    Certs(super::certs::CertsArgs),

    /// Split a region so that a new region starts at a key
    ///
    /// Large regions are also split automatically.
    Split(SplitArgs),

    /// Merge a region into its left neighbour
    ///
    /// Small regions are also merged automatically.
    Merge(MergeArgs),

    /// Move a replica of a region from one node to another
    ///
    /// Returns when the new replica has caught up and is a voter, and the old replica has been removed.
    Move(MoveArgs),

    /// Transfer the leadership of a region to another node
    ///
    /// The node must have a replica of the region. The scheduler may transfer leadership again later, to keep
    /// leaders together or to balance the load.
    Lead(LeadArgs),

    /// Move all replicas off a node before you decommission it
    ///
    /// Each region needs at least as many other nodes as it has replicas: to shrink a cluster below that,
    /// first lower the count with `nokv cluster set replicas`. `nokv cluster add` undoes the drain.
    #[command(after_help = "\
Example:
  nokv cluster drain 2 --wait --timeout 30m")]
    Drain(LeaveArgs),

    /// Declare a node permanently lost, and re-replicate its regions on other nodes
    ///
    /// The scheduler does this automatically once the node has been down for `replace-after`. For a node that
    /// still works, use `nokv cluster drain`. If no other node can take the replicas, five voters become
    /// three, and three become two, which must both run until you add a node.
    ///
    /// Refuses a node that answers, if no other node can take its replicas, or if one of its regions has
    /// another voter that is down. Refuses any node whose removal would leave a single voter. `nokv cluster
    /// add` undoes a removal.
    Remove(RemoveArgs),

    /// Return a drained or removed node to service
    ///
    /// New nodes do not need this command: see `nokv serve --join`.
    Add(AddArgs),

    /// Change a setting of a running cluster
    ///
    /// The value is stored in the cluster and overrides the flags of all nodes, including those that are down
    /// or join later. The value `default` removes it again.
    #[command(after_help = "\
Settings:
  replicas       Replicas per region: 1, 3 or 5
  gc-lifetime    How long old versions stay readable: 1s to 365d (--gc-lifetime)
  split-size     Split regions larger than this: at least 1MiB (--split-bytes)
  split-load     Split regions with more requests per second than this; 0 for never (--split-load)
  snapshot-rate  Snapshot traffic of each node per second: at least 1MiB (--snapshot-rate)
  replace-after  How long a node may be down before its replicas are rebuilt: 10s to 365d (default 5m)

Examples:
  nokv cluster set replicas 3
  nokv cluster set gc-lifetime 2h
  nokv cluster set snapshot-rate default")]
    Set(SetArgs),

    /// List the settings of a running cluster, and where each value comes from
    ///
    /// With --json, each entry has name, value (milliseconds for a time, bytes for a size), text and source
    /// (set, init, flag or default).
    Settings(DeadlineArgs),

    /// Remove deleted and overwritten data from the files of all nodes
    ///
    /// Covers all that was deleted before the command, also in logs. It drops old versions up to that moment,
    /// except for open snapshots, for which it waits. One node at a time then rewrites its files, and rests
    /// half of the time. The cluster keeps serving. Every node must be up. Backups are not changed. The
    /// command fails, and names it, if a node's directory has a dump, or a copy from a promotion or a repair.
    Erase(EraseArgs),

    /// Backups, the change feed, export and promotion.
    #[command(flatten)]
    Data(data::DataCommand),
}

/// The time limit of a command.
#[derive(Debug, Clone, Copy, Args)]
pub struct DeadlineArgs {
    /// Give up after this time, such as 30s or 10m
    ///
    /// A change that has timed out may still take effect.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = interval)]
    pub timeout: Duration,
}

/// `nokv cluster erase`.
#[derive(Debug, Args)]
pub struct EraseArgs {
    /// Give up after this time, such as 30m
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = interval)]
    pub timeout: Duration,
}

/// `nokv cluster status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until the cluster is healthy: every node answers, and every voter has caught up
    #[arg(long)]
    pub wait: bool,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Replicas per region: 1, 3 or 5 [default: 3; 5 with five or more nodes]
    ///
    /// A cluster with fewer nodes adds the missing replicas as nodes join. While it grows, a second or fourth
    /// replica stays a learner until another node joins. `nokv cluster set replicas` changes the count later.
    #[arg(long, value_name = "N", value_parser = replicas)]
    pub replicas: Option<u32>,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

fn replicas(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|count| [1, 3, 5].contains(count)).ok_or("it must be 1, 3 or 5")
}

/// `nokv cluster set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// replicas, gc-lifetime, split-size, split-load, snapshot-rate or replace-after
    pub name: String,

    /// The new value, such as 3, 2h or 512MiB, or `default`
    pub value: String,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster merge`.
#[derive(Debug, Args)]
pub struct MergeArgs {
    /// Id of the region to merge away
    pub region: u64,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster split`.
#[derive(Debug, Args)]
pub struct SplitArgs {
    /// Start key of the new region
    pub key: OsString,

    /// Interpret escapes in KEY, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Region id
    pub region: u64,

    /// Id of the source node
    pub from: u64,

    /// Id of the destination node
    pub to: u64,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster lead`.
#[derive(Debug, Args)]
pub struct LeadArgs {
    /// Region id
    pub region: u64,

    /// Id of the node that becomes the leader
    #[arg(value_name = "NODE")]
    pub store: u64,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster drain` and `nokv cluster remove`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Node id
    #[arg(value_name = "NODE")]
    pub store: u64,

    /// Wait until the node has no replicas, and show progress
    #[arg(long)]
    pub wait: bool,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}

/// `nokv cluster remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node, and how long to wait.
    #[command(flatten)]
    pub leave: LeaveArgs,

    /// Remove the node even if it still works, or a single voter is left
    #[arg(long)]
    pub force: bool,
}

/// `nokv cluster add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Node id
    #[arg(value_name = "NODE")]
    pub store: u64,

    /// The time limit.
    #[command(flatten)]
    pub deadline: DeadlineArgs,
}
