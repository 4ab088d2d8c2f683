//! The patterns of `string.find` and its relatives.
//!
//! The matcher backtracks with an explicit stack, and its whole state is a [`Search`]. So it can stop after a
//! slice of steps and continue later: a slow pattern is paused and killed like any other loop.

use std::task::Poll;

use crate::args::Error;
use crate::numbers::{c_string, is_space};

const CAPTURES_MAX: usize = 32;
/// Choices that may be open at once. There is at most one for each item of the pattern.
const CHOICES_MAX: usize = 100_000;
/// Steps between two chances to pause.
const SLICE_STEPS: usize = 1 << 16;
/// Bytes of a set that are read in one step, and bytes that are compared or skipped in one.
const SET_STEP_BYTES: usize = 16;
const COMPARE_STEP_BYTES: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Capture {
    Open(usize),
    Text(usize, usize),
    /// `()`: a position, from 1.
    Position(usize),
}

/// What to try or undo when the rest of the pattern fails. `s` is an offset in the text, `p` one in the
/// pattern.
#[derive(Debug, Clone, Copy)]
enum Choice {
    /// A greedy item that ends at `s` gives back bytes, down to `min`.
    Shorter {
        min: usize,
        s: usize,
        p: usize,
    },
    /// The lazy item `p..end` takes the byte at `s`.
    Longer {
        s: usize,
        p: usize,
        end: usize,
    },
    DropCapture,
    Reopen {
        index: usize,
        from: usize,
    },
}

/// The state of a search.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// Where the current attempt began.
    start: usize,
    s: usize,
    p: usize,
    /// Bytes that the greedy item at `p` had taken when the slice ended.
    taken: usize,
    choices: Vec<Choice>,
    pub(super) captures: Vec<Capture>,
}

impl Search {
    /// Begins anew at an offset in the text.
    pub(super) fn restart(&mut self, start: usize) {
        self.start = start;
        self.s = start;
        self.p = 0;
        self.choices.clear();
        self.captures.clear();
    }
}

/// How a pattern is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Pattern,
    /// `^` at the start is an ordinary character, as in `gmatch`.
    Unanchored,
    /// No character is special.
    Plain,
}

/// One slice of work on a text and a pattern.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    is_plain: bool,
    pub(super) is_anchored: bool,
    pub(super) steps: usize,
}

/// The start and end of a match, once the search has ended.
pub(super) type Found = Poll<Option<(usize, usize)>>;

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], syntax: Syntax) -> Self {
        let is_plain = syntax == Syntax::Plain;
        let is_anchored = syntax == Syntax::Pattern && pattern.first() == Some(&b'^');
        let pattern = if is_plain { pattern } else { c_string(&pattern[usize::from(is_anchored)..]) };
        Self { text, pattern, is_plain, is_anchored, steps: 0 }
    }

    /// Continues a search until it ends or the slice is used up.
    pub(super) fn run(&mut self, search: &mut Search) -> Result<Found, Error> {
        if self.is_plain {
            return Ok(self.run_plain(search));
        }
        while self.steps < SLICE_STEPS {
            self.steps += 1;
            if search.p == self.pattern.len() {
                return Ok(Poll::Ready(Some((search.start, search.s))));
            }
            if search.choices.len() > CHOICES_MAX {
                return Err("pattern too complex".into());
            }
            if !self.item(search)? && !self.backtrack(search) {
                if self.is_anchored || search.start == self.text.len() {
                    return Ok(Poll::Ready(None));
                }
                search.restart(search.start + 1);
            }
        }
        Ok(Poll::Pending)
    }

    fn run_plain(&mut self, search: &mut Search) -> Found {
        let Some(first) = self.pattern.first() else {
            return Poll::Ready(Some((search.start, search.start)));
        };
        while self.steps < SLICE_STEPS {
            let Some(skipped) = self.text[search.start..].iter().position(|byte| byte == first) else {
                return Poll::Ready(None);
            };
            let start = search.start + skipped;
            if self.has_at(start, self.pattern) {
                return Poll::Ready(Some((start, start + self.pattern.len())));
            }
            search.start = start + 1;
        }
        Poll::Pending
    }

    /// Does the text go on with `wanted` at `s`?
    fn has_at(&mut self, s: usize, wanted: &[u8]) -> bool {
        self.steps += 1 + wanted.len() / COMPARE_STEP_BYTES;
        self.text[s..].starts_with(wanted)
    }

    /// Matches the next item of the pattern, and moves past it. Returns whether it matched.
    #[inline]
    fn item(&mut self, search: &mut Search) -> Result<bool, Error> {
        let s = search.s;
        let p = search.p;
        (search.s, search.p) = match (self.pattern[p], self.pattern.get(p + 1)) {
            (b'(', next) => {
                if search.captures.len() >= CAPTURES_MAX {
                    return Err("too many captures".into());
                }
                let is_position = next == Some(&b')');
                search.captures.push(if is_position { Capture::Position(s + 1) } else { Capture::Open(s) });
                search.choices.push(Choice::DropCapture);
                (s, p + 1 + usize::from(is_position))
            }
            (b')', _) => {
                let open =
                    search.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
                        Capture::Open(from) => Some((index, *from)),
                        _ => None,
                    });
                let (index, from) = open.ok_or("invalid pattern capture")?;
                search.captures[index] = Capture::Text(from, s);
                search.choices.push(Choice::Reopen { index, from });
                (s, p + 1)
            }
            (b'$', None) if s == self.text.len() => (s, p + 1),
            (b'$', None) => return Ok(false),
            (b'%', Some(b'b')) => match self.balanced(s, p + 2)? {
                Some(end) => (end, p + 4),
                None => return Ok(false),
            },
            (b'%', Some(b'f')) => {
                if self.pattern.get(p + 2) != Some(&b'[') {
                    return Err("missing '[' after '%f' in pattern".into());
                }
                let end = self.class_end(p + 2)?;
                let before = if s == 0 { 0 } else { self.text[s - 1] };
                let here = self.text.get(s).copied().unwrap_or(0);
                if self.is_in_set(before, p + 2, end) || !self.is_in_set(here, p + 2, end) {
                    return Ok(false);
                }
                (s, end)
            }
            (b'%', Some(digit @ b'0'..=b'9')) => {
                match search.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
                    Some(&Capture::Text(from, to)) if self.has_at(s, &self.text[from..to]) => {
                        (s + to - from, p + 2)
                    }
                    None | Some(Capture::Open(_)) => return Err("invalid capture index".into()),
                    Some(_) => return Ok(false),
                }
            }
            _ => return self.single(search),
        };
        Ok(true)
    }

    /// A class of single characters, with its quantifier.
    #[inline]
    fn single(&mut self, search: &mut Search) -> Result<bool, Error> {
        let s = search.s;
        let p = search.p;
        let end = self.class_end(p)?;

        let (min, to) = match self.pattern.get(end) {
            Some(b'?') => (s, s + usize::from(self.fits(s, p, end))),
            Some(quantifier @ (b'*' | b'+')) => {
                let from = s + std::mem::take(&mut search.taken);
                let cost = 1 + (end - p) / SET_STEP_BYTES;
                let mut to = from;
                let stop = from + 1 + SLICE_STEPS / cost;
                while to < stop && self.fits(to, p, end) {
                    to += 1;
                }
                self.steps += (to - from) * cost;

                // The slice is used up. `search.p` stays, so the next call continues this item.
                if to == stop {
                    search.taken = to - s;
                    return Ok(true);
                }
                (s + usize::from(*quantifier == b'+'), to)
            }
            Some(b'-') => {
                search.choices.push(Choice::Longer { s, p, end });
                (s, s)
            }
            _ => {
                search.s = s + 1;
                search.p = end;
                return Ok(self.fits(s, p, end));
            }
        };

        if to > min {
            search.choices.push(Choice::Shorter { min, s: to, p: end + 1 });
        }
        search.s = to;
        search.p = end + 1;
        Ok(to >= min)
    }

    /// The byte that must come next if the pattern goes on at `p`, where that is easy to see. Parentheses are
    /// skipped: they were passed without an error before this is asked.
    fn required(&self, p: usize) -> Option<u8> {
        let p = p + usize::from(self.pattern.get(p) == Some(&b')'));
        let byte = *self.pattern.get(p).filter(|byte| !b"().%[$".contains(byte))?;
        (!matches!(self.pattern.get(p + 1), Some(b'*' | b'?' | b'-'))).then_some(byte)
    }

    /// Takes the last open choice. Returns whether there was one.
    #[inline]
    fn backtrack(&mut self, search: &mut Search) -> bool {
        while let Some(choice) = search.choices.pop() {
            match choice {
                Choice::DropCapture => drop(search.captures.pop()),
                Choice::Reopen { index, from } => search.captures[index] = Capture::Open(from),
                Choice::Shorter { min, s, p } => {
                    let found = match self.required(p) {
                        Some(byte) => {
                            self.text[min..s].iter().rposition(|this| *this == byte).map(|at| min + at)
                        }
                        None => Some(s - 1),
                    };

                    let Some(s) = found else { continue };
                    if s > min {
                        search.choices.push(Choice::Shorter { min, s, p });
                    }
                    search.s = s;
                    search.p = p;
                    return true;
                }
                Choice::Longer { s: from, p, end } => {
                    let any_up_to = if self.pattern[p] == b'.' { self.required(end + 1) } else { None };
                    let found = match any_up_to {
                        _ if !self.fits(from, p, end) => None,
                        Some(byte) => {
                            let rest = &self.text[from + 1..];
                            let skipped = rest.iter().position(|this| *this == byte);
                            self.steps += skipped.unwrap_or(rest.len()) / 4;
                            skipped.map(|skipped| from + 1 + skipped)
                        }
                        None => Some(from + 1),
                    };

                    self.steps += (end - p) / SET_STEP_BYTES;
                    let Some(s) = found else { continue };
                    search.choices.push(Choice::Longer { s, p, end });
                    search.s = s;
                    search.p = end + 1;
                    return true;
                }
            }
        }
        false
    }

    fn balanced(&mut self, s: usize, p: usize) -> Result<Option<usize>, Error> {
        let (Some(&open), Some(&close)) = (self.pattern.get(p), self.pattern.get(p + 1)) else {
            return Err("unbalanced pattern".into());
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1usize;
        for (at, byte) in self.text.iter().enumerate().skip(s + 1) {
            self.steps += 1;
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Where a single character's class ends.
    #[inline]
    fn class_end(&mut self, p: usize) -> Result<usize, Error> {
        match self.pattern.get(p) {
            Some(b'%') if p + 1 >= self.pattern.len() => Err("malformed pattern (ends with '%')".into()),
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // A bracket right at the start is a character.
                loop {
                    let byte = *self.pattern.get(at).ok_or("malformed pattern (missing ']')")?;
                    at += if byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(at) == Some(&b']') {
                        self.steps += (at - p) / SET_STEP_BYTES;
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    #[inline]
    fn fits(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(s) else { return false };
        match self.pattern[p] {
            b'.' => true,
            b'%' => is_of_class(byte, self.pattern[p + 1]),
            b'[' => self.is_in_set(byte, p, end),
            other => other == byte,
        }
    }

    /// Is it in `[...]`, which is from `p` to `end`?
    fn is_in_set(&self, byte: u8, p: usize, end: usize) -> bool {
        let is_negated = self.pattern.get(p + 1) == Some(&b'^');
        let set = &self.pattern[p + 1 + usize::from(is_negated)..end - 1];
        let mut at = 0;
        while let Some(&first) = set.get(at) {
            match (first, set.get(at + 1), set.get(at + 2)) {
                (b'%', Some(&class), _) => {
                    if is_of_class(byte, class) {
                        return !is_negated;
                    }
                    at += 2;
                }
                (from, Some(b'-'), Some(&to)) => {
                    if (from..=to).contains(&byte) {
                        return !is_negated;
                    }
                    at += 3;
                }
                (same, ..) => {
                    if same == byte {
                        return !is_negated;
                    }
                    at += 1;
                }
            }
        }
        is_negated
    }
}

#[inline]
fn is_of_class(byte: u8, class: u8) -> bool {
    let is = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => is_space(byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is != class.is_ascii_uppercase()
}
