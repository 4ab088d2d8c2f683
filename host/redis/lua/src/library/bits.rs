//! `bit`: whole numbers of 32 bits. Every number is taken by its lowest 32 bits.

use crate::args::{Args, Error};
use crate::machine::Function;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("arshift", |args| shift(args, |bits, by| (bits as i32 >> by) as u32)),
    ("band", |args| fold(args, |a, b| a & b)),
    ("bnot", |args| one(args, |bits| !bits)),
    ("bor", |args| fold(args, |a, b| a | b)),
    ("bswap", |args| one(args, u32::swap_bytes)),
    ("bxor", |args| fold(args, |a, b| a ^ b)),
    ("lshift", |args| shift(args, |bits, by| bits << by)),
    ("rol", |args| shift(args, u32::rotate_left)),
    ("ror", |args| shift(args, u32::rotate_right)),
    ("rshift", |args| shift(args, |bits, by| bits >> by)),
    ("tobit", |args| one(args, |bits| bits)),
    ("tohex", tohex),
];

fn bits(args: &Args<'_>, at: usize) -> Result<u32, Error> {
    /// Adding 2^52 + 2^51 rounds a number and leaves it in the low bits.
    const BIAS: f64 = 6_755_399_441_055_744.0;
    Ok((args.number(at)? + BIAS).to_bits() as u32)
}

fn give(args: &mut Args<'_>, bits: u32) {
    args.give(f64::from(bits as i32));
}

fn one(args: &mut Args<'_>, how: impl Fn(u32) -> u32) -> Result<(), Error> {
    let result = how(bits(args, 0)?);
    give(args, result);
    Ok(())
}

fn fold(args: &mut Args<'_>, how: impl Fn(u32, u32) -> u32) -> Result<(), Error> {
    let mut result = bits(args, 0)?;
    for at in 1..args.len() {
        result = how(result, bits(args, at)?);
    }
    give(args, result);
    Ok(())
}

fn shift(args: &mut Args<'_>, how: impl Fn(u32, u32) -> u32) -> Result<(), Error> {
    let result = how(bits(args, 0)?, bits(args, 1)? & 31);
    give(args, result);
    Ok(())
}

fn tohex(args: &mut Args<'_>) -> Result<(), Error> {
    let number = bits(args, 0)?;
    let digits = if args.len() > 1 { bits(args, 1)? as i32 } else { 8 };
    let wanted = digits.unsigned_abs().min(8) as usize;
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    args.give_text(&text.as_bytes()[8 - wanted..]);
    Ok(())
}
