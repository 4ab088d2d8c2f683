//! Parses the sizes that flags take.
//!
//! ```text
//! size := number [unit] ["/s"]     number: digits, with a fraction if a unit follows
//! unit := B | (K | M | G | T) [i] [B]
//! ```
//! Units ignore case, and all are powers of 1024, as in Docker and systemd.

use std::ops::{Bound, RangeBounds};

const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Returns the power of two that `unit` stands for.
fn shift(unit: &str) -> Option<u32> {
    let unit = unit.to_ascii_lowercase();
    let (prefix, rest) = unit.split_at_checked(1).unwrap_or_default();
    match (prefix, rest) {
        ("" | "b", "") => unit.is_ascii().then_some(0),
        (_, "" | "b" | "i" | "ib") => {
            UNITS.iter().find(|(name, _)| name[..1].eq_ignore_ascii_case(prefix)).map(|(_, shift)| *shift)
        }
        _ => None,
    }
}

/// Parses a size in bytes. A fraction of a byte is dropped.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let wrong =
        || "write a number of bytes, or a size with a unit, such as 64KiB, 512MiB or 1.5GiB".to_owned();
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let text = text.strip_suffix("/s").unwrap_or(text);
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let shift = shift(unit.trim_start()).ok_or_else(wrong)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let has_bad_fraction = number.contains('.') && (shift == 0 || !(1..=9).contains(&fraction.len()));
    if whole.is_empty() || has_bad_fraction || fraction.contains('.') {
        return Err(wrong());
    }
    let digits = format!("{whole}{fraction}").parse::<u128>().ok();
    let scaled = digits.and_then(|digits| digits.checked_mul(1 << shift));
    let size = scaled.and_then(|scaled| u64::try_from(scaled / 10u128.pow(fraction.len() as u32)).ok());
    size.ok_or_else(|| "it is too large".to_owned())
}

/// Formats a size exactly, in a form that [`bytes`] reads.
pub(crate) fn show(bytes: u64) -> String {
    match UNITS.iter().find(|(_, shift)| bytes != 0 && bytes.trailing_zeros() >= *shift) {
        Some((name, shift)) => format!("{}{name}", bytes >> shift),
        None => bytes.to_string(),
    }
}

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
    fn sizes_take_units_and_bare_numbers_are_bytes() {
        for (text, size) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("+7B", 7),
            ("64k", 64 << 10),
            ("512MB", 512 << 20),
            ("512 MiB", 512 << 20),
            ("2Gi", 2 << 30),
            ("1.5GiB", 3 << 29),
            ("10mb/s", 10 << 20),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(bytes(text), Ok(size), "{text}");
            assert_eq!(bytes(&show(size)), Ok(size), "{text}");
        }
        let huge = "9".repeat(60);
        for text in [
            "",
            "MiB",
            "-1",
            "1.5",
            "1.",
            ".5G",
            "1.2.3G",
            "1,5G",
            "1e3",
            "5x",
            "5é",
            "1bb",
            "16777216T",
            &huge,
        ] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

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
                let value = match () {
                    () if ["-bytes", "-size", "-rate", "memory"].iter().any(|end| name.ends_with(end)) => {
                        "16MiB"
                    }
                    () if ["timeout", "interval", "gc-lifetime"].iter().any(|end| name.ends_with(end)) => {
                        "1h"
                    }
                    () => continue,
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
