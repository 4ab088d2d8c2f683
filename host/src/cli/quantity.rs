//! Parses the sizes that flags take.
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
pub(super) fn bytes(text: &str) -> Result<u64, String> {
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
pub(super) fn show(bytes: u64) -> String {
    match UNITS.iter().find(|(_, shift)| bytes != 0 && bytes.trailing_zeros() >= *shift) {
        Some((name, shift)) => format!("{}{name}", bytes >> shift),
        None => bytes.to_string(),
    }
}
