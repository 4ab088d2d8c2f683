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
use std::ops::Range;
use std::path::Path;

use nokv_core::error::IoContext;
use nokv_core::vfs::{OpenMode, VfsFile};
use nokv_core::{Error, Result, Vfs};
use nokv_vfs_std::StdFs;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{OPTION_FIELDS, OptionField, Options};

/// The maximum size of an options file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Settings that can only be made in code, not in a file.
const NOT_TEXT: [&str; 6] = ["clock", "listener", "fs", "file_system", "background_threads", "seed"];

/// A mistake in a TOML text. The caller says where the text is from.
#[derive(Debug)]
pub struct TomlError {
    /// The line, from 1, if one line is to blame.
    pub line: Option<usize>,
    /// What is wrong.
    pub what: String,
    /// The kind of the mistake.
    pub cause: TomlCause,
}

/// The mistakes that a caller may describe better than [`TomlError::what`].
#[derive(Debug, PartialEq, Eq)]
pub enum TomlCause {
    /// This key is no option under any name.
    UnknownKey(String),
    /// This key is a field of [`Options`] that only code can set.
    CodeOnly(String),
    /// Any other mistake.
    Other,
}

/// A key of a TOML table with its value.
pub struct TomlEntry<'a> {
    /// The key, without quotes.
    pub key: &'a str,
    /// Its value.
    pub value: &'a DeValue<'a>,
    /// The line of the key, from 1.
    pub line: usize,
}

fn line_ends(text: &str, range: Range<usize>) -> usize {
    text.as_bytes().get(range).unwrap_or_default().iter().filter(|byte| **byte == b'\n').count()
}

/// Parses a TOML text.
///
/// # Errors
/// The first syntax error.
pub fn parse_toml(text: &str) -> Result<DeTable<'_>, TomlError> {
    DeTable::parse(text).map(Spanned::into_inner).map_err(|error| {
        let at = error.span().map_or(text.len(), |span| span.start.min(text.len()));
        let line = Some(1 + line_ends(text, 0..at));
        TomlError { line, what: syntax_error(text, &error), cause: TomlCause::Other }
    })
}

/// Returns the entries of a table of `text` in file order, so that the first error in the file is the one
/// reported.
pub fn toml_entries<'a>(text: &str, table: &'a DeTable<'a>) -> Vec<TomlEntry<'a>> {
    let mut pairs: Vec<_> = table.iter().collect();
    pairs.sort_by_key(|(key, _)| key.span().start);
    let mut at = 0;
    let mut line = 1;
    let mut entries = Vec::new();
    for (key, value) in pairs {
        line += line_ends(text, at..key.span().start);
        at = key.span().start;
        entries.push(TomlEntry { key: key.get_ref(), value: value.get_ref(), line });
    }
    entries
}

/// Returns the default options with the values of `entries`.
///
/// # Errors
/// The first entry that is no option or has a wrong value, or else a constraint that the options break.
pub fn options_of_toml(entries: &[TomlEntry<'_>]) -> Result<Options, TomlError> {
    let mut options = Options::default();
    let mut lines = BTreeMap::new();
    for &TomlEntry { key, value, line } in entries {
        let wrong = |(what, cause)| TomlError { line: Some(line), what, cause };
        let field = OptionField::find(key).ok_or_else(|| wrong(unknown(key)))?;
        field
            .parse_into(&mut options, value)
            .map_err(|what| wrong((format!("{key} {what}"), TomlCause::Other)))?;
        lines.insert(field.name, line);
    }

    let what = match options.validate() {
        Ok(()) => return Ok(options),
        Err(Error::InvalidArgument(what)) => what,
        Err(other) => other.to_string(),
    };
    // A constraint may involve two options. Report the line of the first one that the file sets.
    let words = || what.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let line = words().find_map(|word| lines.get(word)).copied();
    Err(TomlError {
        line,
        what: format!("{what}{}", defaults_among(words(), &lines)),
        cause: TomlCause::Other,
    })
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
fn unknown(key: &str) -> (String, TomlCause) {
    let same = |name: &str| folded(name) == folded(key);
    if NOT_TEXT.iter().any(|name| same(name)) {
        let what = format!("{key} cannot be set in a file: set it in code, in Options");
        return (what, TomlCause::CodeOnly(key.to_owned()));
    }
    if let Some(field) = OPTION_FIELDS.iter().find(|f| same(f.original) || same(f.name)) {
        let unit = match (field.original, field.is_cache()) {
            (_, true) => " (a size in bytes instead of a number of entries)",
            _ => "",
        };
        return (format!("{key} is named {} here{unit}", field.name), TomlCause::Other);
    }
    let near = OPTION_FIELDS.iter().map(|f| (distance(f.name, key), f.name)).min();
    let what = match near.filter(|(distance, _)| *distance <= 3) {
        Some((_, name)) => format!("{key} is not an option; did you mean {name}?"),
        None => format!("{key} is not an option"),
    };
    (what, TomlCause::UnknownKey(key.to_owned()))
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
        let located = |error: TomlError| match error.line {
            Some(line) => Error::InvalidArgument(format!("{name}:{line}: {}", error.what)),
            None => Error::InvalidArgument(format!("{name}: {}", error.what)),
        };
        let table = parse_toml(text).map_err(located)?;
        options_of_toml(&toml_entries(text, &table)).map_err(located)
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
    fn a_rejected_key_has_its_line_and_cause() {
        for (key, cause) in [
            ("block_byte", TomlCause::UnknownKey("block_byte".to_owned())),
            ("no_such_option", TomlCause::UnknownKey("no_such_option".to_owned())),
            ("clock", TomlCause::CodeOnly("clock".to_owned())),
            ("ValueThreshold", TomlCause::Other),
        ] {
            let text = format!("sync_writes = true\n\n{key} = 1");
            let table = parse_toml(&text).expect("TOML");
            let error = options_of_toml(&toml_entries(&text, &table)).expect_err("no option");
            assert_eq!((error.line, error.cause), (Some(3), cause));
        }
    }
}
