//! The number formats in which RedisJSON keeps arrays of floating-point numbers (`FPHA`).
//!
//! Documents are stored as text, so such a number is stored as the module prints it: with the fewest digits
//! that identify it.

use super::{Number, Value};
use crate::fail::{Answer, Fail};

/// A binary floating-point format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precision {
    Bf16,
    F16,
    F32,
    F64,
}

/// `2^exponent`, for the exponents of normal numbers.
fn two_to(exponent: i32) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}

/// The value of the bits of an IEEE 754 binary16 number.
pub(crate) fn from_f16(bits: u16) -> f64 {
    let exponent = i32::from((bits >> 10) & 31);
    let fraction = f64::from(bits & 1023);
    let size = match exponent {
        0 => fraction * two_to(-24),
        31 => f64::NAN,
        _ => (1024.0 + fraction) * two_to(exponent - 25),
    };
    if bits >> 15 == 0 { size } else { -size }
}

impl Precision {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let all = [("bf16", Self::Bf16), ("fp16", Self::F16), ("fp32", Self::F32), ("fp64", Self::F64)];
        all.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(_, found)| found)
    }

    /// The nearest number of this format; `None` if it is out of range.
    fn round(self, number: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Self::Bf16 => (7, 127),
            Self::F16 => (10, 15),
            Self::F32 => (23, 127),
            Self::F64 => return number.is_finite().then_some(number),
        };
        let exponent = ((number.to_bits() >> 52) & 0x7ff) as i32 - 1023;
        let unit = two_to(exponent.clamp(1 - exponent_max, exponent_max) - fraction_bits);
        let rounded = (number / unit).round_ties_even() * unit;
        (rounded.abs() < two_to(exponent_max + 1)).then_some(rounded)
    }

    /// A number as it reads back from an array of this format; `None` if it is out of range.
    pub(crate) fn shown(self, number: f64) -> Option<Number> {
        let exact = self.round(number)?;
        let shortest = match self {
            Self::F32 => (exact as f32).to_string().parse().ok(),
            Self::Bf16 | Self::F16 if exact.fract() != 0.0 => (0..5)
                .filter_map(|decimals| format!("{exact:.decimals$e}").parse().ok())
                .find(|short| self.round(*short) == Some(exact)),
            _ => None,
        };
        Number::from_f64(shortest.unwrap_or(exact))
    }

    /// Rounds to this precision every array within `value` that holds only numbers, at least one of them a
    /// float.
    pub(crate) fn apply(self, value: &mut Value) -> Answer<()> {
        match value {
            Value::Array(items) if items.iter().all(Value::is_number) && items.iter().any(Value::is_f64) => {
                items.iter_mut().try_for_each(|item| {
                    let shown = item.as_f64().and_then(|number| self.shown(number));
                    *item = Value::Number(shown.ok_or(Fail::of("ERR value out of range for the FPHA type"))?);
                    Ok(())
                })
            }
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.apply(item)),
            Value::Object(members) => members.values_mut().try_for_each(|value| self.apply(value)),
            _ => Ok(()),
        }
    }
}
