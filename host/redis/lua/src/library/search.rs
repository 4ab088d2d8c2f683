//! `string.find`, `match`, and the native parts of `gmatch` and `gsub`.
//!
//! A call that uses up its slice leaves its [`Progress`] in the heap and gives no results. The machine then
//! repeats the call with the same arguments, after a pause if one is due.

use std::task::Poll;

use super::pattern::{Capture, Matcher, Search, Syntax};
use crate::args::{Args, Error};
use crate::numbers::c_string;
use crate::value::Value;

/// Steps of the matcher that count as one of the program.
const MATCHER_STEPS: usize = 4;

/// How far an unfinished call has come.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    search: Search,
    /// For `gsub`: the result so far, the offset in the text that it covers, and the replacements in it.
    result: Vec<u8>,
    copied: usize,
    count: i32,
}

impl Progress {
    /// The progress of the unfinished call, or a new one that searches from `start`.
    fn resume(args: &mut Args<'_>, start: usize) -> Self {
        args.heap.unfinished.take().unwrap_or_else(|| {
            let mut progress = Self::default();
            progress.search.restart(start);
            progress
        })
    }
}

/// Searches for one slice, and calls `give` with the match and its captures if the search has ended.
fn search(
    args: &mut Args<'_>,
    mut matcher: Matcher<'_>,
    start: usize,
    give: impl FnOnce(&mut Args<'_>, Option<(usize, usize)>, &[Capture]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut progress = Progress::resume(args, start);
    let found = matcher.run(&mut progress.search);
    args.heap.spend(matcher.steps / MATCHER_STEPS);
    match found? {
        Poll::Ready(found) => give(args, found, &progress.search.captures),
        Poll::Pending => {
            args.heap.unfinished = Some(progress);
            Ok(())
        }
    }
}

fn give_captures(args: &mut Args<'_>, text: &[u8], captures: &[Capture]) -> Result<(), Error> {
    for capture in captures {
        match *capture {
            Capture::Position(at) => args.give(at as f64),
            Capture::Text(from, to) => {
                args.has_room(0)?;
                args.give_text(&text[from..to]);
            }
            Capture::Open(_) => return Err("unfinished capture".into()),
        }
    }
    Ok(())
}

pub(super) fn find(args: &mut Args<'_>, is_find: bool) -> Result<(), Error> {
    let text = args.text(0)?;
    let pattern = args.text(1)?;
    let from = (super::text::position(text.len(), args.long_or(2, 1)?).max(1) - 1).min(text.len());
    let is_special = |byte| b"^$*+?.([%-".contains(byte);
    let is_plain = is_find && (args.get(3).is_true() || !c_string(&pattern).iter().any(is_special));
    let matcher = Matcher::new(&text, &pattern, if is_plain { Syntax::Plain } else { Syntax::Pattern });
    search(args, matcher, from, |args, found, captures| {
        match found {
            None => args.give(Value::Nil),
            Some((start, end)) if is_find => {
                args.give((start + 1) as f64);
                args.give(end as f64);
            }
            Some((start, end)) if captures.is_empty() => args.give_text(&text[start..end]),
            Some(_) => {}
        }
        give_captures(args, &text, captures)
    })
}

/// `(text, pattern, position, may_anchor, wants_one_capture)`: where the next match begins and ends, and its
/// captures or its text.
pub(super) fn match_at(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let pattern = args.text(1)?;
    let from = args.integer(2)? as usize - 1;
    let syntax = if args.get(3).is_true() { Syntax::Pattern } else { Syntax::Unanchored };
    search(args, Matcher::new(&text, &pattern, syntax), from, |args, found, captures| {
        let Some((start, end)) = found else { return Ok(()) };
        args.give((start + 1) as f64);
        args.give(end as f64);
        let whole = [Capture::Text(start, end)];
        let captures = if captures.is_empty() { &whole } else { captures };
        give_captures(args, &text, if args.get(4).is_true() { &captures[..1] } else { captures })
    })
}

/// Checks the arguments of `gsub` or `gmatch`, and gives the text and the pattern as strings, and the limit.
pub(super) fn checked(args: &mut Args<'_>) -> Result<(), Error> {
    for at in 0..2 {
        match args.get(at) {
            text @ Value::Text(_) => args.give(text),
            _ => args.give_text(&args.text(at)?),
        }
    }
    args.give(f64::from(args.int_or(3, i32::MAX)?));
    Ok(())
}

/// `gsub` with a string: `%0` to `%9` in it are captures.
pub(super) fn replace_plain(args: &mut Args<'_>) -> Result<(), Error> {
    let text = args.text(0)?;
    let pattern = args.text(1)?;
    let limit = args.int_or(3, i32::MAX)?;
    let by = args.text(2).map_err(|_| args.bad(2, "string/function/table expected"))?;
    let mut matcher = Matcher::new(&text, &pattern, Syntax::Pattern);
    let mut progress = Progress::resume(args, 0);
    let ended = replace(args, &mut matcher, &mut progress, &text, &by, limit);
    args.heap.spend(matcher.steps / MATCHER_STEPS);
    if ended?.is_pending() {
        args.heap.unfinished = Some(progress);
        return Ok(());
    }
    progress.result.extend_from_slice(&text[progress.copied..]);
    args.give_text(&progress.result);
    args.give(f64::from(progress.count));
    Ok(())
}

fn replace(
    args: &Args<'_>,
    matcher: &mut Matcher<'_>,
    Progress { search, result, copied, count }: &mut Progress,
    text: &[u8],
    by: &[u8],
    limit: i32,
) -> Result<Poll<()>, Error> {
    while *count < limit {
        let Poll::Ready(found) = matcher.run(search)? else { return Ok(Poll::Pending) };
        let Some((start, end)) = found else { break };

        result.extend_from_slice(&text[*copied..start]);
        expand(args, result, by, text, Capture::Text(start, end), &search.captures)?;
        args.has_room(result.len())?;
        matcher.steps += by.len() / 4;
        *copied = end;
        *count += 1;

        // Advance by at least one byte, so that an empty match is not found again.
        let next = end.max(start + 1);
        if matcher.is_anchored || next > text.len() {
            break;
        }
        search.restart(next);
    }
    Ok(Poll::Ready(()))
}

fn expand(
    args: &Args<'_>,
    result: &mut Vec<u8>,
    by: &[u8],
    text: &[u8],
    whole: Capture,
    captures: &[Capture],
) -> Result<(), Error> {
    let mut bytes = by.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            result.push(byte);
            continue;
        }

        args.has_room(result.len())?;
        // After a final `%`, Lua reads the string's terminator.
        let capture = match bytes.next().unwrap_or(0) {
            b'0' => whole,
            b'1' if captures.is_empty() => whole,
            digit @ b'1'..=b'9' => *captures.get(usize::from(digit - b'1')).ok_or("invalid capture index")?,
            other => {
                result.push(other);
                continue;
            }
        };

        match capture {
            Capture::Text(from, to) => result.extend_from_slice(&text[from..to]),
            Capture::Position(at) => result.extend_from_slice(at.to_string().as_bytes()),
            Capture::Open(_) => return Err("unfinished capture".into()),
        }
    }
    Ok(())
}
