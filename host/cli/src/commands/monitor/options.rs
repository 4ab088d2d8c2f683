//! `nokv options`.

use std::io::{self, Write};
use std::path::Path;

use nokv_db::{OPTION_FIELDS, OptionField, OptionKind, Options};
use serde_json::{Value as Json, json};

use crate::output;
use crate::session::Session;
use crate::store::{Backend, Failure, Result, db};

/// Width of the printed text.
const COLUMNS: usize = 80;

/// Prints the options that are in effect.
pub(crate) fn print(out: &mut dyn Write, options: &Options, toml: bool, json: bool) -> io::Result<()> {
    if toml {
        return out.write_all(options.to_toml().as_bytes());
    }
    if json {
        let all: Vec<Json> = OPTION_FIELDS.iter().map(|field| as_json(field, options)).collect();
        return output::answer(out, &Json::Array(all), true);
    }
    let mut group = "";
    for field in OPTION_FIELDS {
        if field.group != group {
            let gap = if group.is_empty() { "" } else { "\n" };
            group = field.group;
            writeln!(out, "{gap}{group}")?;
        }
        print_field(out, field, options)?;
    }
    Ok(())
}

fn doc(field: &OptionField) -> String {
    let lines: Vec<&str> = field.doc.iter().map(|line| line.trim()).collect();
    lines.join(" ")
}

fn as_json(field: &OptionField, options: &Options) -> Json {
    let value = field.value(options);
    let default = field.default_value();
    json!({
        "name": field.name,
        "group": field.group,
        "type": field.kind.name(),
        "value": typed(field.kind, &value),
        "default": typed(field.kind, &default),
        "is_default": value == default,
        "superseded": field.is_superseded(),
        "original": field.original,
        "doc": doc(field),
    })
}

/// Converts booleans and plain numbers to JSON values. Strings and values with a unit become JSON strings.
fn typed(kind: OptionKind, value: &str) -> Json {
    let plain = match kind {
        OptionKind::Bool => value.parse::<bool>().ok().map(Json::from),
        OptionKind::Count => value.parse::<u64>().ok().map(Json::from),
        OptionKind::Ratio => value.parse::<f64>().ok().map(Json::from),
        _ => None,
    };
    plain.unwrap_or_else(|| unquoted(value).into())
}

/// Strips the quotes from a TOML string. Returns other values unchanged.
fn unquoted(value: &str) -> String {
    let text = format!("v = {value}").parse::<toml::Table>();
    match text.ok().and_then(|mut table| table.remove("v")) {
        Some(toml::Value::String(text)) => text,
        _ => value.to_string(),
    }
}

fn print_field(out: &mut dyn Write, field: &OptionField, options: &Options) -> io::Result<()> {
    let value = field.value(options);
    let default = field.default_value();
    let mut notes = Vec::new();
    if value == default {
        notes.push("default".to_string());
    } else {
        notes.push(format!("default {default}"));
    }
    if field.is_superseded() {
        notes.push("superseded".to_string());
    }
    if !field.original.is_empty() {
        notes.push(format!("original {}", field.original));
    }
    let mark = if value == default { ' ' } else { '*' };
    writeln!(out, "{mark} {} = {value}", field.name)?;
    wrapped(out, &format!("[{}]", notes.join(", ")), "      ")?;
    wrapped(out, &doc(field), "      ")
}

/// Prints `text` wrapped at 80 columns.
fn wrapped(out: &mut dyn Write, text: &str, indent: &str) -> io::Result<()> {
    let mut line = String::new();
    for word in text.split_whitespace() {
        if !line.is_empty() && indent.len() + line.chars().count() + 1 + word.chars().count() > COLUMNS {
            writeln!(out, "{indent}{line}")?;
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    writeln!(out, "{indent}{line}")
}

/// `nokv options`.
#[derive(Debug, clap::Args)]
pub struct OptionsArgs {
    /// Print the options as a TOML file for --config
    #[arg(long)]
    pub toml: bool,
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn options(&mut self, workdir: Option<&Path>, args: &OptionsArgs) -> Result<()> {
        let mut options = self.config.clone().unwrap_or_default();
        if let Some(dir) = workdir {
            if args.toml {
                db::text_of(dir)?;
            }
            options.work_dir = dir.to_path_buf();
        }
        print(self.out, &options, args.toml, self.json).map_err(|e| Failure::output(&e))
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::path::PathBuf;

    use nokv_server::settings::{Source, Sources, resolve};

    use super::*;
    use crate::args::node_file::ServeFlags;
    use crate::run;
    use crate::store::Exit;
    use crate::store::db::Files;

    fn nokv(args: &[&str]) -> (Exit, String, String) {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let args = std::iter::once("nokv").chain(args.iter().copied()).map(OsString::from);
        let exit = run(&Files, args, &mut out, &mut err, false);
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (exit, text(out), text(err))
    }

    fn ok(args: &[&str]) -> String {
        let (exit, out, err) = nokv(args);
        assert_eq!((exit, err.as_str()), (Exit::Done, ""), "{args:?}");
        out
    }

    #[test]
    fn every_option_is_printed_with_its_doc_in_80_columns() {
        let text = ok(&["options"]);
        for field in OPTION_FIELDS {
            let value = format!("\n  {} = {}\n", field.name, field.default_value());
            assert!(text.contains(&value), "{}", field.name);
        }
        let long: Vec<&str> = text.lines().filter(|line| line.chars().count() > 80).collect();
        assert!(long.is_empty(), "{long:?}");
        assert!(text.contains("[default, superseded, original DiscardStatsFlushThreshold]"), "{text}");
    }

    #[test]
    fn options_that_differ_from_the_default_are_marked() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = dir.path().join("c.toml");
        std::fs::write(&config, "block_bytes = \"8KiB\"\n").expect("a writable directory");
        let text = ok(&["options", "--config", config.to_str().expect("text")]);
        assert!(text.contains("\n* block_bytes = \"8KiB\"\n      [default \"4KiB\"]\n"), "{text}");
        let json = ok(&["options", "--json", "--config", config.to_str().expect("text")]);
        let all: Json = serde_json::from_str(&json).expect("JSON");
        let field = all.as_array().expect("a list").iter().find(|f| f["name"] == "block_bytes");
        let field = field.expect("the option");
        assert_eq!((&field["value"], &field["is_default"]), (&json!("8KiB"), &json!(false)));
        assert_eq!(field["default"], "4KiB");
        for field in all.as_array().expect("a list") {
            let is_of_kind = |value: &Json| match field["type"].as_str() {
                Some("bool") => value.is_boolean(),
                Some("count") => value.is_u64(),
                Some("ratio") => value.is_f64(),
                _ => value.is_string(),
            };
            assert!(is_of_kind(&field["value"]) && is_of_kind(&field["default"]), "{field}");
        }
    }

    #[test]
    fn the_toml_form_is_a_file_that_other_commands_take() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
        let toml = ok(&["options", "--toml", "--workdir", &path("db")]);
        std::fs::write(path("c.toml"), &toml).expect("a writable directory");
        assert_eq!(ok(&["options", "--toml", "--config", &path("c.toml")]), toml);
        // The file names the directory; --workdir goes before it.
        ok(&["set", "--config", &path("c.toml"), "k", "v"]);
        assert_eq!(ok(&["get", "--workdir", &path("db"), "k"]), "v\n");
        ok(&["set", "--config", &path("c.toml"), "--workdir", &path("other"), "k", "w"]);
        assert_eq!(ok(&["get", "--workdir", &path("other"), "k"]), "w\n");
    }

    /// `nokv options --toml > o.toml; nokv set --config o.toml a b` was refused: the default directory
    /// counted as none.
    #[test]
    fn work_dir_from_the_file_applies_even_if_it_equals_the_default() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = dir.path().join("o.toml");
        let of = |text: &str| {
            std::fs::write(&config, text).expect("a writable directory");
            let mut sources = Sources::default();
            sources.read_toml(&config, Source::File(0), &mut ServeFlags::default(), false).expect("options");
            resolve(&sources).expect("settings").work_dir
        };
        assert_eq!(of(&ok(&["options", "--toml"])), Some(PathBuf::from("nokv-data")));
        assert_eq!(of(&ok(&["options", "--toml", "--workdir", "a \"b\""])), Some(PathBuf::from("a \"b\"")));
        assert_eq!(of("sync_writes = true\n"), None);
        assert_eq!(of("# work_dir = \"x\"\n"), None);
        let (exit, _, err) = nokv(&["get", "--config", config.to_str().expect("text"), "k"]);
        assert!(exit == Exit::Error && err.starts_with("nokv: no database specified: "), "{err}");
    }

    #[test]
    #[cfg(unix)]
    fn a_directory_that_no_file_can_name_is_refused() {
        use std::os::unix::ffi::OsStringExt;
        let args = ["nokv", "options", "--toml", "--workdir"].map(OsString::from);
        let args = args.into_iter().chain([OsString::from_vec(vec![b'd', 0xff])]);
        let mut out = Vec::new();
        let mut err = Vec::new();
        assert_eq!(run(&Files, args, &mut out, &mut err, false), Exit::Error);
        assert!(out.is_empty() && err.starts_with(b"nokv: the name is not UTF-8: "));
    }

    #[test]
    fn options_from_the_file_have_an_effect() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
        std::fs::write(path("c.toml"), "max_batch_bytes = 100\n").expect("a writable directory");
        let long = "v".repeat(200);
        let (exit, _, err) =
            nokv(&["set", "--config", &path("c.toml"), "--workdir", &path("db"), "k", &long]);
        assert_eq!(exit, Exit::Error);
        assert!(err.contains("above the limit of 100"), "{err}");
    }

    #[test]
    fn a_mistake_in_the_file_is_one_line_that_names_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("text").to_owned();
        std::fs::write(path("c.toml"), "# mine\nvalue_threshold = 1\n").expect("a writable directory");
        let (exit, _, err) = nokv(&["set", "--config", &path("c.toml"), "--workdir", &path("db"), "k", "v"]);
        assert_eq!(exit, Exit::Error);
        let start =
            format!("nokv: value_threshold is named value_threshold_bytes here: {} line 2: ", path("c.toml"));
        assert!(err.starts_with(&start) && err.lines().count() == 1, "{err}");
        assert!(!dir.path().join("db").exists());
        let (exit, _, err) = nokv(&["options", "--config", &path(".")]);
        assert!(exit == Exit::Error && err.starts_with("nokv: this is a directory: "), "{err}");
        std::fs::write(path("redis.conf"), "port 6380\n").expect("a writable directory");
        let (exit, _, err) = nokv(&["options", "--config", &path("redis.conf")]);
        assert!(exit == Exit::Error && err.contains("only nokv redis reads a redis.conf"), "{err}");
        // What is wrong binds the file's option to two that are not in it.
        std::fs::write(path("c.toml"), "num_level_zero_tables = 100\n").expect("a writable directory");
        let (exit, _, err) = nokv(&["options", "--config", &path("c.toml")]);
        assert!(exit == Exit::Error && err.contains("c.toml line 1"), "{err}");
        let defaults =
            "; not in the file, so with its default: level0_stop_tables = 24, level0_compaction_tables = 4";
        assert!(err.contains(defaults), "{err}");
        let (exit, _, err) = nokv(&["options", "--config", &path("none.toml")]);
        assert!(exit == Exit::Error && err.contains("none.toml"), "{err}");
    }
}
