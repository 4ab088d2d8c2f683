//! Parses the sizes that options and flags take.
//!
//! ```text
//! size := number [unit] ["/s"]     number: digits, with a fraction if a unit follows
//! unit := B | (K | M | G | T) [i] [B]
//! ```
//! Units ignore case, and all are powers of 1024, as in Docker and systemd.

const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Returns the power of two that `unit` stands for.
fn shift(unit: &str) -> Option<u32> {
    let unit = unit.to_ascii_lowercase();
    if unit.is_empty() || unit == "b" {
        return Some(0);
    }
    let (prefix, rest) = unit.split_at_checked(1)?;
    if !matches!(rest, "" | "b" | "i" | "ib") {
        return None;
    }
    UNITS.iter().find(|(name, _)| name[..1].eq_ignore_ascii_case(prefix)).map(|(_, shift)| *shift)
}

/// Parses a size in bytes. A fraction of a byte is dropped.
///
/// # Errors
/// Says what is wrong with the text.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let wrong =
        || "write a number of bytes, or a size with a unit, such as 64KiB, 512MiB or 1.5GiB".to_owned();
    let text = text.trim();
    let text = text.trim_prefix('+');
    let text = text.trim_suffix("/s");
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let shift = shift(unit.trim_start()).ok_or_else(wrong)?;

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let has_bad_fraction = number.contains('.') && (shift == 0 || !(1..=9).contains(&fraction.len()));
    if whole.is_empty() || has_bad_fraction || fraction.contains('.') {
        return Err(wrong());
    }

    // Integer arithmetic keeps the result exact: 1.5KiB is 15 * 1024 / 10.
    let digits = format!("{whole}{fraction}").parse::<u128>().ok();
    let scaled = digits.and_then(|digits| digits.checked_mul(1 << shift));
    let size = scaled.and_then(|scaled| u64::try_from(scaled / 10u128.pow(fraction.len() as u32)).ok());
    size.ok_or_else(|| "it is too large".to_owned())
}

/// Formats a size exactly, in a form that [`parse_size`] reads.
pub fn show_size(bytes: u64) -> String {
    match UNITS.iter().find(|(_, shift)| bytes != 0 && bytes.trailing_zeros() >= *shift) {
        Some((name, shift)) => format!("{}{name}", bytes >> shift),
        None => bytes.to_string(),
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
            assert_eq!(parse_size(text), Ok(size), "{text}");
            assert_eq!(parse_size(&show_size(size)), Ok(size), "{text}");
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
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
