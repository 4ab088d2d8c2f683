//! The estimate of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches",
//! arXiv:1702.01284.

use super::{REGISTERS, Registers};

/// The highest possible register value, reached when the 50 remaining hash bits are all 0.
const HIGHEST: usize = 51;
/// The estimator's bias correction, 1 / (2 ln 2).
const ALPHA: f64 = 0.721_347_520_444_481_7;

/// Estimates the cardinality from the registers.
pub fn estimate(registers: &Registers) -> u64 {
    let mut having = [0u32; 64];
    for value in registers.iter() {
        having[usize::from(*value) % 64] += 1;
    }
    let all = REGISTERS as f64;
    let mut z = all * tau((all - f64::from(having[HIGHEST])) / all);
    for count in having[1..HIGHEST].iter().rev() {
        z = (z + f64::from(*count)) * 0.5;
    }
    z += all * sigma(f64::from(having[0]) / all);
    // Impossible register values make the estimate infinite. Clamp it to the largest integer reply.
    ((ALPHA * all * all / z).round() as u64).min(i64::MAX as u64)
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut z = x;
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut z = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == before {
            return z / 3.0;
        }
    }
}
