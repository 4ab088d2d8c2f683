//! Emulates the x86 `long double` (64-bit mantissa, 15-bit exponent) that `INCRBYFLOAT` and `HINCRBYFLOAT`
//! use, so that `0.1 + 0.2` prints as `0.3`.
//!
//! Sums are computed exactly and then rounded to 64 bits, ties to even. Output has up to 17 decimal places
//! and no trailing zeros. The exponent range is that of `long double`, so the longest output has about 5,000
//! digits.

use num_bigint::BigUint;

/// Maximum length of a number to parse.
const TEXT_BYTES_MAX: usize = 5 << 10;
/// Largest decimal exponent to evaluate. Anything beyond it overflows or rounds to zero.
const EXPONENT_10_MAX: i64 = 6_000;
/// `2^EXPONENT_END` is out of range.
const EXPONENT_END: i64 = 16_384;
/// Exponent of the smallest subnormal number.
const EXPONENT_LOW: i64 = -16_445;
/// Maximum decimal places in the output.
const DIGITS: u32 = 17;

/// A number: `mantissa * 2^exponent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongDouble {
    is_negative: bool,
    mantissa: u64,
    exponent: i64,
    is_infinite: bool,
}

impl LongDouble {
    /// 0.
    pub const ZERO: Self = Self { is_negative: false, mantissa: 0, exponent: 0, is_infinite: false };

    /// The largest finite number.
    pub(crate) const MAX: Self = Self { mantissa: u64::MAX, exponent: EXPONENT_END - 64, ..Self::ZERO };

    pub(crate) const fn negated(self) -> Self {
        Self { is_negative: !self.is_negative, ..self }
    }

    pub(crate) const fn is_infinite(self) -> bool {
        self.is_infinite
    }

    /// An integer that sorts as the number does.
    pub(crate) fn rank(self) -> i128 {
        let magnitude = match self.mantissa.leading_zeros() {
            _ if self.is_infinite => i128::MAX,
            64 => 0,
            zeros => {
                let top = self.exponent + 64 - i64::from(zeros) - EXPONENT_LOW;
                i128::from(top) << 64 | i128::from(self.mantissa << zeros)
            }
        };
        if self.is_negative { -magnitude } else { magnitude }
    }

    /// Reads a decimal number, or `inf`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (is_negative, text) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            _ => (false, text),
        };
        if text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity") {
            return Some(Self { is_negative, is_infinite: true, ..Self::ZERO });
        }

        let (digits, exponent) = match text.iter().position(|b| matches!(b, b'e' | b'E')) {
            Some(at) => (&text[..at], exponent_of(&text[at + 1..])?),
            None => (text, 0),
        };

        let mut number = BigUint::ZERO;
        let mut seen = 0i64;
        let mut point = None;
        for byte in digits {
            match byte {
                b'0'..=b'9' => {
                    number = number * 10u8 + (byte - b'0');
                    seen += 1;
                }
                b'.' if point.is_none() => point = Some(seen),
                _ => return None,
            }
        }
        if seen == 0 {
            return None;
        }

        let exponent = (exponent - (seen - point.unwrap_or(seen))).max(-2 * EXPONENT_10_MAX);
        if number == BigUint::ZERO {
            return Some(Self { is_negative, ..Self::ZERO });
        }
        if exponent > EXPONENT_10_MAX {
            return None;
        }

        let scale = BigUint::from(10u8).pow(u32::try_from(exponent.unsigned_abs()).ok()?);
        let rounded = if exponent >= 0 {
            round(is_negative, &(number * scale), 0, false)
        } else {
            // Scale for a quotient of at least 66 bits, which covers the 64-bit mantissa and a rounding bit.
            let shift = (scale.bits() + 66).saturating_sub(number.bits());
            number <<= shift;
            let is_more = &number % &scale != BigUint::ZERO;
            round(is_negative, &(number / scale), -i64::try_from(shift).ok()?, is_more)
        };
        rounded.filter(|number| !number.is_infinite)
    }

    /// The sum; `None` if it is not finite.
    pub fn plus(&self, other: &Self) -> Option<Self> {
        if self.is_infinite || other.is_infinite {
            return None;
        }
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { *other } else { *self });
        }

        let low = self.exponent.min(other.exponent);
        let a = BigUint::from(self.mantissa) << (self.exponent - low);
        let b = BigUint::from(other.mantissa) << (other.exponent - low);

        let (is_negative, sum) = if self.is_negative == other.is_negative {
            (self.is_negative, a + b)
        } else if a < b {
            (other.is_negative, b - a)
        } else {
            (self.is_negative, a - b)
        };
        round(is_negative, &sum, low, false).filter(|sum| !sum.is_infinite)
    }

    /// Formats the number with up to 17 decimal places.
    pub fn to_text(&self) -> String {
        let scaled = BigUint::from(self.mantissa) * 10u64.pow(DIGITS);
        let scaled = if self.exponent >= 0 {
            scaled << self.exponent
        } else {
            shift_rounded(&scaled, self.exponent.unsigned_abs(), false)
        };

        let places = DIGITS as usize;
        let digits = format!("{scaled:0width$}", width = places + 1);
        let (whole, behind) = digits.split_at(digits.len() - places);
        let behind = behind.trim_end_matches('0');
        let point = if behind.is_empty() { "" } else { "." };
        let is_zero = whole == "0" && behind.is_empty();
        let sign = if self.is_negative && !is_zero { "-" } else { "" };
        format!("{sign}{whole}{point}{behind}")
    }
}

fn exponent_of(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let size = digits.iter().fold(0i64, |n, b| (n * 10 + i64::from(b - b'0')).min(2 * EXPONENT_10_MAX));
    Some(if is_negative { -size } else { size })
}

/// Rounds `big * 2^exponent` to a 64-bit mantissa. `is_more` is the sticky bit: the true value is slightly
/// larger.
fn round(is_negative: bool, big: &BigUint, exponent: i64, is_more: bool) -> Option<LongDouble> {
    if *big == BigUint::ZERO {
        return Some(LongDouble { is_negative: is_negative && is_more, ..LongDouble::ZERO });
    }
    let bits = i64::try_from(big.bits()).ok()?;
    let drop = (bits - 64).max(EXPONENT_LOW - exponent).max(0);
    let mut kept = shift_rounded(big, drop.unsigned_abs(), is_more);
    let mut exponent = exponent + drop;
    if kept.bits() > 64 {
        kept >>= 1u8;
        exponent += 1;
    }

    let top = exponent + i64::try_from(kept.bits()).ok()?;
    let is_infinite = top > EXPONENT_END;
    Some(LongDouble { is_negative, mantissa: kept.try_into().ok()?, exponent, is_infinite })
}

/// Divides `big` by `2^bits`, ties to even. `is_more` is the sticky bit.
fn shift_rounded(big: &BigUint, bits: u64, is_more: bool) -> BigUint {
    let kept = big >> bits;
    let has_half = bits > 0 && big.bit(bits - 1);
    let has_more = is_more || big.trailing_zeros().is_some_and(|zeros| zeros + 1 < bits);
    if has_half && (has_more || kept.bit(0)) { kept + 1u8 } else { kept }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sum(a: &str, b: &str) -> Option<String> {
        let a = LongDouble::parse(a.as_bytes())?;
        let b = LongDouble::parse(b.as_bytes())?;
        a.plus(&b).map(|sum| sum.to_text())
    }

    #[test]
    fn sums_are_those_of_64_bit_mantissas() {
        for (a, b, text) in [
            ("0.1", "0.2", "0.3"),
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("1000000000000000", "0.1", "1000000000000000.0999755859375"),
            ("3", "-3", "0"),
            ("-1.5", "-0.25", "-1.75"),
            ("1e-20", "0", "0"),
            ("9223372036854775807", "1", "9223372036854775808"),
            ("1e20", "1", "100000000000000000000"),
        ] {
            assert_eq!(sum(a, b).as_deref(), Some(text), "{a} + {b}");
        }
        assert_eq!(sum("inf", "1"), None);
        assert_eq!(sum("1e4932", "1e4932"), None);
        assert!(sum("1e4931", "1").is_some());
    }

    #[test]
    fn invalid_numbers_do_not_parse() {
        for text in ["", "-", ".", "1e", "e1", " 1", "1 ", "nan", "1.2.3", "1e9999999999999", "0x"] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn whole_numbers_add_exactly(a: i32, b: i32) {
            prop_assert_eq!(sum(&a.to_string(), &b.to_string()), Some((i64::from(a) + i64::from(b)).to_string()));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(text in "[-+0-9.eE]{0,12}") {
            if let Some(number) = LongDouble::parse(text.as_bytes()) {
                prop_assert!(number.is_infinite || LongDouble::parse(number.to_text().as_bytes()).is_some());
            }
        }
    }
}
