//! `math`, and the clock of `os`.

use std::sync::OnceLock;
use std::time::Instant;

use crate::args::{Args, Error};
use crate::machine::Function;
use crate::numbers::{scaled, split};

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("abs", |args| of_one(args, f64::abs)),
    ("acos", |args| of_one(args, f64::acos)),
    ("asin", |args| of_one(args, f64::asin)),
    ("atan", |args| of_one(args, f64::atan)),
    ("atan2", |args| of_two(args, f64::atan2)),
    ("ceil", |args| of_one(args, f64::ceil)),
    ("cos", |args| of_one(args, f64::cos)),
    ("cosh", |args| of_one(args, f64::cosh)),
    ("deg", |args| of_one(args, |radians| radians / RADIANS_PER_DEGREE)),
    ("exp", |args| of_one(args, f64::exp)),
    ("floor", |args| of_one(args, f64::floor)),
    ("fmod", |args| of_two(args, |a, b| a % b)),
    ("frexp", frexp),
    ("ldexp", ldexp),
    ("log", |args| of_one(args, |number| if number < 0.0 { f64::NAN } else { number.ln() })),
    ("log10", |args| of_one(args, f64::log10)),
    ("max", |args| best(args, |new, old| new > old)),
    ("min", |args| best(args, |new, old| new < old)),
    ("mod", |args| of_two(args, |a, b| a % b)),
    ("modf", modf),
    ("pow", |args| of_two(args, f64::powf)),
    ("rad", |args| of_one(args, |degrees| degrees * RADIANS_PER_DEGREE)),
    ("random", random),
    ("randomseed", randomseed),
    ("sin", |args| of_one(args, f64::sin)),
    ("sinh", |args| of_one(args, f64::sinh)),
    ("sqrt", |args| of_one(args, f64::sqrt)),
    ("tan", |args| of_one(args, f64::tan)),
    ("tanh", |args| of_one(args, f64::tanh)),
];

pub(super) const CLOCK: &[(&str, Function)] = &[("clock", clock)];

/// The numbers of `math.random`: those of `lrand48`, so that they are the same on all machines.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Random(u64);

impl Default for Random {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Random {
    pub(crate) const fn new(seed: i32) -> Self {
        Self(((seed as u32 as u64) << 16) | 0x330e)
    }

    /// From 0 to below 1.
    fn next(&mut self) -> f64 {
        const MAX: u64 = i32::MAX as u64;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
        ((self.0 >> 17) % MAX) as f64 / MAX as f64
    }
}

fn of_one(args: &mut Args<'_>, function: impl Fn(f64) -> f64) -> Result<(), Error> {
    let result = function(args.number(0)?);
    args.give(result);
    Ok(())
}

fn of_two(args: &mut Args<'_>, function: impl Fn(f64, f64) -> f64) -> Result<(), Error> {
    let result = function(args.number(0)?, args.number(1)?);
    args.give(result);
    Ok(())
}

fn best(args: &mut Args<'_>, is_better: impl Fn(f64, f64) -> bool) -> Result<(), Error> {
    let mut best = args.number(0)?;
    for at in 1..args.len() {
        let number = args.number(at)?;
        if is_better(number, best) {
            best = number;
        }
    }
    args.give(best);
    Ok(())
}

fn modf(args: &mut Args<'_>) -> Result<(), Error> {
    let number = args.number(0)?;
    args.give(number.trunc());
    args.give(if number.is_infinite() { 0.0 } else { number.fract() }.copysign(number));
    Ok(())
}

fn frexp(args: &mut Args<'_>) -> Result<(), Error> {
    let (fraction, power) = split(args.number(0)?);
    args.give(fraction);
    args.give(power as f64);
    Ok(())
}

fn ldexp(args: &mut Args<'_>) -> Result<(), Error> {
    args.give(scaled(args.number(0)?, args.int(1)?.into()));
    Ok(())
}

fn random(args: &mut Args<'_>) -> Result<(), Error> {
    let part = args.heap.random.next();
    let (from, to) = match args.len() {
        0 => {
            args.give(part);
            return Ok(());
        }
        1 => (1, args.int(0)?),
        2 => (args.int(0)?, args.int(1)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if from > to {
        return Err(args.bad(args.len() - 1, "interval is empty"));
    }
    args.give((part * f64::from(to.wrapping_sub(from).wrapping_add(1))).floor() + f64::from(from));
    Ok(())
}

fn randomseed(args: &mut Args<'_>) -> Result<(), Error> {
    args.heap.random = Random::new(args.int(0)?);
    Ok(())
}

fn clock(args: &mut Args<'_>) -> Result<(), Error> {
    static START: OnceLock<Instant> = OnceLock::new();
    args.give(START.get_or_init(Instant::now).elapsed().as_secs_f64());
    Ok(())
}
