//! JSON lines.
//!
//! ```text
//! pair  = {"key": text, "value": text} LF        a side that is not UTF-8 is named key_hex or value_hex
//!                                                and holds hexadecimal; a key that expires also has
//!                                                "expires_at": Unix milliseconds
//! keyed = any JSON object LF                     with the name of the field that is the key
//! ```
//! For a keyed line, the key is the field's string or the literal text of its number, and the value is the
//! whole line without its line ending. `user.id` means the field `id` of the nested object `user`, unless a
//! field has exactly that name. Empty lines are skipped.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, Write};

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::error::Category;
use serde_json::value::RawValue;

use super::{Lines, ReadError, Record, RecordReader, RecordWriter, check_limits};
use crate::store::Row;

/// A string that borrows from the line where it has no escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// A line that `export` printed.
#[derive(Default)]
struct Pair<'a> {
    key: Option<Text<'a>>,
    key_hex: Option<Text<'a>>,
    value: Option<Text<'a>>,
    value_hex: Option<Text<'a>>,
    expires_at: Option<u64>,
}

/// Maximum characters of an unknown field name in an error. A derived deserializer would copy the whole name
/// several times.
const NAME_CHARS_SHOWN: usize = 100;

impl<'de> Visitor<'de> for Pair<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with key and value")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        let mut seen = [false; 5];
        while let Some(Text(name)) = map.next_key()? {
            let (at, field) = match &*name {
                "key" => (0, Some(&mut self.key)),
                "key_hex" => (1, Some(&mut self.key_hex)),
                "value" => (2, Some(&mut self.value)),
                "value_hex" => (3, Some(&mut self.value_hex)),
                "expires_at" => (4, None),
                _ => {
                    let what = format!("the field {name:.NAME_CHARS_SHOWN$} does not belong here");
                    return Err(A::Error::custom(what));
                }
            };
            if std::mem::replace(&mut seen[at], true) {
                return Err(A::Error::custom(format!("the field {name} appears twice")));
            }
            match field {
                Some(text) => *text = map.next_value()?,
                None => self.expires_at = map.next_value()?,
            }
        }
        Ok(self)
    }
}

/// Reads pairs, or keyed lines.
pub struct Reader<R> {
    lines: Lines<R>,
    field: Option<String>,
    line: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`: pairs, or with `field` keyed lines.
    pub fn new(input: R, field: Option<&str>) -> Self {
        let field = field.map(str::to_owned);
        Self { lines: Lines::new(input), field, line: Vec::new(), key: Vec::new(), value: Vec::new() }
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.lines.bytes_max = bytes_max;
        self
    }
}

/// Returns whether the line is blank or a comment.
pub(super) fn is_skipped(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start(), [] | [b'#', ..] | [b'/', b'/', ..])
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        loop {
            if !self.lines.next(&mut self.line)? {
                return Ok(None);
            }
            if !is_skipped(&self.line) {
                break;
            }
        }
        let line = self.lines.number;
        // Check explicitly, because serde would accept an array as a struct with positional fields.
        if self.line.trim_ascii_start().first() != Some(&b'{') {
            let next = "write one JSON object on each line, or check --format";
            return Err(ReadError::new(line, "the line is not a JSON object", next));
        }
        let expires_at =
            read_object(&self.line, self.field.as_deref(), line, &mut self.key, &mut self.value)?;
        let value = if self.field.is_some() { &self.line } else { &self.value };
        check_limits(&self.key, value, line)?;
        Ok(Some(Record { key: &self.key, value, expires_at, line }))
    }
}

/// Parses the object `text`, which starts at `line`. With `field`, extracts only the key; otherwise key and
/// value. Returns the expiry time, or 0.
pub(super) fn read_object(
    text: &[u8],
    field: Option<&str>,
    line: u64,
    key: &mut Vec<u8>,
    value: &mut Vec<u8>,
) -> Result<u64, ReadError> {
    if let Some(field) = field {
        // The whole line is stored, so validate all of it, not just the key field.
        if std::str::from_utf8(text).is_err() {
            let next =
                "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8 FILE | nokv import ... -";
            return Err(ReadError::new(line, "the text is not UTF-8", next));
        }
        return read_keyed(text, field, key)
            .map(|()| 0)
            .map_err(|e| ReadError::new(line, describe(&e), "fix the line, or use another --key"));
    }

    let next = "write {\"key\": ..., \"value\": ...} with strings (key_hex and value_hex for other bytes), \
                or pass the key field with --key to store whole lines";
    let mut parser = serde_json::Deserializer::from_slice(text);
    let pair = parser.deserialize_map(Pair::default()).and_then(|pair| parser.end().map(|()| pair));
    let pair = pair.map_err(|e| ReadError::new(line, describe(&e), next))?;

    for (name, text, hex, to) in
        [("key", pair.key, pair.key_hex, key), ("value", pair.value, pair.value_hex, value)]
    {
        to.clear();
        to.shrink_to(1 << 20);
        match (text, hex) {
            (Some(text), None) => to.extend_from_slice(text.0.as_bytes()),
            (None, Some(hex)) => {
                let what = || format!("{name}_hex is not pairs of hexadecimal digits");
                *to = base16ct::mixed::decode_vec(hex.0.as_bytes())
                    .map_err(|_| ReadError::new(line, what(), next))?;
            }
            (None, None) => return Err(ReadError::new(line, format!("there is no {name}"), next)),
            (Some(_), Some(_)) => {
                let what = format!("there are both {name} and {name}_hex");
                return Err(ReadError::new(line, what, next));
            }
        }
    }
    // The time 0 is past, and must not come to mean never.
    Ok(pair.expires_at.map_or(0, |at| at.max(1)))
}

/// Rephrases a `serde_json` error and keeps its column number.
fn describe(error: &serde_json::Error) -> String {
    // The line number is always 1, because each object is parsed separately.
    let text = error.to_string();
    let (what, column) = match text.rsplit_once(" at line 1 column ") {
        Some((what, column)) => (what, format!(" at column {column}")),
        None => (text.as_str(), String::new()),
    };
    let what = match error.classify() {
        Category::Eof => "the JSON is incomplete".to_owned(),
        Category::Syntax => syntax_in_words(what),
        Category::Data | Category::Io => data_in_words(what),
    };
    what + &column
}

/// Maps prefixes of `serde_json` syntax errors to plainer messages.
const SYNTAX: &[(&str, &str)] = &[
    ("expected value", "a value is missing or is not valid JSON"),
    ("expected ident", "a word is not true, false or null"),
    ("expected `:`", "there is no colon after a name"),
    ("expected `,` or `}`", "there is no comma or closing brace after a value"),
    ("expected `,` or `]`", "there is no comma or closing bracket after a value"),
    ("trailing comma", "there is a comma with nothing after it"),
    ("trailing characters", "there is more text after the JSON object"),
    ("key must be a string", "a name is not in double quotes"),
    ("control character", "a string contains a control character that is not escaped"),
    ("invalid escape", "a backslash is not followed by a valid escape"),
    ("unexpected end of hex escape", "a \\u escape is incomplete"),
    ("lone leading surrogate", "a \\u escape is half of a surrogate pair"),
    ("invalid unicode", "a string is not UTF-8"),
    ("invalid number", "a number is not valid JSON"),
    ("number out of range", "a number is too large"),
    ("recursion limit", "lists and objects are nested too deeply"),
];

fn syntax_in_words(what: &str) -> String {
    let known = SYNTAX.iter().find(|(start, _)| what.starts_with(start));
    known.map_or_else(|| format!("the line is not JSON ({what})"), |(_, words)| (*words).to_owned())
}

/// Rephrases a `serde_json` error about a value of the wrong type.
fn data_in_words(what: &str) -> String {
    if let Some((found, wanted)) =
        what.strip_prefix("invalid type: ").and_then(|rest| rest.split_once(", expected "))
    {
        let found = match found.split_once(' ') {
            _ if found == "sequence" => "a list".to_owned(),
            _ if found == "map" => "an object".to_owned(),
            Some(("string", text)) => format!("the string {text}"),
            Some((_, quoted)) if quoted.contains('`') => quoted.replace("point ", "").replace('`', ""),
            _ => found.to_owned(),
        };
        return format!("expected {wanted}, found {found}");
    }
    what.to_owned()
}

/// Puts the key of a keyed line into `key`.
fn read_keyed(line: &[u8], field: &str, key: &mut Vec<u8>) -> serde_json::Result<()> {
    key.clear();
    let mut parser = serde_json::Deserializer::from_slice(line);
    let raw = FieldOf(field).deserialize(&mut parser)?.get();
    parser.end()?;
    match raw.as_bytes().first() {
        Some(b'"') => key.extend_from_slice(serde_json::from_str::<Text<'_>>(raw)?.0.as_bytes()),
        Some(b'-' | b'0'..=b'9') => key.extend_from_slice(raw.as_bytes()),
        _ => {
            let what = format!("the field {field} is neither a string nor a number");
            return Err(serde_json::Error::custom(what));
        }
    }
    Ok(())
}

/// Finds one field of an object and skips the others without building them.
struct FieldOf<'f>(&'f str);

impl<'de> DeserializeSeed<'de> for FieldOf<'_> {
    type Value = &'de RawValue;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for FieldOf<'_> {
    type Value = &'de RawValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with the field {}", self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        let mut below = None;
        let mut others = Vec::new();

        while let Some(Text(name)) = map.next_key()? {
            let rest = self.0.strip_prefix(&*name).and_then(|rest| rest.strip_prefix('.'));
            if name == self.0 {
                if found.replace(map.next_value()?).is_some() {
                    return Err(A::Error::custom(format!("the field {} appears twice", self.0)));
                }
            } else if let Some(rest) = rest {
                if below.replace((rest, map.next_value::<&RawValue>()?)).is_some() {
                    return Err(A::Error::custom(format!("the field {} appears twice", self.0)));
                }
            } else {
                map.next_value::<IgnoredAny>()?;
                if found.is_none() && others.len() < 20 {
                    others.push(name);
                }
            }
        }

        let missing = || {
            let names = super::list_names(others.iter().map(|name| name.as_bytes()));
            let but = if names.is_empty() { "" } else { ", but " };
            A::Error::custom(format!("there is no field {}{but}{names}", self.0))
        };
        match (found, below) {
            (Some(found), _) => Ok(found),
            // The recursion ends: the path gets shorter, and the outer parse has already walked the nested
            // value.
            (None, Some((rest, object))) if object.get().starts_with('{') => {
                let mut parser = serde_json::Deserializer::from_str(object.get());
                FieldOf(rest).deserialize(&mut parser).map_err(|_| missing())
            }
            _ => Err(missing()),
        }
    }
}

/// Prints pairs.
#[derive(Debug, Default)]
pub struct Writer;

impl Writer {
    /// Prints a key without a value as one line.
    pub(crate) fn write_key(&mut self, out: &mut dyn Write, key: &[u8]) -> io::Result<()> {
        out.write_all(b"{")?;
        self.side(out, "key", key)?;
        out.write_all(b"}\n")
    }

    fn side(&mut self, out: &mut dyn Write, name: &str, bytes: &[u8]) -> io::Result<()> {
        match std::str::from_utf8(bytes) {
            Ok(text) => {
                write!(out, "\"{name}\":")?;
                serde_json::to_writer(out, text)?;
                Ok(())
            }
            Err(_) => {
                write!(out, "\"{name}_hex\":\"")?;
                // Encode in chunks, so that the hex text of a huge value is never held in memory.
                for piece in bytes.chunks(16 << 10) {
                    out.write_all(base16ct::lower::encode_string(piece).as_bytes())?;
                }
                out.write_all(b"\"")
            }
        }
    }
}

impl RecordWriter for Writer {
    fn write(&mut self, out: &mut dyn Write, row: Row<'_>) -> io::Result<()> {
        out.write_all(b"{")?;
        self.side(out, "key", row.key)?;
        out.write_all(b",")?;
        self.side(out, "value", row.value)?;
        if row.expires_at != 0 {
            write!(out, ",\"expires_at\":{}", row.expires_at)?;
        }
        out.write_all(b"}\n")
    }
}
