//! `string`, without what calls functions of the program: that is in the prelude.

use super::pattern::{Capture, Matcher};
use crate::args::{Args, Error, RESULTS_MAX, no_memory};
use crate::machine::Function;
use crate::value::Value;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("byte", byte),
    ("char", char),
    // What it gives is no program: compiled ones are not taken.
    ("dump", |args| {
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

/// From two places as programs count them to a range.
fn range(len: usize, from: i64, to: i64) -> std::ops::Range<usize> {
    let len = len as i64;
    let place = |at: i64| if at < 0 { (len + at + 1).max(0) } else { at };
    let (from, to) = (place(from).max(1), place(to).min(len));
    if from > to { 0..0 } else { from as usize - 1..to as usize }
}

fn sub(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let range = range(text.len(), args.integer(1)?, args.integer_or(2, -1)?);
    args.give_text(&text[range]);
    Ok(())
}

fn byte(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let from = args.integer_or(1, 1)?;
    let range = range(text.len(), from, args.integer_or(2, from)?);
    if range.len() > RESULTS_MAX {
        return Err(format!("string slice too long (limit is {RESULTS_MAX})").into());
    }
    text[range].iter().for_each(|byte| args.give(f64::from(*byte)));
    Ok(())
}

fn char(args: &mut Args<'_>) -> Result<(), Error> {
    let byte = |at| u8::try_from(args.integer(at)?).map_err(|_| args.bad(at, "invalid value"));
    let text: Vec<u8> = (0..args.len()).map(byte).collect::<Result<_, _>>()?;
    args.give_text(&text);
    Ok(())
}

fn rep(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let count = usize::try_from(args.integer(1)?).unwrap_or(0);
    let size = text.len().checked_mul(count).ok_or_else(no_memory)?;
    args.has_room(size)?;
    args.give_text(&text.repeat(count));
    Ok(())
}

fn give_captures(args: &mut Args<'_>, text: &[u8], captures: &[Capture]) -> Result<(), Error> {
    for capture in captures {
        match *capture {
            Capture::Place(at) => args.give(at as f64),
            Capture::Text(from, to) => {
                args.has_room(0)?;
                args.give_text(&text[from..to]);
            }
            Capture::Open(_) => args.give(Value::Nil),
        }
    }
    Ok(())
}

/// Runs a search, and counts its steps as those of the program even if it fails.
fn search<'a, T>(args: &Args<'_>, matcher: &mut Matcher<'a>, how: impl FnOnce(&mut Matcher<'a>) -> T) -> T {
    let before = matcher.steps();
    let found = how(matcher);
    args.heap.spend((matcher.steps() - before) / 4);
    found
}

fn find(args: &mut Args<'_>, is_find: bool) -> Result<(), Error> {
    let (text, pattern) = (args.text(0)?, args.text(1)?);
    let from = args.integer_or(2, 1)?;
    let from = if from < 0 { (text.len() as i64 + from).max(0) } else { (from - 1).max(0) } as usize;
    let from = from.min(text.len());
    let is_plain =
        is_find && (args.get(3).is_true() || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)));
    let mut matcher = Matcher::new(&text, &pattern);
    if is_plain {
        match search(args, &mut matcher, |matcher| matcher.find_plain(from))? {
            Some(at) => {
                args.give((at + 1) as f64);
                args.give((at + pattern.len()) as f64);
            }
            None => args.give(Value::Nil),
        }
        return Ok(());
    }
    let Some((start, end)) = search(args, &mut matcher, |matcher| matcher.find(from, true))? else {
        args.give(Value::Nil);
        return Ok(());
    };
    if is_find {
        args.give((start + 1) as f64);
        args.give(end as f64);
    } else if matcher.captures.is_empty() {
        args.give_text(&text[start..end]);
    }
    give_captures(args, &text, &matcher.captures)
}

/// `(text, pattern, place, is_literal_start)`: where the next match begins and ends, its text, and its captures.
pub(super) fn match_at(args: &mut Args<'_>) -> Result<(), Error> {
    let (text, pattern) = (args.text(0)?, args.text(1)?);
    let from = args.integer(2)? as usize - 1;
    let mut matcher = Matcher::new(&text, &pattern);
    let may_anchor = !args.get(3).is_true();
    let Some((start, end)) = search(args, &mut matcher, |matcher| matcher.find(from, may_anchor))? else {
        return Ok(());
    };
    args.give((start + 1) as f64);
    args.give(end as f64);
    args.give_text(&text[start..end]);
    if matcher.captures.is_empty() {
        args.give_text(&text[start..end]);
    }
    give_captures(args, &text, &matcher.captures)
}

/// `gsub` with a text: `%0` to `%9` in it are captures.
pub(super) fn replace_plain(args: &mut Args<'_>) -> Result<(), Error> {
    let (text, pattern) = (args.text(0)?, args.text(1)?);
    let by = match args.get(2) {
        Value::Text(_) | Value::Number(_) => args.text(2)?,
        _ => return Err(args.bad(2, "string/function/table expected")),
    };
    let limit = args.integer_or(3, i64::MAX)?;
    let is_anchored = pattern.first() == Some(&b'^');
    let mut matcher = Matcher::new(&text, &pattern);
    let (mut result, mut at, mut count) = (Vec::new(), 0, 0i64);
    while count < limit {
        let Some((start, end)) = search(args, &mut matcher, |matcher| matcher.find(at, true))? else { break };
        count += 1;
        result.extend_from_slice(&text[at..start]);
        let before = result.len();

        expand(args, &mut result, &by, &text, &text[start..end], &matcher.captures)?;
        // References to empty captures are work that no output accounts for.
        let unseen = by.len().saturating_sub(2 * (result.len() - before));
        search(args, &mut matcher, |matcher| matcher.spend(unseen / 2))?;
        args.has_room(result.len())?;
        at = end;
        if end == start {
            let Some(byte) = text.get(start) else { break };
            result.push(*byte);
            at += 1;
        }
        if is_anchored {
            break;
        }
    }
    result.extend_from_slice(text.get(at..).unwrap_or_default());
    args.give_text(&result);
    args.give(count as f64);
    Ok(())
}

fn expand(
    args: &Args<'_>,
    result: &mut Vec<u8>,
    by: &[u8],
    text: &[u8],
    whole: &[u8],
    captures: &[Capture],
) -> Result<(), Error> {
    let mut bytes = by.iter();
    while let Some(&byte) = bytes.next() {
        if byte != b'%' {
            result.push(byte);
            continue;
        }
        args.has_room(result.len())?;
        match bytes.next() {
            Some(b'0') => result.extend_from_slice(whole),
            Some(b'1') if captures.is_empty() => result.extend_from_slice(whole),
            Some(digit @ b'1'..=b'9') => match captures.get(usize::from(digit - b'1')) {
                Some(Capture::Text(from, to)) => result.extend_from_slice(&text[*from..*to]),
                Some(Capture::Place(at)) => result.extend_from_slice(at.to_string().as_bytes()),
                _ => return Err("invalid capture index".into()),
            },
            Some(other) => result.push(*other),
            None => return Ok(()),
        }
    }
    Ok(())
}
