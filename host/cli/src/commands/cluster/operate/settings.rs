//! `nokv cluster set` and `nokv cluster settings`.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use nokv_client::StoreState;
use nokv_proto::v1::Settings;
use nokv_raftstore::internal::settings::{Fallback, Setting, Unit};
use serde_json::{Value as Json, json};

use super::Admin;
use super::overview::Overview;
use crate::args::quantity;
use crate::commands::cluster::monitor::table::table;
use crate::commands::cluster::subcommands::SetArgs;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// Finds a setting by its name or by that of its flag.
fn named(name: &str) -> Option<Setting> {
    if name == "history" {
        // `--history` is an alias of `--gc-lifetime`.
        return Some(Setting::GcLifetime);
    }
    let name = name.replace('_', "-");
    let has_flag =
        |setting: &Setting| matches!(setting.fallback(), Fallback::Flag(flag, _) if flag[2..] == name);
    Setting::named(&name).or_else(|| Setting::ALL.iter().copied().find(has_flag))
}

/// Parses a value with its unit. `None` stands for the default.
fn parse(setting: Setting, text: &str) -> std::result::Result<Option<u64>, String> {
    let value = match setting.unit() {
        _ if text == "default" => return Ok(None),
        Unit::Count => text.parse().map_err(|_| format!("{} must be a whole number", setting.name()))?,
        Unit::Milliseconds => {
            // Not all letters can be lowered: `M` means months, and `m` minutes.
            let time =
                humantime::parse_duration(&text.replace('D', "d")).map_err(|error| error.to_string())?;
            u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
        }
        Unit::Bytes | Unit::BytesPerSecond => quantity::bytes(text)?,
    };
    setting.check(value)?;
    Ok(Some(value))
}

/// Formats a value exactly, in a form that [`parse`] accepts.
fn show(setting: Setting, value: u64) -> String {
    const TIMES: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    match setting.unit() {
        Unit::Count => value.to_string(),
        Unit::Milliseconds => {
            let (unit, ms) = TIMES.into_iter().find(|(_, ms)| value.is_multiple_of(*ms)).unwrap_or(("ms", 1));
            format!("{}{unit}", value / ms)
        }
        Unit::Bytes => quantity::show(value),
        Unit::BytesPerSecond => format!("{}/s", quantity::show(value)),
    }
}

/// Returns the advice for a store that cannot be drained, because too few other stores are in service.
pub(super) fn make_drainable(mut overview: Overview, store: u64) -> String {
    let helps = |replicas: &u64| {
        overview.0.replicas = *replicas;
        overview.stuck(store).is_none()
    };
    match [3, 1].into_iter().find(helps) {
        Some(replicas) => format!(
            "add a node with nokv serve --join, or keep fewer replicas with nokv cluster set replicas {replicas}"
        ),
        None => "add a node first: nokv serve --join".to_owned(),
    }
}

/// One row of `nokv cluster settings`.
struct Row {
    setting: Setting,
    /// `None` if the nodes' flags differ, or the value is unknown.
    value: Option<u64>,
    /// `set`, `init`, `flag` or `default`.
    source: &'static str,
    /// The stores that were started with each value. Empty if the setting has no flag, or they were not
    /// asked.
    by_flag: BTreeMap<u64, Vec<u64>>,
}

impl Row {
    /// `defaults` holds the configuration of each store that has answered.
    fn new(setting: Setting, overview: &Overview, defaults: &[(u64, Settings)]) -> Self {
        let mut by_flag: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (store, value) in defaults.iter().filter_map(|(store, all)| Some((*store, setting.get(*all)?))) {
            by_flag.entry(value).or_default().push(store);
        }
        let common = if by_flag.len() == 1 { by_flag.keys().next().copied() } else { None };
        let automatic = defaults.iter().filter_map(|(_, all)| all.automatic_split_bytes).min();
        let automatic = if matches!(setting, Setting::SplitSize) { automatic } else { None };
        let (value, source) = match (overview.0.settings.and_then(|set| setting.get(set)), setting.fallback())
        {
            (Some(value), _) => (Some(value), "set"),
            (None, Fallback::Value(value)) => (Some(value), "default"),
            (None, Fallback::Init) => (Some(overview.0.replicas).filter(|replicas| *replicas != 0), "init"),
            (None, Fallback::Flag(_, default)) if common == Some(default) => {
                (automatic.or(common), "default")
            }
            (None, Fallback::Flag(..)) => (common, "flag"),
        };
        Self { setting, value, source, by_flag }
    }

    fn cells(&self) -> Vec<String> {
        let of_stores = |(value, stores): (&u64, &Vec<u64>)| {
            let stores: Vec<String> = stores.iter().map(u64::to_string).collect();
            format!("{} on node {}", show(self.setting, *value), stores.join(", "))
        };
        let source = match (self.source, self.setting.fallback()) {
            ("flag", Fallback::Flag(flag, _)) if self.by_flag.len() > 1 => {
                format!("{flag}: {}", self.by_flag.iter().map(of_stores).collect::<Vec<_>>().join("; "))
            }
            ("flag", Fallback::Flag(flag, _)) => flag.to_owned(),
            ("default", _) => "default".to_owned(),
            (command, _) => format!("nokv cluster {command}"),
        };
        let unknown = if self.by_flag.is_empty() { "unknown" } else { "differs" };
        let value = self.value.map_or_else(|| unknown.to_owned(), |value| show(self.setting, value));
        vec![self.setting.name().to_owned(), value, source]
    }

    fn json(&self) -> Json {
        let flags = self.by_flag.iter().map(|(value, stores)| json!({"value": value, "stores": stores}));
        json!({
            "name": self.setting.name(),
            "value": self.value,
            "text": self.value.map(|value| show(self.setting, value)),
            "source": self.source,
            "flags": flags.collect::<Vec<_>>(),
        })
    }
}

/// Fetches all settings. Each store in service is asked for its flags; one that does not answer is left out.
fn rows(admin: &Admin) -> Result<Vec<Row>> {
    let overview = admin.overview()?;
    let stores = overview.0.stores.iter().filter(|store| store.state() != StoreState::Gone);
    let asked = stores.flat_map(|store| &store.store).map(|store| async {
        let status = admin.client.cluster().status(&store.address).await.ok()?;
        status
            .store
            .filter(|found| found.id == store.id)
            .map(|found| found.id)
            .zip(status.defaults.map(|set| *set))
    });
    let defaults: Vec<_> = admin.wait(async { Ok(join_all(asked).await) })?.into_iter().flatten().collect();
    Ok(Setting::ALL.iter().copied().map(|setting| Row::new(setting, &overview, &defaults)).collect())
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn list_settings(&mut self, admin: &Admin) -> Result<()> {
        let rows = rows(admin)?;
        if self.json {
            return self.answer(&json!({"settings": rows.iter().map(Row::json).collect::<Vec<_>>()}));
        }
        let cells: Vec<_> = rows.iter().map(Row::cells).collect();
        table(self.out, &["setting", "value", "source"], &cells).map_err(|error| Failure::output(&error))
    }

    pub(super) fn set_setting(&mut self, addresses: &[String], args: &SetArgs) -> Result<()> {
        let setting = named(&args.name).ok_or_else(|| {
            let names = Vec::from_iter(Setting::ALL.iter().map(|setting| setting.name()));
            let next = format!("use one of {}", names.join(", "));
            Failure::new("unknown setting", &args.name, next)
        })?;
        let value = parse(setting, &args.value).map_err(|what| {
            Failure::new(what, &args.value, "nokv cluster set --help lists the valid values")
        })?;

        let admin = Admin::of_cluster(addresses, args.deadline)?;
        let changed = admin.client.wait(admin.client.cluster().configure(setting.name(), value));
        changed.map_err(|error| admin.fail(&error))?;

        // The change is stored, so the command succeeds even if the nodes cannot be asked for the default.
        let mut row = Row { setting, value, source: "set", by_flag: BTreeMap::new() };
        if value.is_none() {
            row.source = "default";
            match rows(&admin) {
                Ok(rows) => row = rows.into_iter().find(|row| row.setting == setting).unwrap_or(row),
                Err(error) => {
                    self.note(&format!("the setting is reset, but its default is unknown: {}", error.what))?
                }
            }
        }

        let cells = row.cells();
        self.done(format!("{} is {} ({})", cells[0], cells[1], cells[2]), row.json())?;
        match (setting, value) {
            (Setting::Replicas, Some(1)) => self.note(
                "with one replica, the loss of any disk loses data: nokv cluster set replicas 3 restores the copies",
            ),
            (Setting::GcLifetime, _) => {
                self.note("versions that were already garbage-collected stay unreadable")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_may_be_written_with_a_capital() {
        assert_eq!(parse(Setting::GcLifetime, "1D"), Ok(Some(86_400_000)));
    }

    #[test]
    fn a_value_is_shown_as_it_can_be_typed() {
        for (name, text, value) in [
            ("replicas", "5", 5),
            ("history", "90s", 90_000),
            ("gc_lifetime", "1500ms", 1500),
            ("split-bytes", "3GiB", 3 << 30),
            ("split-size", "1048577", (1 << 20) + 1),
            ("split-load", "0", 0),
            ("snapshot-rate", "8MiB/s", 8 << 20),
            ("replace-after", "10m", 600_000),
        ] {
            let setting = named(name).unwrap();
            assert_eq!((parse(setting, text), &show(setting, value)[..]), (Ok(Some(value)), text));
        }
    }
}
