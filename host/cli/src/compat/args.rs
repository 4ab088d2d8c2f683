//! The released argument types.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, Parser, ValueEnum};

use super::adapter::{arguments, subcommands};
use super::inspect::{RemoteArgs, StatsArgs};
#[cfg(feature = "redis")]
use super::redis::RedisArgs;
use super::service::ServiceArgs;
use super::top::TopArgs;
use super::workload::WorkloadArgs;
use crate::commands::cluster::topology::ConfigCommand;
use crate::commands::cluster::{ClusterArgs, CredentialArgs, PdArgs, ServeArgs, TokenArgs};
use crate::records::tsv::Escapes;

arguments! {
    /// The whole command line.
    Cli = crate::args::Cli {
        workdir: Option<PathBuf> = optional,
        pd_addr: Option<String> = optional,
        config: Option<PathBuf> = optional,
        json: bool = required,
        credentials: CredentialArgs = flatten,
        command: Command = flatten,
    }
}

impl Parser for Cli {}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        crate::args::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        crate::args::Cli::command_for_update()
    }
}

subcommands! {
    /// The subcommands of `nokv`.
    Command = crate::args::Command {
        "get" => Get(Key),
        "set" => Set(Set),
        "del" => Del(Key),
        "scan" => Scan(Scan),
        "import" => Import(Import),
        "export" => Export(Export),
        #[cfg(feature = "redis")]
        "redis" => Redis(RedisArgs),
        "cluster" => Cluster(ClusterArgs),
        "serve" => Serve(ServeArgs),
        "pd" => Pd(PdArgs),
        "token" => Token(TokenArgs),
        "config" => Config(ConfigCommand),
        "stats" => Stats(StatsArgs),
        "top" => Top(TopArgs),
        "hot" => Hot(RemoteArgs),
        "pins" => Pins(RemoteArgs),
        "manifest" => Manifest,
        "vlog" => Vlog,
        "regions" => Regions,
        "options" => Options(OptionsArgs),
        "check" => Check,
        "repair" => Repair(Repair),
        "compact" => Compact(Compact),
        "checkpoint" => Checkpoint(Checkpoint),
        "wal" => Wal(Wal),
        "workload" => Workload(WorkloadArgs),
        "completions" => Completions(Completions),
        "man" => Man(ManArgs),
    }
}

subcommands! {
    /// The subcommands of `nokv wal`.
    Wal = crate::commands::maintain::args::Wal {
        "dump" => Dump(WalDir),
        "append" => Append(WalAppend),
        "verify" => Verify(WalDir),
        "tail" => Tail(WalTail),
        "backup" => Backup(WalBackup),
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
}

arguments! {
    /// `nokv get` and `nokv del`.
    Key = crate::commands::data::args::Key {
        key: OsString = or_empty,
        escaped: bool = required,
    }

    /// `nokv set`.
    Set = crate::commands::data::args::Set {
        key: OsString = required,
        value: OsString = or_empty,
        escaped: bool = required,
    }

    /// `nokv scan`.
    Scan = crate::commands::data::args::Listing {
        prefix: OsString = required,
        reverse: bool = required,
        limit: Option<u64> = optional,
        escaped: bool = required,
    }

    /// `nokv import`.
    Import = crate::commands::data::args::Import {
        format: Option<InputFormat> = input_format,
        key: Option<String> = optional,
        escapes: Option<Escapes> = optional,
        max_record_bytes: u64 = required,
        file: PathBuf = required,
        service: ServiceArgs = flatten,
    }

    /// `nokv export`.
    Export = crate::commands::data::args::Export {
        format: OutputFormat = output_format,
    }

    /// `nokv options`.
    OptionsArgs = crate::commands::monitor::options::OptionsArgs {
        toml: bool = required,
    }

    /// `nokv completions`.
    Completions = crate::commands::tools::Completions {
        shell: clap_complete::Shell = required,
    }

    /// `nokv man`.
    ManArgs = crate::commands::tools::ManArgs {
        dir: Option<PathBuf> = optional,
    }

    /// `nokv compact`.
    Compact = crate::commands::maintain::args::Compact {
        service: ServiceArgs = flatten,
    }

    /// `nokv repair`.
    Repair = crate::commands::maintain::args::Repair {
        apply: bool = required,
    }

    /// `nokv checkpoint`.
    Checkpoint = crate::commands::maintain::args::Checkpoint {
        to: PathBuf = required,
        #[cfg(feature = "redis")]
        redis_addr: Option<String> = optional,
        #[cfg(feature = "redis")]
        user: Option<String> = optional,
        #[cfg(feature = "redis")]
        pass: Option<String> = optional,
    }

    /// The location of a log.
    WalDir = crate::commands::maintain::args::WalDir {
        dir: PathBuf = required,
        ext: String = required,
    }

    /// `nokv wal append`.
    WalAppend = crate::commands::maintain::args::WalAppend {
        log: WalDir = flatten,
        value: Vec<OsString> = many,
        hex: Vec<String> = many,
        index: Option<u64> = optional,
        sync: bool = required,
        segment_bytes: u64 = required,
    }

    /// `nokv wal tail`.
    WalTail = crate::commands::maintain::args::WalTail {
        log: WalDir = flatten,
        follow: bool = required,
        after: Option<(u32, u64)> = optional,
    }

    /// `nokv wal backup`.
    WalBackup = crate::commands::maintain::args::WalBackup {
        log: WalDir = flatten,
        to: PathBuf = required,
        after: u32 = required,
    }
}
