//! Generates the manual's `docs/reference/configuration.md` from the option table, so that the page cannot go
//! out of date.

use std::fmt::Write;

use super::OPTION_FIELDS;
use super::hosts::TREATMENTS;

const HEAD: &str = "\
# Configuration

These are the options of the storage engine. Each is a field of `nokv::Options` and a key in a TOML file, and may change
between opens. For server settings, see [Redis server](../redis.md) and [Deploy a cluster](../deploy.md); for tuning advice, see
[Operate](../operate.md).

`nokv options` lists the current values, with their names in the Go original. `nokv options --toml` prints a complete
file, with each option's meaning and default, which the documentation of `nokv::Options` has too. Load such a file with
`--config FILE` or, with the feature `toml`, `Options::from_toml_file`. The only environment variable is
[`NOKV_MMAP=0`](guarantees.md#memory-mapped-writes), which turns off all memory maps. The clock, the event
listener, the file system, `background_threads` and `seed` can only be set in code.

A node's file takes these keys too. A server sizes the memtables and caches that you do not set by its
[memory budget](../operate.md#memory), so they can differ from the defaults.

- **bytes**: an integer, or a string with a unit: `\"64KiB\"`, `\"64MB\"`, `\"1.5GiB\"`. All units are powers of 1024.
- **duration**: a string with a unit: `\"250ms\"`, `\"30s\"`, `\"5m\"`, `\"1h\"`.
- **ratio**: a finite, non-negative number.
- **count**: a non-negative integer.

An unknown key, a wrong type or unit, or a value out of range is an error that names the option and the line. For a key
from the Go original, the error gives the new name.

<!-- Generated from host/db/src/options. To update, run the `options_page` test with NOKV_BLESS=1. -->
";

const HOSTS: &str = "
## Servers and nodes

They apply all options but these, and log a warning if you set one. A gateway has no database, and applies none.

| option | Redis server | node |
|---|---|---|
";

/// Renders the manual's configuration page as Markdown.
pub fn page() -> String {
    let mut out = String::from(HEAD);
    out.push_str("\n## Options\n\n| group | options |\n|---|---|\n");
    for fields in OPTION_FIELDS.chunk_by(|a, b| a.group == b.group) {
        let names: Vec<String> = fields.iter().map(|field| format!("`{}`", field.name)).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(out, "| {} | {} |", fields[0].group, names.join(", "));
    }

    out.push_str(HOSTS);
    for (name, [server, node]) in TREATMENTS {
        let _ = writeln!(out, "| `{name}` | {server} | {node} |");
    }
    out
}
