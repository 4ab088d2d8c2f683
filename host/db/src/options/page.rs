//! The page about the options, `docs/options.md`: made from the table, so that it cannot fall behind.

use std::fmt::Write;

use super::OPTION_FIELDS;

const HEAD: &str = "\
# Options

This page is generated from the table of options in the code. `NOKV_BLESS=1 cargo test -p nokv-tests --test repository
options_page` updates it.

All options are fields of `nokv::Options`, and each can have another value the next time the database is opened.
`nokv options` shows the current values. `nokv options --toml` prints a file with all options, which `--config FILE` and
`Options::from_toml_file` read. Environment variables are not used.

Some settings exist only in code: the clock, the event listener, the file system, and `background_threads` and `seed`, with
which a simulation runs a database in one thread.

- **bytes**: a whole number, or one with a unit: `\"64KiB\"`, `\"64MiB\"`, `\"1GiB\"`.
- **duration**: always with a unit: `\"250ms\"`, `\"30s\"`, `\"5m\"`, `\"1h\"`.
- **ratio**: a number with a fraction. NaN and infinities are errors.
- **count**: a whole number. Negative numbers are errors; where the original uses them for \"off\" or \"default\", 0 has that
  meaning here.

An unknown option, a wrong type or unit, or a value out of range is an error that names the option and the line. If an option
has another name here than in the original, the error for the old name gives the new one.
";

/// The page about the options.
pub fn page() -> String {
    let mut out = String::from(HEAD);
    let mut group = "";
    for field in OPTION_FIELDS {
        if field.group != group {
            group = field.group;
            let _ = write!(
                out,
                "\n## {group}\n\n| option | type | default | meaning | name in the original |\n|---|---|---|---|---|\n"
            );
        }
        let doc: Vec<&str> = field.doc.iter().map(|line| line.trim()).collect();
        let doc = doc.join(" ").replace('|', "\\|");
        let original =
            if field.original.is_empty() { "-".to_string() } else { format!("`{}`", field.original) };
        let default = match field.name {
            // These depend on what is compiled in.
            "mem_table_engine" => "`\"art\"`, or `\"skiplist\"` if that is not compiled in".to_string(),
            "compression" => "`\"lz4\"`, or `\"none\"` if that is not compiled in".to_string(),
            _ => format!("`{}`", field.default_value()),
        };
        let kind = field.kind.name();
        // Writing to a string cannot fail.
        let _ = writeln!(out, "| `{}` | {kind} | {default} | {doc} | {original} |", field.name);
    }
    out
}
