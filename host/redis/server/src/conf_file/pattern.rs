//! Expands the pattern of an `include` as glob(3) does for Redis.
//!
//! The crate `glob` matches each name. The walk is here, because that of the crate has no bound, skips broken
//! links, and sorts each directory by itself.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use glob::{MatchOptions, Pattern};

/// Maximum paths visited in total: each `*/..` multiplies them.
const PATHS_MAX: usize = 100_000;

const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// The character classes, as ranges.
const CLASSES: [(&str, &str); 7] = [
    ("[:alnum:]", "0-9A-Za-z"),
    ("[:alpha:]", "A-Za-z"),
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:space:]", "\t-\r "),
    ("[:upper:]", "A-Z"),
    ("[:xdigit:]", "0-9A-Fa-f"),
];

/// Returns whether Redis takes `path` for a pattern.
pub(super) fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// Returns the files that match `pattern` in `base`, sorted by the bytes of their paths. `visited` counts the
/// paths that were looked at.
///
/// # Errors
/// The pattern is not supported or too costly, or leads to something that cannot be read.
pub(super) fn expand(base: &Path, pattern: &str, visited: &mut usize) -> Result<Vec<PathBuf>, String> {
    let mut found = vec![base.to_owned()];
    for part in Path::new(pattern).components() {
        let text = part.as_os_str().to_string_lossy();
        let is_literal = !matches!(part, Component::Normal(_)) || !(is_pattern(&text) || text.contains('\\'));
        let names = if is_literal { None } else { Some(compile(&text)?) };

        for dir in std::mem::take(&mut found) {
            count(visited)?;
            let paths = match &names {
                Some(names) => entries(&dir, names, visited)?,
                None => vec![dir.join(part)],
            };
            for path in paths {
                if exists(&path).map_err(|error| unreadable(&path, &error))? {
                    found.push(path);
                }
            }
        }
    }

    // Redis reads a directory as an empty file.
    found.retain(|path| !path.is_dir());
    found.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    Ok(found)
}

fn count(visited: &mut usize) -> Result<(), String> {
    *visited += 1;
    if *visited > PATHS_MAX {
        Err(format!("the patterns look at more than {PATHS_MAX} paths"))
    } else {
        Ok(())
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// A broken link is an error: it may lead to a secret that is not mounted.
fn exists(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if is_absent(&error) => Ok(false),
        found => found.and_then(|_| fs::metadata(path)).map(|_| true),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

fn entries(dir: &Path, names: &Pattern, visited: &mut usize) -> Result<Vec<PathBuf>, String> {
    let listed = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let entries = match fs::read_dir(listed) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries.map_err(|error| unreadable(listed, &error))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        count(visited)?;
        let name = entry.map_err(|error| unreadable(listed, &error))?.file_name();
        if names.matches_with(&name.to_string_lossy(), OPTIONS) {
            found.push(dir.join(name));
        }
    }
    Ok(found)
}

/// Compiles the pattern of one name. The crate's syntax has no backslash, `[^` or classes, and gives `**` a
/// meaning of its own.
fn compile(pattern: &str) -> Result<Pattern, String> {
    let unsupported = |what: &str| format!("the pattern {pattern} is not supported: {what}");
    let mut translated = String::new();
    let mut rest = pattern.chars();
    while let Some(next) = rest.next() {
        match next {
            '*' if translated.ends_with('*') => {}
            '\\' => {
                let escaped = rest.next().ok_or_else(|| unsupported("a name ends with a backslash"))?;
                translated += &Pattern::escape(&escaped.to_string());
            }
            '[' => rest = translate_set(rest.as_str(), &mut translated).map_err(unsupported)?.chars(),
            other => translated.push(other),
        }
    }
    Pattern::new(&translated).map_err(|error| unsupported(error.msg))
}

/// Appends the set that follows a `[`, and returns the text behind its `]`.
fn translate_set<'p>(set: &'p str, translated: &mut String) -> Result<&'p str, &'static str> {
    let negated = set.strip_prefix(['!', '^']);
    translated.push_str(if negated.is_some() { "[!" } else { "[" });
    let members = negated.unwrap_or(set);

    let mut rest = members;
    loop {
        if let Some((name, ranges)) = CLASSES.iter().find(|(name, _)| rest.starts_with(name)) {
            translated.push_str(ranges);
            rest = &rest[name.len()..];
            continue;
        }
        if ["[:", "[=", "[.", "\\"].iter().any(|start| rest.starts_with(start)) {
            return Err("list the characters of its set, without a backslash");
        }

        let is_first = rest.len() == members.len();
        let member = rest.chars().next().ok_or("a [ has no ]")?;
        translated.push(member);
        rest = &rest[member.len_utf8()..];
        if member == ']' && !is_first {
            return Ok(rest);
        }
    }
}
