//! The arguments of the commands of `nokv cluster` that copy data.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::top::interval;

/// Commands that copy data into a cluster, or out of it.
#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Back up a running cluster to a directory
    ///
    /// The backup equals a snapshot at one timestamp, and writes go on meanwhile. The first backup in a directory is full. Later
    /// ones store only what has changed.
    #[command(after_help = "\
Example:
  nokv cluster backup /backups/orders --pd-addr 10.0.0.1:20160")]
    Backup {
        /// The directory of this cluster's backups
        dir: String,
        /// Store everything, so that the backup needs no earlier one
        #[arg(long)]
        full: bool,
    },

    /// List the finished backups in a directory
    ///
    /// It needs no cluster.
    Backups {
        /// The directory of the backups
        dir: String,
        /// Also read and check all that a restore of the newest one needs
        #[arg(long)]
        verify: bool,
    },

    /// Restore a backup into a running cluster without data
    ///
    /// The cluster may have any number of nodes. If the command is interrupted, run it again.
    Restore {
        /// The directory of the backups
        dir: String,
        /// The backup, as `nokv cluster backups` lists it [default: the newest]
        #[arg(long, value_name = "N")]
        number: Option<u64>,
    },

    /// Print the committed changes of a key range, in commit order
    ///
    /// Each line starts with a position. Give the last one to --since to go on from there.
    #[command(after_help = "\
Example:
  nokv cluster changes --prefix user: --follow --json --pd-addr 10.0.0.1:20160")]
    Changes(ChangesArgs),

    /// Copy a cluster, a key range or a region into a new embedded database
    ///
    /// The copy equals a snapshot at one timestamp. Without a range it has all column families and all Redis data.
    Export {
        /// The directory of the new database; it must be missing or empty
        dir: PathBuf,
        /// Only the keys of this region
        #[arg(long, value_name = "N", conflicts_with = "RangeArgs")]
        region: Option<u64>,
        /// Which keys.
        #[command(flatten)]
        range: RangeArgs,
    },

    /// Turn the embedded database in --workdir into node 1 of a new cluster
    ///
    /// The database must be closed, and the disk needs room for a second copy. The old database is kept in the subdirectory
    /// nokv-embedded. If the command is interrupted, run it again.
    #[command(after_help = "\
Example:
  nokv cluster promote --workdir data
  nokv serve --workdir data --store-id 1 --addr 127.0.0.1:20161")]
    Promote,

    /// Turn the !redis:ttl! keys of NoKV 0.7's Redis gateway into expiry times
    ///
    /// Stop that gateway first. Each key gets the expiry in its TTL key, which is deleted; a key whose time has passed is deleted,
    /// too. If the command is interrupted, run it again.
    ConvertTtl,
}

/// `nokv cluster changes`.
#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// Start behind this position or timestamp [default: now]
    #[arg(long, value_name = "POSITION")]
    pub since: Option<String>,

    /// Keep printing new changes until Ctrl-C
    #[arg(long)]
    pub follow: bool,

    /// How often --follow looks for new changes
    #[arg(long, value_name = "TIME", default_value = "200ms", value_parser = interval)]
    pub interval: Duration,

    /// Which keys.
    #[command(flatten)]
    pub range: RangeArgs,
}

/// Keys of one column family.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// Only keys that start with this
    #[arg(long, value_name = "KEY")]
    pub prefix: Option<OsString>,

    /// Only keys from this one on
    #[arg(long, value_name = "KEY")]
    pub start: Option<OsString>,

    /// Only keys before this one
    #[arg(long, value_name = "KEY")]
    pub end: Option<OsString>,

    /// The column family of the keys; 0 has the plain keys
    #[arg(long, value_name = "N")]
    pub family: Option<u32>,

    /// Read escapes in the keys, as scan prints them: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}
