//! Argument parsing.

use nokv_core::Error;
use nokv_core::formats::redis::NAME_BYTES_MAX;

use super::{Answer, Fail};

/// Maximum string length: the default of `proto-max-bulk-len`.
pub const STRING_BYTES_MAX: usize = 512 << 20;

/// Checks the length of a key, member or field name.
///
/// # Errors
/// The name is too long.
pub fn check_name(name: &[u8]) -> Answer<()> {
    if name.len() > NAME_BYTES_MAX { Err(Error::KeyTooLarge(name.len()).into()) } else { Ok(()) }
}

/// Parses an integer by Redis's rules: no whitespace, `+` or leading zeros.
///
/// # Errors
/// [`Fail::NOT_AN_INTEGER`].
pub fn integer(arg: &[u8]) -> Answer<i64> {
    parse_integer(arg).ok_or(Fail::NOT_AN_INTEGER)
}

/// As [`integer`], but returns `None` for invalid input.
pub fn parse_integer(arg: &[u8]) -> Option<i64> {
    let digits = arg.trim_prefix(b"-");
    let is_plain = match digits {
        [b'0'] => digits.len() == arg.len(),
        [b'1'..=b'9', rest @ ..] => rest.len() < 19 && rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if is_plain { std::str::from_utf8(arg).ok()?.parse().ok() } else { None }
}

/// Parses a float. Accepts `inf` and exponents; rejects NaN and whitespace.
///
/// # Errors
/// [`Fail::NOT_A_FLOAT`].
pub fn float(arg: &[u8]) -> Answer<f64> {
    let text = std::str::from_utf8(arg).map_err(|_| Fail::NOT_A_FLOAT)?;
    match text.parse::<f64>() {
        // Reject overflow: infinity must be spelled out.
        Ok(number) if number.is_finite() || (number.is_infinite() && text.contains(['i', 'I'])) => Ok(number),
        _ => Err(Fail::NOT_A_FLOAT),
    }
}

/// Compares `arg` with `word`, ignoring ASCII case.
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Resolves a negative index relative to `len`. The result is not clamped and may still be negative.
pub fn index(index: i64, len: u64) -> i64 {
    if index < 0 { index.saturating_add(i64::try_from(len).unwrap_or(i64::MAX)) } else { index }
}

/// Clamps `start..=stop` to `len` elements, with negative indexes counted from the end. `None` if it is
/// empty.
pub fn range(start: i64, stop: i64, len: u64) -> Option<(u64, u64)> {
    let start = index(start, len).max(0);
    let stop = index(stop, len).min(i64::try_from(len).unwrap_or(i64::MAX) - 1);
    (start <= stop).then_some((start as u64, stop as u64))
}
