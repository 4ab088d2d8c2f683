//! Unrounded figures for other programs, in the format of `redis/tsv.py`: lines of system, figure and value.

use std::path::Path;

#[derive(Debug, Default)]
pub struct Tsv {
    lines: Vec<String>,
}

impl Tsv {
    pub fn add(&mut self, system: &str, figure: &str, value: f64) {
        self.lines.push(format!("{system}\t{figure}\t{value}\n"));
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// Returns the path and the I/O error if the write fails.
    pub fn save(&self, path: &Path) -> Result<(), String> {
        std::fs::write(path, self.lines.concat()).map_err(|error| format!("{}: {error}", path.display()))
    }
}
