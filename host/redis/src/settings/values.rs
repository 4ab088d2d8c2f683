//! Parses and prints the values of settings.

use crate::config::{Config, DebugAccess, OutputLimit, OutputLimits, SyncPolicy};
use std::path::{Path, PathBuf};

/// The name of a policy.
pub const fn sync_name(policy: SyncPolicy) -> &'static str {
    match policy {
        SyncPolicy::Always => "always",
        SyncPolicy::EverySecond => "everysec",
        SyncPolicy::No => "no",
    }
}

pub(super) fn text(value: &str) -> Result<String, String> {
    Ok(value.to_owned())
}

pub(super) fn optional_path(value: &str) -> Result<Option<PathBuf>, String> {
    Ok(optional(value))
}

pub(super) fn show_path(path: &Option<PathBuf>) -> String {
    shown(path.as_deref())
}

pub(super) fn show_bool(value: &bool) -> String {
    yes_or_no(*value)
}

pub(super) fn shown(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

pub(super) fn optional(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

pub(super) fn access(text: &str) -> Result<DebugAccess, String> {
    one_of(text, &[("no", DebugAccess::No), ("yes", DebugAccess::Yes), ("local", DebugAccess::Local)])
}

pub(super) const fn access_name(access: DebugAccess) -> &'static str {
    match access {
        DebugAccess::No => "no",
        DebugAccess::Local => "local",
        DebugAccess::Yes => "yes",
    }
}

pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("no file is named".to_owned()) } else { Ok(PathBuf::from(text)) }
}

pub(super) fn yes_or_no(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    if text.eq_ignore_ascii_case("yes") {
        Ok(true)
    } else if text.eq_ignore_ascii_case("no") {
        Ok(false)
    } else {
        Err("argument must be 'yes' or 'no'".to_owned())
    }
}

/// Checks that `text` is `value`, the only one supported, ignoring case.
pub(super) fn only(text: &str, value: &str) -> Result<(), String> {
    if text.eq_ignore_ascii_case(value) {
        return Ok(());
    }
    let value = if value.is_empty() { "\"\"" } else { value };
    Err(format!("this server takes only {value} here"))
}

pub(super) fn one_of<T: Copy>(text: &str, values: &[(&str, T)]) -> Result<T, String> {
    let found = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
        format!("argument(s) must be one of the following: {}", names.join(", "))
    })
}

pub(super) const LONG: i64 = i64::MAX;

pub(super) fn count(text: &str) -> Result<u64, String> {
    number(text, 0, LONG).map(|n| n as u64)
}

pub(super) fn number(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let n: i64 = text.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
    if (min..=max).contains(&n) {
        return Ok(n);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

/// Parses a size: `1k` is 1000 bytes and `1kb`, `1ki` or `1kib` is 1024; likewise `m`, `g` and `t`. The
/// binary units take fractions.
///
/// # Errors
/// The size is malformed or out of range.
pub fn memory(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let bytes = parse_memory(text).ok_or("argument must be a memory value")?;
    within(bytes, min, max)
}

/// The size that `text` spells, as for [`memory`]; `None` if it is malformed.
pub(super) fn parse_memory(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match &lower[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" | "ki" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mi" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gi" | "gib" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    if digits.contains('.') && unit.is_power_of_two() {
        nokv_db::internal::parse_size(text).ok()
    } else {
        digits.parse::<u64>().ok().and_then(|n| n.checked_mul(unit))
    }
}

pub(super) fn within(bytes: u64, min: u64, max: u64) -> Result<u64, String> {
    if (min..=max).contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

pub(super) fn print_output(config: &Config) -> String {
    let one = |name: &str, limit: &OutputLimit| {
        format!("{name} {} {} {}", limit.hard, limit.soft, limit.soft_seconds)
    };
    let OutputLimits { normal, pubsub, replica } = &config.output;
    format!("{} {} {}", one("normal", normal), one("slave", replica), one("pubsub", pubsub))
}

pub(super) fn set_output(config: &mut Config, text: &str) -> Result<(), String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }

    let mut output = config.output;
    for class in words.chunks_exact(4) {
        let size = |text: &str| memory(text, 0, usize::MAX as u64 / 2).map(|n| n as usize);
        let wrong =
            |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
        let limit = OutputLimit {
            hard: size(class[1]).map_err(wrong)?,
            soft: size(class[2]).map_err(wrong)?,
            soft_seconds: number(class[3], 0, i64::from(i32::MAX)).map_err(wrong)? as u64,
        };

        match class[0].to_ascii_lowercase().as_str() {
            "normal" => output.normal = limit,
            "pubsub" => output.pubsub = limit,
            "slave" | "replica" => output.replica = limit,
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        }
    }

    config.output = output;
    Ok(())
}
