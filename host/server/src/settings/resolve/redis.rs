//! The rules for Redis settings.

use nokv_redis::conf_file::{self, Directive};
use nokv_redis::{Config, settings as table};

use super::Entry;
use crate::memory::redis_defaults;
use crate::settings::{Layer, Settings, Source, Sources, Value, conf, redis_table};
use crate::{Error, Result};

/// The settings that a server rewrites in its own file, for Sentinel or an operator. An argument that
/// overrides the file then brings back an old role or password.
const REWRITTEN: [&str; 2] = ["replicaof", "requirepass"];

impl<'s> Entry<'s> {
    fn lines(self) -> &'s [Directive] {
        if let Value::Lines(lines) = &self.assignment.value { lines } else { &[] }
    }

    fn words(self) -> &'s [Vec<u8>] {
        self.lines().first().map_or(&[], |line| &line.words)
    }

    fn is_in_toml_file(self) -> bool {
        self.layer.conf.is_none() && matches!(self.layer.source, Source::File(_))
    }

    fn sets(self, setting: &str) -> bool {
        let is_named = |name: &str| table::find(name).is_some_and(|found| found.name == setting);
        match &self.assignment.value {
            Value::Flag(_) => self.assignment.name == setting,
            _ => self.lines().iter().any(|line| is_named(&line.name)),
        }
    }
}

/// Whether a key below `[redis]` replaces a key of an earlier file.
pub(super) fn replaces(later: Entry<'_>, earlier: Entry<'_>) -> bool {
    if !later.is_in_toml_file()
        || !earlier.is_in_toml_file()
        || !matches!(later.assignment.value, Value::Lines(_))
    {
        return false;
    }
    let name = later.assignment.name.as_str();
    let earlier_name = earlier.assignment.name.as_str();
    let has_word = |words: &[Vec<u8>], wanted: &str| {
        words.iter().any(|word| word.eq_ignore_ascii_case(wanted.as_bytes()))
    };

    match earlier.assignment.value {
        // A flag overrides `[redis]`, so a flag in an earlier file could undo a restriction of a later file.
        Value::NodeFlag(_) => match name {
            "bind" | "port" => earlier_name == "redis-addr",
            "requirepass" => earlier_name == "redis-password-file",
            "protected-mode" => earlier_name == "insecure" && has_word(later.words(), "yes"),
            _ => false,
        },
        Value::Lines(_) if name != earlier_name => false,
        // A directive replaces only one about the same subject, so adding a user keeps `user default off`.
        Value::Lines(_) => match (name, later.words().first(), earlier.words().first()) {
            // Each line sets only the classes that it names.
            ("client-output-buffer-limit", ..) => false,
            ("include", ..) => later.lines() == earlier.lines(),
            ("rename-command", Some(command), Some(earlier)) => command.eq_ignore_ascii_case(earlier),
            ("user", user, earlier) => user == earlier,
            _ => true,
        },
        _ => false,
    }
}

pub(super) fn resolve(
    sources: &Sources,
    layers: &[&Layer],
    entries: &[Entry<'_>],
    settings: &mut Settings,
) -> Result<()> {
    let is_of_redis = |entry: &Entry<'_>| matches!(entry.assignment.value, Value::Lines(_) | Value::Flag(_));
    if !entries.iter().any(is_of_redis) && layers.iter().all(|layer| layer.conf.is_none()) {
        return Ok(());
    }

    require_one_port(entries)?;

    let mut config = Config { options_file: sources.shown_options_file.clone(), ..redis_defaults() };
    for layer in layers {
        let entries = entries.iter().filter(|entry| std::ptr::eq(entry.layer, *layer));
        if let Some(file) = &layer.conf {
            let applied =
                conf_file::apply(&mut config, Some(file), &mut entries.flat_map(|entry| entry.lines()));
            applied.map_err(|error| conf::wrong(&file.display().to_string(), error))?;
            continue;
        }
        for entry in entries.filter(|entry| is_of_redis(entry)) {
            let before = REWRITTEN.map(|name| config.text_of(name));
            let had_password = config.password.is_some();
            apply(*entry, &mut config)?;
            // An empty argument is mostly a variable that the shell does not have.
            let is_argument = layer.source == Source::Arguments && entry.assignment.name == "requirepass";
            if is_argument && had_password && config.password.is_none() {
                let what = "the password is empty, and would remove one that was given before";
                let next = "pass a password, or remove the other requirepass";
                return Err(Error::new(what, &entry.assignment.place, next));
            }
            for (name, before) in REWRITTEN.into_iter().zip(before) {
                if config.text_of(name) != before && layer.source >= Source::Arguments {
                    report_file(name, *entry, layers, settings);
                }
            }
        }
    }
    conf_file::resolve_paths(&mut config);
    settings.redis = Some(config);

    choose_directory(entries, settings);
    override_sync_writes(entries, settings);
    Ok(())
}

/// Fails if `redis_addr` and a key below `[redis]` of the same file give the gateway different ports.
fn require_one_port(entries: &[Entry<'_>]) -> Result<()> {
    let flag = |name: &str| {
        entries.iter().find_map(|entry| match &entry.assignment.value {
            Value::NodeFlag(values) if entry.assignment.name == name => Some((entry, values.last()?)),
            _ => None,
        })
    };
    let Some((of_flag, address)) = flag("redis-addr") else { return Ok(()) };
    let Some(Ok(port @ 1..)) = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>()) else {
        return Ok(());
    };
    let has_tls = flag("redis-tls").is_some_and(|(_, value)| value == "true");

    for entry in entries.iter().filter(|entry| std::ptr::eq(entry.layer, of_flag.layer)) {
        let is_of_listener = entry.sets("port") || (has_tls && entry.sets("tls-port"));
        let other = entry.words().first().and_then(|word| str::from_utf8(word).ok()?.parse::<u16>().ok());
        if is_of_listener
            && let Some(other @ 1..) = other
            && other != port
        {
            let what =
                format!("the gateway's port is {other} here, but {port} at {}", of_flag.assignment.place);
            return Err(Error::new(what, &entry.assignment.place, "remove one of the two lines"));
        }
    }
    Ok(())
}

fn apply(entry: Entry<'_>, config: &mut Config) -> Result<()> {
    if let Value::Flag(flag) = &entry.assignment.value {
        return (flag.0)(config);
    }
    conf_file::apply(config, None, &mut entry.lines().iter())
        .map_err(|error| redis_table::wrong(error, &entry.assignment.place))
}

/// Reports the last line of a file that sets `name`, which `winner` has changed.
fn report_file(name: &str, winner: Entry<'_>, layers: &[&Layer], settings: &mut Settings) {
    let files = layers.iter().filter(|layer| matches!(layer.source, Source::File(_)));
    let entries =
        files.flat_map(|layer| layer.assignments.iter().map(|assignment| Entry { layer, assignment }));
    settings
        .overridden
        .extend(entries.rev().find(|entry| entry.sets(name)).map(|loser| loser.overridden_by(winner)));
}

/// Decides between `work_dir` and the Redis setting `dir`, and records the one that is overridden.
fn choose_directory(entries: &[Entry<'_>], settings: &mut Settings) {
    // A node's `dir` holds only the dumps of its gateway.
    let Some(dir) = entries.iter().rfind(|entry| !entry.is_in_toml_file() && entry.sets("dir")) else {
        return;
    };
    let mut work_dirs = entries.iter().filter(|entry| matches!(entry.assignment.value, Value::WorkDir(_)));
    let Some(work_dir) = work_dirs.clone().next_back() else { return };

    if work_dirs.any(|entry| entry.is_in_toml_file() && entry.layer.source > dir.layer.source) {
        settings.overridden.push(dir.overridden_by(*work_dir));
    } else {
        settings.unused_work_dir =
            settings.work_dir.take().map(|unused| (unused, work_dir.overridden_by(*dir)));
    }
}

fn override_sync_writes(entries: &[Entry<'_>], settings: &mut Settings) {
    let flag = entries.iter().rfind(|entry| entry.layer.source == Source::Flags && entry.sets("appendfsync"));
    let option = entries.iter().rfind(|entry| entry.assignment.name == "sync_writes");
    if let (Some(flag), Some(option), Some(options)) = (flag, option, &mut settings.options)
        && options.sync_writes
    {
        options.sync_writes = false;
        settings.overridden.push(option.overridden_by(*flag));
    }
}
