//! The table of settings: parsing, formatting and whether each can change at runtime.
//!
//! 1. A setting is declared at its field in [`crate::config`]; `declare.rs` shows how. Only a setting
//!    without a field of its own there is listed here, in `clients.rs` or `data.rs`.
//! 2. A fixed setting accepts only its one supported value, such as `cluster-enabled no`. Other
//!    values and unknown names are rejected. Settings that affect no reply are in [`noted`].
//! 3. A value is validated before it is stored.

use std::path::Path;
use std::sync::LazyLock;

use self::declare::Access;
use self::noted::{NOTED, Takes};
use self::syntax::{Form, Syntax};
use crate::config::{Announced, BackupConfig, Config, Replicated, TlsConfig};

mod clients;
mod data;
pub(crate) mod declare;
mod ignored;
pub mod noted;
pub(crate) mod syntax;

const TABLES: [&[Setting]; 7] = [
    Config::SETTINGS,
    Announced::SETTINGS,
    BackupConfig::SETTINGS,
    Replicated::SETTINGS,
    TlsConfig::SETTINGS,
    clients::SETTINGS,
    data::SETTINGS,
];

/// A setting.
pub struct Setting {
    /// Its name in `redis.conf`.
    pub name: &'static str,
    /// CONFIG SET may change it.
    pub is_mutable: bool,
    /// CONFIG SET needs `enable-protected-configs`.
    pub is_protected: bool,
    /// The setting affects the replies of commands, so all gateways of a cluster must agree on it.
    /// `CONFIG SET` stores it in the cluster.
    pub is_shared: bool,
    alias: Option<&'static str>,
    how: How,
}

/// How a setting is stored.
#[derive(Clone, Copy)]
enum How {
    /// The setting has fields in [`Config`].
    Field(&'static dyn Access),
    /// The setting is accepted for compatibility and has no effect; its value is kept as text.
    Noted { default: &'static str, takes: Takes },
}

/// A setting that `CONFIG SET` cannot change.
pub(crate) const fn at_start(name: &'static str, access: &'static dyn Access) -> Setting {
    Setting { is_mutable: false, ..live(name, access) }
}

/// A setting that `CONFIG SET` can change.
pub(crate) const fn live(name: &'static str, access: &'static dyn Access) -> Setting {
    Setting::new(name, How::Field(access))
}

/// A mutable setting on which all gateways of a cluster must agree.
pub(crate) const fn shared(name: &'static str, access: &'static dyn Access) -> Setting {
    Setting { is_shared: true, ..live(name, access) }
}

impl Setting {
    const fn new(name: &'static str, how: How) -> Self {
        Self { name, is_mutable: true, is_protected: false, is_shared: false, alias: None, how }
    }

    /// Gives the setting a second name.
    pub(crate) const fn alias(self, alias: &'static str) -> Self {
        Self { alias: Some(alias), ..self }
    }

    /// Makes `CONFIG SET` need `enable-protected-configs`.
    pub(crate) const fn protected(self) -> Self {
        Self { is_protected: true, ..self }
    }

    /// Its value, as text.
    pub fn get(&self, config: &Config) -> String {
        match self.how {
            How::Field(access) => access.get(config),
            How::Noted { default, .. } => {
                config.noted.get(self.name).map_or(default, String::as_str).to_owned()
            }
        }
    }

    /// Parses and stores a value.
    ///
    /// # Errors
    /// The value is invalid. The message follows Redis.
    pub fn set(&self, config: &mut Config, value: &str) -> Result<(), String> {
        match self.how {
            How::Field(access) => access.set(config, value),
            How::Noted { default, takes } => {
                let value = takes.parse(value)?;
                if value == default {
                    config.noted.remove(self.name);
                } else {
                    config.noted.insert(self.name, value);
                }
                Ok(())
            }
        }
    }

    /// Makes a relative file name start in `dir`, if the setting names such a file.
    pub(crate) fn resolve_path(&self, config: &mut Config, dir: &Path) {
        if let How::Field(access) = self.how {
            access.resolve_path(config, dir);
        }
    }

    /// Returns whether the setting is accepted only for compatibility.
    pub const fn is_noted(&self) -> bool {
        matches!(self.how, How::Noted { .. })
    }

    /// Returns whether the value is a list of words.
    pub fn is_list(&self) -> bool {
        self.form() == Form::List
    }

    pub(crate) fn form(&self) -> Form {
        match self.how {
            How::Field(access) => access.form(),
            How::Noted { takes, .. } => takes.form(),
        }
    }

    /// The name and the alias, if any.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [self.name].into_iter().chain(self.alias)
    }
}

/// Finds a setting by name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.names().any(|own| own.eq_ignore_ascii_case(name)))
}

/// All settings: those that have an effect, sorted by name, and then those of [`noted`].
pub fn all() -> impl Iterator<Item = &'static Setting> {
    static SORTED: LazyLock<Vec<&Setting>> = LazyLock::new(|| {
        let mut settings = Vec::from_iter(TABLES.into_iter().flatten());
        settings.sort_by_key(|setting| setting.name);
        settings
    });
    SORTED.iter().copied().chain(NOTED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::OutputLimit;

    #[test]
    fn settings_round_trip_and_are_sorted() {
        assert!(all().is_sorted_by_key(Setting::is_noted));
        assert!(all().filter(|setting| !setting.is_noted()).is_sorted_by_key(|setting| setting.name));
        let mut config = Config { dir: "d".into(), ..Config::default() };
        for setting in all() {
            let value = setting.get(&config);
            assert_eq!(setting.set(&mut config, &value), Ok(()), "{}", setting.name);
            assert_eq!(setting.get(&config), value, "{}", setting.name);
        }
    }

    #[test]
    fn no_two_settings_have_the_same_name() {
        let mut names = std::collections::BTreeSet::new();
        for name in all().flat_map(Setting::names) {
            assert!(names.insert(name), "{name}");
        }
    }

    #[test]
    fn setting_limits_are_exact() {
        let mut config = Config::default();
        let mut set = |name: &str, value: &str| find(name).expect("a setting").set(&mut config, value);
        assert_eq!(set("proto-max-bulk-len", "536870912"), Ok(()));
        assert!(set("proto-max-bulk-len", "536870913").is_err());
        assert_eq!(set("proto-max-bulk-len", "1048576"), Ok(()));
        assert!(set("proto-max-bulk-len", "1048575").is_err());
        assert!(
            set("maxclients", "0").is_err()
                && set("maxmemory", "-1").is_err()
                && set("databases", "17").is_err()
        );
        assert_eq!(
            set("client-output-buffer-limit", "normal 1mb 0 0 pubsub 2k 1k 3 slave 3mb 2mb 1"),
            Ok(())
        );
        assert_eq!(config.output.pubsub, OutputLimit { hard: 2000, soft: 1000, soft_seconds: 3 });
        assert_eq!(config.output.normal.hard, 1 << 20);
        assert_eq!(config.output.replica, OutputLimit { hard: 3 << 20, soft: 2 << 20, soft_seconds: 1 });
        config.replicated.backlog_bytes = 4 << 20;
        assert_eq!(config.output_limits().replica.hard, 4 << 20);
    }
}
