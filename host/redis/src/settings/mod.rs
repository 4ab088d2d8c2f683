//! The table of settings: parsing, formatting and whether each can change at runtime.
//!
//! 1. A fixed setting accepts only its one supported value, such as `cluster-enabled no`. Other
//!    values and unknown names are rejected. Settings that affect no reply are in [`noted`].
//! 2. A value is validated before it is stored.

use std::sync::LazyLock;

use self::noted::{NOTED, Takes};
pub use self::values::{memory, sync_name};
use crate::config::Config;

/// A setting that is one field of [`Config`]. `$parse` reads its value, and `$show` prints it.
macro_rules! field {
    ($kind:ident, $name:expr, $help:expr, $($field:ident).+, $parse:expr, $show:expr) => {
        $kind($name, $help, |c| $show(&c.$($field).+), |c, v| {
            c.$($field).+ = $parse(v)?;
            Ok(())
        })
    };
}

mod backup;
mod clients;
mod data;
mod ignored;
pub mod noted;
mod process;
mod replication;
mod security;
mod values;

/// A setting.
pub struct Setting {
    /// Its name in `redis.conf`.
    pub name: &'static str,
    /// CONFIG SET may change it.
    pub is_mutable: bool,
    /// The value is a list of words.
    pub is_list: bool,
    /// CONFIG SET needs `enable-protected-configs`.
    pub is_protected: bool,
    /// An alternative name, or empty.
    pub alias: &'static str,
    /// Help text: the purpose, and any difference from Redis.
    pub help: &'static str,
    /// The setting affects the replies of commands, so all gateways of a cluster must agree on it.
    /// `CONFIG SET` stores it in the cluster.
    pub is_shared: bool,
    how: How,
}

/// How a setting is stored.
#[derive(Clone, Copy)]
enum How {
    /// The setting is a field of [`Config`].
    Field { get: fn(&Config) -> String, set: fn(&mut Config, &str) -> Result<(), String> },
    /// The setting is accepted for compatibility and has no effect; its value is kept as text.
    Noted { default: &'static str, takes: Takes },
}

impl Setting {
    /// Its value, as text.
    pub fn get(&self, config: &Config) -> String {
        match &self.how {
            How::Field { get, .. } => get(config),
            How::Noted { default, .. } => {
                config.noted.get(self.name).map_or(*default, String::as_str).to_owned()
            }
        }
    }

    /// Returns whether the setting is accepted only for compatibility.
    pub const fn is_noted(&self) -> bool {
        matches!(self.how, How::Noted { .. })
    }

    /// Parses and stores a value.
    ///
    /// # Errors
    /// The value is invalid. The message follows Redis.
    pub fn set(&self, config: &mut Config, value: &str) -> Result<(), String> {
        match &self.how {
            How::Field { set, .. } => set(config, value),
            How::Noted { default, takes } => {
                let value = takes.read(value)?;
                if value == *default {
                    config.noted.remove(self.name);
                } else {
                    config.noted.insert(self.name, value);
                }
                Ok(())
            }
        }
    }

    fn is_named(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || (!name.is_empty() && self.alias.eq_ignore_ascii_case(name))
    }

    /// The name and the alias, if any.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let noted = NOTED.iter().find(|noted| noted.name == self.name).map_or("", |noted| noted.alias);
        let alias = if self.alias.is_empty() { noted } else { self.alias };
        [self.name, alias].into_iter().filter(|name| !name.is_empty())
    }
}

/// Finds a setting by name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Setting> {
    let noted = NOTED.iter().find(|setting| setting.is_named(name));
    let own = |name: &str| SETTINGS.iter().find(|setting| setting.is_named(name));
    // The alias of an implemented setting may be listed only in `NOTED`.
    own(name).or_else(|| own(noted?.name)).or(noted)
}

/// All settings: those of [`SETTINGS`], then those that change nothing here.
pub fn all() -> impl Iterator<Item = &'static Setting> {
    static ALL: LazyLock<Vec<&Setting>> = LazyLock::new(|| {
        let is_new = |setting: &&Setting| !SETTINGS.iter().any(|own| own.is_named(setting.name));
        SETTINGS.iter().chain(NOTED.iter().filter(is_new)).collect()
    });
    ALL.iter().copied()
}

const fn setting(name: &'static str, is_mutable: bool, help: &'static str, how: How) -> Setting {
    Setting { name, is_mutable, is_list: false, is_protected: false, alias: "", help, is_shared: false, how }
}

/// Gives `setting` an alias.
const fn also(alias: &'static str, setting: Setting) -> Setting {
    Setting { alias, ..setting }
}

/// A setting that `CONFIG SET` cannot change.
const fn at_start(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    setting(name, false, help, How::Field { get, set })
}

/// A setting that `CONFIG SET` can change.
const fn live(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    setting(name, true, help, How::Field { get, set })
}

/// A mutable setting on which all gateways of a cluster must agree.
const fn shared(
    name: &'static str,
    help: &'static str,
    get: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), String>,
) -> Setting {
    Setting { is_shared: true, ..live(name, help, get, set) }
}

/// All settings, by name.
pub const SETTINGS: &[Setting] = &sorted::<{ total(TOPICS) }>(TOPICS);

const TOPICS: &[&[Setting]] = &[
    backup::SETTINGS,
    clients::SETTINGS,
    data::SETTINGS,
    process::SETTINGS,
    replication::SETTINGS,
    security::SETTINGS,
];

const fn total(topics: &[&[Setting]]) -> usize {
    match topics {
        [] => 0,
        [first, rest @ ..] => first.len() + total(rest),
    }
}

/// Merges the topics by insertion sort.
const fn sorted<const N: usize>(mut topics: &[&[Setting]]) -> [Setting; N] {
    const fn precedes(a: &[u8], b: &[u8]) -> bool {
        match (a, b) {
            ([x, a @ ..], [y, b @ ..]) => *x < *y || (*x == *y && precedes(a, b)),
            _ => !b.is_empty(),
        }
    }
    let mut all = [const { Setting { ..TOPICS[0][0] } }; N];
    let mut len = 0;
    while let &[mut topic, ref later @ ..] = topics {
        while let [setting, rest @ ..] = topic {
            all[len] = Setting { ..*setting };
            let mut at = len;
            while at > 0 && precedes(setting.name.as_bytes(), all[at - 1].name.as_bytes()) {
                all.swap(at, at - 1);
                at -= 1;
            }
            topic = rest;
            len += 1;
        }
        topics = later;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::OutputLimit;

    #[test]
    fn settings_round_trip_and_are_sorted() {
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
        let mut config = Config { dir: "d".into(), ..Config::default() };
        for setting in SETTINGS {
            let value = setting.get(&config);
            assert_eq!(setting.set(&mut config, &value), Ok(()), "{}", setting.name);
            assert_eq!(setting.get(&config), value, "{}", setting.name);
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
