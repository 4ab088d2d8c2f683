//! The value of `--at`: a point in time as people type it, and dates as commands print them.
//!
//! ```text
//! moment := "now" | "latest" | duration "ago" | "-" duration | date | ["@"] number | change feed position
//! date   := YYYY-MM-DD [("T" | " ") HH:MM[:SS[.fraction]]] [zone]       UTC without a zone
//! zone   := "Z" | "UTC" | "GMT" | ("+" | "-") HH[[":"]MM]
//! number := Unix seconds | Unix milliseconds | cluster timestamp        told apart by their size
//! ```

use std::time::{Duration, UNIX_EPOCH};

use jiff::fmt::strtime;
use jiff::tz::Offset;
pub(crate) use nokv_server::backup::{millis_of, now_unix_ms, period, retention_note};

use crate::store::Failure;

const FORMS: &str = "write a date such as 2026-03-01T14:05:00Z or \"2026-03-01 15:05 +01:00\", a time such as \
                     \"5m ago\", or a timestamp that nokv printed";
/// The forms of a date and of its zone, for `strptime`.
const DATES: [&str; 3] = ["%F", "%F %H:%M", "%F %H:%M:%S%.f"];
const ZONES: [&str; 3] = ["", " %z", " %:::z"];
/// The last second of the year 9999.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;

/// A point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The newest state that is available.
    Latest,
    /// This many milliseconds before now.
    Ago(u64),
    /// Wall time, in Unix milliseconds.
    UnixMs(u64),
    /// A timestamp of a cluster.
    Timestamp(u64),
}

/// The error for `--at` on a directory.
pub(crate) fn needs_cluster() -> Failure {
    let what = "only a running cluster keeps earlier states, a database directory does not";
    Failure::new(what, "--at", "pass the address of a node with --cluster, or omit --at")
}

pub(crate) fn parse(text: &str) -> Result<Moment, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") || text.eq_ignore_ascii_case("latest") {
        return Ok(Moment::Latest);
    }
    if let Some(duration) = text.strip_suffix("ago").or_else(|| text.strip_prefix('-')) {
        let duration = humantime::parse_duration(duration.trim()).map_err(|error| error.to_string())?;
        return Ok(Moment::Ago(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)));
    }
    number(text).or_else(|| unix_ms_of(text).map(Moment::UnixMs)).ok_or_else(|| FORMS.to_owned())
}

fn number(text: &str) -> Option<Moment> {
    let text = text.trim_prefix('@');
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    match whole.parse().ok()? {
        // Before September 2001. More likely a year or a backup number.
        0..1_000_000_000 => None,
        seconds @ 1_000_000_000..100_000_000_000 => Some(Moment::UnixMs(seconds * 1000 + millis(rest)?)),
        ms @ 100_000_000_000..100_000_000_000_000 => rest.is_empty().then_some(Moment::UnixMs(ms)),
        at => rest.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(Moment::Timestamp(at)),
    }
}

/// Converts the digits after the decimal point of a number of seconds.
fn millis(fraction: &str) -> Option<u64> {
    fraction.bytes().all(|byte| byte.is_ascii_digit()).then(|| format!("{fraction:0<3.3}"))?.parse().ok()
}

fn unix_ms_of(text: &str) -> Option<u64> {
    let text = text.to_ascii_uppercase();
    let text = ["Z", "UTC", "GMT"].iter().find_map(|utc| text.strip_suffix(utc)).unwrap_or(&text);
    let text = text.replacen('T', " ", 1).replace(',', ".");

    let mut formats = DATES.iter().flat_map(|date| ZONES.map(|zone| format!("{date}{zone}")));
    let parsed = formats.find_map(|format| strtime::parse(format, text.trim_end()).ok())?;
    let moment = parsed.offset().unwrap_or(Offset::UTC).to_timestamp(parsed.to_datetime().ok()?).ok()?;
    moment.as_millisecond().try_into().ok()
}

/// Formats a wall time as an RFC 3339 date in UTC, rounded down to the second.
pub(crate) fn date(unix_ms: u64) -> String {
    let seconds = Duration::from_secs((unix_ms / 1000).min(UNIX_SECONDS_MAX));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + seconds).to_string()
}

/// As [`date`], with milliseconds.
pub(crate) fn exact_date(unix_ms: u64) -> String {
    format!("{}.{:03}Z", date(unix_ms).trim_end_matches('Z'), unix_ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01T14:05:00Z.
    const MS: u64 = 1_772_373_900_000;

    #[test]
    fn the_usual_ways_to_write_a_time_are_understood() {
        for text in [
            "2026-03-01T14:05:00Z",
            "2026-03-01t14:05z",
            "2026-03-01 14:05",
            " 2026-03-01 14:05:00 UTC ",
            "2026-03-01T15:05:00+01:00",
            "2026-03-01 19:35:00 +0530",
            "2026-03-01 9:05-05",
            "2026-03-02T00:05:00,000999+10:00",
            "1772373900",
            "@1772373900",
            "1772373900000",
        ] {
            assert_eq!(parse(text), Ok(Moment::UnixMs(MS)), "{text}");
        }
        for (text, moment) in [
            ("2026-03-01", Moment::UnixMs(MS - (14 * 60 + 5) * 60_000)),
            ("2026-03-01T14:05:00.25Z", Moment::UnixMs(MS + 250)),
            ("1772373900.123456789", Moment::UnixMs(MS + 123)),
            ("471376793504120832", Moment::Timestamp(471_376_793_504_120_832)),
            ("471376793504120832.00006e6f6b76bc60", Moment::Timestamp(471_376_793_504_120_832)),
            ("5m ago", Moment::Ago(300_000)),
            ("1 hour 30 seconds ago", Moment::Ago(3_630_000)),
            ("-90s", Moment::Ago(90_000)),
            ("now", Moment::Latest),
        ] {
            assert_eq!(parse(text), Ok(moment), "{text}");
        }
        assert_eq!([MS + 999, u64::MAX].map(date), ["2026-03-01T14:05:00Z", "9999-12-31T23:59:59Z"]);
    }

    #[test]
    fn an_ambiguous_time_is_rejected() {
        for text in [
            "",
            "7",
            "5m",
            "ago",
            "20260301",
            "03/01/2026",
            "2026-02-30",
            "2026-03-01 14",
            "2026-03-01 25:00",
            "2026-03-01 14:05.5",
            "2026-03-01 2:05 PM",
            "2026-03-01 14:05 CET",
            "2026-03-01 14:05 +1",
            "2026-03-01 14:05 +-1:00",
            "1970-01-01T00:00:00+01:00",
            "2026-03-0é",
            "99999999999999999999",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
