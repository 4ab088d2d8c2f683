//! The periods of a backup: its retention, and the interval of its bases.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use nokv_db::internal::parse_period as period;

pub fn now_unix_ms() -> u64 {
    millis_of(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub fn millis_of(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A period with its unit spelled out, because `6m` is easily taken for months.
fn in_words(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let fits = |(size, _): &(u64, &str)| seconds.is_multiple_of(*size) || seconds >= 10 * size;
    let (size, unit) = units.into_iter().find(fits).unwrap_or((1, "second"));
    let count = seconds / size;
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// Says how a retention period was understood.
pub fn retention_note(ms: u64) -> String {
    format!("backups are kept for {}", in_words(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_echoed_with_its_unit_in_words() {
        let echoed = ["6m", "6M", "36h", "1s"].map(|text| in_words(millis_of(period(text).unwrap())));
        assert_eq!(echoed, ["6 minutes", "182 days", "36 hours", "1 second"]);
        assert_eq!(["6mo", "7D"].map(period), ["6M", "7d"].map(period));
        assert!(period("1D30M").is_err());
    }
}
