//! The source of each setting, from which `CONFIG REWRITE` decides what to store.
//!
//! A field that is assigned directly, as by `--port` or `REPLICAOF`, gets no record. Its value shows the
//! change.

use std::collections::BTreeMap;
use std::path::Path;

use super::rewrite::{ROLE, quoted, setting_line};
use crate::config::Config;
use crate::settings::{self, Setting};

/// Where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Default,
    /// The server computed it, and does so again at each start. The record holds the value that it replaced.
    Derived,
    /// The file that `CONFIG REWRITE` changes.
    File,
    /// An included or earlier file.
    OtherFile,
    Flag,
    ConfigSet,
}

#[derive(Debug, Clone)]
struct Record {
    source: Source,
    /// A line of `redis.conf`, or the file that defines a user.
    line: String,
}

/// The records of all settings and users by name, the oldest first.
#[derive(Debug, Clone, Default)]
pub struct Sources(BTreeMap<String, Vec<Record>>);

impl Sources {
    fn push(&mut self, name: &str, source: Source, line: String) {
        let records = self.0.entry(name.to_owned()).or_default();
        records.retain(|record| record.source != source);
        records.push(Record { source, line });
    }

    /// Records that `file` defines the user `name`, which has no whitespace.
    pub(super) fn record_user(&mut self, name: &str, source: Source, file: &Path) {
        self.push(&format!("user:{name}"), source, quoted(file.as_os_str().as_encoded_bytes()));
    }

    /// The included or earlier file that defines the user `name`.
    pub(super) fn other_file_of_user(&self, name: &str) -> Option<&str> {
        self.line(&format!("user:{name}"), Source::OtherFile)
    }

    /// Marks the files read so far as other files, because only the one that follows is rewritten.
    pub(super) fn start_next_file(&mut self) {
        for record in self.0.values_mut().flatten().filter(|record| record.source == Source::File) {
            record.source = Source::OtherFile;
        }
    }

    /// The source that set `name` last.
    pub(super) fn current(&self, name: &str) -> Source {
        self.0.get(name).and_then(|records| records.last()).map_or(Source::Default, |record| record.source)
    }

    /// The line that all files together gave `name`.
    pub(super) fn line_of_files(&self, name: &str) -> Option<&str> {
        let is_of_file = |record: &&Record| matches!(record.source, Source::File | Source::OtherFile);
        Some(&self.0.get(name)?.iter().rfind(is_of_file)?.line)
    }

    /// The last line that was recorded for `name` from `source`.
    pub(super) fn line(&self, name: &str, source: Source) -> Option<&str> {
        let record = self.0.get(name)?.iter().rfind(|record| record.source == source)?;
        Some(record.line.as_str())
    }
}

impl Config {
    /// Records that `source` has just set `setting`.
    pub(crate) fn record_source(&mut self, setting: &Setting, source: Source) {
        let line = setting_line(setting, self);
        self.sources.push(setting.name, source, line);
    }

    /// Records that the files now give the role of `stored`, and unless `is_role_only` also the values that
    /// `CONFIG SET` has chosen.
    pub(crate) fn note_rewritten(&mut self, stored: &Self, is_role_only: bool) {
        let sources = &mut self.sources;
        for setting in settings::all() {
            let is_stored = if setting.name == ROLE {
                let line = setting_line(setting, stored);
                sources
                    .line_of_files(ROLE)
                    .map_or(stored.replicated.master.is_some(), |before| before != line)
            } else {
                !is_role_only && sources.current(setting.name) == Source::ConfigSet
            };
            if is_stored {
                sources.push(setting.name, Source::File, setting_line(setting, stored));
            }
        }
    }

    /// Returns whether a flag gave the role at the start.
    pub(crate) fn has_role_flag(&self) -> bool {
        self.sources.line(ROLE, Source::Flag).is_some()
    }

    /// Returns whether a line of settings or `CONFIG SET` gave the setting `name` its value.
    pub fn is_chosen(&self, name: &str) -> bool {
        !matches!(self.sources.current(name), Source::Default | Source::Derived)
    }

    /// Lets `assign` give the setting `name` a value that the user has not chosen. `CONFIG REWRITE` keeps the
    /// previous one.
    pub(crate) fn derive(&mut self, name: &str, assign: impl FnOnce(&mut Self)) {
        if self.sources.current(name) != Source::Derived
            && let Some(setting) = settings::find(name)
        {
            self.record_source(setting, Source::Derived);
        }
        assign(self);
    }
}
