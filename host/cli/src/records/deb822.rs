//! Stanzas of fields, as in Debian's package index.
//!
//! ```text
//! file    = *(blank | stanza)      blank: an empty line; any number of them separates stanzas
//! stanza  = 1*(field | more | comment)
//! field   = name ":" text LF       the name is compared without regard to case
//! more    = (SP | TAB) text LF     continues the field before it, also when the text is only spaces
//! comment = "#" text LF
//! ```
//! The key is the text of the named field, continuation lines included, without white space around it. The
//! value is the bytes of the stanza without the final line feed; its lines end with LF also where those of
//! the file end with CR LF.

use std::io::BufRead;

use super::{Lines, ReadError, Record, RecordReader, check_limits, list_names};

/// Reads stanzas.
pub struct Reader<R> {
    lines: Lines<R>,
    field: String,
    stanza: Vec<u8>,
    key: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`; `field` names the key.
    pub fn new(input: R, field: &str) -> Self {
        Self { lines: Lines::new(input), field: field.to_owned(), stanza: Vec::new(), key: Vec::new() }
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.lines.bytes_max = bytes_max;
        self
    }

    /// Reads the next stanza and returns its first line number, or `None` at the end. Comments alone are no
    /// stanza.
    fn collect(&mut self) -> Result<Option<u64>, ReadError> {
        self.stanza.clear();
        self.stanza.shrink_to(1 << 20);
        let mut first = None;
        let mut has_text = false;
        loop {
            let start = self.stanza.len();
            if !self.lines.append(&mut self.stanza)? {
                return Ok(if has_text { first } else { None });
            }
            if is_blank(&self.stanza[start..]) {
                self.stanza.truncate(start);
                if has_text {
                    return Ok(first);
                }
                self.stanza.clear();
                first = None;
            } else {
                let line = &self.stanza[start..];
                has_text |= !line.starts_with(b"#") && !line.trim_ascii().is_empty();
                first.get_or_insert(self.lines.number);
            }
        }
    }

    /// Finds the key in the stanza that starts at line `first`.
    fn find_key(&mut self, first: u64) -> Result<(), ReadError> {
        self.key.clear();
        let mut found = false;
        let mut in_key = false;
        let mut in_field = false;
        let mut spaces_at = None;

        for (line, number) in self.stanza.split_inclusive(|b| *b == b'\n').zip(first..) {
            match line.first() {
                Some(b'#') | None => continue,
                Some(b' ' | b'\t') if in_field => {
                    if line.trim_ascii().is_empty() {
                        spaces_at = Some(number);
                    }
                    if in_key {
                        self.key.extend_from_slice(line);
                    }
                    continue;
                }
                Some(_) => {}
            }

            let colon = line.iter().position(|b| *b == b':');
            let Some((name, text)) = colon.map(|at| (&line[..at], &line[at + 1..])) else {
                let next = "write fields as \"Name: text\", and start continuation lines with a space";
                return Err(ReadError::new(number, "this is not a field", next));
            };
            if name.is_empty() || name.iter().any(u8::is_ascii_whitespace) {
                let next = "write fields as \"Name: text\", and start continuation lines with a space";
                return Err(ReadError::new(number, "this is not a field", next));
            }

            in_field = true;
            in_key = name.eq_ignore_ascii_case(self.field.as_bytes());
            if in_key {
                if found {
                    let what = format!("the field {} appears twice", self.field);
                    return Err(match spaces_at {
                        Some(at) => ReadError::new(
                            at,
                            what,
                            "this line has only spaces: empty it if it ends a stanza",
                        ),
                        None => ReadError::new(number, what, "leave one of the two in the stanza"),
                    });
                }
                found = true;
                self.key.extend_from_slice(text);
            }
        }

        let trimmed = self.key.trim_ascii();
        if trimmed.is_empty() {
            let what = if found {
                format!("the field {} of the stanza is empty", self.field)
            } else {
                let names = self.stanza.split(|b| *b == b'\n').filter_map(field_name);
                format!("the stanza has no field {}, but {}", self.field, list_names(names))
            };
            let next = "use a --key field that every stanza has, or fix the stanza";
            return Err(ReadError::new(first, what, next));
        }

        let start = self.key.len() - self.key.trim_ascii_start().len();
        let len = trimmed.len();
        self.key.drain(..start);
        self.key.truncate(len);
        Ok(())
    }
}

/// Returns the name of the field that starts in `line`.
pub(super) fn field_name(line: &[u8]) -> Option<&[u8]> {
    let name = &line[..line.iter().position(|b| *b == b':')?];
    (!name.is_empty() && name[0] != b'#' && !name.iter().any(u8::is_ascii_whitespace)).then_some(name)
}

/// Returns whether the line is empty and thus separates stanzas.
fn is_blank(line: &[u8]) -> bool {
    matches!(line, b"\n" | b"")
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        let Some(first) = self.collect()? else { return Ok(None) };
        self.find_key(first)?;
        let value = self.stanza.strip_suffix(b"\n").unwrap_or(&self.stanza);
        check_limits(&self.key, value, first)?;
        Ok(Some(Record { key: &self.key, value, expires_at: 0, line: first }))
    }
}
