//! Numbers and their texts, as C reads, writes and casts them.
//!
//! C leaves a cast undefined if the number is out of range. The casts here give what Redis gives on x86-64,
//! on every machine.

use std::fmt::Write as _;

const LONG_RANGE: f64 = 9_223_372_036_854_775_808.0;

/// `(long)number`
pub(crate) fn to_long(number: f64) -> i64 {
    if number < LONG_RANGE { number as i64 } else { i64::MIN }
}

/// `(int)number`
pub(crate) fn to_int(number: f64) -> i32 {
    i32::try_from(to_long(number)).unwrap_or(i32::MIN)
}

/// `(unsigned long)number`
pub(crate) fn to_unsigned(number: f64) -> u64 {
    if number >= LONG_RANGE {
        (to_long(number - LONG_RANGE) ^ i64::MIN) as u64
    } else {
        to_long(number) as u64
    }
}

/// The bytes before the first zero: what a C function sees of a string.
pub(crate) fn c_string(text: &[u8]) -> &[u8] {
    &text[..text.iter().position(|byte| *byte == 0).unwrap_or(text.len())]
}

/// `isspace`
pub(crate) const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | 9..=13)
}

fn count(text: &[u8], is_it: impl Fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| is_it(**byte)).count()
}

/// Whether a text starts with a minus sign, and the rest after a sign.
fn signed(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [sign @ (b'-' | b'+'), rest @ ..] => (*sign == b'-', rest),
        _ => (false, text),
    }
}

fn is_blank(rest: &[u8]) -> bool {
    matches!(rest.get(count(rest, is_space)), None | Some(0))
}

/// The number that a text means: decimal or hexadecimal, with blanks around it.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    let text = &text[count(text, is_space)..];
    let (number, len) = parse_prefix(text)?;
    is_blank(&text[len..]).then_some(number)
}

/// The same for an integer in a base from 2 to 36, as `strtoul` reads it.
pub(crate) fn parse_in_base(text: &[u8], base: u32) -> Option<f64> {
    let (is_negative, digits) = match signed(&text[count(text, is_space)..]) {
        (is_negative, [b'0', b'x' | b'X', rest @ ..]) if base == 16 => (is_negative, rest),
        other => other,
    };
    let len = count(digits, |byte| char::from(byte).is_digit(base));
    let number = digits[..len].iter().try_fold(0u64, |number, digit| {
        number.checked_mul(base.into())?.checked_add(char::from(*digit).to_digit(base)?.into())
    });
    let number = number.map_or(u64::MAX, |number| if is_negative { number.wrapping_neg() } else { number });
    (len > 0 && is_blank(&digits[len..])).then_some(number as f64)
}

/// The number at the start of a text and its length, as `strtod` reads it.
pub(crate) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let (is_negative, rest) = signed(text);
    let (number, len) = hexadecimal(rest).or_else(|| decimal(rest)).or_else(|| named(rest))?;
    Some((if is_negative { -number } else { number }, text.len() - rest.len() + len))
}

/// The lengths of the digits with their point, and of the exponent after `marker`.
fn parts(text: &[u8], radix: u32, marker: u8) -> Option<(usize, usize)> {
    let digits = |from: usize| count(&text[from..], |byte| char::from(byte).is_digit(radix));
    let whole = digits(0);
    let has_point = text.get(whole) == Some(&b'.');
    let len = if has_point { whole + 1 + digits(whole + 1) } else { whole };
    if len == usize::from(has_point) {
        return None;
    }
    if text.get(len).map(u8::to_ascii_lowercase) != Some(marker) {
        return Some((len, 0));
    }
    let (_, rest) = signed(&text[len + 1..]);
    let digits = count(rest, |byte| byte.is_ascii_digit());
    Some((len, if digits == 0 { 0 } else { text.len() - len - rest.len() + digits }))
}

fn decimal(text: &[u8]) -> Option<(f64, usize)> {
    let (digits, exponent) = parts(text, 10, b'e')?;
    Some((str::from_utf8(&text[..digits + exponent]).ok()?.parse().ok()?, digits + exponent))
}

fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let [b'0', b'x' | b'X', text @ ..] = text else { return None };
    let (digits, exponent) = parts(text, 16, b'p')?;
    let (is_negative, power) = signed(text.get(digits + 1..digits + exponent).unwrap_or_default());
    let power = power.iter().fold(0, |power, digit| (power * 10 + i64::from(digit - b'0')).min(1 << 40));
    let mut bits = 0u64;
    let mut power = if is_negative { -power } else { power };
    let mut is_fraction = false;
    for digit in &text[..digits] {
        match char::from(*digit).to_digit(16) {
            None => is_fraction = true,
            Some(digit) if bits >> 60 == 0 => {
                bits = bits << 4 | u64::from(digit);
                power -= 4 * i64::from(is_fraction);
            }
            // Further digits only decide the rounding.
            Some(digit) => {
                bits |= u64::from(digit != 0);
                power += 4 * i64::from(!is_fraction);
            }
        }
    }
    Some((scaled(bits as f64, power), 2 + digits + exponent))
}

fn named(text: &[u8]) -> Option<(f64, usize)> {
    let has = |name: &[u8]| text.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name));
    if has(b"inf") {
        return Some((f64::INFINITY, if has(b"infinity") { 8 } else { 3 }));
    }
    if has(b"nan(") {
        let end = 4 + count(&text[4..], |byte| byte.is_ascii_alphanumeric() || byte == b'_');
        return Some((f64::NAN, if text.get(end) == Some(&b')') { end + 1 } else { 3 }));
    }
    has(b"nan").then_some((f64::NAN, 3))
}

/// `frexp`: a fraction from 0.5 to below 1, and a power of two.
pub(crate) fn split(number: f64) -> (f64, i64) {
    const EXPONENT: u64 = 0x7ff << 52;
    if number == 0.0 || !number.is_finite() {
        return (number, 0);
    }
    let (normal, shift) = if number.is_normal() { (number, 0) } else { (number * LONG_RANGE, 63) };
    let bits = normal.to_bits();
    (f64::from_bits(bits & !EXPONENT | 1022 << 52), ((bits & EXPONENT) >> 52) as i64 - 1022 - shift)
}

/// `ldexp`: a number times a power of two, rounded once.
pub(crate) fn scaled(number: f64, power: i64) -> f64 {
    let (fraction, own) = split(number);
    let power = (own + power).clamp(-2000, 2000);
    let factor = |power: i64| f64::from_bits(((power + 1023) as u64) << 52);
    fraction * factor(power / 2) * factor(power - power / 2)
}

/// A number as programs show it: 14 digits, no more than needed.
pub(crate) fn show_number(number: f64, into: &mut Vec<u8>) {
    const WHOLE_MAX: f64 = 1e14;
    if number.trunc() == number && number.abs() < WHOLE_MAX && (number != 0.0 || number.is_sign_positive()) {
        let mut digits = [0u8; 20];
        let mut at = digits.len();
        let mut rest = number.abs() as u64;
        loop {
            at -= 1;
            digits[at] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0.0 {
            into.push(b'-');
        }
        into.extend_from_slice(&digits[at..]);
        return;
    }
    into.extend_from_slice(general(number, 14, false).as_bytes());
}

/// A number with so many digits, as `%.17g` of C has it.
pub fn number_text(number: f64, digits: usize) -> String {
    general(number, digits, false)
}

/// As `%g` of C has it: `digits` significant ones; the zeros at the end stay if `is_full`.
pub(crate) fn general(number: f64, digits: usize, is_full: bool) -> String {
    if !number.is_finite() {
        return not_finite(number);
    }
    let digits = digits.max(1);
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trimmed = |text: &str| {
        if is_full || !text.contains('.') {
            return text.to_owned();
        }
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    if exponent < -4 || exponent >= digits as i32 {
        return with_exponent(trimmed(mantissa), exponent);
    }
    trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent).max(0) as usize))
}

fn with_exponent(mut text: String, exponent: i32) -> String {
    let sign = if exponent < 0 { '-' } else { '+' };
    let _ = write!(text, "e{sign}{:02}", exponent.unsigned_abs());
    text
}

/// As `%e` of C has it.
pub(crate) fn scientific(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return not_finite(number);
    }
    let text = format!("{number:.digits$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    with_exponent(mantissa.to_owned(), exponent.parse().unwrap_or(0))
}

/// As C writes what is no number, or endless.
pub(crate) fn not_finite(number: f64) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_format_as_in_c() {
        let shown = |number: f64| {
            let mut text = Vec::new();
            show_number(number, &mut text);
            String::from_utf8(text).expect("digits")
        };
        let cases = [
            (0.0, "0"),
            (-0.0, "-0"),
            (-17.0, "-17"),
            (0.1, "0.1"),
            (1e15, "1e+15"),
            (123_456_789_012_345_678.0, "1.2345678901235e+17"),
            (1e14, "1e+14"),
            (99_999_999_999_999.0, "99999999999999"),
            (1.0 / 3.0, "0.33333333333333"),
            (0.00001, "1e-05"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, text) in cases {
            assert_eq!(shown(number), text);
        }
    }

    #[test]
    fn strings_parse_as_numbers_or_are_rejected() {
        for (text, number) in
            [("0x10", 16.0), (" 12 ", 12.0), ("-0xA", -10.0), ("1e1", 10.0), (".5", 0.5), ("5.", 5.0)]
        {
            assert_eq!(parse_number(text.as_bytes()), Some(number), "{text}");
        }
        for text in ["", " ", "0x", "1 2", "abc", "1e", "--1"] {
            assert_eq!(parse_number(text.as_bytes()), None, "{text}");
        }
    }
}
