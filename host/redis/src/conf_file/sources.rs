//! The source of each setting, from which `CONFIG REWRITE` decides what to store.
//!
//! [`Config`] is released with all its fields, so the records are one entry of [`Config::noted`]. Only this
//! file knows it:
//!
//! ```text
//! entry  = { source " " record "\n" }      for each setting or user, the oldest first
//! record = line-of-redis.conf | "user:" name " " file
//! ```
//! A field that is assigned directly, as by `--port` or `REPLICAOF`, gets no record. Its value shows the
//! change.

use std::collections::BTreeMap;
use std::path::Path;

use super::rewrite::{ROLE, quoted, setting_line};
use crate::config::Config;
use crate::settings::{self, Setting};

/// The key of the records in `Config::noted`. It cannot collide with a setting, because no setting has a
/// space in its name.
const ENTRY: &str = "sources of settings";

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

impl Source {
    const RECORDED: [Self; 5] = [Self::Derived, Self::File, Self::OtherFile, Self::Flag, Self::ConfigSet];

    const fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Derived => "derived",
            Self::File => "file",
            Self::OtherFile => "other-file",
            Self::Flag => "flag",
            Self::ConfigSet => "config-set",
        }
    }
}

struct Record {
    source: Source,
    line: String,
}

/// The records of all settings, by name.
pub(super) struct Sources(BTreeMap<String, Vec<Record>>);

impl Sources {
    pub(super) fn of(config: &Config) -> Self {
        let mut sources = Self(BTreeMap::new());
        for text in config.noted.get(ENTRY).map_or("", String::as_str).lines() {
            if let Some((tag, line)) = text.split_once(' ')
                && let Some((name, _)) = line.split_once(' ')
                && let Some(source) = Source::RECORDED.into_iter().find(|source| source.name() == tag)
            {
                sources.push(name, source, line.to_owned());
            }
        }
        sources
    }

    pub(super) fn store(&self, config: &mut Config) {
        let mut text = String::new();
        for record in self.0.values().flatten() {
            text.extend([record.source.name(), " ", record.line.as_str(), "\n"]);
        }
        config.noted.insert(ENTRY, text);
    }

    fn push(&mut self, name: &str, source: Source, line: String) {
        let records = self.0.entry(name.to_owned()).or_default();
        records.retain(|record| record.source != source);
        records.push(Record { source, line });
    }

    /// Records the value that `setting` has in `config`.
    pub(super) fn record(&mut self, setting: &Setting, source: Source, config: &Config) {
        self.push(setting.name, source, setting_line(setting, config));
    }

    /// Records that `file` defines the user `name`, which has no whitespace.
    pub(super) fn record_user(&mut self, name: &str, source: Source, file: &Path) {
        let key = format!("user:{name}");
        let file = quoted(file.as_os_str().as_encoded_bytes());
        self.push(&key, source, format!("{key} {file}"));
    }

    /// The included or earlier file that defines the user `name`.
    pub(super) fn other_file_of_user(&self, name: &str) -> Option<&str> {
        let record = self.line(&format!("user:{name}"), Source::OtherFile)?;
        record.split_once(' ').map(|(_, file)| file)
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
        let mut sources = Sources::of(self);
        sources.record(setting, source, self);
        sources.store(self);
    }

    /// Records that the files now give the role of `stored`, and unless `is_role_only` also the values that
    /// `CONFIG SET` has chosen.
    pub(crate) fn note_rewritten(&mut self, stored: &Self, is_role_only: bool) {
        let mut sources = Sources::of(self);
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
                sources.record(setting, Source::File, stored);
            }
        }
        sources.store(self);
    }

    /// Returns whether a flag gave the role at the start.
    pub(crate) fn has_role_flag(&self) -> bool {
        Sources::of(self).line(ROLE, Source::Flag).is_some()
    }

    /// Returns whether a line of settings or `CONFIG SET` gave the setting `name` its value.
    #[doc(hidden)]
    pub fn is_chosen(&self, name: &str) -> bool {
        !matches!(Sources::of(self).current(name), Source::Default | Source::Derived)
    }

    /// Lets `assign` give the setting `name` a value that the user has not chosen. `CONFIG REWRITE` keeps the
    /// previous one.
    pub(crate) fn derive(&mut self, name: &str, assign: impl FnOnce(&mut Self)) {
        if Sources::of(self).current(name) != Source::Derived
            && let Some(setting) = settings::find(name)
        {
            self.record_source(setting, Source::Derived);
        }
        assign(self);
    }
}
