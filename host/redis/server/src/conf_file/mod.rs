//! The `redis.conf` parser: one setting per line, and `#` starts a comment line.
//!
//! 1. An unsupported line is an error, because refusing to start is safer than ignoring the configuration.
//!    Settings that affect no reply are accepted ([`settings::noted`]).
//! 2. `CONFIG REWRITE` stores the settings and users that have changed, and keeps all other lines.
//! 3. The file is replaced atomically and durably: a crash leaves the old or the new one. It keeps its mode;
//!    a new file is owner-only, since it may hold passwords.
//! 4. There are limits on total size, line length, the files and directory entries visited by `include`, and
//!    the number of errors collected.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::acl::{Acl, lacking};
use super::commands::Table;
use super::config::Config;
use super::resp::request::split_words;
use super::settings;
use nokv_db::text;

mod include;
mod paths;
mod pattern;
mod replace;
mod rewrite;
mod sources;
mod users;

pub use paths::resolve_paths;
pub use replace::replace;
pub use rewrite::{quoted, rewritten};
pub(crate) use rewrite::{record, with_role};
pub(crate) use sources::Source;
pub use sources::Sources;
pub(crate) use users::{next_password, user_lines};

/// Bytes of a file together with all that it includes. The `redis.conf` of Redis, with its comments, has 110
/// KiB.
const BYTES_MAX: usize = 16 << 20;
const DIRECTIVES_MAX: usize = 500_000;
const LINE_BYTES_MAX: usize = 1 << 20;
/// Maximum total size of the `save` lines, because each new line reparses all earlier ones.
const SAVE_BYTES_MAX: usize = 1024;
/// Parsing stops after this many invalid lines.
pub(crate) const ERRORS_MAX: usize = 100;

/// Reads a configuration or ACL file within the total size limit, of which earlier files have used
/// `bytes_before`.
pub(crate) fn read_bounded(path: &Path, bytes_before: usize) -> io::Result<Vec<u8>> {
    let left = BYTES_MAX.saturating_sub(bytes_before);
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(left as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > left {
        let what = format!("the configuration is larger than {} MiB", BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// Refuses a line of settings or users that is too long to be split into words.
pub(crate) fn check_line(line: &[u8]) -> Result<(), String> {
    if line.len() > LINE_BYTES_MAX {
        Err(format!("the line is longer than {} MiB", LINE_BYTES_MAX >> 20))
    } else {
        Ok(())
    }
}

/// An error in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfError {
    /// The file, if it was included by the one that was read.
    pub file: Option<PathBuf>,
    /// The line, from 1; 0 for the file as a whole.
    pub line: usize,
    /// What is wrong.
    pub what: String,
    /// Errors on later lines.
    pub others: Vec<ConfError>,
}

impl ConfError {
    fn whole(what: impl std::fmt::Display) -> Self {
        Self { file: None, line: 0, what: what.to_string(), others: Vec::new() }
    }
}

/// Reads a file on top of `config`.
///
/// # Errors
/// [`ConfError`].
pub fn load(path: &Path, config: &mut Config) -> Result<(), ConfError> {
    load_first(path, config)?;
    resolve_paths(config);
    Ok(())
}

/// Reads a file like `load`, but leaves relative paths unresolved, because a following [`read`] may change
/// `dir`.
///
/// # Errors
/// [`ConfError`].
pub(crate) fn load_first(path: &Path, config: &mut Config) -> Result<(), ConfError> {
    read_file(path, config, None).map(drop)
}

fn read_file(
    path: &Path,
    config: &mut Config,
    directives: Option<Vec<Directive>>,
) -> Result<Vec<Directive>, ConfError> {
    let bytes = read_bounded(path, 0).map_err(ConfError::whole)?;
    let mut reader = Reader::of_file(config, path)?;
    reader.directives = directives;
    reader.files.push(fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()));
    reader.text(&bytes);
    reader.finish()
}

/// Reads the text of a file on top of `config`.
///
/// # Errors
/// [`ConfError`]. Valid lines have still been applied to `config`.
pub fn read(text: impl AsRef<[u8]>, config: &mut Config) -> Result<(), ConfError> {
    let mut reader = Reader::new(config, Source::Flag)?;
    reader.text(text.as_ref());
    reader.finish()?;
    resolve_paths(config);
    Ok(())
}

/// A setting or another directive, from a line of a file, an argument or a TOML key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directive {
    /// The name, in lower case.
    pub name: String,
    pub words: Vec<Vec<u8>>,
    /// The file, if it was included.
    pub file: Option<PathBuf>,
    /// The line, from 1; 0 if it is from no `redis.conf`.
    pub line: usize,
}

impl Directive {
    /// A directive that is from no `redis.conf`.
    pub fn new(name: &str, words: Vec<Vec<u8>>) -> Self {
        Self { name: name.to_ascii_lowercase(), words, file: None, line: 0 }
    }
}

/// Splits a text into words, with the quotes and escapes of `redis.conf`.
///
/// # Errors
/// A quote is not closed.
pub fn split(text: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    split_words(text).ok_or("quotes do not end")
}

/// Returns the lines of a file, with those of the included files in their place. They are checked by applying
/// them to `checked`.
///
/// # Errors
/// [`ConfError`].
pub fn directives_of_file(path: &Path, checked: &mut Config) -> Result<Vec<Directive>, ConfError> {
    read_file(path, checked, Some(Vec::new()))
}

/// Checks a directive that is from no `redis.conf`, like [`directives_of_file`]. Returns the directive, or for an
/// `include` the lines of its files.
///
/// # Errors
/// [`ConfError`].
pub fn expand(directive: Directive, checked: &mut Config) -> Result<Vec<Directive>, ConfError> {
    let mut reader = Reader::new(checked, Source::Flag)?;
    reader.directives = Some(Vec::new());
    if let Err(what) = reader.take(directive) {
        reader.note(0, what);
    }
    reader.finish()
}

/// Applies lines of `file`, or of the command line, without reading any file. Relative paths stay so until
/// [`resolve_paths`].
///
/// # Errors
/// A line conflicts with an earlier one.
pub fn apply(
    config: &mut Config,
    file: Option<&Path>,
    directives: &mut dyn Iterator<Item = &Directive>,
) -> Result<(), ConfError> {
    let mut reader = match file {
        Some(file) => Reader::of_file(config, file)?,
        None => Reader::new(config, Source::Flag)?,
    };
    for Directive { name, words, file: included, line } in directives {
        reader.files = Vec::from_iter(file.map(Path::to_owned));
        if let Some(included) = included {
            reader.files = vec![file.map(Path::to_owned).unwrap_or_default(), included.clone()];
        }
        if let Err(what) = reader.directive(name, words.clone()) {
            reader.note(*line, what);
        }
    }
    reader.finish().map(drop)
}

/// Parser state across a file and its includes.
struct Reader<'c> {
    config: &'c mut Config,
    /// The source of the outermost text.
    source: Source,
    /// Validates users during parsing, so that an invalid rule is reported with its line.
    acl: Acl,
    /// The include stack, with the current file last.
    files: Vec<PathBuf>,
    /// The number of files included so far.
    included: usize,
    /// Totals for the limits: bytes read, and (`paths`) paths visited by `include` globs.
    bytes: usize,
    paths: usize,
    wrong: Vec<ConfError>,
    /// The valid lines, if the caller wants them.
    directives: Option<Vec<Directive>>,
}

fn is_one_word(line: &[u8]) -> bool {
    matches!(words(line), Ok(Some((name, values))) if values.is_empty() && settings::find(&name).is_none())
}

impl<'c> Reader<'c> {
    fn new(config: &'c mut Config, source: Source) -> Result<Self, ConfError> {
        let acl = Acl::of_lines(config).map_err(ConfError::whole)?;
        Ok(Self {
            config,
            source,
            acl,
            files: Vec::new(),
            included: 0,
            bytes: 0,
            paths: 0,
            wrong: Vec::new(),
            directives: None,
        })
    }

    /// Starts the file that `CONFIG REWRITE` changes, unless another one follows.
    fn of_file(config: &'c mut Config, path: &Path) -> Result<Self, ConfError> {
        config.file = Some(std::path::absolute(path).map_err(ConfError::whole)?);
        config.sources.start_next_file();
        Self::new(config, Source::File)
    }

    fn text(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        let text = match text::settings(bytes) {
            Ok(text) => text,
            Err(what) => return self.note(0, what.to_string()),
        };
        let mut follows_error = false;
        for (line, number) in text::lines(&text).zip(1..) {
            if self.wrong.len() >= ERRORS_MAX {
                return;
            }
            let result = check_line(line).and_then(|()| self.line(line, number));
            let has_failed = result.is_err();
            match result {
                // It may be a password that has slipped into the next line.
                Err(_) if follows_error && is_one_word(line) => {
                    self.note(number, "this is no setting; does it belong to the line before?".to_owned());
                }
                Err(what) => self.note(number, what),
                Ok(()) => {}
            }
            follows_error = has_failed;
        }
    }

    fn note(&mut self, line: usize, what: String) {
        self.wrong.push(ConfError { file: self.included_file(), line, what, others: Vec::new() });
    }

    fn included_file(&self) -> Option<PathBuf> {
        self.files.get(1..).and_then(<[PathBuf]>::last).cloned()
    }

    fn finish(self) -> Result<Vec<Directive>, ConfError> {
        let mut wrong = self.wrong.into_iter();
        let Some(first) = wrong.next() else { return Ok(self.directives.unwrap_or_default()) };
        Err(ConfError { others: wrong.collect(), ..first })
    }

    fn user(&mut self, words: Vec<Vec<u8>>) -> Result<(), String> {
        self.acl.add(&words)?;
        let is_included = self.files.len() > 1;
        if let Some(name) = words.first()
            && let Some(file) = self.files.last()
        {
            let source = if is_included { Source::OtherFile } else { self.source };
            self.config.sources.record_user(&String::from_utf8_lossy(name), source, file);
        }
        self.config.users.push(words);
        self.config.has_included_users |= is_included;
        Ok(())
    }

    fn line(&mut self, line: &[u8], number: usize) -> Result<(), String> {
        let Some((name, words)) = words(line)? else { return Ok(()) };
        self.take(Directive { name, words, file: self.included_file(), line: number })
    }

    /// Applies a directive, and keeps it if the caller wants it.
    fn take(&mut self, directive: Directive) -> Result<(), String> {
        if self.directives.is_none() || directive.name == "include" {
            return self.directive(&directive.name, directive.words);
        }

        self.directive(&directive.name, directive.words.clone())?;
        let directives = self.directives.get_or_insert_default();
        if directives.len() >= DIRECTIVES_MAX {
            return Err(format!("the configuration has more than {DIRECTIVES_MAX} settings and users"));
        }
        directives.push(directive);
        Ok(())
    }

    fn directive(&mut self, name: &str, values: Vec<Vec<u8>>) -> Result<(), String> {
        if name == "user" {
            return self.user(values);
        }

        let text = |word| String::from_utf8(word).map_err(|_| format!("{name}: this is no UTF-8"));
        let values = values.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
        match (name, &values[..]) {
            ("include", [pattern]) => return self.include(pattern),
            ("include", _) => return Err("include takes one value".to_owned()),
            ("rename-command", [old, new]) => return rename(self.config, old, new),
            ("rename-command", _) => return Err("rename-command takes a command and its new name".to_owned()),
            ("loadmodule", [file]) if is_built_in(file) => return Ok(()),
            ("loadmodule", _) => {
                return Err(
                    "this server has no modules; JSON and Bloom filters are built in, without arguments"
                        .to_owned(),
                );
            }
            _ => {}
        }

        let setting = settings::find(name).ok_or_else(|| unknown(name))?;
        // A bare `save` means no save points.
        if (values.is_empty() && name != "save") || (values.len() > 1 && !setting.is_list()) {
            return Err(format!("{name} takes {} value", if setting.is_list() { "a" } else { "one" }));
        }
        let mut value = values.join(" ");
        if name == "save" {
            // A line adds to the earlier ones, unless it is empty.
            if !self.config.save.is_empty() && !value.is_empty() {
                value = format!("{} {value}", setting.get(self.config));
            }
            if value.len() > SAVE_BYTES_MAX {
                return Err(format!("save: all lines together are longer than {SAVE_BYTES_MAX} bytes"));
            }
        }

        if name == "dir" && !value.is_empty() {
            self.config.dir = paths::next_dir(&self.config.dir, Path::new(&value), self.source)?;
        } else {
            setting.set(self.config, &value).map_err(|what| format!("{name}: {what}"))?;
        }
        let is_included = self.source == Source::File && self.files.len() > 1;
        let source = if is_included { Source::OtherFile } else { self.source };
        self.config.record_source(setting, source);
        Ok(())
    }
}

/// Describes an unknown setting. In a line such as `requirepass=secret`, the name includes the value, which
/// is left out.
fn unknown(name: &str) -> String {
    let option = name.split_once('=').map_or(name, |(start, _)| start);
    if nokv_db::OPTION_FIELDS.iter().any(|field| field.name == option) {
        return format!(
            "{option} is a database option: put it in a .toml file, and name that with nokv-options"
        );
    }
    match name.split_once(['=', ':', '"', '\'', '>', '#']) {
        Some((start, _)) => format!("there is no such setting: a space must follow the name {start:?}"),
        None => format!("there is no setting {name:?}"),
    }
}

/// Is this the file of a module whose type is built in?
fn is_built_in(file: &str) -> bool {
    let name = Path::new(file).file_stem().and_then(|name| name.to_str()).unwrap_or_default();
    let name = name.trim_prefix("lib");
    ["rejson", "json", "redisbloom", "valkey_bloom"].contains(&name)
}

fn rename(config: &mut Config, old: &str, new: &str) -> Result<(), String> {
    let old = old.to_ascii_lowercase();
    let new = new.to_ascii_lowercase();
    let is_command = |name: &str| Table::shared().find(name.as_bytes()).is_some();
    if !is_command(&old) && !lacking::has_command(&old) {
        return Err(format!("rename-command: there is no command {old:?}"));
    }
    if config.renamed.iter().any(|(renamed, _)| *renamed == old) {
        return Err(format!("rename-command: {old} has another name already"));
    }
    let is_taken = (is_command(&new) && !config.renamed.iter().any(|(renamed, _)| *renamed == new))
        || config.renamed.iter().any(|(_, taken)| *taken == new);
    if !new.is_empty() && is_taken {
        return Err(format!("rename-command: {new} is the name of a command already"));
    }
    if new.len() > Table::NAME_BYTES_MAX {
        return Err(format!("rename-command: a name has at most {} bytes", Table::NAME_BYTES_MAX));
    }
    config.renamed.push((old, new));
    Ok(())
}

/// A parsed line: the lowercase directive and its arguments.
type Words = (String, Vec<Vec<u8>>);

fn words(line: &[u8]) -> Result<Option<Words>, String> {
    let line = line.trim_ascii();
    if line.is_empty() || line.starts_with(b"#") {
        return Ok(None);
    }
    let mut words = split(line)?.into_iter();
    let Some(name) = words.next() else { return Ok(None) };
    let name = String::from_utf8(name).map_err(|_| "this is no UTF-8")?;
    Ok(Some((name.to_ascii_lowercase(), words.collect())))
}

#[cfg(test)]
mod path_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod tests;
