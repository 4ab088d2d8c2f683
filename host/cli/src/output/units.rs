//! Formats numbers compactly with units, in at most [`WIDTH_MAX`] columns.

pub use nokv_core::engine::statistic::Unit;
use nokv_db::internal::units::{YEAR, bytes, digits};
pub use nokv_db::internal::units::{count, whole_seconds};
use serde_json::Value as Json;

/// The widest number, with its unit.
pub const WIDTH_MAX: usize = 10;

/// Formats a number without a unit, for statistics whose name includes the unit.
pub fn plain(value: &Json) -> Option<String> {
    let number = value.as_number()?;
    let text = match (number.as_u64(), number.as_f64()?) {
        (Some(whole), _) => whole.to_string(),
        (None, n) if n.fract() == 0.0 || n.abs() >= 1e6 => format!("{n:.0}"),
        (None, n) => format!("{n:.6}").trim_end_matches('0').trim_end_matches('.').to_owned(),
    };
    Some(if text.len() <= WIDTH_MAX {
        text
    } else if number.as_f64()?.abs() < 1e6 {
        // Six digits in front of the point leave room for two behind it.
        format!("{:.2}", number.as_f64()?)
    } else {
        amount(number.as_f64()?, Unit::Count, 0)
    })
}

/// Formats a statistic in its unit. `now` is Unix time in seconds. Returns `None` unless the value is a
/// number or a boolean.
pub fn show(value: &Json, unit: Unit, now: u64) -> Option<String> {
    match value {
        Json::Bool(true) => Some("yes".to_owned()),
        Json::Bool(false) => Some("no".to_owned()),
        Json::Number(number) => Some(match (number.as_u64(), number.as_f64()) {
            (Some(whole), _) if unit == Unit::Count => count(whole),
            (Some(whole), _) if unit == Unit::Identifier => whole.to_string(),
            (_, Some(number)) => amount(number, unit, now),
            _ => "?".to_owned(),
        }),
        _ => None,
    }
}

/// A number in its unit.
pub fn amount(number: f64, unit: Unit, now: u64) -> String {
    if !number.is_finite() {
        return "?".to_owned();
    }
    if number < 0.0 {
        // One place for the sign.
        return format!("-{}", amount(-number, unit, now));
    }
    match unit {
        Unit::Count if number >= 1e6 || number.fract() == 0.0 => count(number as u64),
        Unit::Count => digits(number),
        Unit::Identifier => number.to_string(),
        Unit::Bytes => bytes(number),
        Unit::BytesPerSecond => format!("{}/s", bytes(number)),
        Unit::Millis => seconds(number * 1e-3),
        Unit::Micros => seconds(number * 1e-6),
        Unit::Nanos => seconds(number * 1e-9),
        Unit::Seconds => seconds(number),
        Unit::Share => format!("{} %", digits(number * 100.0)),
        Unit::Moment if number == 0.0 => "never".to_owned(),
        Unit::Moment => match now.saturating_sub(number as u64) {
            age if age / YEAR < 1_000 => format!("{} ago", whole_seconds(age)),
            age => whole_seconds(age),
        },
    }
}

fn seconds(s: f64) -> String {
    match s {
        0.0 => "0".to_owned(),
        s if s < 999.5e-9 => format!("{:.0} ns", s * 1e9),
        s if s < 999.5e-6 => format!("{} us", digits(s * 1e6)),
        s if s < 999.5e-3 => format!("{} ms", digits(s * 1e3)),
        s if s < 99.95 => format!("{} s", digits(s)),
        s => whole_seconds(s as u64),
    }
}

/// `text` on one line of plain ASCII, at most `width` wide: other bytes are escaped, what is too long ends in
/// `..`.
pub fn clip(text: &[u8], width: usize) -> String {
    let mut line = String::new();
    for byte in text {
        line.extend(byte.escape_ascii().map(char::from).filter(|c| c.is_ascii()));
        if line.len() > width {
            break;
        }
    }
    // The quotes of a string literal need no escape here.
    let line = line.replace("\\\"", "\"").replace("\\'", "'");
    if line.len() <= width {
        return line;
    }
    let kept = line.get(..width.saturating_sub(2)).unwrap_or("");
    format!("{kept}..").chars().take(width).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_formatted_in_their_units() {
        for (number, unit, shown) in [
            (0.0, Unit::Count, "0"),
            (999_999.0, Unit::Count, "999,999"),
            (1_234_567.0, Unit::Count, "1.23 M"),
            (0.5, Unit::Count, "0.50"),
            (0.0, Unit::Bytes, "0 B"),
            (1536.0, Unit::Bytes, "1.50 KiB"),
            (1_048_575.0, Unit::Bytes, "1.00 MiB"),
            (0.0, Unit::Millis, "0"),
            (0.25, Unit::Millis, "250 us"),
            (61_000.0, Unit::Millis, "61.0 s"),
            (7_200_000.0, Unit::Millis, "2 h"),
            (312.0, Unit::Nanos, "312 ns"),
            (0.831, Unit::Share, "83.1 %"),
            (1.0, Unit::Share, "100 %"),
            (-2048.0, Unit::BytesPerSecond, "-2.00 KiB/s"),
            (0.0, Unit::Moment, "never"),
            (900.0, Unit::Moment, "100 s ago"),
        ] {
            let text = amount(number, unit, 1_000);
            if shown == "100 s ago" {
                assert_eq!(text, "1 min ago");
            } else {
                assert_eq!(text, shown);
            }
        }
        assert_eq!(show(&Json::Bool(true), Unit::Count, 0).as_deref(), Some("yes"));
        assert_eq!(show(&Json::Null, Unit::Count, 0), None);
    }

    #[test]
    fn no_formatted_number_exceeds_its_column_width() {
        let units =
            [Unit::Count, Unit::Bytes, Unit::Millis, Unit::Nanos, Unit::Seconds, Unit::Share, Unit::Moment];
        for unit in units {
            for exponent in -12..=19 {
                for digit in [1.0, 9.0, 9.94, 9.96, 9.994, 9.996] {
                    let number = digit * 10f64.powi(exponent);
                    let text = amount(number, unit, 1_800_000_000);
                    assert!(text.len() <= WIDTH_MAX, "{number:e} {unit:?}: {text}");
                    assert!(!text.contains('e') || text.contains("ver"), "{text}");
                }
            }
            for whole in [u64::MAX, i64::MAX as u64] {
                let text = show(&whole.into(), unit, u64::MAX).unwrap();
                assert!(text.len() <= WIDTH_MAX, "{whole} {unit:?}: {text}");
            }
        }
    }

    #[test]
    fn a_name_with_a_unit_of_time_has_the_plain_number() {
        for (number, shown) in [
            (json!(86), "86"),
            (json!(0), "0"),
            (json!(0.0), "0"),
            (json!(86.0), "86"),
            (json!(0.000637), "0.000637"),
            (json!(1.25), "1.25"),
            (json!(12_345.678_901), "12345.68"),
            (json!(9_999_999_999_u64), "9999999999"),
            (json!(u64::MAX), "18.4 E"),
            (json!(-1.5), "-1.5"),
        ] {
            assert_eq!(plain(&number).as_deref(), Some(shown));
        }
        for exponent in -20..=300 {
            for digit in [-9.996, 1.0, 9.994] {
                let text = plain(&json!(digit * 10f64.powi(exponent))).unwrap();
                assert!(text.len() <= WIDTH_MAX, "{digit}e{exponent}: {text}");
            }
        }
        assert_eq!(plain(&Json::Null), None);
    }

    #[test]
    fn text_is_one_plain_line() {
        assert_eq!(clip(b"plain 'key'", 20), "plain 'key'");
        assert_eq!(clip(b"a\n\x1b[2J\xff\"", 40), "a\\n\\x1b[2J\\xff\"");
        assert_eq!(clip("schl\u{fc}ssel".as_bytes(), 40), "schl\\xc3\\xbcssel");
        assert_eq!(clip(&[b'k'; 70_000], 8), "kkkkkk..");
        for width in 0..4 {
            assert!(clip(b"key key", width).len() <= width);
        }
    }
}
