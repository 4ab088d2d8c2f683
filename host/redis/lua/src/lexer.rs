//! Source text into tokens.

use std::rc::Rc;

use crate::numbers::parse_number;

/// One token.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Token {
    End,
    Name(Rc<[u8]>),
    Text(Rc<[u8]>),
    Number(f64),
    /// A keyword, an operator or a bracket.
    Sign(&'static str),
}

/// A text that is no program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyntaxError {
    /// The line, from 1.
    pub line: u32,
    /// What is wrong, without the place.
    pub message: Vec<u8>,
}

const KEYWORDS: &[&str] = &[
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
    "not", "or", "repeat", "return", "then", "true", "until", "while",
];
/// The longer ones first.
const SIGNS: &[&str] = &[
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(", ")", "{",
    "}", "[", "]", ";", ":", ",", ".",
];

/// Where the reader is.
pub(crate) struct Lexer<'s> {
    source: &'s [u8],
    at: usize,
    pub(crate) line: u32,
    /// Where the last token begins and ends.
    span: (usize, usize),
}

impl<'s> Lexer<'s> {
    pub(crate) const fn new(source: &'s [u8]) -> Self {
        Self { source, at: 0, line: 1, span: (0, 0) }
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.source.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn is_at_end(&self) -> bool {
        self.at >= self.source.len()
    }

    fn skip_line(&mut self) {
        while !self.is_at_end() && !matches!(self.peek(0), b'\n' | b'\r') {
            self.at += 1;
        }
    }

    /// Goes over a line's end: `\n`, `\r`, or both.
    fn newline(&mut self) {
        let first = self.peek(0);
        self.at += 1;
        if matches!(self.peek(0), b'\n' | b'\r') && self.peek(0) != first {
            self.at += 1;
        }
        self.line += 1;
    }

    /// An error that shows the last token.
    pub(crate) fn error_near(&self, message: &str) -> SyntaxError {
        let shown = self.source.get(self.span.0..self.span.1).unwrap_or_default();
        self.error(message, if shown.is_empty() { b"<eof>" } else { shown })
    }

    fn error(&self, message: &str, near: &[u8]) -> SyntaxError {
        const SHOWN_MAX: usize = 80;
        let mut text = message.as_bytes().to_vec();
        text.extend_from_slice(b" near '");
        text.extend_from_slice(&near[..near.len().min(SHOWN_MAX)]);
        text.push(b'\'');
        SyntaxError { line: self.line, message: text }
    }

    /// The next token.
    pub(crate) fn token(&mut self) -> Result<Token, SyntaxError> {
        self.skip_blank()?;
        let from = self.at;
        let token = self.read();
        self.span = (from, self.at.min(self.source.len()));
        token
    }

    fn skip_blank(&mut self) -> Result<(), SyntaxError> {
        loop {
            match self.peek(0) {
                _ if self.is_at_end() => return Ok(()),
                b'\n' | b'\r' => self.newline(),
                b' ' | b'\t' | 0x0b | 0x0c => self.at += 1,
                b'-' if self.peek(1) == b'-' => {
                    self.at += 2;
                    match self.long_level() {
                        Some(level) => drop(self.long_text(level, "unfinished long comment")?),
                        None => self.skip_line(),
                    }
                }
                _ => return Ok(()),
            }
        }
    }

    fn read(&mut self) -> Result<Token, SyntaxError> {
        let first = self.peek(0);
        if self.is_at_end() {
            return Ok(Token::End);
        }

        if first.is_ascii_alphabetic() || first == b'_' {
            let from = self.at;
            while self.peek(0).is_ascii_alphanumeric() || self.peek(0) == b'_' {
                self.at += 1;
            }
            let word = &self.source[from..self.at];
            let keyword = KEYWORDS.iter().find(|keyword| keyword.as_bytes() == word);
            return Ok(keyword.map_or_else(|| Token::Name(word.into()), |keyword| Token::Sign(keyword)));
        }

        if first.is_ascii_digit() || (first == b'.' && self.peek(1).is_ascii_digit()) {
            return self.number();
        }
        if matches!(first, b'"' | b'\'') {
            return self.text(first);
        }
        if let Some(level) = self.long_level() {
            return Ok(Token::Text(self.long_text(level, "unfinished long string")?.into()));
        }

        let rest = &self.source[self.at..];
        match SIGNS.iter().find(|sign| rest.starts_with(sign.as_bytes())) {
            Some(sign) => {
                self.at += sign.len();
                Ok(Token::Sign(sign))
            }
            None => {
                self.at += 1;
                Err(self.error("unexpected symbol", &[first]))
            }
        }
    }

    fn number(&mut self) -> Result<Token, SyntaxError> {
        let from = self.at;
        while self.peek(0).is_ascii_digit() || self.peek(0) == b'.' {
            self.at += 1;
        }
        if matches!(self.peek(0), b'e' | b'E') {
            self.at += 1;
            if matches!(self.peek(0), b'+' | b'-') {
                self.at += 1;
            }
        }
        while self.peek(0).is_ascii_alphanumeric() || self.peek(0) == b'_' {
            self.at += 1;
        }
        let text = &self.source[from..self.at];
        parse_number(text).map(Token::Number).ok_or_else(|| self.error("malformed number", text))
    }

    fn text(&mut self, quote: u8) -> Result<Token, SyntaxError> {
        let from = self.at;
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let byte = self.peek(0);
            if self.is_at_end() {
                return Err(self.error("unfinished string", b"<eof>"));
            }
            match byte {
                b'\n' | b'\r' => return Err(self.error("unfinished string", &self.source[from..self.at])),
                b'\\' => {
                    self.at += 1;
                    self.escape(&mut text)?;
                }
                _ => {
                    self.at += 1;
                    if byte == quote {
                        return Ok(Token::Text(text.into()));
                    }
                    text.push(byte);
                }
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), SyntaxError> {
        if self.is_at_end() {
            return Ok(());
        }
        let byte = self.peek(0);
        if matches!(byte, b'\n' | b'\r') {
            self.newline();
            text.push(b'\n');
            return Ok(());
        }

        if byte.is_ascii_digit() {
            let mut code = 0u32;
            for _ in 0..3 {
                let digit = self.peek(0);
                if !digit.is_ascii_digit() {
                    break;
                }
                code = code * 10 + u32::from(digit - b'0');
                self.at += 1;
            }
            let code = u8::try_from(code).map_err(|_| self.error("escape sequence too large", text))?;
            text.push(code);
            return Ok(());
        }

        self.at += 1;
        text.push(match byte {
            b'a' => 7,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            other => other,
        });
        Ok(())
    }

    /// The number of `=` in a long bracket that begins here.
    fn long_level(&self) -> Option<usize> {
        if self.is_at_end() || self.peek(0) != b'[' {
            return None;
        }
        let level = self.source[self.at + 1..].iter().take_while(|byte| **byte == b'=').count();
        (self.peek(level + 1) == b'[').then_some(level)
    }

    fn long_text(&mut self, level: usize, unfinished: &str) -> Result<Vec<u8>, SyntaxError> {
        self.at += level + 2;
        if matches!(self.peek(0), b'\n' | b'\r') && !self.is_at_end() {
            self.newline();
        }

        let mut text = Vec::new();
        loop {
            if self.is_at_end() {
                return Err(self.error(unfinished, b"<eof>"));
            }
            match self.peek(0) {
                b'\n' | b'\r' => {
                    self.newline();
                    text.push(b'\n');
                }
                b']' => {
                    let equals = self.source[self.at + 1..].iter().take_while(|byte| **byte == b'=').count();
                    if equals == level && self.peek(level + 1) == b']' {
                        self.at += level + 2;
                        return Ok(text);
                    }
                    text.push(b']');
                    self.at += 1;
                }
                byte => {
                    text.push(byte);
                    self.at += 1;
                }
            }
        }
    }
}
