//! The patterns of `string.find` and its relatives.

use crate::args::Error;

const CAPTURES_MAX: usize = 32;
/// Parts of a pattern that wait for one another.
const DEPTH_MAX: u32 = 200;
/// Steps of one call, so that no pattern holds up the server for long, and what each byte of the subject adds to them.
const STEPS_MAX: usize = 20_000_000;
const STEPS_PER_BYTE: usize = 8;
/// Bytes of a set that are read in one step, and bytes that are compared in one.
const SET_STEP_BYTES: usize = 16;
const COMPARE_STEP_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Capture {
    Open(usize),
    Text(usize, usize),
    /// `()`: a place, from 1.
    Place(usize),
}

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) captures: Vec<Capture>,
    depth: u32,
    steps: usize,
}

type Match = Result<Option<usize>, Error>;

impl<'a> Matcher<'a> {
    pub(super) const fn new(text: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { text, pattern, captures: Vec::new(), depth: 0, steps: 0 }
    }

    /// The first match from a place on: where it begins and ends.
    pub(super) fn find(&mut self, from: usize, may_anchor: bool) -> Result<Option<(usize, usize)>, Error> {
        let is_anchored = may_anchor && self.pattern.first() == Some(&b'^');
        for start in from..=self.text.len() {
            self.captures.clear();
            if let Some(end) = self.at(start, usize::from(is_anchored))? {
                if self.captures.iter().any(|capture| matches!(capture, Capture::Open(_))) {
                    return Err("unfinished capture".into());
                }
                return Ok(Some((start, end)));
            }
            if is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// The first place from `from` on where the pattern stands as it is, without special characters.
    pub(super) fn find_plain(&mut self, mut from: usize) -> Match {
        let Some(first) = self.pattern.first() else { return Ok(Some(from)) };
        while let Some(skipped) = self.text[from..].iter().position(|byte| byte == first) {
            if self.has_at(from + skipped, self.pattern)? {
                return Ok(Some(from + skipped));
            }
            from += skipped + 1;
        }
        Ok(None)
    }

    /// The steps that it has taken.
    pub(super) const fn steps(&self) -> usize {
        self.steps
    }

    pub(super) fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps += steps;
        if self.steps > STEPS_MAX + STEPS_PER_BYTE * self.text.len() {
            Err("pattern too complex".into())
        } else {
            Ok(())
        }
    }

    /// Does the text go on with `wanted` at `s`?
    fn has_at(&mut self, s: usize, wanted: &[u8]) -> Result<bool, Error> {
        let Some(here) = self.text.get(s..s + wanted.len()) else { return Ok(false) };
        for (here, wanted) in here.chunks(COMPARE_STEP_BYTES).zip(wanted.chunks(COMPARE_STEP_BYTES)) {
            self.spend(1)?;
            if here != wanted {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Matches the pattern from `p` on with the text from `s` on.
    fn at(&mut self, s: usize, p: usize) -> Match {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("pattern too complex".into());
        }
        let result = self.sequence(s, p);
        self.depth -= 1;
        result
    }

    fn sequence(&mut self, mut s: usize, mut p: usize) -> Match {
        loop {
            self.spend(1)?;
            let Some(&first) = self.pattern.get(p) else { return Ok(Some(s)) };
            match (first, self.pattern.get(p + 1)) {
                (b'(', Some(b')')) => return self.capture(Capture::Place(s + 1), s, p + 2),
                (b'(', _) => return self.capture(Capture::Open(s), s, p + 1),
                (b')', _) => return self.close(s, p + 1),
                (b'$', None) => return Ok((s == self.text.len()).then_some(s)),
                (b'%', Some(b'b')) => match self.balanced(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (b'%', Some(b'f')) => {
                    if self.pattern.get(p + 2) != Some(&b'[') {
                        return Err("missing '[' after '%f' in pattern".into());
                    }
                    let end = self.class_end(p + 2)?;
                    self.spend((end - p) / SET_STEP_BYTES)?;
                    let before = if s == 0 { 0 } else { self.text[s - 1] };
                    let here = self.text.get(s).copied().unwrap_or(0);
                    if self.is_in_set(before, p + 2, end) || !self.is_in_set(here, p + 2, end) {
                        return Ok(None);
                    }
                    p = end;
                }
                (b'%', Some(digit @ b'0'..=b'9')) => match self.again(s, *digit)? {
                    Some(end) => (s, p) = (end, p + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(p)?;
                    self.spend((end - p) / SET_STEP_BYTES)?;
                    let fits = self.fits(s, p, end);
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if fits && let Some(end) = self.at(s + 1, end + 1)? {
                                return Ok(Some(end));
                            }
                            p = end + 1;
                        }
                        Some(b'+') => return if fits { self.most(s + 1, p, end) } else { Ok(None) },
                        Some(b'*') => return self.most(s, p, end),
                        Some(b'-') => return self.fewest(s, p, end),
                        _ if fits => (s, p) = (s + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn most(&mut self, s: usize, p: usize, end: usize) -> Match {
        let mut count = 0;
        while self.fits(s + count, p, end) {
            self.spend(1 + (end - p) / SET_STEP_BYTES)?;
            count += 1;
        }
        loop {
            if let Some(found) = self.at(s + count, end + 1)? {
                return Ok(Some(found));
            }
            if count == 0 {
                return Ok(None);
            }
            count -= 1;
        }
    }

    fn fewest(&mut self, mut s: usize, p: usize, end: usize) -> Match {
        loop {
            if let Some(found) = self.at(s, end + 1)? {
                return Ok(Some(found));
            }
            self.spend((end - p) / SET_STEP_BYTES)?;
            if !self.fits(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn capture(&mut self, capture: Capture, s: usize, p: usize) -> Match {
        if self.captures.len() >= CAPTURES_MAX {
            return Err("too many captures".into());
        }
        let before = self.captures.len();
        self.captures.push(capture);
        let found = self.at(s, p)?;
        if found.is_none() {
            self.captures.truncate(before);
        }
        Ok(found)
    }

    fn close(&mut self, s: usize, p: usize) -> Match {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let Some(open) = open else { return Err("invalid pattern capture".into()) };
        let Capture::Open(from) = self.captures[open] else { return Ok(None) };
        self.captures[open] = Capture::Text(from, s);
        let found = self.at(s, p)?;
        if found.is_none() {
            self.captures[open] = Capture::Open(from);
        }
        Ok(found)
    }

    /// `%1`: what was captured, once more.
    fn again(&mut self, s: usize, digit: u8) -> Match {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        match index.and_then(|index| self.captures.get(index)) {
            Some(Capture::Text(from, to)) => {
                let same = &self.text[*from..*to];
                Ok(self.has_at(s, same)?.then(|| s + same.len()))
            }
            _ => Err("invalid capture index".into()),
        }
    }

    fn balanced(&mut self, s: usize, p: usize) -> Match {
        let (Some(&open), Some(&close)) = (self.pattern.get(p), self.pattern.get(p + 1)) else {
            return Err("unbalanced pattern".into());
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (at, byte) in self.text.iter().enumerate().skip(s + 1) {
            self.spend(1)?;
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
    fn class_end(&self, p: usize) -> Result<usize, Error> {
        match self.pattern.get(p) {
            Some(b'%') if p + 1 >= self.pattern.len() => Err("malformed pattern (ends with '%')".into()),
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // A bracket right at the start is a character.
                loop {
                    let missing = || Error::from("malformed pattern (missing ']')");
                    let byte = *self.pattern.get(at).ok_or_else(missing)?;
                    at += if byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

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

fn is_of_class(byte: u8, class: u8) -> bool {
    let is = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 11,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is != class.is_ascii_uppercase()
}
