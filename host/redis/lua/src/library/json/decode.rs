//! JSON into values.

use super::{DEPTH_MAX, Setting};
use crate::args::{Args, Error};
use crate::heap::Heap;
use crate::machine::Event;
use crate::numbers::parse_prefix;
use crate::value::Value;

#[derive(Debug, Clone, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ListBegin,
    ListEnd,
    Text(Vec<u8>),
    Number(f64),
    Bool(bool),
    Null,
    Colon,
    Comma,
    End,
    Bad(&'static str),
}

impl Token {
    const fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ListBegin => "T_ARR_BEGIN",
            Self::ListEnd => "T_ARR_END",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Bool(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Bad(why) => why,
        }
    }
}

struct Reader<'a> {
    heap: &'a mut Heap,
    text: &'a [u8],
    at: usize,
    /// Where the last token begins.
    begin: usize,
    depth: usize,
}

pub(super) fn decode(args: &mut Args<'_>) -> Result<(), Error> {
    if args.len() != 1 {
        return Err(args.bad(0, "expected 1 argument"));
    }
    let text = args.text(0)?;
    args.has_room(text.len())?;
    if text.len() > 1 && (text[0] == 0 || text[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut reader = Reader { heap: args.heap, text: &text, at: 0, begin: 0, depth: 0 };
    let token = reader.token();
    let value = reader.value(token)?;
    let end = reader.token();
    if end != Token::End {
        return Err(reader.expected("the end", &end));
    }
    args.give(value);
    Ok(())
}

impl Reader<'_> {
    fn expected(&self, what: &str, found: &Token) -> Error {
        format!("Expected {what} but found {} at character {}", found.name(), self.begin + 1).into()
    }

    fn value(&mut self, token: Token) -> Result<Value, Error> {
        if !self.heap.has_room(0) {
            return Err(crate::args::no_memory());
        }
        self.heap.spend(1);
        Ok(match token {
            Token::Text(text) => self.heap.text(&text),
            Token::Number(number) => Value::Number(number),
            Token::Bool(is) => Value::Bool(is),
            Token::Null => Value::Null,
            Token::ObjectBegin | Token::ListBegin => {
                self.depth += 1;
                if self.depth > self.heap.json.get(Setting::DecodeDepth).min(DEPTH_MAX) {
                    let depth = self.depth;
                    let place = self.at;
                    let message =
                        format!("Found too many nested data structures ({depth}) at character {place}");
                    return Err(message.into());
                }

                let value = if token == Token::ListBegin { self.list()? } else { self.object()? };
                self.depth -= 1;
                value
            }
            other => return Err(self.expected("value", &other)),
        })
    }

    fn list(&mut self) -> Result<Value, Error> {
        let table = self.heap.table();
        if self.heap.json.is_on(Setting::MarksArrays) {
            let meta = self.heap.table();
            self.heap.set(meta, self.heap.events[Event::JsonArray as usize], Value::Bool(true));
            self.heap.set_readonly(meta, true);
            self.heap.set_meta(table, Some(meta));
        }
        let mut token = self.token();
        if token == Token::ListEnd {
            return Ok(Value::Table(table));
        }
        loop {
            let value = self.value(token)?;
            self.heap.push(table, value);
            match self.token() {
                Token::ListEnd => return Ok(Value::Table(table)),
                Token::Comma => token = self.token(),
                other => return Err(self.expected("comma or array end", &other)),
            }
        }
    }

    fn object(&mut self) -> Result<Value, Error> {
        let table = self.heap.table();
        let mut token = self.token();
        if token == Token::ObjectEnd {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(key) = token else { return Err(self.expected("object key string", &token)) };
            match self.token() {
                Token::Colon => {}
                other => return Err(self.expected("colon", &other)),
            }
            let next = self.token();
            let value = self.value(next)?;
            let key = self.heap.text(&key);
            self.heap.set(table, key, value);
            match self.token() {
                Token::ObjectEnd => return Ok(Value::Table(table)),
                Token::Comma => token = self.token(),
                other => return Err(self.expected("comma or object end", &other)),
            }
        }
    }

    fn token(&mut self) -> Token {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.begin = self.at;
        let Some(&first) = self.text.get(self.at) else { return Token::End };
        let single = match first {
            0 => return Token::End,
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ListBegin,
            b']' => Token::ListEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            b'"' => return self.quoted(),
            _ => return self.word(),
        };
        self.at += 1;
        single
    }

    fn word(&mut self) -> Token {
        let rest = &self.text[self.at..];
        for (word, token) in
            [(&b"true"[..], Token::Bool(true)), (b"false", Token::Bool(false)), (b"null", Token::Null)]
        {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }

        let is_invalid = match rest.trim_prefix(b"-") {
            [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
            [a, b, c, ..] if matches!(&[a, b, c].map(u8::to_ascii_lowercase), b"inf" | b"nan") => true,
            _ => rest.starts_with(b"+"),
        };
        let is_allowed = is_invalid && self.heap.json.is_on(Setting::DecodesInvalid);
        if !is_allowed && !matches!(rest.first(), Some(b'-' | b'0'..=b'9')) {
            return Token::Bad("invalid token");
        }

        match parse_prefix(rest) {
            Some((number, len)) if is_allowed || !is_invalid => {
                self.at += len;
                Token::Number(number)
            }
            _ => Token::Bad("invalid number"),
        }
    }

    fn quoted(&mut self) -> Token {
        let mut text = Vec::new();
        let mut at = self.at + 1;
        loop {
            match self.text.get(at) {
                None | Some(0) => return Token::Bad("unexpected end of string"),
                Some(b'"') => {
                    self.at = at + 1;
                    return Token::Text(text);
                }
                Some(b'\\') => {
                    let byte = match self.text.get(at + 1) {
                        Some(same @ (b'"' | b'\\' | b'/')) => *same,
                        Some(b'b') => 8,
                        Some(b'f') => 12,
                        Some(b'n') => b'\n',
                        Some(b'r') => b'\r',
                        Some(b't') => b'\t',
                        Some(b'u') => {
                            let Some((character, end)) = self.unicode(at + 2) else {
                                return Token::Bad("invalid unicode escape code");
                            };
                            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                            at = end;
                            continue;
                        }
                        _ => return Token::Bad("invalid escape code"),
                    };

                    text.push(byte);
                    at += 2;
                }
                Some(byte) => {
                    text.push(*byte);
                    at += 1;
                }
            }
        }
    }

    /// Four hexadecimal digits, or two times four for characters beyond them.
    fn unicode(&self, at: usize) -> Option<(char, usize)> {
        let code = |at: usize| {
            let digits =
                self.text.get(at..at + 4).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
            u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };
        let first = code(at)?;
        if !(0xd800..0xdc00).contains(&first) {
            return Some((char::from_u32(first)?, at + 4));
        }
        if self.text.get(at + 4..at + 6) != Some(b"\\u") {
            return None;
        }
        let second = code(at + 6)?;
        let low = second.checked_sub(0xdc00).filter(|low| *low < 0x400)?;
        Some((char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + low)?, at + 10))
    }
}
