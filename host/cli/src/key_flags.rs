//! Flags of `get`, `set`, `del`, `scan`, `import` and `export` that are not fields of their argument structs. Those structs are public
//! and have only public fields, so a new field would break the programs that construct them.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, ValueEnum, value_parser};

use super::args::OutputFormat;
use super::moment::Moment;

const CSV: &str = "csv";
const RDB: &str = "rdb";

/// The values of the flags.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyFlags {
    /// `--at` of `get`, `scan` and `export`.
    pub at: Option<Moment>,
    /// `set --ttl`.
    pub ttl: Option<Duration>,
    /// `set` has no VALUE argument.
    pub value_from_stdin: bool,
    /// `del --prefix`.
    pub prefix: Option<OsString>,
    /// `scan --start`.
    pub start: Option<OsString>,
    /// `scan --end`.
    pub end: Option<OsString>,
    /// `scan --keys-only`.
    pub keys_only: bool,
    /// `scan --count`.
    pub count: bool,
    /// `export --format csv`.
    pub csv: bool,
    /// `export --format rdb`.
    pub rdb: bool,
    /// `export --rdb-target`.
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only RDB files use it"))]
    pub rdb_target: Option<String>,
    /// `import --skip-unsupported`.
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only RDB files use it"))]
    pub skip_unsupported: bool,
}

impl KeyFlags {
    /// Reads the flags from the matches of the whole command line.
    pub fn of(matches: &ArgMatches) -> Self {
        let at = matches.subcommand().and_then(|(_, command)| command.try_get_one("at").ok()?.copied());
        let none = Self { at, ..Self::default() };
        match matches.subcommand() {
            Some(("set", set)) => Self {
                ttl: set.get_one("ttl").copied(),
                value_from_stdin: set.value_source("value") != Some(ValueSource::CommandLine),
                ..none
            },
            Some(("del", del)) => Self { prefix: del.get_one("prefix").cloned(), ..none },
            Some(("scan", scan)) => Self {
                start: scan.get_one("start").cloned(),
                end: scan.get_one("end").cloned(),
                keys_only: scan.get_flag("keys-only"),
                count: scan.get_flag("count"),
                ..none
            },
            Some(("export", export)) => {
                let is =
                    |format: &str| export.get_raw("format").into_iter().flatten().any(|name| name == format);
                Self { csv: is(CSV), rdb: is(RDB), rdb_target: export.get_one("rdb-target").cloned(), ..none }
            }
            Some(("import", import)) => {
                Self { skip_unsupported: import.get_flag("skip-unsupported"), ..none }
            }
            _ => none,
        }
    }
}

fn key_flag(name: &'static str, help: &'static str) -> Arg {
    let flag = Arg::new(name).long(name).value_name("KEY").help(help);
    flag.allow_hyphen_values(true).value_parser(value_parser!(OsString))
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Makes a positional argument optional.
pub(super) fn optional(arg: Arg) -> Arg {
    arg.required(false).default_value("").hide_default_value(true)
}

pub(super) fn of_set() -> [Arg; 1] {
    let help = "Expire the key after this time, such as 500ms, 90s or 7d; a bare number is seconds";
    [Arg::new("ttl").long("ttl").value_name("TIME").help(help).value_parser(ttl)]
}

pub(super) fn of_del() -> [Arg; 1] {
    let prefix = key_flag("prefix", "Delete all keys with this prefix, and print their number");
    [prefix.value_name("P").conflicts_with("key").required_unless_present("key")]
}

pub(super) fn of_scan() -> [Arg; 4] {
    [
        key_flag("start", "Only print this key and greater ones"),
        key_flag("end", "Only print keys less than this one"),
        switch("keys-only", "Print the keys without values, including those of Redis collections"),
        switch("count", "Print only the number of keys, including those of Redis collections"),
    ]
}

pub(super) fn of_import() -> [Arg; 1] {
    let help = "With rdb: skip and list keys of unsupported types, instead of rejecting the file";
    [switch("skip-unsupported", help).hide(!cfg!(feature = "redis"))]
}

pub(super) fn of_export() -> [Arg; 1] {
    let help = "With rdb: the server that must load hashes with field expiry [default: redis]";
    let flag = Arg::new("rdb-target").long("rdb-target").value_name("SERVER").help(help);
    [flag.value_parser(["redis", "valkey"]).hide(!cfg!(feature = "redis"))]
}

/// Adds `csv` and `rdb` to the values of `export --format`. They parse as TSV; [`KeyFlags`] tells them apart.
pub(super) fn with_csv(format: Arg) -> Arg {
    let csv = PossibleValue::new(CSV).help("The columns key and value, for spreadsheets; not an exact copy");
    let names = OutputFormat::value_variants().iter().filter_map(ValueEnum::to_possible_value).chain([csv]);
    let rdb =
        PossibleValue::new(RDB).help("A Redis RDB file: all databases, types, expiry times and functions");
    let names = names.chain(cfg!(feature = "redis").then_some(rdb));
    let parse = |name: String| OutputFormat::from_str(&name, false).unwrap_or(OutputFormat::Tsv);
    format.value_parser(PossibleValuesParser::new(names).map(parse))
}

fn ttl(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs);
    let time = seconds.or_else(|_| humantime::parse_duration(text)).map_err(|error| error.to_string())?;
    let is_valid = time >= Duration::from_millis(1) && time <= Duration::from_secs(1000 * 365 * 86_400);
    is_valid.then_some(time).ok_or_else(|| "it must be between 1ms and 1000 years".to_owned())
}
