//! `string`, without what calls functions of the program: that is in the prelude.

use super::search::find;
use crate::args::{Args, Error, RESULTS_MAX, no_memory};
use crate::machine::Function;
use crate::numbers::to_long;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("byte", byte),
    ("char", char),
    // What it gives is no program: compiled ones are not taken.
    ("dump", |args| {
        if !args.heap.is_of_program(args.function(0)?) {
            return Err("unable to dump given function".into());
        }
        args.give_text(b"\x1bLua");
        Ok(())
    }),
    ("find", |args| find(args, true)),
    ("format", super::format::format),
    ("len", len),
    ("lower", |args| map(args, <[u8]>::to_ascii_lowercase)),
    ("match", |args| find(args, false)),
    ("rep", rep),
    ("reverse", |args| map(args, |text| text.iter().rev().copied().collect())),
    ("sub", sub),
    ("upper", |args| map(args, <[u8]>::to_ascii_uppercase)),
];

fn map(args: &mut Args<'_>, how: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), Error> {
    let text = args.text(0)?;
    args.has_room(text.len())?;
    args.give_text(&how(&text));
    Ok(())
}

fn len(args: &mut Args<'_>) -> Result<(), Error> {
    let len = args.text(0)?.len();
    args.give(len as f64);
    Ok(())
}

/// A position from 1; a negative one counts from the end. 0 is before the start.
pub(super) fn position(len: usize, at: i64) -> usize {
    let at = if at < 0 { (len as i64 + at + 1).max(0) } else { at };
    usize::try_from(at).unwrap_or(usize::MAX)
}

fn range(len: usize, from: i64, to: i64) -> std::ops::Range<usize> {
    let from = position(len, from).max(1);
    let to = position(len, to).min(len);
    if from > to { 0..0 } else { from - 1..to }
}

fn sub(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let range = range(text.len(), to_long(args.number(1)?), args.long_or(2, -1)?);
    args.give_text(&text[range]);
    Ok(())
}

fn byte(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let from = args.long_or(1, 1)?;
    let range = range(text.len(), from, args.long_or(2, from)?);
    if range.len() > RESULTS_MAX {
        return Err(format!("string slice too long (limit is {RESULTS_MAX})").into());
    }
    for byte in text[range].iter() {
        args.give(f64::from(*byte));
    }
    Ok(())
}

fn char(args: &mut Args<'_>) -> Result<(), Error> {
    let byte = |at| u8::try_from(args.int(at)?).map_err(|_| args.bad(at, "invalid value"));
    let text: Vec<u8> = (0..args.len()).map(byte).collect::<Result<_, _>>()?;
    args.give_text(&text);
    Ok(())
}

fn rep(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let count = usize::try_from(args.int(1)?).unwrap_or(0);
    let size = text.len().checked_mul(count).ok_or_else(no_memory)?;
    args.has_room(size)?;
    args.give_text(&text.repeat(count));
    Ok(())
}
