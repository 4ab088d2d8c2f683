//! Parses the sizes that flags take.

use std::ops::{Bound, RangeBounds};

pub(crate) use nokv_db::internal::{parse_size as bytes, show_size as show};

/// Returns the value parser of a flag that takes a size in `range`.
pub(crate) fn size<T: TryFrom<u64>>(
    range: impl RangeBounds<u64> + Clone + Send + Sync + 'static,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| {
        let size = bytes(text)?;
        match (range.start_bound(), range.end_bound()) {
            (Bound::Included(min), _) if size < *min => Err(format!("it must be at least {}", show(*min))),
            (_, Bound::Included(max)) if size > *max => Err(format!("it must be at most {}", show(*max))),
            _ => T::try_from(size).map_err(|_| "it is too large".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_out_of_range_names_the_limit() {
        let parse = size::<u32>(1 << 20..=16 << 20);
        assert_eq!(parse("16M"), Ok(16 << 20));
        assert_eq!(parse("1023K"), Err("it must be at least 1MiB".to_owned()));
        assert_eq!(parse("16777217"), Err("it must be at most 16MiB".to_owned()));
        assert!(size::<u32>(..)("4G").is_err());
    }

    #[test]
    fn every_flag_for_a_size_or_a_time_takes_a_unit() {
        fn check(command: &clap::Command) {
            for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
                let name = arg.get_long().unwrap_or_default();
                let value = if ["-bytes", "-size", "-rate", "memory"].iter().any(|end| name.ends_with(end)) {
                    "16MiB"
                } else if ["timeout", "interval", "gc-lifetime"].iter().any(|end| name.ends_with(end)) {
                    "1h"
                } else {
                    continue;
                };
                let value = if name == "client-bytes" { "1GiB" } else { value };
                let alone = clap::Arg::new("value").value_parser(arg.get_value_parser().clone());
                let parsed = clap::Command::new("x").arg(alone).try_get_matches_from(["x", value]);
                assert!(parsed.is_ok(), "{} --{name} {value}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&crate::args::help::command());
    }
}
