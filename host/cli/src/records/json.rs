//! JSON that is not one object on each line: an array of objects, or objects over several lines.
//!
//! ```text
//! input  = "[" [object *("," object)] "]" | *object
//! object = as a line of JSON lines
//! ```
//! The value is the object on one line, without the white space between its parts: what `jq -c` prints of it.

use std::io::BufRead;

use super::limits::{self, BlankRun};
use super::{RECORD_BYTES_MAX, ReadError, Record, RecordReader, check_limits, fill, jsonl};

/// The parser state between objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// At the start of the input.
    Start,
    /// After a top-level object.
    Outside,
    /// After the opening bracket.
    Opened,
    /// After an object in the array.
    AfterObject,
    /// After a comma.
    AfterComma,
    /// After the closing bracket.
    Closed,
}

/// Reads objects.
pub struct Reader<R> {
    input: R,
    field: Option<String>,
    state: State,
    line: u64,
    bytes_max: u64,
    text: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

const NEXT: &str = "write an array of JSON objects, or check --format";

impl<R: BufRead> Reader<R> {
    /// Creates a reader of key/value objects or, if `field` names the key field, of arbitrary objects.
    pub fn new(input: R, field: Option<&str>) -> Self {
        let text = Vec::new();
        let key = Vec::new();
        let value = Vec::new();
        Self {
            input,
            field: field.map(str::to_owned),
            state: State::Start,
            line: 1,
            bytes_max: RECORD_BYTES_MAX,
            text,
            key,
            value,
        }
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.bytes_max = bytes_max;
        self
    }

    /// Advances to the opening brace of the next object. Returns false at the end of the input.
    fn find_object(&mut self) -> Result<bool, ReadError> {
        let mut blank = BlankRun::default();
        loop {
            let Some(byte) = fill(&mut self.input, self.line)?.first().copied() else {
                return match self.state {
                    State::Start | State::Outside | State::Closed => Ok(false),
                    _ => Err(ReadError::new(
                        self.line,
                        "the array is not closed",
                        "check that the input is complete",
                    )),
                };
            };

            self.state = match (byte, self.state) {
                (b' ' | b'\t' | b'\r' | b'\n', state) => state,
                (b'[', State::Start) => State::Opened,
                (b',', State::AfterObject) => State::AfterComma,
                (b']', State::Opened | State::AfterObject) => State::Closed,
                (b'{', State::Start | State::Outside) => {
                    self.state = State::Outside;
                    return Ok(true);
                }
                (b'{', State::Opened | State::AfterComma) => {
                    self.state = State::AfterObject;
                    return Ok(true);
                }
                (_, State::AfterObject) => {
                    return Err(ReadError::new(self.line, "there is no comma between two objects", NEXT));
                }
                (_, State::Closed) => {
                    return Err(ReadError::new(self.line, "there is more text after the array", NEXT));
                }
                _ => return Err(ReadError::new(self.line, "this is not a JSON object", NEXT)),
            };

            blank.add(1, self.line)?;
            self.line += u64::from(byte == b'\n');
            self.input.consume(1);
        }
    }

    /// Reads the object at the current position into `text`, dropping insignificant white space.
    fn collect(&mut self) -> Result<(), ReadError> {
        self.text.clear();
        self.text.shrink_to(1 << 20);

        // White space counts against the limit, although it is not kept.
        let first = self.line;
        let mut depth = 0u64;
        let mut left = self.bytes_max;
        let mut in_string = false;
        let mut escaped = false;
        let mut gap = false;

        loop {
            let there = fill(&mut self.input, self.line)?;
            if there.is_empty() {
                let next = "check that the input is complete";
                return Err(ReadError::new(first, "the object is not closed", next));
            }
            if left == 0 {
                return Err(limits::too_long(first, self.bytes_max));
            }
            let there = &there[..usize::try_from(left).map_or(there.len(), |left| left.min(there.len()))];
            limits::reserve(&mut self.text, there.len(), self.bytes_max, first)?;

            let mut taken = 0;
            for byte in there {
                taken += 1;
                self.line += u64::from(*byte == b'\n');
                if in_string {
                    in_string = escaped || *byte != b'"';
                    escaped = !escaped && *byte == b'\\';
                } else {
                    match byte {
                        b' ' | b'\t' | b'\r' | b'\n' => {
                            gap = true;
                            continue;
                        }
                        b'"' => in_string = true,
                        b'{' | b'[' => depth += 1,
                        b'}' | b']' => depth -= 1,
                        _ => {}
                    }
                    // `1 2` is invalid JSON and must not become `12`.
                    if gap && is_of_word(*byte) && self.text.last().copied().is_some_and(is_of_word) {
                        self.text.push(b' ');
                    }
                    gap = false;
                }
                self.text.push(*byte);
                if depth == 0 {
                    break;
                }
            }

            self.input.consume(taken);
            left -= taken as u64;
            if depth == 0 {
                return Ok(());
            }
        }
    }
}

/// Returns whether the byte can be part of a number or of `true`, `false` or `null`.
const fn is_of_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        if !self.find_object()? {
            return Ok(None);
        }
        let line = self.line;
        self.collect()?;
        let field = self.field.as_deref();
        let expires_at = jsonl::read_object(&self.text, field, line, &mut self.key, &mut self.value)
            .map_err(|mut error| {
                // Drop the column number: it refers to the object with white space removed.
                if let Some(end) = error.what.rfind(" at column ") {
                    error.what.truncate(end);
                }
                error
            })?;
        let value = if field.is_some() { &self.text } else { &self.value };
        check_limits(&self.key, value, line)?;
        Ok(Some(Record { key: &self.key, value, expires_at, line }))
    }
}
