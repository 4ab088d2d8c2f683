//! `include`: other files, by name or by a pattern.

use std::fs;
use std::path::{Component, Path, PathBuf};

use super::{Reader, read_bounded};
use crate::glob;

/// Maximum includes in total. Files that each include the next twice would cause exponential work.
const FILES_MAX: usize = 1000;
/// Maximum paths visited in total: each `*/..` multiplies them.
const PATHS_MAX: usize = 100_000;
/// Maximum pattern length, equal to Linux's `PATH_MAX`.
const PATTERN_BYTES_MAX: usize = 4096;

impl Reader<'_> {
    /// Reads the files that match `pattern`. A glob may match nothing, but a literal path must exist.
    pub(super) fn include(&mut self, pattern: &str) -> Result<(), String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("include: the path is longer than {PATTERN_BYTES_MAX} bytes"));
        }
        let mut found = matching(Path::new(pattern), &mut self.paths)?;
        if found.is_empty()
            && Path::new(pattern).is_relative()
            && let Some(beside) = self.files.last().and_then(|file| file.parent())
        {
            found = matching(&beside.join(pattern), &mut self.paths)?;
        }
        if found.is_empty() && !is_pattern(pattern.as_ref()) {
            return Err(format!("include: there is no file {pattern}"));
        }
        for file in &found {
            self.include_file(file)?;
        }
        Ok(())
    }

    fn include_file(&mut self, file: &Path) -> Result<(), String> {
        let shown = file.display();
        let wrong = |error: std::io::Error| format!("include: {shown}: {error}");
        let name = fs::canonicalize(file).map_err(wrong)?;
        if let Some(at) = self.files.iter().position(|open| *open == name) {
            let ring = self.files[at..].iter().chain([&name]);
            let ring: Vec<String> = ring.map(|file| file.display().to_string()).collect();
            return Err(format!("include: a file includes itself: {}", ring.join(" -> ")));
        }
        self.included += 1;
        if self.included > FILES_MAX {
            return Err(format!("include: these are more than {FILES_MAX} files"));
        }
        let bytes = read_bounded(file, self.bytes).map_err(wrong)?;
        if self.files.is_empty() {
            // The top-level text has no path, so an empty path stands for it on the include stack.
            self.files.push(PathBuf::new());
        }
        self.files.push(name);
        self.text(&bytes);
        self.files.pop();
        Ok(())
    }
}

fn is_pattern(part: &std::ffi::OsStr) -> bool {
    part.as_encoded_bytes().iter().any(|b| b"*?[".contains(b))
}

/// Counts one more path that is looked at.
fn count(paths: &mut usize) -> Result<(), String> {
    *paths += 1;
    if *paths > PATHS_MAX {
        Err(format!("include: the patterns look at more than {PATHS_MAX} paths"))
    } else {
        Ok(())
    }
}

/// Expands a glob into sorted paths. `paths` counts the paths visited.
fn matching(path: &Path, paths: &mut usize) -> Result<Vec<PathBuf>, String> {
    let mut found = vec![PathBuf::new()];
    for part in path.components() {
        for dir in std::mem::take(&mut found) {
            count(paths)?;
            match part {
                Component::Normal(name) if is_pattern(name) => {
                    found.extend(entries(&dir, name.as_encoded_bytes(), paths)?);
                }
                part => found.push(dir.join(part)),
            }
        }
    }
    found.retain(|file| file.exists());
    found.sort();
    Ok(found)
}

fn entries(dir: &Path, pattern: &[u8], paths: &mut usize) -> Result<Vec<PathBuf>, String> {
    let place = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let Ok(entries) = fs::read_dir(place) else { return Ok(Vec::new()) };
    let is_meant = |name: &std::ffi::OsString| {
        let name = name.as_encoded_bytes();
        glob::matches(pattern, name, false) && (pattern.starts_with(b".") || !name.starts_with(b"."))
    };
    let mut found = Vec::new();
    for name in entries.filter_map(|entry| Some(entry.ok()?.file_name())) {
        count(paths)?;
        if is_meant(&name) {
            found.push(dir.join(name));
        }
    }
    Ok(found)
}
