//! Options as a TOML file: flat, one key for each option of [`OPTION_FIELDS`].
//!
//! The clock, the listener, the file system, background threads and the seed are set in code only.
//! Environment variables are not used.
//!
//! 1. Parsing is strict: an unknown or repeated key, a wrong type or unit, or a value out of range is an
//!    error that names the key, the file and the line.
//! 2. [`Options::from_toml_str`] reads back what [`Options::to_toml`] writes.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use nokv_core::error::IoContext;
use nokv_core::vfs::{OpenMode, VfsFile};
use nokv_core::{Error, Result, Vfs};
use nokv_vfs_std::StdFs;
use toml::de::DeTable;

use super::{OPTION_FIELDS, OptionField, Options};

/// The maximum size of an options file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Settings that can only be made in code, not in a file.
const NOT_TEXT: [&str; 6] = ["clock", "listener", "fs", "file_system", "background_threads", "seed"];
/// Follows the name of such a setting in its error message.
const CODE_ONLY: &str = " cannot be set in a file";
/// Follows an unknown key in its error message.
const UNKNOWN: &str = " is not an option";

/// The TOML text and its name, for locating errors by line.
struct Source<'a> {
    text: &'a str,
    name: &'a str,
}

impl Source<'_> {
    fn line(&self, at: usize) -> usize {
        let before = self.text.as_bytes().get(..at).unwrap_or(self.text.as_bytes());
        before.iter().filter(|byte| **byte == b'\n').count() + 1
    }

    fn error(&self, line: usize, what: &str) -> Error {
        Error::InvalidArgument(format!("{}:{line}: {what}", self.name))
    }
}

/// Normalises a name for comparison: lower case, letters and digits only.
fn folded(name: &str) -> String {
    name.chars().filter(|c| c.is_ascii_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

/// The Levenshtein edit distance between `a` and `b`.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, y) in row.iter_mut().skip(1).zip(b.bytes()) {
            let here = (diagonal + usize::from(x != y)).min(left + 1).min(*cell + 1);
            diagonal = std::mem::replace(cell, here);
            left = here;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or(0)
}

/// The error message for an unknown key, with a suggestion if an option has a similar or former name.
fn unknown(key: &str) -> String {
    let same = |name: &str| folded(name) == folded(key);
    if NOT_TEXT.iter().any(|name| same(name)) {
        return format!("{key}{CODE_ONLY}: set it in code, in Options");
    }
    if let Some(field) = OPTION_FIELDS.iter().find(|f| same(f.original) || same(f.name)) {
        let unit = match (field.original, field.is_cache()) {
            (_, true) => " (a size in bytes instead of a number of entries)",
            _ => "",
        };
        return format!("{key} is named {} here{unit}", field.name);
    }
    let near = OPTION_FIELDS.iter().map(|f| (distance(f.name, key), f.name)).min();
    match near.filter(|(distance, _)| *distance <= 3) {
        Some((_, name)) => format!("{key}{UNKNOWN}; did you mean {name}?"),
        None => format!("{key}{UNKNOWN}"),
    }
}

/// The setting that `message`, without its location, rejects because only code can set it.
pub fn code_only_setting(message: &str) -> Option<&str> {
    message.split_once(CODE_ONLY).map(|(name, _)| name)
}

/// The key that `message`, without its location, rejects as unknown.
pub fn unknown_option(message: &str) -> Option<&str> {
    message.split_once(UNKNOWN).map(|(key, _)| key)
}

impl Options {
    /// Reads options from a TOML file. Options that the file omits keep their defaults.
    ///
    /// Sizes are integers or strings with a unit (`"64MiB"`); durations are strings with a unit (`"30s"`,
    /// `"250ms"`). The clock, the listener and the file system can only be set in code.
    ///
    /// ```
    /// # use nokv_db as nokv;
    /// # fn main() -> nokv::Result<()> {
    /// let text = "mem_table_bytes = \"8MiB\"\nvalue_log_gc_interval = \"5m\"\n";
    /// let options = nokv::Options::from_toml_str(text, "example")?;
    /// assert_eq!(options.mem_table_bytes, 8 << 20);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be read; [`Error::InvalidArgument`], with the key, file and line, for
    /// invalid content.
    pub fn from_toml_file(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let name = path.display().to_string();
        let bad = |what: &str| Error::InvalidArgument(format!("{name}: {what}"));
        let file = path.to_str().ok_or_else(|| bad("the name is not UTF-8"))?;
        let file = StdFs::new().open(file, OpenMode::Read).at("open", &name)?;
        let len = file.size().at("size", &name)?;
        if len > FILE_BYTES_MAX {
            return Err(bad("longer than 1 MiB, the limit for an options file"));
        }
        let mut bytes = vec![0; len as usize];
        file.read_exact_at(&mut bytes, 0).at("read", &name)?;
        let text = String::from_utf8(bytes).map_err(|_| bad("the text is not UTF-8"))?;
        Self::from_toml_str(&text, &name)
    }

    /// Parses options from TOML text. Error messages refer to the text as `name`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`], with the key and line, for invalid content.
    pub fn from_toml_str(text: &str, name: &str) -> Result<Self> {
        let source = Source { text, name };
        let table = DeTable::parse(text).map_err(|error| {
            let line = source.line(error.span().map_or(text.len(), |span| span.start));
            source.error(line, &syntax_error(text, &error))
        })?;
        let table = table.get_ref();

        // Process the keys in file order, so that the first error in the file is the one reported.
        let mut entries: Vec<_> = table.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        let mut options = Self::default();
        let mut lines = BTreeMap::new();
        for (key, value) in entries {
            let line = source.line(key.span().start);
            let key = key.get_ref().as_ref();
            let Some(field) = OPTION_FIELDS.iter().find(|field| field.name == key) else {
                return Err(source.error(line, &unknown(key)));
            };
            field
                .parse_into(&mut options, value.get_ref())
                .map_err(|what| source.error(source.line(value.span().start), &format!("{key} {what}")))?;
            lines.insert(field.name, line);
        }

        options.validate().map_err(|error| match error {
            Error::InvalidArgument(what) => {
                // A constraint may involve two options. Report the line of the first one that the file sets.
                let words = || what.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
                let line = words().find_map(|word| lines.get(word)).copied();
                let what = format!("{what}{}", defaults_among(words(), &lines));
                line.map_or_else(
                    || Error::InvalidArgument(format!("{name}: {what}")),
                    |line| source.error(line, &what),
                )
            }
            other => other,
        })?;
        Ok(options)
    }

    /// Renders every option with its documentation as TOML that [`Options::from_toml_str`] accepts. The
    /// clock, the listener and the file system are omitted. Non-UTF-8 bytes in `work_dir`, which
    /// [`Options::validate`] rejects, are replaced.
    pub fn to_toml(&self) -> String {
        let mut out = String::from(
            "# Options of a NoKV database. An option that is missing here has its default value.\n\
             # Sizes: 4096, \"64KiB\", \"64MiB\", \"1GiB\". Times: \"250ms\", \"30s\", \"5m\".\n",
        );
        let mut group = "";
        for field in OPTION_FIELDS {
            if field.group != group {
                group = field.group;
                push(&mut out, format_args!("\n# ---- {group}\n"));
            }
            push(&mut out, format_args!("\n"));
            for line in field.doc {
                push(&mut out, format_args!("#{line}\n"));
            }
            push(&mut out, format_args!("{} = {}\n", field.name, field.value(self)));
        }
        out
    }
}

fn push(out: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = out.write_fmt(text);
}

/// Returns a suffix for a configuration error message. It lists the default value of each option that the
/// message mentions but the options file does not set.
fn defaults_among<'a>(words: impl Iterator<Item = &'a str>, lines: &BTreeMap<&str, usize>) -> String {
    let mut absent: Vec<String> = Vec::new();
    for field in words.filter_map(OptionField::find).filter(|field| !lines.contains_key(field.name)) {
        let text = format!("{} = {}", field.name, field.default_value());
        if !absent.contains(&text) {
            absent.push(text);
        }
    }
    if absent.is_empty() {
        String::new()
    } else {
        format!("; not in the file, so with its default: {}", absent.join(", "))
    }
}

/// The TOML parser's error message, followed by the offending text if that is a single line and belongs to an
/// option. The file of a node also has other keys, whose values may be passwords.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let message = error.message();
    let at = error.span().and_then(|span| text.get(span)).map(str::trim).filter(|at| !at.is_empty());
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    let is_option = line
        .split_once('=')
        .is_some_and(|(key, _)| OPTION_FIELDS.iter().any(|field| field.name == key.trim()));
    match at {
        Some(at) if at.lines().count() == 1 && (is_option || message.starts_with("duplicate key")) => {
            format!("{message}: {at}")
        }
        _ => message.to_string(),
    }
}

impl OptionField {
    fn is_cache(&self) -> bool {
        self.name.ends_with("_cache_bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_key_is_recovered_from_its_message() {
        for key in ["block_byte", "no_such_option"] {
            assert_eq!(unknown_option(&unknown(key)), Some(key));
            assert_eq!(code_only_setting(&unknown(key)), None);
        }
        assert_eq!(unknown_option(&unknown("clock")), None);
        assert_eq!(code_only_setting(&unknown("clock")), Some("clock"));
    }
}
