//! The JSON path parser.
//!
//! ```text
//! path    := "$" { part } | "." | ["."] name { part } | "[" ...       the last ones are the old syntax
//! part    := "." name | ".*" | ".." (name | "*" | bracket) | ["."] bracket
//! bracket := "[" ("*" | names | indexes | [int] ":" [int] [":" int] | "?" filter) "]"
//! filter  := all { "||" all }     all := one { "&&" one }
//! one     := "!" one | "(" filter ")" | operand [("==" | "!=" | "<" | "<=" | ">" | ">=" | "=~") operand]
//! operand := ("@" | "$") { part } | number | string | true | false | null
//! ```

use std::num::{IntErrorKind, ParseIntError};

use super::filter::{Comparison, Filter, Operand};
use super::{Path, Segment, Value};
use crate::fail::{Answer, Fail};

/// Maximum nesting depth of parentheses and filters.
const NESTED_MAX: usize = 32;
/// Maximum path length. The parsed form can be a hundred times larger.
const PATH_BYTES_MAX: usize = 1 << 20;

struct Parser<'t> {
    text: &'t str,
    at: usize,
}

/// Parses a path.
///
/// # Errors
/// The path is too long, is not UTF-8, or has a syntax error.
pub fn parse(text: &[u8]) -> Answer<Path> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Fail::text(format!("ERR JSON path exceeds the limit of {PATH_BYTES_MAX} bytes")));
    }
    let text = std::str::from_utf8(text).map_err(|_| Fail::of("ERR a path is no UTF-8"))?;
    let is_old = !(text == "$" || text.starts_with("$.") || text.starts_with("$["));
    let mut parser = Parser { text, at: usize::from(!is_old) };
    let mut segments = Vec::new();
    if is_old {
        if text == "." || text.is_empty() {
            parser.at = text.len();
        } else if !text.starts_with(['.', '[']) {
            segments.push(parser.name()?);
        }
    }
    parser.parts(&mut segments, 0)?;
    if parser.at < text.len() {
        return parser.wrong("'.' or '['");
    }
    Ok(Path { text: text.to_owned(), is_old, segments })
}

impl<'t> Parser<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn wrong<T>(&self, expected: &str) -> Answer<T> {
        Err(Fail::text(format!("ERR Error occurred on position {}, expected {expected}", self.at + 1)))
    }

    fn blanks(&mut self) {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
    }

    /// Skips whitespace, then consumes `mark` if it comes next.
    fn takes(&mut self, mark: &str) -> bool {
        self.blanks();
        let is_next = self.rest().starts_with(mark);
        self.at += if is_next { mark.len() } else { 0 };
        is_next
    }

    /// Reads parts until something else follows.
    fn parts(&mut self, out: &mut Vec<Segment>, nested: usize) -> Answer<()> {
        loop {
            let has_dot = if self.takes("..") {
                out.push(Segment::Deep);
                true
            } else {
                self.takes(".")
            };
            if self.takes("[") {
                out.push(self.bracket(nested)?);
            } else if has_dot {
                out.push(self.name()?);
            } else {
                return Ok(());
            }
        }
    }

    /// `name` or `*`.
    fn name(&mut self) -> Answer<Segment> {
        let is_end = |c: char| {
            matches!(c, '.' | '[' | ']' | '(' | ')' | '=' | '<' | '>' | '!' | '&' | '|' | ' ' | ',')
        };
        let len = self.rest().find(is_end).unwrap_or(self.rest().len());
        let name = &self.rest()[..len];
        if name.is_empty() {
            return self.wrong("a name");
        }
        self.at += len;
        Ok(if name == "*" { Segment::All } else { Segment::Names(vec![name.to_owned()]) })
    }

    fn bracket(&mut self, nested: usize) -> Answer<Segment> {
        self.blanks();
        let segment = match self.rest().chars().next() {
            Some('*') => {
                self.at += 1;
                Segment::All
            }
            Some('?') => {
                self.at += 1;
                Segment::Filter(self.any(nested)?)
            }
            Some('\'' | '"') => {
                let mut names = vec![self.string()?];
                while self.takes(",") {
                    self.blanks();
                    names.push(self.string()?);
                }
                Segment::Names(names)
            }
            _ => self.indexes()?,
        };
        if self.takes("]") { Ok(segment) } else { self.wrong("']'") }
    }

    fn integer(&mut self) -> Answer<Option<i64>> {
        self.blanks();
        let is_part = |(at, c): &(usize, char)| c.is_ascii_digit() || (*at == 0 && *c == '-');
        let len = self.rest().char_indices().take_while(is_part).count();
        if len == 0 {
            return Ok(None);
        }
        let number = match self.rest()[..len].parse::<i64>().as_ref().map_err(ParseIntError::kind) {
            Ok(number) => *number,
            Err(IntErrorKind::PosOverflow) => i64::MAX,
            Err(IntErrorKind::NegOverflow) => i64::MIN,
            Err(_) => return self.wrong("an integer"),
        };
        self.at += len;
        Ok(Some(number))
    }

    fn indexes(&mut self) -> Answer<Segment> {
        let first = self.integer()?;
        if self.takes(":") {
            let to = self.integer()?;
            let step = if self.takes(":") { self.integer()?.unwrap_or(1) } else { 1 };
            return match usize::try_from(step) {
                Ok(step @ 1..) => Ok(Segment::Slice(first, to, step)),
                _ => self.wrong("a step of at least 1"),
            };
        }
        let Some(first) = first else { return self.wrong("a name, an index or '*'") };
        let mut indexes = vec![first];
        while self.takes(",") {
            let Some(index) = self.integer()? else { return self.wrong("an index") };
            indexes.push(index);
        }
        Ok(Segment::Indexes(indexes))
    }

    /// Parses a quoted string. A backslash escapes a quote or a backslash.
    fn string(&mut self) -> Answer<String> {
        let mut chars = self.rest().char_indices();
        let Some((_, quote @ ('\'' | '"'))) = chars.next() else { return self.wrong("a quote") };
        let mut out = String::new();
        while let Some((at, c)) = chars.next() {
            if c == quote {
                self.at += at + 1;
                return Ok(out);
            }
            if c != '\\' {
                out.push(c);
            } else if let Some((_, next)) = chars.next() {
                if !matches!(next, '\\' | '\'' | '"') {
                    out.push('\\');
                }
                out.push(next);
            }
        }
        self.wrong("the end of a name")
    }

    fn any(&mut self, nested: usize) -> Answer<Filter> {
        let mut all = vec![self.all(nested)?];
        while self.takes("||") {
            all.push(self.all(nested)?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Filter::Any(all) })
    }

    fn all(&mut self, nested: usize) -> Answer<Filter> {
        let mut all = vec![self.one(nested)?];
        while self.takes("&&") {
            all.push(self.one(nested)?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Filter::All(all) })
    }

    fn one(&mut self, nested: usize) -> Answer<Filter> {
        if nested > NESTED_MAX {
            return self.wrong("fewer parentheses");
        }
        if self.takes("!") {
            return Ok(Filter::Not(Box::new(self.one(nested + 1)?)));
        }
        if self.takes("(") {
            let filter = self.any(nested + 1)?;
            return if self.takes(")") { Ok(filter) } else { self.wrong("')'") };
        }

        let left = self.operand(nested)?;
        if self.takes("!=") {
            return Ok(Filter::Not(Box::new(Filter::Compares(
                left,
                Comparison::Equal,
                self.operand(nested)?,
            ))));
        }

        let comparisons = [
            ("==", Comparison::Equal),
            ("=~", Comparison::Matches),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        for (mark, comparison) in comparisons {
            if self.takes(mark) {
                return Ok(Filter::Compares(left, comparison, self.operand(nested)?));
            }
        }

        // A bare `false` never holds, like an empty OR.
        Ok(if left == Operand::Constant(Value::Bool(false)) {
            Filter::Any(Vec::new())
        } else {
            Filter::Exists(left)
        })
    }

    fn operand(&mut self, nested: usize) -> Answer<Operand> {
        let is_current = self.takes("@");
        if is_current || self.takes("$") {
            let mut path = Vec::new();
            self.parts(&mut path, nested + 1)?;
            return Ok(if is_current { Operand::Current(path) } else { Operand::Root(path) });
        }
        if self.rest().starts_with(['\'', '"']) {
            return Ok(Operand::Constant(Value::String(self.string()?)));
        }
        let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
        let len = self.rest().find(|c| !is_part(c)).unwrap_or(self.rest().len());
        match serde_json::from_str(&self.rest()[..len]) {
            Ok(value) => {
                self.at += len;
                Ok(Operand::Constant(value))
            }
            Err(_) => self.wrong("a value"),
        }
    }
}
