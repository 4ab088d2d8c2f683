//! The range checks that the table of options names, and the constraints between options.
//!
//! Each error message starts with the option's name.

use std::time::Duration;

use nokv_core::table::{Compression, is_available};
use nokv_core::{Error, Result};

use super::value::{OptionKind, Setting};
use super::{OPTION_FIELDS, Options};

pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;
pub(super) const GIB: u64 = 1 << 30;

/// The maximum of any duration option: ten years. Longer durations overflow the clock on some systems.
pub(super) const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The maximum number of threads for one kind of background work.
pub(super) const THREADS_MAX: u64 = 256;

fn bad(text: String) -> Result<()> {
    Err(Error::InvalidArgument(text))
}

/// Formats a value of the whole-number option `name`, with a unit if it is a size.
fn show_whole(name: &str, number: u64) -> String {
    number.show(OptionKind::Count.named(name)).trim_matches('"').to_string()
}

/// Checks that `value` is in `least..=most`.
pub(super) fn whole(name: &str, value: impl TryInto<u64>, least: u64, most: u64) -> Result<()> {
    let value = value.try_into().unwrap_or(u64::MAX);
    if (least..=most).contains(&value) {
        return Ok(());
    }
    let show = |number| show_whole(name, number);
    if least == 0 {
        return bad(format!("{name} must be at most {}, not {}", show(most), show(value)));
    }
    bad(format!("{name} must be between {} and {}, not {}", show(least), show(most), show(value)))
}

pub(super) fn zero_or_at_least(name: &str, value: u64, least: u64) -> Result<()> {
    if value == 0 || value >= least {
        return Ok(());
    }
    bad(format!("{name} must be 0, or at least {}, not {}", show_whole(name, least), show_whole(name, value)))
}

pub(super) fn proper_fraction(name: &str, value: f64) -> Result<()> {
    if value > 0.0 && value < 1.0 {
        return Ok(());
    }
    bad(format!("{name} must be above 0 and below 1, not {value}"))
}

pub(super) fn compiled_in(name: &str, value: Compression) -> Result<()> {
    if is_available(value) {
        return Ok(());
    }
    bad(format!("{name} is {}, which this build does not have", value.show(OptionKind::Word)))
}

/// Checks that `value` is in `0..=most`, which also rejects NaN and infinity.
pub(super) fn ratio(name: &str, value: f64, most: f64) -> Result<()> {
    if value >= 0.0 && value <= most {
        return Ok(());
    }
    bad(format!("{name} must be between 0 and {most}, not {value}"))
}

pub(super) fn time(name: &str, value: Duration, most: Duration) -> Result<()> {
    if value <= most {
        return Ok(());
    }
    let show = |time: Duration| time.show(OptionKind::Duration).trim_matches('"').to_string();
    bad(format!("{name} must be at most {}, not {}", show(most), show(value)))
}

impl Options {
    /// Checks the range of every option and the constraints between options.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`], with a message that starts with the option's name.
    pub fn validate(&self) -> Result<()> {
        self.dir()?;
        self.check_ranges()?;
        self.check_hot_buckets()?;
        self.check_level0()?;
        super::hot::check_limit(self)?;
        // The engine has its own checks. Translate its option names in their messages.
        self.to_engine((), 1).validate().map_err(|error| match error {
            Error::InvalidArgument(text) => Error::InvalidArgument(with_public_names(&text)),
            other => other,
        })
    }

    fn check_hot_buckets(&self) -> Result<()> {
        let buckets = self.value_log_bucket_count;
        let hot = self.value_log_hot_bucket_count;
        if buckets > 1 && hot >= buckets {
            return bad(format!(
                "value_log_hot_bucket_count must be below value_log_bucket_count, which is {buckets}, not {hot}"
            ));
        }
        Ok(())
    }

    fn check_level0(&self) -> Result<()> {
        let compaction = self.level0_compaction_tables;
        let slowdown = self.level0_slowdown_tables();
        let stop = self.level0_stop_tables;
        if stop < slowdown || stop < compaction {
            return bad(format!(
                "level0_stop_tables must not be below num_level_zero_tables ({slowdown}) or \
                 level0_compaction_tables ({compaction}), but is {stop}"
            ));
        }
        Ok(())
    }
}

/// Options that have a different name in the engine, as (engine name, public name).
const ENGINE_NAMES: [(&str, &str); 8] = [
    ("memtable_bytes", "mem_table_bytes"),
    ("sealed_memtables_max", "sealed_mem_tables_max"),
    ("value_log_buckets", "value_log_bucket_count"),
    ("value_log_hot_buckets", "value_log_hot_bucket_count"),
    ("level0_slowdown_tables", "num_level_zero_tables"),
    ("manifest_rewrite_bytes", "manifest_rewrite_threshold_bytes"),
    ("base_bytes", "level_base_bytes"),
    ("multiplier", "level_multiplier"),
];

/// Replaces the engine's option names in a message with the public names.
fn with_public_names(text: &str) -> String {
    let word = |word: &str| {
        let known = OPTION_FIELDS.iter().any(|field| field.name == word);
        let ours = ENGINE_NAMES.iter().find(|(theirs, _)| !known && *theirs == word);
        ours.map_or_else(|| word.to_string(), |(_, ours)| (*ours).to_string())
    };
    let mut out = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let end = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
        let (head, tail) = rest.split_at(end);
        out.push_str(&word(head));
        let gap = tail.find(is_word).unwrap_or(tail.len());
        let (between, tail) = tail.split_at(gap);
        out.push_str(between);
        rest = tail;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_errors_use_the_public_option_names() {
        let text = "memtable_bytes must be at least 64 KiB, not level0_slowdown_tables; table_bytes";
        let ours = "mem_table_bytes must be at least 64 KiB, not num_level_zero_tables; table_bytes";
        assert_eq!(with_public_names(text), ours);
        assert!(ENGINE_NAMES.iter().all(|(_, ours)| OPTION_FIELDS.iter().any(|field| field.name == *ours)));
    }
}
