//! The arguments of the commands on records. The doc comments are the help texts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};

use crate::args::moment::{self, Moment};
use crate::args::quantity::size;
use crate::process::service::ServiceArgs;
use crate::records::tsv::Escapes;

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

/// `--at` of the commands that read records.
#[derive(Debug, Args)]
pub struct ReadTime {
    /// Read a cluster as it was at this time, within its GC lifetime
    ///
    /// TIME is a date such as 2026-03-01T14:05:00Z (UTC if it has no zone), a relative time such as "5m ago",
    /// or a timestamp that nokv printed.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment::parse)]
    pub at: Option<Moment>,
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

/// `nokv import`.
#[derive(Debug, Args)]
pub struct Import {
    /// Input format [default: detected from the first lines]
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,

    /// Field or column to use as the key; user.id means the field id of the nested object user
    ///
    /// The value is the whole object (jsonl, json), stanza (deb822) or row. A row is stored as a JSON object
    /// such as {"id":"7","name":"Ada"}. Without --key, a table must have the columns key and value.
    #[arg(long, value_name = "FIELD", required_if_eq("format", "deb822"))]
    pub key: Option<String>,

    /// Whether a backslash in tsv input starts an escape sequence
    ///
    /// Without this flag, backslashes start escapes, but an ambiguous one (as in C:\temp) stops the import
    /// with an error.
    #[arg(long, value_enum)]
    pub escapes: Option<Escapes>,

    /// Maximum size of one line, row, object or stanza
    ///
    /// Parsing a record needs several times its size in memory. The limit does not apply to rdb.
    #[arg(
        long,
        value_name = "SIZE",
        default_value_t = crate::records::limits::RECORD_BYTES_DEFAULT,
        value_parser = size::<u64>(1..)
    )]
    pub max_record_bytes: u64,

    /// Input file, optionally compressed with gzip, bzip2, xz, zstd or lz4; - for standard input
    #[arg(default_value = "-", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,

    /// With rdb: skip and list keys of unsupported types and data behind the dump, instead of rejecting the
    /// file
    #[arg(long, hide = !cfg!(feature = "redis"))]
    pub skip_unsupported: bool,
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
    /// A Redis RDB file (dump.rdb), or its append-only file or directory: all databases, types and expiry
    /// times
    #[cfg(feature = "redis")]
    #[value(alias = "aof")]
    Rdb,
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

    /// Go on although the format cannot carry all data of the database
    #[arg(long)]
    pub accept_loss: bool,
}

/// Output formats of `nokv export`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// One {"key": ..., "value": ...} per line; key_hex or value_hex for bytes that are not UTF-8, and
    /// expires_at in Unix milliseconds
    Jsonl,
    /// Key, TAB, value; escapes: \t \n \r \\ and \xNN
    Tsv,
    /// The columns key and value, for spreadsheets; not an exact copy
    Csv,
    /// A Redis RDB file: all databases, types, expiry times and functions
    #[cfg(feature = "redis")]
    Rdb,
}
