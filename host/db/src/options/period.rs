//! Parses the periods of a backup, which flags and Redis settings take.

use std::time::Duration;

/// Parses a retention period, or the interval of base backups.
///
/// # Errors
/// Returns advice if the text has no unit, or the time is below one second.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    // Case matters only between `m` for minutes and `M` for months. `1D30M` must not become 30 months.
    let text = if text.contains('M') { text.to_owned() } else { text.to_ascii_lowercase() };
    let text = if text.ends_with("mo") { text + "nths" } else { text };
    let time = humantime::parse_duration(&text).ok().filter(|time| time.as_secs() > 0);
    time.ok_or_else(|| "write a time of at least 1s with its unit, such as 12h or 7d".to_owned())
}
