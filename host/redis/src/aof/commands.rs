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
    /// The input is unreadable, or is no command.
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
        let Some(count) = self.number(b'*', out)? else { return Ok(Next::Cut) };
        if count == 0 {
            return Err(damaged(at));
        }

        for _ in 0..count {
            let at = self.offset;
            let Some(len) = self.number(b'$', out)? else { return Ok(Next::Cut) };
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
                return Err(damaged(at));
            }
        }
        Ok(Next::Command)
    }

    /// Copies a line of `mark` and a number. `None` if the input ends within it.
    fn number(&mut self, mark: u8, out: &mut Vec<u8>) -> Outcome<Option<u64>> {
        let at = self.offset;
        let start = out.len();
        let read = (&mut *self.input)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', out)
            .map_err(|error| unreadable(at, &error))?;
        self.offset += read as u64;

        let Some((first, rest)) = out[start..].split_first() else { return Ok(None) };
        let (digits, end) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        match (end, number) {
            _ if *first != mark || read as u64 == LINE_BYTES_MAX => Err(damaged(at)),
            (b"\r\n", Some(number)) => Ok(Some(number)),
            (b"" | b"\r", _) => Ok(None),
            _ => Err(damaged(at)),
        }
    }
}

fn damaged(offset: u64) -> Trouble {
    let what = "this is no command: the file is damaged, and redis-check-aof --fix can cut it here";
    Trouble::File { offset, what: what.into() }
}

pub(super) fn unreadable(offset: u64, error: &std::io::Error) -> Trouble {
    Trouble::File { offset, what: format!("the file cannot be read ({error})").into() }
}
