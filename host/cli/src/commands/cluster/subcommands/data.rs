//! Arguments of the `nokv cluster` subcommands that copy data.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::moment::{self, Moment};
use crate::commands::maintain::args::KeyArgs;
use crate::commands::monitor::top::interval;

/// Subcommands that copy data into or out of a cluster.
#[derive(Debug, Subcommand)]
pub enum DataCommand {
    /// Back up a running cluster to a directory or to S3
    ///
    /// The backup is a consistent snapshot at one timestamp and does not block writes. The first backup in a
    /// directory is full; later ones are incremental. If the command is interrupted, run it again: it keeps
    /// what it has stored.
    ///
    /// With tokens, a backup needs read for all keys, and a restore needs write. With --json, both print
    /// number, timestamp (a string), unix_ms, date, full, keys (stored rows), changes and bytes.
    ///
    /// S3 credentials come from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or from the
    /// role that EKS or ECS sets. The files in ~/.aws are not read, and the EC2 metadata service only with
    /// AWS_EC2_METADATA_DISABLED=false. AWS_REGION defaults to us-east-1. AWS_ENDPOINT_URL selects another
    /// server. AWS_CA_BUNDLE replaces the system's CA certificates; the server's own must not have CA:TRUE.
    /// AWS_CONDITIONAL_PUT=disabled suits a server that refuses conditional writes; never run two commands on
    /// one prefix then. Uploads carry Content-MD5, unless
    /// AWS_REQUEST_CHECKSUM_CALCULATION=when_required.
    /// Transient errors are retried for three minutes, up to AWS_MAX_ATTEMPTS (16) times.
    ///
    /// On S3, an incremental backup downloads the backups that it depends on, and a restore downloads
    /// everything twice. --follow writes one uncompressed file per --interval, and down to one a minute while
    /// nothing changes. During a storage outage it holds back garbage collection, and stopping it can take
    /// minutes; a second signal ends it at once.
    #[command(after_help = "\
Examples:
  nokv cluster backup /backups/orders --cluster 10.0.0.1:20160
  nokv cluster backup s3://bucket/orders --follow --cluster 10.0.0.1:20160")]
    Backup(BackupArgs),

    /// List the completed backups, and the periods that the stored changes cover
    ///
    /// Does not need a running cluster.
    ///
    /// With --json, prints backups, periods and verified. The exit code is 2 if a file is found to be missing
    /// or corrupt.
    Backups {
        /// Backup directory, or s3://BUCKET/PREFIX
        dir: String,
        /// Also read every backup and all stored changes
        #[arg(long)]
        verify: bool,
        /// Dry run: show what `backup --retention TIME` would remove
        #[arg(long, value_name = "TIME", value_parser = moment::period)]
        retention: Option<Duration>,
        /// The encryption key.
        #[command(flatten)]
        key: KeyArgs,
    },

    /// Restore a backup into an empty running cluster
    ///
    /// Restores all that is stored: the newest backup, and the changes that `backup --follow` stored after
    /// it. The cluster may have any number of nodes, and follows no master afterwards. If the command is
    /// interrupted, run it again.
    ///
    /// Until the restore completes, Redis clients get LOADING, /ready and `nokv cluster status` fail, and
    /// backups are refused. Afterwards, only nodes with a replica of the last region reject reads at earlier
    /// timestamps.
    Restore {
        /// Backup directory, or s3://BUCKET/PREFIX
        #[arg(required_unless_present = "abandon")]
        dir: Option<String>,
        /// End an unfinished restore, and serve the part of the data that it has written
        #[arg(long, conflicts_with_all = ["dir", "number", "at"])]
        abandon: bool,
        /// Backup number, as listed by `nokv cluster backups`; restores none of the later changes
        #[arg(long, value_name = "N")]
        number: Option<u64>,
        /// Restore the state at this time, from the changes that `backup --follow` stored [default: latest]
        ///
        /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), a relative time such as "5m
        /// ago", a timestamp that nokv printed, or "latest" for everything that is stored.
        #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
        #[arg(conflicts_with = "number")]
        at: Option<Moment>,
        /// Restore a state that is known to lack data; otherwise that changes nothing and exits with 1
        #[arg(long)]
        accept_loss: bool,
        /// The encryption key.
        #[command(flatten)]
        key: KeyArgs,
    },

    /// Turn the stopped nodes that survived a lost majority into a backup
    ///
    /// Use it when a majority of a region's disks is gone for good. Stop all remaining nodes and pass all
    /// their directories, which stay unchanged. The report lists what the backup is known to lack. Then
    /// restore the backup into a new cluster.
    ///
    /// After a known loss, the backup is written, the exit code is 1, and the restore needs --accept-loss.
    ///
    /// With --json, the lists are missing_ranges, outdated_ranges, repaired_ranges, locks, partial, unchecked_ranges and
    /// unchecked_transactions. Each is cut at 32 MiB; locks_omitted and partial_omitted count the rest. In
    /// locks, value is null for a delete, and committed says that another key shows a commit. was_restoring
    /// is true if a restore into the lost cluster was unfinished.
    ///
    /// A range is unchecked if its copy is older than the GC lifetime or a split, or if the cluster version
    /// is below 5. A transaction is unchecked if one key of each of its regions exceeds 96 KiB in all. Redis
    /// data is named by its key, with the database number before any SWAPDB; elements of a renamed collection
    /// may have its former name. Without a replica of the control region, expiry times are not corrected for
    /// past steps of the wall clocks.
    ///
    /// The command needs scratch space in TMPDIR, about the size of the directories' wal and snapshots
    /// folders.
    #[command(after_help = "\
Example:
  nokv cluster recover /var/lib/nokv --backup /backups/recovered")]
    Recover {
        /// Directories of the stopped nodes, or copies of them
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// Directory or s3://BUCKET/PREFIX for the backup; it must not hold another one
        #[arg(long, value_name = "OUT")]
        backup: String,
        /// Exit with 0 even after a known loss, and let the restore take the backup
        #[arg(long)]
        accept_loss: bool,
        /// The encryption key.
        #[command(flatten)]
        key: KeyArgs,
    },

    /// Print the committed changes of a key range, in commit order
    ///
    /// Each line starts with a position. To resume the change feed, pass the last position to --since.
    ///
    /// With --json, each object has position and op. Changes add commit and key, and puts add value, meta and
    /// expires_at. Binary data appears as key_hex or value_hex. A bare timestamp does not identify its
    /// cluster, so it is rejected only if it is too old or predates a restore.
    #[command(after_help = "\
Example:
  nokv cluster changes --prefix user: --follow --json --cluster 10.0.0.1:20160")]
    Changes(ChangesArgs),

    /// Copy a cluster, a key range or a region into a new embedded database
    ///
    /// The copy is a consistent snapshot at one timestamp. Without a range, it includes all column families
    /// and all Redis data.
    ///
    /// A Redis collection is included whole if its key is in the range. With tokens, even a partial export
    /// needs read for all keys. A column family without a name becomes family-N. The directory is created by a
    /// rename, so it cannot be a mount point.
    Export {
        /// Directory of the new database; must be empty or not exist
        dir: PathBuf,
        /// Only the keys of the region with this id
        #[arg(long, value_name = "N", conflicts_with = "RangeArgs")]
        region: Option<u64>,
        /// Export the state at this time, within the GC lifetime
        ///
        /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), a relative time such as "5m
        /// ago", or a timestamp that nokv printed.
        #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
        at: Option<Moment>,
        /// The key range.
        #[command(flatten)]
        range: RangeArgs,
    },

    /// Convert the embedded database in --workdir into node 1 of a new cluster
    ///
    /// The database must be closed, and the disk needs free space for a second copy. The old database is kept
    /// in the subdirectory nokv-embedded. If the command is interrupted, run it again.
    #[command(after_help = "\
Example:
  nokv cluster promote --workdir data
  nokv serve --workdir data --store-id 1 --addr 127.0.0.1:20161")]
    Promote,

    /// Convert the !redis:ttl! keys of the Go original's Redis gateway into expiry times
    ///
    /// Stop the old gateway first. Each key gets the expiry time stored in its TTL key, and the TTL key is
    /// deleted. Keys that have already expired are deleted too. If the command is interrupted, run it again.
    ///
    /// TTL keys are counted as converted, expired (both keys are deleted), unused (deleted without effect) or
    /// malformed (kept).
    ConvertTtl,
}

/// `nokv cluster backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Backup directory of this cluster, or s3://BUCKET/PREFIX
    pub dir: String,

    /// Take a full backup instead of an incremental one
    #[arg(long)]
    pub full: bool,

    /// Back up the state at this time, within the GC lifetime
    ///
    /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), a relative time such as "5m ago",
    /// or a timestamp that nokv printed.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    pub at: Option<Moment>,

    /// Keep storing all changes until Ctrl-C or SIGTERM, for `restore --at`
    ///
    /// The first run begins with a backup. A restart within the GC lifetime leaves no gap, and takes a backup
    /// only with --full. Other backups can be taken into the directory meanwhile.
    #[arg(long, conflicts_with = "at")]
    pub follow: bool,

    /// How often --follow stores the new changes
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval, requires = "follow")]
    pub interval: Duration,

    /// How often --follow takes a backup, which shortens restores [default: 1d with --retention, else never]
    #[arg(long, value_name = "TIME", value_parser = moment::period, requires = "follow")]
    pub base_interval: Option<Duration>,

    /// After each backup, remove the files that no moment of this period needs, such as 7d
    ///
    /// One backup in each such period is full, so the files reach back up to twice as far.
    #[arg(long, value_name = "TIME", value_parser = moment::period)]
    pub retention: Option<Duration>,

    /// The encryption key.
    #[command(flatten)]
    pub key: KeyArgs,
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

    /// How often --follow reads while no node reports a change
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval)]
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
