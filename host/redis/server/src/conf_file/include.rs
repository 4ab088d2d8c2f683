//! `include`: other files, by name or by a pattern. A relative path starts in the `dir` of the lines before it,
//! because Redis changes its working directory there.

use std::fs;
use std::path::{Path, PathBuf};

use super::pattern::{expand, is_pattern};
use super::{Reader, read_bounded};

/// Maximum includes in total. Files that each include the next twice would cause exponential work.
const FILES_MAX: usize = 1000;
/// Maximum pattern length, equal to Linux's `PATH_MAX`.
const PATTERN_BYTES_MAX: usize = 4096;

impl Reader<'_> {
    /// Reads the files that match `pattern`. A glob may match nothing, but a literal path must exist.
    pub(super) fn include(&mut self, pattern: &str) -> Result<(), String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("include: the path is longer than {PATTERN_BYTES_MAX} bytes"));
        }
        if !is_pattern(pattern) {
            return self.include_file(&self.config.dir.join(pattern));
        }

        let found =
            expand(&self.config.dir, pattern, &mut self.paths).map_err(|what| format!("include: {what}"))?;
        if found.is_empty() && Path::new(pattern).is_relative() {
            self.check_not_misplaced(pattern)?;
        }
        found.iter().try_for_each(|file| self.include_file(file))
    }

    /// Refuses a pattern without a match if it was evidently meant for another directory: that of its file, or
    /// the one in which the server was started. The files there may have the password.
    fn check_not_misplaced(&mut self, pattern: &str) -> Result<(), String> {
        let beside = self.files.last().and_then(|file| file.parent());
        for base in beside.into_iter().chain([Path::new("")]) {
            // The configuration does not name these directories, so it is no error if they are unreadable.
            if let Ok([file, ..]) = expand(base, pattern, &mut self.paths).as_deref() {
                return Err(format!(
                    "include: {pattern} matches nothing in {}, where relative paths start: for {}, use an absolute path",
                    Path::new(".").join(&self.config.dir).display(),
                    file.display()
                ));
            }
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
