//! Splits the commands of an append-only file, and drops its annotations.
//!
//! ```text
//! command    := "*" count CRLF, count x ( "$" length CRLF, bytes, CRLF )
//! annotation := "#" text LF                  such as the time of the commands that follow
//! ```
//! This is stricter than a client's protocol: other text is corruption, not an inline command. Memory grows
//! with the bytes that are read, never with a declared length.

use std::io::{BufRead, Read};

use crate::commands::args::STRING_BYTES_MAX;
use crate::rdb::file::{Outcome, Trouble};

const LINE_BYTES_MAX: u64 = 1024;

/// What [`Commands::next_into`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    Command,
    End,
    /// The file ends within a command.
    Cut,
    /// There is no command at this offset.
    Damaged(u64),
}

pub struct Commands<'i> {
    input: &'i mut dyn BufRead,
    offset: u64,
}

impl<'i> Commands<'i> {
    /// Creates a reader. `offset` is the position of `input` in its file.
    pub const fn new(input: &'i mut dyn BufRead, offset: u64) -> Self {
        Self { input, offset }
    }

    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends the next command to `out`, if it is whole.
    ///
    /// # Errors
    /// The input is unreadable.
    pub fn next_into(&mut self, out: &mut Vec<u8>) -> Outcome<Next> {
        let start = out.len();
        let next = self.command(out);
        if !matches!(next, Ok(Next::Command)) {
            out.truncate(start);
        }
        next
    }

    fn command(&mut self, out: &mut Vec<u8>) -> Outcome<Next> {
        loop {
            let offset = self.offset;
            match self.input.fill_buf().map_err(|error| unreadable(offset, &error))?.first() {
                None => return Ok(Next::End),
                Some(b'#') => {
                    self.offset +=
                        self.input.skip_until(b'\n').map_err(|error| unreadable(offset, &error))? as u64
                }
                Some(_) => break,
            }
        }

        let at = self.offset;
        let count = match self.number(b'*', out)? {
            Ok(count) => count,
            Err(end) => return Ok(end),
        };
        if count == 0 {
            return Ok(Next::Damaged(at));
        }

        for _ in 0..count {
            let at = self.offset;
            let len = match self.number(b'$', out)? {
                Ok(len) => len,
                Err(end) => return Ok(end),
            };
            if len > STRING_BYTES_MAX as u64 {
                return Err(Trouble::File { offset: at, what: "a string is longer than 512 MiB".into() });
            }
            let read =
                (&mut *self.input).take(len + 2).read_to_end(out).map_err(|error| unreadable(at, &error))?;
            self.offset += read as u64;
            if (read as u64) < len + 2 {
                return Ok(Next::Cut);
            }
            if !out.ends_with(b"\r\n") {
                return Ok(Next::Damaged(at));
            }
        }
        Ok(Next::Command)
    }

    /// Copies a line of `mark` and a number. Otherwise returns what is there instead.
    fn number(&mut self, mark: u8, out: &mut Vec<u8>) -> Outcome<Result<u64, Next>> {
        let at = self.offset;
        let start = out.len();
        let read = (&mut *self.input)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', out)
            .map_err(|error| unreadable(at, &error))?;
        self.offset += read as u64;

        let Some((first, rest)) = out[start..].split_first() else { return Ok(Err(Next::Cut)) };
        let (digits, end) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        Ok(match (end, number) {
            _ if *first != mark || read as u64 == LINE_BYTES_MAX => Err(Next::Damaged(at)),
            (b"\r\n", Some(number)) => Ok(number),
            (b"" | b"\r", _) => Err(Next::Cut),
            _ => Err(Next::Damaged(at)),
        })
    }

    /// Skips the rest of the input, but at most `bytes_max`.
    ///
    /// # Errors
    /// The input is unreadable.
    pub fn skip(&mut self, bytes_max: u64) -> Outcome<()> {
        let skipped = std::io::copy(&mut (&mut *self.input).take(bytes_max), &mut std::io::sink());
        self.offset += skipped.map_err(|error| unreadable(self.offset, &error))?;
        Ok(())
    }
}

pub(super) fn damaged(offset: u64) -> Trouble {
    let what = "this is no command: the file is damaged, and redis-check-aof --fix can cut it here";
    Trouble::File { offset, what: what.into() }
}

pub(super) fn unreadable(offset: u64, error: &std::io::Error) -> Trouble {
    Trouble::File { offset, what: format!("the file cannot be read ({error})").into() }
}
