//! The arguments of the command line. Scripts rely on names, flags and exit codes: they change only with a note in
//! the changelog.
//!
//! The first line of a text is all that `-h` shows; `--help`, the manual and `docs/cli.md` have the rest, too.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Args, Parser, Subcommand, ValueEnum, ValueHint};

use super::cluster::{ClusterArgs, PdArgs, ServeArgs};
use super::inspect::{RemoteArgs, StatsArgs};
use super::records::tsv::Escapes;
#[cfg(feature = "redis")]
use super::redis::RedisArgs;
use super::service::ServiceArgs;
use super::top::TopArgs;
use super::topology::ConfigCommand;
use super::workload::WorkloadArgs;

/// A key-value database: embedded, as a Redis server, or as a cluster
///
/// Most commands work on the database in the directory given with --workdir. `set`, `import`, `redis` and `workload`
/// create it if it is missing.
///
/// Only one process at a time can have a database open. While it runs, `stats`, `manifest`, `vlog` and `regions` can still
/// read the files, and `stats`, `top`, `hot` and `pins` can ask the process itself with --expvar.
#[derive(Debug, Parser)]
#[command(name = "nokv", version, max_term_width = 100)]
#[command(after_help = "\
Examples:
  nokv set --workdir db hello world
  nokv get --workdir db hello
  nokv redis --workdir db

Exit codes:
  0    success
  1    the key does not exist, or check, wal dump or wal verify found damage
  2    any other error
  130  a workload was interrupted

nokv COMMAND --help explains a command.")]
pub struct Cli {
    /// Directory of the database
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub workdir: Option<PathBuf>,

    /// Use a cluster instead of a directory: the address of one of its nodes
    ///
    /// Separate several addresses with commas. For get, set, del, scan, import, export, workload, redis, top and the commands of
    /// `nokv cluster`. For `serve` it is the address of `nokv pd`.
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub pd_addr: Option<String>,

    /// File with options of the database, as `nokv options --toml` prints it
    ///
    /// Commands that write to the database use all of its options; the others use only its work_dir. --workdir overrides
    /// that directory. `redis` also takes a redis.conf: any file whose name does not end in .toml. `pd` and `config`
    /// take a topology file.
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub config: Option<PathBuf>,

    /// Print JSON for scripts instead of text for people
    #[arg(long, global = true)]
    pub json: bool,

    /// Certificates and token for a cluster.
    #[command(flatten)]
    pub credentials: super::cluster::CredentialArgs,

    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the value of a key
    ///
    /// A newline follows the value. The exit code is 1 if the key does not exist.
    Get(Key),

    /// Store a value under a key
    ///
    /// The write survives power loss once the command has ended.
    Set(Set),

    /// Delete a key
    ///
    /// It is no error if the key does not exist.
    Del(Key),

    /// Print records in key order
    ///
    /// Each record is a line of TSV or, with --json, of JSON.
    #[command(after_help = "\
Examples:
  nokv scan --workdir db --prefix user: --limit 10
  nokv scan --workdir db --reverse --limit 1")]
    Scan(Scan),

    /// Store the records of a file
    ///
    /// If a key is repeated, its last record wins; the command reports how many were repeated. All records survive power
    /// loss once the command has ended with exit code 0. If it is interrupted, the records up to some line are stored
    /// and none after it.
    ///
    /// Text is UTF-8 or UTF-16, with or without a byte order mark; lines end with LF or CR LF, which belong to no value.
    #[command(after_help = "\
Examples:
  nokv import --workdir db --key id customers.csv
  nokv import --workdir db --format deb822 --key Package Packages.gz
  nokv import --workdir db --format jsonl --key id events.jsonl
  nokv import --workdir db --format rdb dump.rdb
  nokv export --workdir old --format jsonl | nokv import --workdir new --format jsonl -")]
    Import(Import),

    /// Print all records in a form that can be imported again
    ///
    /// Records come in key order, and importing them gives the same bytes. Only the default column family is exported. That
    /// leaves out what `nokv redis` keeps in others: hashes, lists, sets, expiry times and databases other than 0. Use
    /// `nokv checkpoint` to copy everything.
    Export(Export),

    /// Serve the database to Redis clients
    ///
    /// Creates the database if it is missing. Ctrl-C or SIGTERM stops the server; all acknowledged writes are stored
    /// then.
    #[cfg(feature = "redis")]
    #[command(after_help = "\
Example:
  nokv redis --workdir db
  redis-cli -p 6380 set hello world")]
    Redis(RedisArgs),

    /// Run a cluster on this machine, or manage one that runs
    ///
    /// Without a command, it runs a cluster on this machine, with a Redis server in front of it.
    /// Starts several node processes. Creates the cluster in the directory of --workdir, or continues the one that is
    /// there. A node that dies is restarted. Ctrl-C or SIGTERM stops all of them; all acknowledged writes are stored then.
    /// The file cluster.json in that directory lists all addresses.
    #[command(after_help = "\
Example:
  nokv cluster --workdir cluster
  redis-cli -p 6380 set hello world
  nokv cluster status --workdir cluster")]
    Cluster(ClusterArgs),

    /// Run one node of a cluster
    ///
    /// A node with a new directory belongs to no cluster until `nokv cluster init` forms one, or until it joins one with --join.
    /// To run all nodes on this machine, use `nokv cluster`. To serve a single database, use `nokv redis`.
    ///
    /// With --pd-addr or --raft-config it starts as a store of NoKV 0.7 does. The nodes then form their cluster by themselves, from
    /// the regions of the file or of `nokv config manifest`.
    Serve(ServeArgs),

    /// Run a node without data, in the place of PD of NoKV 0.7
    ///
    /// It holds a replica of the control region, and joins the cluster of the nodes that name it with --pd-addr. Its directory is
    /// that of --workdir, that of the topology file of --config, or nokv-pd. A cluster works without such a node.
    Pd(PdArgs),

    /// Make a token for a client of a cluster
    ///
    /// It prints the token, and adds its hash and rights to the list that `nokv serve --tokens` reads. To revoke the token, delete
    /// its line.
    Token(super::cluster::TokenArgs),

    /// Show a topology file of NoKV 0.7
    ///
    /// The file is that of --config, or raft_config.example.json in this directory. It is for scripts that start nodes and
    /// clients from such a file. For the options of a database, see `nokv options`.
    #[command(subcommand)]
    Config(ConfigCommand),

    /// Show statistics, from a running process or from the files
    ///
    /// With --expvar they come from a running process. The files only tell what is stored: counters and times are 0
    /// then. `entries` counts all versions, also hidden ones. The names are those of the JSON; docs/stats.md defines them.
    /// Works while another process has the database open.
    #[command(after_help = "\
Examples:
  nokv stats --workdir db
  nokv stats --expvar 9090 --json | jq .compaction")]
    Stats(StatsArgs),

    /// Watch a running process on one screen; q quits
    ///
    /// Shows rates, levels, cache hits, stalls and hot keys. With --workdir instead of --expvar it reads the files again
    /// and again, which gives levels and sizes but no rates. With --pd-addr it shows the stores and regions of a cluster.
    #[command(after_help = "\
Examples:
  nokv top --expvar 9090
  nokv top --expvar http://127.0.0.1:9090 --interval 5s
  nokv top --expvar 9090 --once > screen.txt")]
    Top(TopArgs),

    /// Show the most used keys of a running process
    #[command(after_help = "\
Example:
  nokv hot --expvar 9090")]
    Hot(RemoteArgs),

    /// Show the snapshots and iterators that keep old files alive
    ///
    /// Asks a running process. Old entries cannot be removed either as long as one of these can see them.
    #[command(after_help = "\
Example:
  nokv pins --expvar http://127.0.0.1:9090")]
    Pins(RemoteArgs),

    /// Show the files of the database
    ///
    /// Prints the tables by level, the first log segment still needed, and the segment that each bucket of the value log
    /// writes to. Works while another process has the database open.
    Manifest,

    /// Show the value-log segments with their live and dead bytes
    ///
    /// Works while another process has the database open.
    Vlog,

    /// Show the regions that this node of a cluster stores
    ///
    /// A database outside a cluster has none. Works while another process has the database open, but the files of a running node
    /// may lag: `nokv cluster regions` tells the present.
    Regions,

    /// Show all options of the database and what they mean
    ///
    /// The values are the defaults, or those of the file given with --config. A star marks values that are not the
    /// default.
    #[command(after_help = "\
Example:
  nokv options --toml --workdir db > db.toml
  nokv set --config db.toml hello world")]
    Options(OptionsArgs),

    /// Check the database for damage
    ///
    /// Verifies all checksums and invariants. The exit code is 1 if there is damage. The command reads all tables and the
    /// part of the log that is in no table yet. It writes nothing, and tells you if the end of the log is incomplete and the
    /// next open will cut it off.
    Check,

    /// Repair a damaged database; without --apply, only show the plan
    ///
    /// The plan says what it takes to open the database again and what is lost by it. Copy the directory before you use
    /// --apply.
    Repair(Repair),

    /// Merge all tables and free the space of deleted data
    ///
    /// Overwritten data counts as deleted. Segments of the value log with enough of it are rewritten, too.
    Compact(Compact),

    /// Copy the database as it is now into a new directory
    ///
    /// The copy is a database of its own. Files that never change are shared through hard links where the file system
    /// supports them. While a Redis server has the database open, it makes the copy: name it with --redis-addr.
    #[command(after_help = "\
Examples:
  nokv checkpoint --workdir db copy
  nokv checkpoint --redis-addr 127.0.0.1:6380 copy")]
    Checkpoint(Checkpoint),

    /// Read, check and write log directories
    #[command(subcommand, args = of_databases())]
    Wal(Wal),

    /// Measure the speed of a mix of reads, writes, deletes and scans
    ///
    /// Creates the database if it is missing. All keys start with "workload-"; other keys stay as they are. The same seed
    /// gives the same operations. Ctrl-C stops it early: the writes so far are stored, the results reported, the database
    /// closed, and the exit code is 130.
    #[command(after_help = "\
Examples:
  nokv workload --workdir load --ops 1000000 --metrics-addr 9090
  nokv workload --workdir load --ops 100000 --mix read=95,write=5 --keys 1000000 --value-bytes 1000")]
    Workload(WorkloadArgs),

    /// Print a script that completes commands and flags in a shell
    #[command(after_help = "\
Examples:
  nokv completions bash > ~/.local/share/bash-completion/completions/nokv
  nokv completions zsh > ~/.zfunc/_nokv
  nokv completions fish > ~/.config/fish/completions/nokv.fish")]
    Completions(Completions),

    /// Print the manual page
    ///
    /// The page covers all commands.
    #[command(after_help = "\
Examples:
  nokv man | man -l -
  nokv man --dir ~/.local/share/man/man1")]
    Man(ManArgs),
}

/// Formats that can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// JSON lines: {"key": ..., "value": ...}, or any objects with --key
    Jsonl,
    /// An array of such objects, or objects over several lines
    Json,
    /// A table whose first row names the columns; separated by comma, semicolon, TAB or |
    Csv,
    /// Key, TAB, value; escapes: \t \n \r \\ and \xNN. With --key a table as in csv, separated by TAB
    Tsv,
    /// Stanzas of "Field: text" lines, separated by empty lines
    Deb822,
    /// A dump.rdb of Redis: all databases, types and expiry times
    #[cfg(feature = "redis")]
    Rdb,
}

/// Formats that can be printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// One {"key": ..., "value": ...} on each line; key_hex or value_hex for bytes that are not UTF-8
    Jsonl,
    /// Key, TAB, value; escapes: \t \n \r \\ and \xNN
    Tsv,
}

/// `nokv options`.
#[derive(Debug, Args)]
pub struct OptionsArgs {
    /// Print a TOML file for --config
    #[arg(long)]
    pub toml: bool,
}

/// `nokv completions`.
#[derive(Debug, Args)]
pub struct Completions {
    /// The shell
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

/// `nokv man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write one page for each command into this directory instead
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
}

/// `nokv import`.
#[derive(Debug, Args)]
pub struct Import {
    /// Format of the input; can be left out where its first lines show it
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,

    /// Field or column to use as the key; user.id is the field id in the object user
    ///
    /// The whole object (jsonl, json), stanza (deb822) or row becomes the value. That of a row is a JSON object such as
    /// {"id":"7","name":"Ada"}. Without --key, a table has the columns key and value.
    #[arg(long, value_name = "FIELD", required_if_eq("format", "deb822"))]
    pub key: Option<String>,

    /// Whether a backslash in tsv starts an escape
    ///
    /// The default is yes. But where it may be plain text, as in C:\temp, the import stops and asks for this flag.
    #[arg(long, value_enum)]
    pub escapes: Option<Escapes>,

    /// Refuse a line, row, object or stanza of more bytes
    ///
    /// A record takes several times its size in memory. The limit does not apply to rdb.
    #[arg(
        long,
        value_name = "N",
        default_value_t = super::records::limits::RECORD_BYTES_DEFAULT,
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub max_record_bytes: u64,

    /// Input file, which may be packed with gzip, bzip2, xz, zstd or lz4; - for standard input
    #[arg(default_value = "-", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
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
    /// Format of the output
    #[arg(long, value_enum)]
    pub format: OutputFormat,
}

/// `nokv get` and `nokv del`.
#[derive(Debug, Args)]
pub struct Key {
    /// The key; put "--" before one that starts with "-"
    pub key: OsString,

    /// Read escapes in KEY, as scan prints them: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}

/// `nokv set`.
#[derive(Debug, Args)]
pub struct Set {
    /// The key; put "--" before one that starts with "-"
    pub key: OsString,

    /// The value
    #[arg(allow_hyphen_values = true)]
    pub value: OsString,

    /// Read escapes in KEY and VALUE, as scan prints them: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}

/// `nokv scan`.
#[derive(Debug, Args)]
pub struct Scan {
    /// Only print keys that start with this
    #[arg(long, value_name = "P", allow_hyphen_values = true, default_value = "", hide_default_value = true)]
    pub prefix: OsString,

    /// Start with the last key
    #[arg(long)]
    pub reverse: bool,

    /// Print at most this many records
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,

    /// Read escapes in the prefix, as scan prints them: \t \n \r \\ \xNN
    #[arg(long)]
    pub escaped: bool,
}

/// `nokv wal`.
#[derive(Debug, Subcommand)]
pub enum Wal {
    /// Print the records of a log, one on each line
    ///
    /// An incomplete last record gives a note, not an error. If whole records follow the damage, the output stops there with
    /// an error and exit code 1. A directory without segments is an error with exit code 2. Writes nothing.
    Dump(WalDir),

    /// Append records to a log, and create it if it is missing
    ///
    /// The records are the lines of standard input without their line feeds, or the values of --value or --hex. They survive
    /// power loss once the command has ended with exit code 0; with --sync, each one does as soon as it is appended. An
    /// incomplete end that an earlier crash left is removed first, with a note.
    Append(WalAppend),

    /// Check a log for damage
    ///
    /// Checks all segments and prints a table. The exit code is 1 if there is damage. An incomplete last record gives a note, not an error. A
    /// directory without segments is an error with exit code 2. Writes nothing.
    Verify(WalDir),

    /// Print the records of a log and, with --follow, new ones as they arrive
    ///
    /// Prints the same lines as `wal dump`. Works while another process writes to the log, and follows it from segment to
    /// segment. Writes nothing.
    Tail(WalTail),

    /// Copy the finished segments of a log and their indexes
    ///
    /// The segment that still takes records is not copied. Works while another process writes to the log. Every record
    /// is checked before its segment is copied.
    Backup(WalBackup),
}

/// `nokv wal backup`.
#[derive(Debug, Args)]
pub struct WalBackup {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// Directory for the copies; created if it is missing
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub to: PathBuf,

    /// Only copy segments with higher numbers than this
    #[arg(long, value_name = "SEGMENT", default_value_t = 0)]
    pub after: u32,
}

/// A log.
#[derive(Debug, Args)]
pub struct WalDir {
    /// Directory with the segments of the log
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    /// Extension of the segment files, with its dot
    #[arg(long, default_value = ".wal", value_name = "EXT", value_parser = extension)]
    pub ext: String,
}

/// `nokv wal append`.
#[derive(Debug, Args)]
pub struct WalAppend {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// A record, instead of those on standard input; can be repeated
    #[arg(long, value_name = "V", allow_hyphen_values = true, conflicts_with = "hex")]
    pub value: Vec<OsString>,

    /// A record in hexadecimal, instead of those on standard input; can be repeated
    #[arg(long, value_name = "HEX")]
    pub hex: Vec<String>,

    /// Log index of the first record; the next ones count up from it
    ///
    /// 0 means none. The default continues the indexes of the log. If the log already has this index, the new record replaces
    /// that one and all with higher indexes: lookups and readers by log index find the new ones, while `wal dump` shows
    /// both.
    #[arg(long, value_name = "N")]
    pub index: Option<u64>,

    /// Sync after every record instead of once at the end
    #[arg(long)]
    pub sync: bool,

    /// Size of new segments in bytes, a multiple of 8
    #[arg(long, value_name = "N", default_value_t = 16 << 20)]
    pub segment_bytes: u64,
}

/// `nokv wal tail`.
#[derive(Debug, Args)]
pub struct WalTail {
    /// The log.
    #[command(flatten)]
    pub log: WalDir,

    /// Wait for new records at the end; looks ten times a second
    #[arg(long, short)]
    pub follow: bool,

    /// Start after the record at this position, as `wal dump` prints it
    #[arg(long, value_name = "SEGMENT:OFFSET", value_parser = position)]
    pub after: Option<(u32, u64)>,
}

fn extension(text: &str) -> Result<String, String> {
    match text.strip_prefix('.') {
        Some(rest) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("an extension starts with a dot, such as .wal".to_owned()),
    }
}

/// Hides the flags of databases, which logs do not take.
fn of_databases() -> [Arg; 3] {
    let flag =
        |name: &'static str| Arg::new(name).long(name).hide(true).value_parser(clap::value_parser!(PathBuf));
    [flag("workdir"), flag("config"), Arg::new("pd_addr").long("pd-addr").hide(true)]
}

fn position(text: &str) -> Result<(u32, u64), String> {
    let parsed = text.split_once(':').and_then(|(s, o)| Some((s.parse().ok()?, o.parse().ok()?)));
    parsed.ok_or_else(|| "write SEGMENT:OFFSET with two numbers, such as 3:64".to_owned())
}

/// `nokv repair`.
#[derive(Debug, Args)]
pub struct Repair {
    /// Carry out the plan
    #[arg(long)]
    pub apply: bool,
}

/// `nokv checkpoint`.
#[derive(Debug, Args)]
pub struct Checkpoint {
    /// Directory of the copy; must be new or empty
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub to: PathBuf,

    /// Let the Redis server at this address make the copy, on its machine
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "HOST:PORT")]
    pub redis_addr: Option<String>,

    /// User at that server, if not the default one
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "NAME", requires = "redis_addr")]
    pub user: Option<String>,

    /// Password there; the environment variable REDISCLI_AUTH keeps it out of the list of processes
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "PASSWORD", requires = "redis_addr")]
    pub pass: Option<String>,
}
