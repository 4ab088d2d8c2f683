//! The digits that Redis prints for a double.
//!
//! Redis uses Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", 2010).
//! Its digits always read back as the same number, but are not always the shortest or the closest, so Rust's
//! own formatting differs for some numbers.

/// The powers of ten in [`POWERS`] are `FIRST_POWER + POWER_STEP * index`.
const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;
/// The cached powers of ten, each as a 64-bit mantissa and a binary exponent.
const POWERS: [(u64, i32); 87] = {
    let mut powers = [(0, 0); 87];
    let mut at = 0;
    while at < powers.len() {
        powers[at] = power_of_ten(FIRST_POWER + POWER_STEP * at as i32);
        at += 1;
    }
    powers
};

/// `10^power` as a mantissa and a binary exponent. The mantissa is computed with 124 bits and rounded to 64.
const fn power_of_ten(power: i32) -> (u64, i32) {
    let mut mantissa = 1u128 << 123;
    let mut exponent = -123;
    let mut left = power.abs();
    while left > 0 {
        mantissa = if power > 0 { mantissa * 10 } else { (mantissa << 4) / 10 };
        let excess = 4 - mantissa.leading_zeros() as i32;
        mantissa >>= excess;
        exponent += if power > 0 { excess } else { excess - 4 };
        left -= 1;
    }
    (((mantissa + (1 << 59)) >> 60) as u64, exponent + 60)
}

/// The digits of a finite number other than zero, and the power of ten of the last one.
pub(super) fn digits(number: f64) -> (u64, i32) {
    const HIDDEN: u64 = 1 << 52;
    let bits = number.abs().to_bits();
    let (mantissa, exponent) = match (bits >> 52) as i32 {
        0 => (bits, -1074),
        biased => (bits & (HIDDEN - 1) | HIDDEN, biased - 1075),
    };
    // Scale the number and the midpoints to its neighbouring doubles to one exponent, such that the upper
    // midpoint has its highest bit set.
    let shift = mantissa.leading_zeros();
    let value = mantissa << shift;
    let half = 1 << (shift - 1);
    let lower = value - if mantissa == HIDDEN { half / 2 } else { half };
    let upper = value + half;
    let exponent = exponent - shift as i32;

    // A power of ten that leaves from 32 to 60 bits after the binary point.
    let point_with = |at: usize| -(exponent + POWERS[at].1 + 64);
    let guess = (f64::from(-(exponent + 87)) * std::f64::consts::LOG10_2) as i32;
    let mut at = ((guess - FIRST_POWER) / POWER_STEP) as usize;
    while !(32..=60).contains(&point_with(at)) {
        at = if point_with(at) > 60 { at + 1 } else { at - 1 };
    }
    let scaled = |mantissa: u64| (u128::from(mantissa) * u128::from(POWERS[at].0) + (1 << 63)) >> 64;
    let upper = scaled(upper) - 1;
    let mut range = upper - (scaled(lower) + 1);
    let mut distance = upper - scaled(value);

    // Take digits of the upper bound until the rest is within the range.
    let mut digits = 0;
    let mut rest = upper;
    let mut power = 9;
    let mut unit = 1_000_000_000u128 << point_with(at);
    loop {
        digits = digits * 10 + (rest / unit) as u64;
        rest %= unit;
        if rest < range || (rest == range && power >= 0) {
            break;
        }
        if power > 0 {
            unit /= 10;
        } else {
            rest *= 10;
            range *= 10;
            distance *= 10;
        }
        power -= 1;
    }
    // Move the last digit towards the number.
    while rest < distance
        && range - rest >= unit
        && (rest + unit < distance || distance - rest > rest + unit - distance)
    {
        digits -= 1;
        rest += unit;
    }
    (digits, power - FIRST_POWER - POWER_STEP * at as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_read_back_as_the_same_number() {
        let mut state = 1u64;
        let random = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            f64::from_bits(state >> 1)
        });
        let powers_of_two =
            (1..2047).map(|biased| biased << 52).chain((0..52).map(|bit| 1 << bit)).map(f64::from_bits);
        for number in
            random.take(20_000).chain(powers_of_two).chain([f64::MAX]).filter(|number| number.is_finite())
        {
            let (digits, power) = digits(number);
            assert_eq!(format!("{digits}e{power}").parse(), Ok(number));
        }
    }
}
