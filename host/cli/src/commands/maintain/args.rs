//! The arguments of the maintenance commands. The doc comments are the help texts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueHint};

use crate::args::moment::{self, Moment};
use crate::args::quantity::size;
use crate::process::service::ServiceArgs;

/// `nokv compact`.
#[derive(Debug, Args)]
pub struct Compact {
    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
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

    /// Password for --redis-addr; prefer the environment variable REDISCLI_AUTH, which does not show in the
    /// process list
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "PASSWORD", requires = "redis_addr")]
    pub pass: Option<String>,

    /// TLS for --redis-addr.
    #[cfg(feature = "redis")]
    #[command(flatten)]
    pub tls: crate::commands::redis::client::TlsArgs,
}

/// The key of encrypted backups.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Encrypt and decrypt the backups with the age keys in this file
    ///
    /// Create the file with `age-keygen -o FILE`. A directory holds either encrypted backups or others, and
    /// every command on encrypted ones needs the key. If the file has several keys, each of them can decrypt
    /// the new files.
    #[arg(long, value_name = "FILE", hide = !cfg!(feature = "encryption"))]
    pub encryption_key: Option<PathBuf>,
}

/// `nokv backup`.
#[derive(Debug, Args)]
pub struct Backup {
    /// Backup directory of this database, or s3://BUCKET/PREFIX
    #[arg(value_name = "ADDRESS")]
    pub to: String,

    /// Then remove the files that no moment of this period needs, such as 7d
    #[arg(long, value_name = "TIME", value_parser = moment::period)]
    pub retention: Option<Duration>,

    /// The encryption key.
    #[command(flatten)]
    pub key: KeyArgs,
}

/// `nokv backups`.
#[derive(Debug, Args)]
pub struct Backups {
    /// Backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "ADDRESS")]
    pub from: String,

    /// Also read every file that a restore can need
    #[arg(long)]
    pub verify: bool,

    /// Dry run: show what this retention period would remove
    #[arg(long, value_name = "TIME", value_parser = moment::period)]
    pub retention: Option<Duration>,

    /// List only this history
    #[arg(long, value_name = "NAME")]
    pub history: Option<String>,

    /// Delete all files of a history whose server has stopped
    #[arg(long, value_name = "NAME", conflicts_with_all = ["verify", "retention", "history"])]
    pub remove_history: Option<String>,

    /// The encryption key.
    #[command(flatten)]
    pub key: KeyArgs,
}

/// `nokv restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// The directory or s3:// address of a backup, or of an uploaded checkpoint
    #[arg(value_name = "ADDRESS")]
    pub from: String,

    /// Restore the state at this time [default: latest]
    ///
    /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), or a relative time such as "5m
    /// ago".
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    pub at: Option<Moment>,

    /// Restore this history, if several servers have backed up there; `nokv backups` lists the names
    #[arg(long, value_name = "NAME")]
    pub history: Option<String>,

    /// The encryption key.
    #[command(flatten)]
    pub key: KeyArgs,
}

/// `nokv wal`.
#[derive(Debug, Subcommand)]
pub enum Wal {
    /// Print the records of a log, one per line
    ///
    /// A torn last record produces a note, not an error. If valid records follow a corrupt one, the output
    /// stops at the corruption and the exit code is 1. A directory without segments is an error (exit code
    /// 2). Writes nothing.
    Dump(WalDir),

    /// Append records to a log, creating the log if necessary
    ///
    /// The records are the lines of standard input, without line feeds, or the values of --value or --hex.
    /// Exit code 0 means that all of them are synced to disk. A torn tail from an earlier crash is truncated
    /// first, with a note.
    Append(WalAppend),

    /// Check a log for corruption
    ///
    /// Verifies all segments and prints a table. The exit code is 1 if there is corruption. A torn last
    /// record produces a note, not an error. A directory without segments is an error (exit code 2). Writes
    /// nothing.
    Verify(WalDir),

    /// Print the records of a log and, with --follow, new ones as they arrive
    ///
    /// The output format is that of `wal dump`. Works while another process writes to the log, and follows
    /// segment rotation. Writes nothing.
    Tail(WalTail),

    /// Copy the sealed segments of a log and their indexes
    ///
    /// The active segment is not copied. Works while another process writes to the log. Every record is
    /// verified before its segment is copied.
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
    /// 0 means no index. By default, numbering continues after the last index in the log. If the log already
    /// contains this index, the new record supersedes that record and all with higher indexes: reads by log
    /// index return the new records, while `wal dump` shows both.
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

fn position(text: &str) -> Result<(u32, u64), String> {
    let parsed = text.split_once(':').and_then(|(s, o)| Some((s.parse().ok()?, o.parse().ok()?)));
    parsed.ok_or_else(|| "write SEGMENT:OFFSET with two numbers, such as 3:64".to_owned())
}
