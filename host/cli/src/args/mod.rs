//! Command-line arguments. Scripts rely on command names, flags and exit codes, so any change needs a
//! changelog entry.
//!
//! A flag is a field of its command's argument type, which stands beside the command.
//! The doc comments are the help texts: `-h` shows the first paragraph, `--help` and the man page show
//! everything.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::{Arg, Parser, Subcommand, ValueHint};

use self::moment::Moment;
use crate::commands::cluster::topology::ConfigCommand;
use crate::commands::cluster::{ClusterArgs, PdArgs, ServeArgs};
use crate::commands::data::args::{Del, Export, Get, Import, Scan, Set};
use crate::commands::maintain::args::{Backup, Backups, Checkpoint, Compact, Repair, Restore, Wal};
use crate::commands::maintain::flash::Flash;
use crate::commands::monitor::inspect::{RemoteArgs, StatsArgs};
use crate::commands::monitor::options::OptionsArgs;
use crate::commands::monitor::top::TopArgs;
#[cfg(feature = "redis")]
use crate::commands::redis::RedisArgs;
use crate::commands::tools::workload::WorkloadArgs;
use crate::commands::tools::{Completions, ManArgs};
use crate::records::tsv;
use crate::store::{Failure, Result};

pub(crate) mod config_files;
pub(crate) mod go_flags;
pub(crate) mod help;
pub(crate) mod moment;
pub(crate) mod names;
pub(crate) mod node_file;
pub(crate) mod quantity;

/// A key-value database: embedded, as a Redis server, or as a cluster
///
/// Most commands operate on the database in the directory given with --workdir. `set`, `import`, `redis` and
/// `workload` create the database if it does not exist.
///
/// Only one process can have a database open at a time. Meanwhile `stats`, `manifest`, `vlog` and `regions`
/// can still read its files, and `stats`, `top`, `hot` and `pins` can query the process with --expvar.
///
/// Results go to standard output; errors, notes, progress bars and logs go to standard error. Errors have the
/// form `nokv: what failed: where: what to do next`. It is not an error if the reader of the output closes
/// the pipe early.
///
/// A SIZE is a number of bytes, or has a unit: 64KiB, 512MiB, 1.5GiB. K, KB and KiB all mean 1024 bytes. A
/// TIME has a unit: 500ms, 90s, 1h30m.
#[derive(Debug, Parser)]
#[command(name = "nokv", version, max_term_width = 100)]
#[command(after_help = "\
Examples:
  nokv set --workdir db hello world
  nokv get --workdir db hello
  nokv redis --workdir db

Exit codes:
  0    success
  1    the key does not exist; check, wal dump or wal verify found corruption;
       cluster status found a problem; or a restore, a recovery or a scan lacks data
  2    any other error: bad arguments, no database, database in use, I/O
  130  a workload or the start of a cluster was interrupted

nokv COMMAND --help explains a command.")]
pub struct Cli {
    /// Database directory
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub workdir: Option<PathBuf>,

    /// Use a cluster instead of a directory: the address of any of its nodes
    ///
    /// Separate several addresses with commas. Applies to get, set, del, scan, import, export, workload,
    /// redis, top and the subcommands of `nokv cluster`. These commands use $NOKV_CLUSTER if neither this
    /// flag nor a directory is given. For `serve`, this is the address of `nokv pd`. The flag's other name is
    /// --pd-addr.
    #[arg(long = "cluster", visible_alias = "pd-addr", global = true, value_name = "HOST:PORT")]
    pub pd_addr: Option<String>,

    /// Database options file, as printed by `nokv options --toml`
    ///
    /// Commands that write to the database apply the options, and servers log any exception. Other commands
    /// use only work_dir. --workdir overrides work_dir. For `serve`, the file can also set every flag and,
    /// below a line `[redis]`, Redis settings. `redis` also accepts a redis.conf (any file whose name does
    /// not end in .toml). `pd` and `config` expect a topology file instead.
    ///
    /// If the flag is repeated, all files apply, and later ones take precedence. `pd` and `config`
    /// use only the last file.
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    // The service `nokv-node` names a file, and its `node.env` may name another.
    #[arg(overrides_with = "config")]
    pub config: Option<PathBuf>,

    /// The other values of a repeated `--config`.
    #[arg(skip)]
    pub earlier_configs: Vec<PathBuf>,

    /// Print JSON instead of text
    #[arg(long, global = true)]
    pub json: bool,

    /// Certificates and token for a cluster.
    #[command(flatten)]
    pub credentials: crate::commands::cluster::CredentialArgs,

    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `nokv`.
#[derive(Debug, Subcommand)]
#[cfg_attr(
    windows,
    allow(clippy::large_enum_variant, reason = "there is one value, and paths are larger here")
)]
pub enum Command {
    /// Print the value of a key
    ///
    /// A newline follows the value. The exit code is 1 if the key does not exist.
    Get(Get),

    /// Set the value of a key
    ///
    /// The write is synced to disk before the command exits. Without VALUE, the value is read from standard
    /// input, byte for byte, from one byte to 256 MiB.
    #[command(after_help = "\
Examples:
  nokv set --workdir db --ttl 30m session:7 Ada
  nokv set --workdir db logo < logo.png")]
    Set(Set),

    /// Delete a key, or all keys with a prefix
    ///
    /// Deleting a key that does not exist is not an error. --prefix deletes the keys that `scan --keys-only`
    /// lists, in batches; if it is interrupted, run it again.
    Del(Del),

    /// Print records in key order
    ///
    /// Prints one line per record: TSV, or JSON with --json.
    #[command(after_help = "\
Examples:
  nokv scan --workdir db --prefix user: --limit 10
  nokv scan --workdir db --reverse --limit 1
  nokv scan --workdir db --start order:100 --end order:200 --count")]
    Scan(Scan),

    /// Import records from a file
    ///
    /// If a key occurs more than once, the last record wins; the command reports the number of repeated keys.
    /// Exit code 0 means that all records are synced to disk. An interrupted import leaves a prefix of the
    /// input in the database. After a part of a Redis dump, the database is refused until an import finishes.
    ///
    /// Text must be UTF-8, or UTF-16 with a byte order mark. Lines end with LF or CR LF, or all with CR. The
    /// line end is not part of the value. In a table, a cell that contains CR or LF must be in quotes.
    ///
    /// Lines that start with # are comments, unless they have the cells of a record. A table row may omit
    /// empty last cells. A misplaced quote stops the import. If a header has blanks after a separator, as in
    /// "name, id", the blanks around cells are dropped, except inside quotes. In other tables they are kept,
    /// and a key that starts or ends with a blank must be in quotes.
    ///
    /// Joined tables may repeat the header, with the same columns in any order or letter case. If a record
    /// looks like the header, put only its key into quotes.
    ///
    /// In tsv, a first line of key, TAB, value is a header, unless you pass --escapes yes. The lines below it
    /// are a table, so quotes around a cell are removed. Without a header, quotes are data, but doubled ones
    /// stop the import unless you pass --escapes. With a CR or a byte order mark in the file, so do quotes
    /// around a separator.
    ///
    /// A table may have 16,384 columns, with 1 MiB of names. Consecutive blank lines are limited to about 4
    /// million, or 128 MiB. --max-record-bytes does not apply to rdb.
    ///
    /// Compressed input may expand to 500 times its size plus 1 GiB (rdb: 64 MiB), hold 100 records per byte
    /// plus 1,048,576, and use an xz or zstd window of 128 MiB. To avoid these three limits, decompress the
    /// file in a pipe.
    #[command(after_help = "\
Examples:
  nokv import --workdir db --key id customers.csv
  nokv import --workdir db --format deb822 --key Package Packages.gz
  nokv import --workdir db --format jsonl --key id events.jsonl
  nokv import --workdir db --format rdb dump.rdb
  nokv export --workdir old --format jsonl | nokv import --workdir new --format jsonl -")]
    Import(Import),

    /// Print all records in a format that `import` reads
    ///
    /// Records are printed in key order, and importing jsonl or tsv restores the same bytes. Only jsonl and rdb
    /// carry expiry times, and only rdb all data of `nokv redis`. No format carries other column families: use
    /// `nokv checkpoint` for those. If the format would leave data out, the command fails before it prints
    /// anything.
    ///
    /// In csv, text that a spreadsheet could take for a formula gets a leading apostrophe, also after a
    /// separator or line break inside a cell, and binary data is escaped as by scan. `import` does not undo
    /// this. The command reports how many cells it changed.
    Export(Export),

    /// Serve the database to Redis clients
    ///
    /// Creates the database if it does not exist. Ctrl-C or SIGTERM shuts the server down and persists all
    /// acknowledged writes.
    ///
    /// Any redis.conf setting can be passed as --NAME VALUE, as with redis-server. Settings override the file
    /// of --config, and the flags below override both.
    #[cfg(feature = "redis")]
    #[command(after_help = "\
Example:
  nokv redis --workdir db
  redis-cli -p 6380 set hello world")]
    Redis(RedisArgs),

    /// Run a local cluster, or manage a running cluster
    ///
    /// Without a subcommand, starts one process per node on this machine, and a Redis server in front of
    /// them. Creates the cluster in --workdir (default: nokv-cluster), or restarts the cluster that is
    /// already there. A node that crashes is restarted. Ctrl-C or SIGTERM stops all nodes; all acknowledged
    /// writes are persisted. The file cluster.json in the directory lists all addresses.
    #[command(after_help = "\
Example:
  nokv cluster --workdir cluster
  redis-cli -p 6380 set hello world
  nokv cluster status --workdir cluster")]
    Cluster(ClusterArgs),

    /// Run one node of a cluster
    ///
    /// A node with a new directory waits until `nokv cluster init` bootstraps a cluster, or joins an existing
    /// cluster with --join. To run all nodes on this machine, use `nokv cluster`. To serve a single database,
    /// use `nokv redis`.
    ///
    /// Every flag is also a key of the TOML file of --config, such as redis_addr for --redis-addr. Flags
    /// override the file. SIGTERM stops the node; SIGHUP does not.
    ///
    /// With --pd-addr or --raft-config, the node starts as in the Go original: the nodes bootstrap the
    /// cluster automatically, from the regions in the topology file or those recorded by `nokv config
    /// manifest`.
    Serve(ServeArgs),

    /// Run a node without user data, replacing the PD of the Go original
    ///
    /// The node holds only a replica of the control region, which stores cluster metadata and issues
    /// timestamps. It joins the cluster of the nodes that name it in --pd-addr. Its directory is --workdir,
    /// else the one in the topology file of --config, else nokv-pd. A cluster does not need such a node.
    Pd(PdArgs),

    /// Create an access token for a cluster client
    ///
    /// Prints the token, and appends its hash and permissions to the file that `nokv serve --tokens` reads.
    /// To revoke the token, delete its line from that file.
    ///
    /// Write spaces, backslashes, asterisks and two dots inside a key as \xNN. A range never covers the
    /// elements or expiry entries of Redis keys. `Txn::check` needs write. A client that finds a lock, and
    /// may not write both its key and its primary key, waits until that transaction ends, even to read.
    Token(crate::commands::cluster::TokenArgs),

    /// Query a topology file of the Go original
    ///
    /// Reads the file of --config (default: raft_config.example.json). Meant for scripts that start nodes and
    /// clients from such a file. For database options, see `nokv options`.
    #[command(subcommand)]
    Config(ConfigCommand),

    /// Show statistics of a running process or a database directory
    ///
    /// With --expvar, queries a running process. With --workdir, reads the files, even while another process
    /// has the database open; counters and latencies are then 0. `entries` counts all versions and
    /// tombstones, not keys. Field names are the same as in the JSON output. The HELP lines at /metrics
    /// define the corresponding metrics.
    #[command(after_help = "\
Examples:
  nokv stats --workdir db
  nokv stats --expvar 9090 --json | jq .compaction")]
    Stats(StatsArgs),

    /// Monitor a running process or cluster; q quits
    ///
    /// Shows rates, LSM levels, cache hit rates, write stalls and hot keys. With --workdir instead of
    /// --expvar, polls the files, which gives levels and sizes but no rates. With --cluster, shows the nodes
    /// and regions of a cluster.
    #[command(after_help = "\
Examples:
  nokv top --expvar 9090
  nokv top --expvar http://127.0.0.1:9090 --interval 5s
  nokv top --expvar 9090 --once > screen.txt")]
    Top(TopArgs),

    /// Show the hot keys of a running process
    ///
    /// Requires the database option hot_ring_enabled.
    #[command(after_help = "\
Example:
  nokv hot --expvar 9090")]
    Hot(RemoteArgs),

    /// Show the snapshots and iterators that pin old files
    ///
    /// Queries a running process. Compaction also keeps every old version that one of these can still read.
    #[command(after_help = "\
Example:
  nokv pins --expvar http://127.0.0.1:9090")]
    Pins(RemoteArgs),

    /// Show the manifest: the live files of the database
    ///
    /// Prints the SSTables by level, the oldest WAL segment that is still needed, and the active segment of
    /// each value-log bucket. Works while another process has the database open.
    Manifest,

    /// Show the value-log segments with their live and dead bytes
    ///
    /// Works while another process has the database open.
    Vlog,

    /// Show the regions stored in the directory of a cluster node
    ///
    /// A standalone database has no regions. Works while the node is running, but its files may lag behind:
    /// use `nokv cluster regions` for the current state.
    Regions,

    /// Show all database options with their descriptions
    ///
    /// Shows the defaults, or the values from the file of --config. An asterisk marks values that differ from
    /// the default.
    #[command(after_help = "\
Example:
  nokv options --toml --workdir db > db.toml
  nokv set --config db.toml hello world")]
    Options(OptionsArgs),

    /// Check the database for corruption
    ///
    /// Verifies the checksums and invariants of all SSTables and of the unflushed part of the WAL. The exit
    /// code is 1 if there is corruption, an unfinished load, or a repaired node. Writes nothing. Prints a note if the WAL has a torn tail that the
    /// next open will truncate.
    ///
    /// Also checks Redis data, and names the keys that disagree with their elements or expiries. With
    /// --cluster, it checks only that, at one snapshot of the running cluster.
    Check,

    /// Repair a corrupt database; a dry run without --apply
    ///
    /// Prints the steps needed to open the database again, and the data that each step loses. Copy the
    /// directory before you use --apply. Redis keys that have lost elements are named and deleted. A node of a
    /// cluster does not start after a repair: only `nokv cluster recover` and reading commands take its data.
    ///
    /// Without the manifest, repair merges overlapping tables by sequence number. That needs free space of
    /// about their size until the next open deletes them. Deleted keys can reappear from tables that a crash
    /// has left behind. The plan names those tables, and any that version 0.4.0 ingested, whose order it can
    /// only estimate. A column family whose name is unreadable becomes recovered-N, unless it is the Redis
    /// server's.
    ///
    /// After an interrupted repair, or one through the library, the Redis server finishes the Redis part at
    /// startup and logs the keys. In a sparse bitmap, a missing chunk can read as zeros, so the report of the
    /// repair may be the only sign of its loss.
    Repair(Repair),

    /// Let a copy of a directory replace its original
    ///
    /// A node does not start on a copied or restored directory. A server does, and backs up in a separate history,
    /// which a restore takes only after this command. Run it once, while the directory is closed, if the original
    /// will never run again. A directory that was only renamed, or whose disk was moved, does not need it. The
    /// directory of a local cluster stands for all its nodes.
    TakeOver,

    /// Run a full compaction and reclaim disk space
    ///
    /// Drops deleted and overwritten data. Also garbage-collects value-log segments in which at least 10% of
    /// the bytes are dead.
    Compact(Compact),

    /// Copy the database to a new directory, as of one point in time
    ///
    /// The copy is an independent database. Immutable files are hard-linked if the file system supports it.
    /// If a Redis server has the database open, use --redis-addr to make the server create the checkpoint.
    ///
    /// With an s3:// address, the checkpoint is uploaded as a backup of one moment, and `nokv restore` downloads
    /// it. If the upload is interrupted, run the command again: it keeps what it has stored.
    #[command(after_help = "\
Examples:
  nokv checkpoint --workdir db copy
  nokv checkpoint --workdir db s3://bucket/db/monday
  nokv checkpoint --redis-addr 127.0.0.1:6380 copy")]
    Checkpoint(Checkpoint),

    /// Read, verify and append to write-ahead log directories
    #[command(subcommand, args = of_databases())]
    Wal(Wal),

    /// Benchmark a mix of reads, writes, deletes and scans
    ///
    /// Creates the database if it does not exist. Only touches keys that start with "workload-". The same
    /// seed produces the same operations. On Ctrl-C, the command syncs the writes so far, reports the
    /// results, closes the database and exits with code 130.
    #[command(after_help = "\
Examples:
  nokv workload --workdir load --ops 1000000 --metrics-addr 9090
  nokv workload --workdir load --ops 100000 --mix read=95,write=5 --keys 1000000 --value-bytes 1000")]
    Workload(WorkloadArgs),

    /// Print a shell completion script
    #[command(after_help = "\
Examples:
  nokv completions bash > ~/.local/share/bash-completion/completions/nokv
  nokv completions zsh > ~/.zfunc/_nokv
  nokv completions fish > ~/.config/fish/completions/nokv.fish")]
    Completions(Completions),

    /// Print the man page
    ///
    /// The page covers all commands.
    #[command(after_help = "\
Examples:
  nokv man | man -l -
  nokv man --dir ~/.local/share/man/man1")]
    Man(ManArgs),

    /// Back up a closed database to a directory or to S3
    ///
    /// Reads back the files that the address has, and uploads those that are missing or damaged. If the
    /// command is interrupted, run it again. A Redis server keeps such a backup by itself with the setting
    /// nokv-backup. `nokv cluster backup --help` lists the variables for S3.
    #[command(after_help = "\
Example:
  nokv backup /backups/db --workdir db --retention 7d")]
    Backup(Backup),

    /// List or verify the backups of a database
    ///
    /// With --json, prints backups, periods and verified, and histories if there are several. The exit code is
    /// 2 if there is no backup, or if a file is found to be missing or corrupt.
    Backups(Backups),

    /// Restore a backup, or a checkpoint on S3, into a new database
    ///
    /// --workdir must be empty or not exist. Every byte is verified. If the command is interrupted, the
    /// directory does not open as a database: run it again. For a cluster, use `nokv cluster restore`.
    ///
    /// If the address has rival histories, the command lists them and exits with 1: pick one with --history.
    #[command(after_help = "\
Examples:
  nokv restore /backups/db --workdir db --at 2026-03-01T14:04:59Z
  nokv restore s3://bucket/db/monday --workdir db")]
    Restore(Restore),

    /// Build, read and check flash images of microcontrollers
    ///
    /// An image is the whole contents of a chip or partition that the crate nokv-flash manages. No command
    /// changes an existing image.
    #[command(subcommand)]
    #[command(after_help = "\
Examples:
  nokv flash build flash.img --workdir db --capacity 1MiB --ram 20KiB --write-size 4
  nokv flash check flash.img
  nokv flash scan flash.img --prefix limit/")]
    Flash(Flash),
}

impl Command {
    /// Returns `--at` of a command that reads records.
    pub const fn read_time(&self) -> Option<Moment> {
        match self {
            Self::Get(Get { time, .. })
            | Self::Scan(Scan { time, .. })
            | Self::Export(Export { time, .. }) => time.at,
            _ => None,
        }
    }
}

/// Hides the global database flags, which `nokv wal` does not accept.
fn of_databases() -> [Arg; 3] {
    let flag =
        |name: &'static str| Arg::new(name).long(name).hide(true).value_parser(clap::value_parser!(PathBuf));
    [flag("workdir"), flag("config"), Arg::new("pd_addr").long("cluster").alias("pd-addr").hide(true)]
}

/// Returns the bytes of an argument, resolving TSV escapes if `escaped` is set.
pub(crate) fn bytes_of(arg: &OsStr, escaped: bool) -> Result<Vec<u8>> {
    // On Unix these are the bytes that the shell passed, elsewhere UTF-8 where the argument is valid.
    let bytes = arg.as_encoded_bytes();
    if !escaped {
        return Ok(bytes.to_vec());
    }
    let mut plain = Vec::new();
    tsv::unescape(bytes, &mut plain).map_err(|what| {
        let place = format!("argument {}", arg.display());
        Failure::new(what, place, "use \\t \\n \\r \\\\ or \\x with two hexadecimal digits")
    })?;
    Ok(plain)
}
