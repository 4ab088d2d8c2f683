//! Arguments of the `nokv cluster` subcommands that copy data.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::top::interval;

/// Subcommands that copy data into or out of a cluster.
#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Back up a running cluster to a directory
    ///
    /// The backup is a consistent snapshot at one timestamp and does not block writes. The first backup in a directory
    /// is full; later ones are incremental.
    #[command(after_help = "\
Example:
  nokv cluster backup /backups/orders --pd-addr 10.0.0.1:20160")]
    Backup {
        /// Backup directory of this cluster
        dir: String,
        /// Take a full backup instead of an incremental one
        #[arg(long)]
        full: bool,
    },

    /// List the completed backups in a directory
    ///
    /// Does not need a running cluster.
    Backups {
        /// Backup directory
        dir: String,
        /// Also verify every file needed to restore the newest backup
        #[arg(long)]
        verify: bool,
    },

    /// Restore a backup into an empty running cluster
    ///
    /// The cluster may have any number of nodes. If the command is interrupted, run it again.
    Restore {
        /// Backup directory
        dir: String,
        /// Backup number, as listed by `nokv cluster backups` [default: the newest]
        #[arg(long, value_name = "N")]
        number: Option<u64>,
    },

    /// Print the committed changes of a key range, in commit order
    ///
    /// Each line starts with a position. To resume the change feed, pass the last position to --since.
    #[command(after_help = "\
Example:
  nokv cluster changes --prefix user: --follow --json --pd-addr 10.0.0.1:20160")]
    Changes(ChangesArgs),

    /// Copy a cluster, a key range or a region into a new embedded database
    ///
    /// The copy is a consistent snapshot at one timestamp. Without a range, it includes all column families and all
    /// Redis data.
    Export {
        /// Directory of the new database; must be empty or not exist
        dir: PathBuf,
        /// Only the keys of the region with this id
        #[arg(long, value_name = "N", conflicts_with = "RangeArgs")]
        region: Option<u64>,
        /// The key range.
        #[command(flatten)]
        range: RangeArgs,
    },

    /// Convert the embedded database in --workdir into node 1 of a new cluster
    ///
    /// The database must be closed, and the disk needs free space for a second copy. The old database is kept in the
    /// subdirectory nokv-embedded. If the command is interrupted, run it again.
    #[command(after_help = "\
Example:
  nokv cluster promote --workdir data
  nokv serve --workdir data --store-id 1 --addr 127.0.0.1:20161")]
    Promote,

    /// Convert the !redis:ttl! keys of NoKV 0.7's Redis gateway into expiry times
    ///
    /// Stop the old gateway first. Each key gets the expiry time stored in its TTL key, and the TTL key is deleted.
    /// Keys that have already expired are deleted too. If the command is interrupted, run it again.
    ConvertTtl,
}

/// `nokv cluster changes`.
#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// Start after this position or timestamp [default: now]
    #[arg(long, value_name = "POSITION")]
    pub since: Option<String>,

    /// Keep printing new changes until Ctrl-C
    #[arg(long)]
    pub follow: bool,

    /// Polling interval of --follow
    #[arg(long, value_name = "TIME", default_value = "200ms", value_parser = interval)]
    pub interval: Duration,

    /// The key range.
    #[command(flatten)]
    pub range: RangeArgs,
}

/// A key range within one column family.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// Only keys with this prefix
    #[arg(long, value_name = "KEY")]
    pub prefix: Option<OsString>,

    /// Start key of the range (inclusive)
    #[arg(long, value_name = "KEY")]
    pub start: Option<OsString>,

    /// End key of the range (exclusive)
    #[arg(long, value_name = "KEY")]
    pub end: Option<OsString>,

    /// Column family id [default: 0, the default column family]
    #[arg(long, value_name = "N")]
    pub family: Option<u32>,

    /// Interpret escapes in the keys, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}
