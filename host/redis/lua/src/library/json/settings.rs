//! The settings of `cjson`. Those of the global module are in the heap; a module from `cjson.new` keeps its
//! own in a table.

use super::{DEPTH_MAX, FUNCTIONS};
use crate::args::{Args, Error};
use crate::numbers::c_string;
use crate::value::Value;

#[derive(Debug, Clone, Copy)]
pub(super) enum Setting {
    EncodeDepth,
    DecodeDepth,
    Digits,
    /// A sparse array becomes an object, instead of an error.
    ConvertsSparse,
    /// An array is sparse if it is this many times as long as it has items, and longer than `SparseSafe`.
    SparseRatio,
    SparseSafe,
    EncodesInvalid,
    DecodesInvalid,
    /// It has no effect.
    KeepsBuffer,
    MarksArrays,
}

/// The value of each [`Setting`]: a number, or the index of a choice.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings([usize; 10]);

impl Default for Settings {
    fn default() -> Self {
        Self([DEPTH_MAX, DEPTH_MAX, 14, 0, 2, 10, 0, 1, 1, 0])
    }
}

impl Settings {
    pub(super) const fn get(&self, setting: Setting) -> usize {
        self.0[setting as usize]
    }

    pub(super) const fn is_on(&self, setting: Setting) -> bool {
        self.get(setting) != 0
    }
}

/// Changes the settings for which there is an argument, and gives them all.
pub(super) fn configure(args: &mut Args<'_>, settings: &[Setting]) -> Result<(), Error> {
    if args.len() > settings.len() {
        return Err(args.bad(settings.len(), "found too many arguments"));
    }
    for (at, &setting) in settings.iter().enumerate() {
        match setting {
            Setting::EncodeDepth | Setting::DecodeDepth => number(args, at, setting, 1, i32::MAX),
            Setting::Digits => number(args, at, setting, 1, 14),
            Setting::SparseRatio | Setting::SparseSafe => number(args, at, setting, 0, i32::MAX),
            Setting::EncodesInvalid => choice(args, at, setting, &["off", "on", "null"]),
            _ => choice(args, at, setting, &["off", "on"]),
        }?;
    }
    Ok(())
}

fn number(args: &mut Args<'_>, at: usize, setting: Setting, min: i32, max: i32) -> Result<(), Error> {
    let number = args.int_or(at, args.heap.json.get(setting) as i32)?;
    if !(min..=max).contains(&number) {
        return Err(args.bad(at, &format!("expected integer between {min} and {max}")));
    }
    args.heap.json.0[setting as usize] = number as usize;
    args.give(f64::from(number));
    Ok(())
}

fn choice(args: &mut Args<'_>, at: usize, setting: Setting, names: &[&str]) -> Result<(), Error> {
    let chosen = match args.get(at) {
        Value::Nil => args.heap.json.get(setting),
        Value::Bool(is) => usize::from(is),
        _ => {
            let given = args.text(at)?;
            let found = names.iter().position(|name| name.as_bytes() == c_string(&given));
            found.ok_or_else(|| args.bad(at, "invalid option"))?
        }
    };
    args.heap.json.0[setting as usize] = chosen;
    if chosen < 2 {
        args.give(chosen == 1)
    } else {
        args.give_text(names[chosen].as_bytes())
    }
    Ok(())
}

/// `(settings, name, ...)`: calls a function of `cjson` with the settings that a table holds. An empty one
/// holds the defaults.
pub(in crate::library) fn call_with_settings(args: &mut Args<'_>) -> Result<(), Error> {
    let table = args.table(0)?;
    let name = args.text(1)?;
    let (name, function) =
        FUNCTIONS.iter().find(|(known, _)| *known.as_bytes() == *name).ok_or("no such function")?;
    let key = |at: usize| Value::Number(at as f64 + 1.0);
    let global = std::mem::take(&mut args.heap.json);
    for at in 0..global.0.len() {
        if let Value::Number(number) = args.heap.get(table, key(at)) {
            args.heap.json.0[at] = number as usize;
        }
    }
    args.from += 2;
    args.count -= 2;
    args.name = name;
    let result = function(args);
    for (at, number) in std::mem::replace(&mut args.heap.json, global).0.into_iter().enumerate() {
        args.heap.set(table, key(at), Value::Number(number as f64));
    }
    result
}
