//! Patterns of KEYS, SCAN and PSUBSCRIBE: `*`, `?`, `[a-z]`, `[^a]`, `\x`.
//!
//! Matching is iterative. On a mismatch, the most recent `*` consumes one more byte; earlier ones never
//! backtrack.

use crate::budget::Budget;
use crate::fail::{Answer, Fail};

/// The base step budget for all matches of one command. A step reads one byte of the pattern.
const STEPS_MAX: usize = 1 << 25;
/// Extra steps credited per name. They cover any ordinary pattern, so the number of names is not limited.
const STEPS_PER_BYTE: usize = 8;
const STEPS_PER_SHORT_BYTE: usize = 128;
const SHORT_BYTES: usize = 256;

/// Returns whether all of `text` matches `pattern`. Also false if the step budget runs out, so that
/// permission rules fail closed. Commands that list matches report an error instead.
pub fn matches(pattern: &[u8], text: &[u8], ignores_case: bool) -> bool {
    Matcher::new().matches(pattern, text, ignores_case).unwrap_or(false)
}

/// Matches patterns for one command, within a budget of steps.
pub struct Matcher {
    steps_left: usize,
    /// If set, [`Matcher::matches`] credits no extra steps, and running out abandons the tentative attempt.
    is_tentative: bool,
}

impl Default for Matcher {
    fn default() -> Self {
        Self::new()
    }
}

impl Matcher {
    pub const fn new() -> Self {
        Self { steps_left: STEPS_MAX, is_tentative: false }
    }

    /// Creates a matcher for a command. In a tentative attempt, the budget's remaining effort is the step
    /// limit.
    pub(crate) const fn within(budget: &Budget) -> Self {
        match budget.effort_left() {
            Some(steps_left) => Self { steps_left, is_tentative: true },
            None => Self::new(),
        }
    }

    /// Creates a matcher for testing one name against many patterns with [`Matcher::matches_again`]. The
    /// steps for the name's length are credited once.
    pub const fn for_name(name: &[u8]) -> Self {
        Self {
            steps_left: STEPS_MAX.saturating_add(name.len().saturating_mul(STEPS_PER_BYTE)),
            ..Self::new()
        }
    }

    /// Returns whether all of `text` matches `pattern`. Fails when the steps are used up.
    pub fn matches(&mut self, pattern: &[u8], text: &[u8], ignores_case: bool) -> Answer<bool> {
        if self.is_tentative {
            let matches = decide(pattern, text, ignores_case, &mut self.steps_left);
            return matches.ok_or(Fail::Store(nokv_core::Error::WouldBlock));
        }
        self.steps_left = self.steps_left.saturating_add(text.len().saturating_mul(STEPS_PER_BYTE));
        self.matches_again(pattern, text, ignores_case)
    }

    /// Matches like [`Matcher::matches`], but credits no steps for the full length of `text`, because the
    /// caller already has.
    pub fn matches_again(&mut self, pattern: &[u8], text: &[u8], ignores_case: bool) -> Answer<bool> {
        self.steps_left =
            self.steps_left.saturating_add((16 + text.len().min(SHORT_BYTES)) * STEPS_PER_SHORT_BYTE);
        decide(pattern, text, ignores_case, &mut self.steps_left).ok_or_else(|| {
            Fail::text(format!("ERR glob pattern exceeds the limit of {STEPS_MAX} matching steps"))
        })
    }
}

/// Matches `text` against `pattern`. Returns `None` if `steps_left` runs out first.
fn decide(pattern: &[u8], text: &[u8], ignores_case: bool, steps_left: &mut usize) -> Option<bool> {
    let mut p = 0;
    let mut t = 0;
    let mut star: Option<(usize, usize)> = None;

    while *steps_left > 0 {
        *steps_left -= 1;
        if p < pattern.len() && pattern[p] == b'*' {
            p += 1;
            star = Some((p, t));
            if p == pattern.len() {
                return Some(true);
            }
            continue;
        }

        if t == text.len() && p == pattern.len() {
            return Some(true);
        }
        let step = if t < text.len() { one(&pattern[p..], text[t], ignores_case, steps_left) } else { None };
        match (step, star) {
            (Some(len), _) => {
                p += len;
                t += 1;
            }
            (None, Some((after, from))) if from < text.len() => {
                p = after;
                t = from + 1;
                star = Some((after, t));
            }
            (None, _) => return Some(false),
        }
    }
    None
}

/// The length of the pattern's first item, if it matches `byte`.
fn one(pattern: &[u8], byte: u8, ignores_case: bool, steps_left: &mut usize) -> Option<usize> {
    let fold = |b: u8| if ignores_case { b.to_ascii_lowercase() } else { b };
    let byte = fold(byte);
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', set @ ..] => {
            let (is_not, mut at) = if set.first() == Some(&b'^') { (true, 1) } else { (false, 0) };
            let mut is_in = false;

            loop {
                match set[at.min(set.len())..] {
                    // An unterminated character class extends to the end of the pattern.
                    [] => break,
                    [b']', ..] => {
                        at += 1;
                        break;
                    }
                    [b'\\', b, ..] => {
                        is_in |= fold(b) == byte;
                        at += 2;
                    }
                    [low, b'-', high, ..] => {
                        let (low, high) = (fold(low.min(high)), fold(low.max(high)));
                        is_in |= (low..=high).contains(&byte);
                        at += 3;
                    }
                    [b, ..] => {
                        is_in |= fold(b) == byte;
                        at += 1;
                    }
                }
            }

            *steps_left = steps_left.saturating_sub(at);
            (is_in != is_not).then_some(1 + at)
        }
        [b'\\', b, ..] => (fold(*b) == byte).then_some(2),
        [b, ..] => (fold(*b) == byte).then_some(1),
    }
}

#[cfg(test)]
mod tests {
    use super::{Matcher, matches};

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, is_match) in [
            ("*", "", true),
            ("a*b*c", "aXXbYYc", true),
            ("a*b*c", "aXXbYY", false),
            ("h?llo", "hello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[a-b]llo", "hbllo", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("[", "[", false),
            ("a", "ab", false),
            ("*a", "aaaa", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), false), is_match, "{pattern} {text}");
        }
        assert!(matches(b"H[A-Z]", b"hx", true));
    }

    #[test]
    fn glob_matches_a_long_text_within_its_budget() {
        let text = [&b"a".repeat(1 << 21)[..], b"b"].concat();
        assert!(matches(b"*ab", &text, false));
    }

    #[test]
    fn glob_over_its_budget_is_an_error() {
        let pattern = [b"*[", &b"a".repeat(100)[..], b"]b"].concat();
        let text = [&b"a".repeat(1000)[..], b"b"].concat();
        assert!(matches(&pattern, &text, false));
        let refused = Matcher { steps_left: 0, ..Matcher::new() }
            .matches(&pattern, &text, false)
            .expect_err("too many steps");
        assert_eq!(refused.line(), "ERR glob pattern exceeds the limit of 33554432 matching steps");
    }

    #[test]
    fn glob_with_many_stars_terminates() {
        let pattern = b"a*".repeat(10_000);
        assert!(!matches(&[&pattern[..], b"b"].concat(), &b"a".repeat(100_000), false));
    }
}
