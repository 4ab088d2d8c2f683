//! The regular expressions of one command's filters. Matching time is proportional to the text length times
//! the compiled size, and is charged before matching starts.

use std::collections::BTreeMap;

use regex_lite::{Regex, RegexBuilder};

use super::Work;
use crate::fail::{Answer, Fail};

/// Maximum pattern length.
const PATTERN_BYTES_MAX: usize = 16 << 10;
/// The library does not report the compiled size, so a pattern is compiled under each of these limits until
/// it fits.
const SIZES: [usize; 4] = [1 << 10, 4 << 10, 16 << 10, 64 << 10];
/// The most patterns that stay compiled. Patterns can come from the document, so their number has no bound.
const CACHED_MAX: usize = 16;

const TOO_LARGE: Fail = Fail::of("ERR the regular expression of a JSON path is too large");

/// Why a pattern did not compile.
#[derive(Debug, PartialEq, Eq)]
enum Rejection {
    TooLarge,
    Unsupported,
    Invalid,
}

impl Rejection {
    /// Classifies an error of `regex_lite` by its message, which is all that it has. The test below fails if
    /// an upgrade rewords it.
    fn of(error: &regex_lite::Error) -> Self {
        let why = error.to_string();
        if why.contains("size limit") {
            Self::TooLarge
        } else if why.contains("nesting") || why.contains("class") && why.contains("not supported") {
            Self::Unsupported
        } else {
            Self::Invalid
        }
    }
}

struct Compiled {
    regex: Regex,
    steps_per_byte: usize,
}

/// Compiled patterns; `None` for an invalid one, which matches nothing, as in RedisJSON.
#[derive(Default)]
pub(super) struct Patterns {
    compiled: BTreeMap<String, Option<Compiled>>,
    charged_bytes: usize,
}

impl Work<'_> {
    /// Returns whether `pattern` matches anywhere in `text`.
    pub(super) fn matches(&mut self, pattern: &str, text: &str) -> Answer<bool> {
        self.spend_on_bytes(pattern.len())?;
        if !self.patterns.compiled.contains_key(pattern) {
            if self.patterns.compiled.len() == CACHED_MAX {
                self.budget.release_work(std::mem::take(&mut self.patterns).charged_bytes);
            }
            let compiled = self.compile(pattern)?;
            self.patterns.compiled.insert(pattern.to_owned(), compiled);
        }
        let per_byte = self.patterns.compiled[pattern].as_ref().map_or(0, |found| found.steps_per_byte);
        self.spend(text.len().saturating_mul(per_byte))?;
        Ok(self.patterns.compiled[pattern].as_ref().is_some_and(|found| found.regex.is_match(text)))
    }

    fn compile(&mut self, pattern: &str) -> Answer<Option<Compiled>> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(TOO_LARGE);
        }

        for size in SIZES {
            self.spend(pattern.len() + size / 32)?;
            match RegexBuilder::new(pattern).size_limit(size).build() {
                Ok(regex) => {
                    // Memory estimate: the matcher stores the positions of all capture groups for each state.
                    let bytes = pattern.len() + size * (1 + regex.captures_len());
                    self.budget.work(bytes)?;
                    self.patterns.charged_bytes += bytes;
                    return Ok(Some(Compiled { regex, steps_per_byte: size / SIZES[0] }));
                }
                Err(why) => match Rejection::of(&why) {
                    Rejection::TooLarge => {}
                    // RedisJSON accepts these patterns, so treating them as matching nothing could give a
                    // wrong answer.
                    Rejection::Unsupported => {
                        return Err(Fail::text(format!("ERR regular expression of a JSON path: {why}")));
                    }
                    Rejection::Invalid => return Ok(None),
                },
            }
        }
        Err(TOO_LARGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_regex_library_are_classified() {
        let nested = format!("{}a{}", "(".repeat(60), ")".repeat(60));
        for (pattern, expected) in [
            ("a{1000}", Rejection::TooLarge),
            (nested.as_str(), Rejection::Unsupported),
            (r"\pL", Rejection::Unsupported),
            ("(", Rejection::Invalid),
        ] {
            let error = RegexBuilder::new(pattern).size_limit(SIZES[0]).build().unwrap_err();
            assert_eq!(Rejection::of(&error), expected, "{pattern}: {error}");
        }
    }
}
