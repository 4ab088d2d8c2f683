//! Command-line arguments. Scripts rely on command names, flags and exit codes, so any change needs a changelog entry.
//!
//! The doc comments are the help texts: `-h` shows the first paragraph, `--help` and the man page show everything.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args, Parser, Subcommand, ValueEnum, ValueHint};

use super::cluster::{ClusterArgs, PdArgs, ServeArgs};
use super::flash::Flash;
use super::inspect::{RemoteArgs, StatsArgs};
use super::moment::{self, Moment};
use super::quantity::size;
use super::records::tsv::Escapes;
#[cfg(feature = "redis")]
use super::redis::RedisArgs;
use super::service::ServiceArgs;
use super::top::TopArgs;
use super::topology::ConfigCommand;
use super::workload::WorkloadArgs;

/// A key-value database: embedded, as a Redis server, or as a cluster
///
/// Most commands operate on the database in the directory given with --workdir. `set`, `import`, `redis` and `workload`
/// create the database if it does not exist.
///
/// Only one process can have a database open at a time. Meanwhile `stats`, `manifest`, `vlog` and `regions` can still
/// read its files, and `stats`, `top`, `hot` and `pins` can query the process with --expvar.
///
/// Results go to standard output; errors, notes, progress bars and logs go to standard error. Errors have the form
/// `nokv: what failed: where: what to do next`. It is not an error if the reader of the output closes the pipe early.
///
/// A SIZE is a number of bytes, or has a unit: 64KiB, 512MiB, 1.5GiB. K, KB and KiB all mean 1024 bytes. A TIME has a
/// unit: 500ms, 90s, 1h30m.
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
       or cluster status found a problem
  2    any other error: bad arguments, no database, database in use, I/O
  130  a workload or the start of a cluster was interrupted

nokv COMMAND --help explains a command.")]
pub struct Cli {
    /// Database directory
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub workdir: Option<PathBuf>,

    /// Use a cluster instead of a directory: the address of any of its nodes
    ///
    /// Separate several addresses with commas. Applies to get, set, del, scan, import, export, workload, redis, top and
    /// the subcommands of `nokv cluster`. These commands use $NOKV_CLUSTER if neither this flag nor a directory is given.
    /// For `serve`, this is the address of `nokv pd`. The flag's other name is --pd-addr.
    #[arg(long = "cluster", visible_alias = "pd-addr", global = true, value_name = "HOST:PORT")]
    pub pd_addr: Option<String>,

    /// Database options file, as printed by `nokv options --toml`
    ///
    /// Commands that write to the database apply all options; the others use only work_dir. --workdir overrides
    /// work_dir. For `serve`, the file can also set every flag and, below a line `[redis]`, Redis settings. `redis` also
    /// accepts a redis.conf (any file whose name does not end in .toml). `pd` and `config` expect a topology file
    /// instead.
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    // The service `nokv-node` names a file, and its `node.env` may name another.
    #[arg(overrides_with = "config")]
    pub config: Option<PathBuf>,

    /// Print JSON instead of text
    #[arg(long, global = true)]
    pub json: bool,

    /// Certificates and token for a cluster.
    #[command(flatten)]
    pub credentials: super::cluster::CredentialArgs,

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
    /// The write is synced to disk before the command exits. Without VALUE, the value is read from standard input,
    /// byte for byte.
    #[command(after_help = "\
Examples:
  nokv set --workdir db --ttl 30m session:7 Ada
  nokv set --workdir db logo < logo.png")]
    Set(Set),

    /// Delete a key, or all keys with a prefix
    ///
    /// Deleting a key that does not exist is not an error. --prefix deletes the keys that `scan --keys-only` lists, in
    /// batches; if it is interrupted, run it again.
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
    /// If a key occurs more than once, the last record wins; the command reports the number of repeated keys. Exit code
    /// 0 means that all records are synced to disk. An interrupted import leaves a prefix of the input in the database.
    ///
    /// Text must be UTF-8 or UTF-16, with or without a byte order mark. Line endings (LF or CR LF) are not part of the
    /// value.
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
    /// Records are printed in key order, and importing jsonl or tsv restores the same bytes. Only the default column family is
    /// exported. This omits the data that `nokv redis` keeps in other column families: hashes, lists, sets, expiry
    /// times and databases other than 0. Use `nokv checkpoint` to copy everything.
    Export(Export),

    /// Serve the database to Redis clients
    ///
    /// Creates the database if it does not exist. Ctrl-C or SIGTERM shuts the server down and persists all acknowledged
    /// writes.
    ///
    /// Any redis.conf setting can be passed as --NAME VALUE, as with redis-server. Settings override the file of
    /// --config, and the flags below override both.
    #[cfg(feature = "redis")]
    #[command(after_help = "\
Example:
  nokv redis --workdir db
  redis-cli -p 6380 set hello world")]
    Redis(RedisArgs),

    /// Run a local cluster, or manage a running cluster
    ///
    /// Without a subcommand, starts one process per node on this machine, and a Redis server in front of them. Creates
    /// the cluster in --workdir (default: nokv-cluster), or restarts the cluster that is already there. A node that
    /// crashes is restarted. Ctrl-C or SIGTERM stops all nodes; all acknowledged writes are persisted. The file
    /// cluster.json in the directory lists all addresses.
    #[command(after_help = "\
Example:
  nokv cluster --workdir cluster
  redis-cli -p 6380 set hello world
  nokv cluster status --workdir cluster")]
    Cluster(ClusterArgs),

    /// Run one node of a cluster
    ///
    /// A node with a new directory waits until `nokv cluster init` bootstraps a cluster, or joins an existing cluster
    /// with --join. To run all nodes on this machine, use `nokv cluster`. To serve a single database, use `nokv redis`.
    ///
    /// Every flag is also a key of the TOML file of --config, such as redis_addr for --redis-addr. Flags override the
    /// file. SIGTERM stops the node; SIGHUP does not.
    ///
    /// With --pd-addr or --raft-config, the node starts like a NoKV 0.7 store: the nodes bootstrap the cluster
    /// automatically, from the regions in the topology file or those recorded by `nokv config manifest`.
    Serve(ServeArgs),

    /// Run a node without user data, replacing the PD of NoKV 0.7
    ///
    /// The node holds only a replica of the control region, which stores cluster metadata and issues timestamps. It
    /// joins the cluster of the nodes that name it in --pd-addr. Its directory is --workdir, else the one in the
    /// topology file of --config, else nokv-pd. A cluster does not need such a node.
    Pd(PdArgs),

    /// Create an access token for a cluster client
    ///
    /// Prints the token, and appends its hash and permissions to the file that `nokv serve --tokens` reads. To revoke
    /// the token, delete its line from that file.
    Token(super::cluster::TokenArgs),

    /// Query a NoKV 0.7 topology file
    ///
    /// Reads the file of --config (default: raft_config.example.json). Meant for scripts that start nodes and clients
    /// from such a file. For database options, see `nokv options`.
    #[command(subcommand)]
    Config(ConfigCommand),

    /// Show statistics of a running process or a database directory
    ///
    /// With --expvar, queries a running process. With --workdir, reads the files, even while another process has the
    /// database open; counters and latencies are then 0. `entries` counts all versions and tombstones, not keys. Field
    /// names are the same as in the JSON output. The HELP lines at /metrics define the corresponding metrics.
    #[command(after_help = "\
Examples:
  nokv stats --workdir db
  nokv stats --expvar 9090 --json | jq .compaction")]
    Stats(StatsArgs),

    /// Monitor a running process or cluster; q quits
    ///
    /// Shows rates, LSM levels, cache hit rates, write stalls and hot keys. With --workdir instead of --expvar, polls
    /// the files, which gives levels and sizes but no rates. With --cluster, shows the stores and regions of a cluster.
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
    /// Prints the SSTables by level, the oldest WAL segment that is still needed, and the active segment of each
    /// value-log bucket. Works while another process has the database open.
    Manifest,

    /// Show the value-log segments with their live and dead bytes
    ///
    /// Works while another process has the database open.
    Vlog,

    /// Show the regions stored in the directory of a cluster node
    ///
    /// A standalone database has no regions. Works while the node is running, but its files may lag behind: use `nokv
    /// cluster regions` for the current state.
    Regions,

    /// Show all database options with their descriptions
    ///
    /// Shows the defaults, or the values from the file of --config. An asterisk marks values that differ from the
    /// default.
    #[command(after_help = "\
Example:
  nokv options --toml --workdir db > db.toml
  nokv set --config db.toml hello world")]
    Options(OptionsArgs),

    /// Check the database for corruption
    ///
    /// Verifies the checksums and invariants of all SSTables and of the unflushed part of the WAL. The exit code is 1
    /// if there is corruption. Writes nothing. Prints a note if the WAL has a torn tail that the next open will
    /// truncate.
    Check,

    /// Repair a corrupt database; a dry run without --apply
    ///
    /// Prints the steps needed to open the database again, and the data that each step loses. Copy the directory before
    /// you use --apply.
    Repair(Repair),

    /// Run a full compaction and reclaim disk space
    ///
    /// Drops deleted and overwritten data. Also garbage-collects value-log segments in which at least 10% of the bytes
    /// are dead.
    Compact(Compact),

    /// Copy the database to a new directory, as of one point in time
    ///
    /// The copy is an independent database. Immutable files are hard-linked if the file system supports it. If a Redis
    /// server has the database open, use --redis-addr to make the server create the checkpoint.
    ///
    /// With an s3:// address, the checkpoint is uploaded, and `nokv restore` downloads it. If the upload is interrupted,
    /// run the command again: it keeps what it has stored.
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
    /// Creates the database if it does not exist. Only touches keys that start with "workload-". The same seed produces
    /// the same operations. On Ctrl-C, the command syncs the writes so far, reports the results, closes the database
    /// and exits with code 130.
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

    /// Download a checkpoint from S3 into a new database
    ///
    /// --workdir must be empty or not exist. Every byte is verified. If the command is interrupted, run it again: it
    /// keeps what it has downloaded. For a cluster, use `nokv cluster restore`.
    #[command(after_help = "\
Example:
  nokv restore s3://bucket/db/monday --workdir db")]
    Restore(Restore),

    /// Build, read and check flash images of microcontrollers
    ///
    /// An image is the whole contents of a chip or partition that the crate nokv-flash manages. No command changes an
    /// existing image.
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

/// Input formats of `nokv import`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// JSON lines: {"key": ..., "value": ...}, or any objects with --key
    Jsonl,
    /// A JSON array of such objects, or objects that span several lines
    Json,
    /// A table with a header row; the delimiter is comma, semicolon, TAB or |
    Csv,
    /// Key, TAB, value; escapes: \t \n \r \\ and \xNN. With --key: like csv, delimited by TAB
    Tsv,
    /// Stanzas of "Field: text" lines, separated by empty lines
    Deb822,
    /// A Redis RDB file (dump.rdb): all databases, types and expiry times
    #[cfg(feature = "redis")]
    Rdb,
}

/// Output formats of `nokv export`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// One {"key": ..., "value": ...} per line; key_hex or value_hex for bytes that are not UTF-8
    Jsonl,
    /// Key, TAB, value; escapes: \t \n \r \\ and \xNN
    Tsv,
    /// The columns key and value, for spreadsheets; not an exact copy
    Csv,
    /// A Redis RDB file: all databases, types, expiry times and functions
    #[cfg(feature = "redis")]
    Rdb,
}

/// `nokv options`.
#[derive(Debug, Args)]
pub struct OptionsArgs {
    /// Print the options as a TOML file for --config
    #[arg(long)]
    pub toml: bool,
}

/// `nokv completions`.
#[derive(Debug, Args)]
pub struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

/// `nokv man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write one man page per command to this directory instead
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
}

/// `nokv import`.
#[derive(Debug, Args)]
pub struct Import {
    /// Input format [default: detected from the first lines]
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,

    /// Field or column to use as the key; user.id means the field id of the nested object user
    ///
    /// The value is the whole object (jsonl, json), stanza (deb822) or row. A row is stored as a JSON object such as
    /// {"id":"7","name":"Ada"}. Without --key, a table must have the columns key and value.
    #[arg(long, value_name = "FIELD", required_if_eq("format", "deb822"))]
    pub key: Option<String>,

    /// Whether a backslash in tsv input starts an escape sequence
    ///
    /// Without this flag, backslashes start escapes, but an ambiguous one (as in C:\temp) stops the import with an
    /// error.
    #[arg(long, value_enum)]
    pub escapes: Option<Escapes>,

    /// Maximum size of one line, row, object or stanza
    ///
    /// Parsing a record needs several times its size in memory. The limit does not apply to rdb.
    #[arg(
        long,
        value_name = "SIZE",
        default_value_t = super::records::limits::RECORD_BYTES_DEFAULT,
        value_parser = size::<u64>(1..)
    )]
    pub max_record_bytes: u64,

    /// Input file, optionally compressed with gzip, bzip2, xz, zstd or lz4; - for standard input
    #[arg(default_value = "-", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,

    /// With rdb: skip and list keys of unsupported types, instead of rejecting the file
    #[arg(long, hide = !cfg!(feature = "redis"))]
    pub skip_unsupported: bool,
}

/// `nokv compact`.
#[derive(Debug, Args)]
pub struct Compact {
    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// `nokv export`.
#[derive(Debug, Args)]
pub struct Export {
    /// Output format
    #[arg(long, value_enum)]
    pub format: OutputFormat,

    #[command(flatten)]
    pub time: ReadTime,

    /// With rdb: the server that must load hashes with field expiry [default: redis]
    #[arg(long, value_name = "SERVER", value_parser = ["redis", "valkey"], hide = !cfg!(feature = "redis"))]
    pub rdb_target: Option<String>,
}

/// `--at` of the commands that read records.
#[derive(Debug, Args)]
pub struct ReadTime {
    /// Read a cluster as it was at this time, within its GC lifetime
    ///
    /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), a relative time such as "5m ago", or a
    /// timestamp that nokv printed.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment::parse)]
    pub at: Option<Moment>,
}

/// `nokv get`.
#[derive(Debug, Args)]
pub struct Get {
    #[command(flatten)]
    pub key: Key,

    #[command(flatten)]
    pub time: ReadTime,
}

/// The key of `nokv get` and `nokv flash get`.
#[derive(Debug, Args)]
pub struct Key {
    /// The key; put "--" before a key that starts with "-"
    pub key: OsString,

    /// Interpret escapes in KEY, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}

/// `nokv set`.
#[derive(Debug, Args)]
pub struct Set {
    /// The key; put "--" before a key that starts with "-"
    pub key: OsString,

    /// The value
    #[arg(allow_hyphen_values = true)]
    pub value: Option<OsString>,

    /// Interpret escapes in KEY and VALUE, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,

    /// Expire the key after this time, such as 500ms, 90s or 7d; a bare number is seconds
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub ttl: Option<Duration>,
}

fn ttl(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs);
    let time = seconds.or_else(|_| humantime::parse_duration(text)).map_err(|error| error.to_string())?;
    let is_valid = time >= Duration::from_millis(1) && time <= Duration::from_secs(1000 * 365 * 86_400);
    is_valid.then_some(time).ok_or_else(|| "it must be between 1ms and 1000 years".to_owned())
}

/// `nokv del`.
#[derive(Debug, Args)]
pub struct Del {
    /// The key; put "--" before a key that starts with "-"
    pub key: Option<OsString>,

    /// Interpret escapes in KEY, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,

    /// Delete all keys with this prefix, and print their number
    #[arg(long, value_name = "P", allow_hyphen_values = true)]
    #[arg(conflicts_with = "key", required_unless_present = "key")]
    pub prefix: Option<OsString>,
}

/// `nokv scan`.
#[derive(Debug, Args)]
pub struct Scan {
    #[command(flatten)]
    pub listing: Listing,

    #[command(flatten)]
    pub time: ReadTime,
}

/// What `nokv scan` and `nokv flash scan` print.
#[derive(Debug, Args)]
pub struct Listing {
    /// Only print keys with this prefix
    #[arg(long, value_name = "P", allow_hyphen_values = true, default_value = "", hide_default_value = true)]
    pub prefix: OsString,

    /// Print in descending key order
    #[arg(long)]
    pub reverse: bool,

    /// Print at most this many records [default: no limit]
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,

    /// Interpret escapes in the prefix and the bounds, as printed by scan: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,

    /// Only print this key and greater ones
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub start: Option<OsString>,

    /// Only print keys less than this one
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub end: Option<OsString>,

    /// Print the keys without values, including those of Redis collections
    #[arg(long)]
    pub keys_only: bool,

    /// Print only the number of keys, including those of Redis collections
    #[arg(long)]
    pub count: bool,
}

/// `nokv wal`.
#[derive(Debug, Subcommand)]
pub enum Wal {
    /// Print the records of a log, one per line
    ///
    /// A torn last record produces a note, not an error. If valid records follow a corrupt one, the output stops at the
    /// corruption and the exit code is 1. A directory without segments is an error (exit code 2). Writes nothing.
    Dump(WalDir),

    /// Append records to a log, creating the log if necessary
    ///
    /// The records are the lines of standard input, without line feeds, or the values of --value or --hex. Exit code 0
    /// means that all of them are synced to disk. A torn tail from an earlier crash is truncated first, with a note.
    Append(WalAppend),

    /// Check a log for corruption
    ///
    /// Verifies all segments and prints a table. The exit code is 1 if there is corruption. A torn last record produces
    /// a note, not an error. A directory without segments is an error (exit code 2). Writes nothing.
    Verify(WalDir),

    /// Print the records of a log and, with --follow, new ones as they arrive
    ///
    /// The output format is that of `wal dump`. Works while another process writes to the log, and follows segment
    /// rotation. Writes nothing.
    Tail(WalTail),

    /// Copy the sealed segments of a log and their indexes
    ///
    /// The active segment is not copied. Works while another process writes to the log. Every record is verified before
    /// its segment is copied.
    Backup(WalBackup),
}

/// `nokv wal backup`.
#[derive(Debug, Args)]
pub struct WalBackup {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// Destination directory; created if it does not exist
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub to: PathBuf,

    /// Only copy segments with a higher number than this
    #[arg(long, value_name = "SEGMENT", default_value_t = 0)]
    pub after: u32,
}

/// The location of a log.
#[derive(Debug, Args)]
pub struct WalDir {
    /// Directory that contains the log segments
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    /// File name extension of the segments, including the dot
    #[arg(long, default_value = ".wal", value_name = "EXT", value_parser = extension)]
    pub ext: String,
}

/// `nokv wal append`.
#[derive(Debug, Args)]
pub struct WalAppend {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// Append this record instead of reading standard input; can be repeated
    #[arg(long, value_name = "V", allow_hyphen_values = true, conflicts_with = "hex")]
    pub value: Vec<OsString>,

    /// Append this hex-encoded record instead of reading standard input; can be repeated
    #[arg(long, value_name = "HEX")]
    pub hex: Vec<String>,

    /// Log index of the first record; later records get consecutive indexes
    ///
    /// 0 means no index. By default, numbering continues after the last index in the log. If the log already contains
    /// this index, the new record supersedes that record and all with higher indexes: reads by log index return the new
    /// records, while `wal dump` shows both.
    #[arg(long, value_name = "N")]
    pub index: Option<u64>,

    /// Sync after every record instead of once at the end
    #[arg(long)]
    pub sync: bool,

    /// Size of new segments in bytes, a multiple of 8
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = size::<u64>(..))]
    pub segment_bytes: u64,
}

/// `nokv wal tail`.
#[derive(Debug, Args)]
pub struct WalTail {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// Keep waiting for new records, polling every 100 ms
    #[arg(long, short)]
    pub follow: bool,

    /// Start after the record at this position, as printed by `wal dump`
    #[arg(long, value_name = "SEGMENT:OFFSET", value_parser = position)]
    pub after: Option<(u32, u64)>,
}

fn extension(text: &str) -> Result<String, String> {
    match text.strip_prefix('.') {
        Some(rest) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("an extension starts with a dot, such as .wal".to_owned()),
    }
}

/// Hides the global database flags, which `nokv wal` does not accept.
fn of_databases() -> [Arg; 3] {
    let flag =
        |name: &'static str| Arg::new(name).long(name).hide(true).value_parser(clap::value_parser!(PathBuf));
    [flag("workdir"), flag("config"), Arg::new("pd_addr").long("cluster").alias("pd-addr").hide(true)]
}

fn position(text: &str) -> Result<(u32, u64), String> {
    let parsed = text.split_once(':').and_then(|(s, o)| Some((s.parse().ok()?, o.parse().ok()?)));
    parsed.ok_or_else(|| "write SEGMENT:OFFSET with two numbers, such as 3:64".to_owned())
}

/// `nokv repair`.
#[derive(Debug, Args)]
pub struct Repair {
    /// Perform the repair instead of only printing the plan
    #[arg(long)]
    pub apply: bool,
}

/// `nokv checkpoint`.
#[derive(Debug, Args)]
pub struct Checkpoint {
    /// Destination directory or s3://BUCKET/PREFIX; must be empty or not exist
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub to: PathBuf,

    /// Make the Redis server at this address create the checkpoint, on its own machine
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "HOST:PORT")]
    pub redis_addr: Option<String>,

    /// ACL user name for --redis-addr [default: the default user]
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "NAME", requires = "redis_addr")]
    pub user: Option<String>,

    /// Password for --redis-addr; prefer the environment variable REDISCLI_AUTH, which does not show in the process
    /// list
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "PASSWORD", requires = "redis_addr")]
    pub pass: Option<String>,
}

/// `nokv restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// The s3:// address that `nokv checkpoint` wrote to, or a directory with a copy of its files
    #[arg(value_name = "ADDRESS")]
    pub from: String,
}
