//! The request parser, for multibulk and inline requests.
//!
//! ```text
//! request := "*" count CRLF { "$" length CRLF bytes CRLF }
//!          | words LF                      inline: words by blanks, with quotes
//! ```
//! Parsing is incremental: completed arguments are not scanned again. Memory grows with the bytes received,
//! not with the lengths that headers declare.

use std::borrow::Cow;
use std::ops::Range;

/// Maximum length of an inline request or a header line.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// Cap on the initial argument capacity, whatever count is declared.
const ARGS_RESERVE_MAX: usize = 64;

/// Request size limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Arguments of a request, the command's name included.
    pub args_max: usize,
    /// Bytes of an argument.
    pub bulk_bytes_max: usize,
}

impl Limits {
    /// Limits before authentication.
    pub(crate) const STRANGER: Self = Self { args_max: 10, bulk_bytes_max: 16 << 10 };
    /// Default limits after authentication.
    pub const USUAL: Self = Self { args_max: 1 << 20, bulk_bytes_max: 512 << 20 };
}

/// A protocol violation that closes the connection, with its error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProtocolError(pub Cow<'static, str>);

impl ProtocolError {
    const fn of(what: &'static str) -> Self {
        Self(Cow::Borrowed(what))
    }
}

/// A request in its buffer.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    /// The encoded length in bytes.
    pub len: usize,
}

/// Reads requests from the start of a buffer that grows.
#[derive(Debug, Default)]
pub struct Parser {
    /// The offset at which parsing resumes.
    at: usize,
    /// Arguments of a multi-bulk request that are still to come.
    missing: usize,
    is_bulk: bool,
    /// Bytes of the argument whose header was read.
    bulk: Option<usize>,
    args: Vec<Range<usize>>,
    /// Words of an inline request: they may hold escapes.
    words: Vec<Vec<u8>>,
    is_inline: bool,
}

impl Parser {
    /// Parses one request at the start of `bytes`, which must extend the previous call's input. Returns
    /// `None` if it is incomplete. After a complete request, consume its bytes and call [`Parser::clear`].
    ///
    /// # Errors
    /// [`ProtocolError`]: the connection must be closed.
    #[inline]
    pub fn parse(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<Request>, ProtocolError> {
        if !self.is_bulk && self.at == 0 {
            self.parse_short(bytes, limits);
        }
        if self.is_bulk && self.missing == 0 {
            return Ok(Some(Request { len: self.at }));
        }
        self.parse_rest(bytes, limits)
    }

    /// The fast path for a new request. Stops before anything that is long, incomplete or invalid.
    fn parse_short(&mut self, bytes: &[u8], limits: &Limits) {
        let Some((mut missing, mut rest)) = short_header(bytes, b'*') else { return };
        if missing > limits.args_max {
            return;
        }
        self.args.reserve(missing.min(ARGS_RESERVE_MAX));
        while missing > 0
            && let Some((len, body)) = short_header(rest, b'$')
            && len <= limits.bulk_bytes_max
            && let Some(after) = body.get(len + 2..)
        {
            let start = bytes.len() - body.len();
            self.args.push(start..start + len);
            rest = after;
            missing -= 1;
        }
        self.is_bulk = true;
        self.missing = missing;
        self.at = bytes.len() - rest.len();
    }

    /// Continues any request from the parser's state.
    fn parse_rest(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<Request>, ProtocolError> {
        if !self.is_bulk {
            match bytes.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(line) = self.line(bytes, "too big mbulk count string")? else { return Ok(None) };
                    let count = number(&bytes[line][1..])
                        .filter(|count| *count < 1 << 31)
                        .ok_or(ProtocolError::of("invalid multibulk length"))?;
                    let count = usize::try_from(count).unwrap_or(0);
                    if count > limits.args_max {
                        return Err(ProtocolError::of(if *limits == Limits::STRANGER {
                            "unauthenticated multibulk length"
                        } else {
                            "invalid multibulk length"
                        }));
                    }
                    self.is_bulk = true;
                    self.missing = count;
                    self.args.reserve(count.min(ARGS_RESERVE_MAX));
                }
                Some(_) => return self.inline(bytes, limits),
            }
        }

        while self.missing > 0 {
            let len = match self.bulk {
                Some(len) => len,
                None => {
                    let Some(line) = self.line(bytes, "too big bulk count string")? else { return Ok(None) };
                    let line = &bytes[line];
                    if line.first() != Some(&b'$') {
                        let got = line.first().map_or(' ', |byte| char::from(*byte));
                        return Err(ProtocolError(format!("expected '$', got '{got}'").into()));
                    }
                    let len = number(&line[1..])
                        .and_then(|len| usize::try_from(len).ok())
                        .ok_or(ProtocolError::of("invalid bulk length"))?;
                    if len > limits.bulk_bytes_max {
                        return Err(ProtocolError::of(if *limits == Limits::STRANGER {
                            "unauthenticated bulk length"
                        } else {
                            "invalid bulk length"
                        }));
                    }
                    self.bulk = Some(len);
                    len
                }
            };

            // The trailing CRLF is not validated, as in Redis.
            if bytes.len() - self.at < len + 2 {
                return Ok(None);
            }
            self.args.push(self.at..self.at + len);
            self.at += len + 2;
            self.bulk = None;
            self.missing -= 1;
        }
        Ok(Some(Request { len: self.at }))
    }

    /// Arguments of the request that was found.
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let count = if self.is_inline { self.words.len() } else { self.args.len() };
        (0..count)
            .map(move |i| if self.is_inline { &self.words[i][..] } else { &bytes[self.args[i].clone()] })
    }

    /// The byte ranges of the arguments; empty for an inline request.
    pub fn places(&self) -> &[Range<usize>] {
        &self.args
    }

    /// Bytes of an incomplete request that are parsed already.
    pub const fn taken(&self) -> usize {
        self.at
    }

    /// Bytes still missing from the current argument, or 0 if unknown. A hint for buffer sizing.
    pub fn wanted(&self, bytes: usize) -> usize {
        self.bulk.map_or(0, |len| (len + 2).saturating_sub(bytes - self.at))
    }

    /// Resets the parser for the next request.
    pub fn clear(&mut self) {
        self.at = 0;
        self.missing = 0;
        self.is_bulk = false;
        self.bulk = None;
        self.is_inline = false;
        self.words.clear();
        self.args.clear();
        if self.args.capacity() > 4 * ARGS_RESERVE_MAX {
            self.args.shrink_to(ARGS_RESERVE_MAX);
        }
    }

    /// Consumes the next line and returns its range.
    fn line(&mut self, bytes: &[u8], too_long: &'static str) -> Result<Option<Range<usize>>, ProtocolError> {
        let rest = &bytes[self.at..];
        let Some(end) = rest.iter().position(|b| *b == b'\r').filter(|end| end + 1 < rest.len()) else {
            if rest.len() > LINE_BYTES_MAX {
                return Err(ProtocolError::of(too_long));
            }
            return Ok(None);
        };
        let line = self.at..self.at + end;
        self.at += end + 2;
        Ok(Some(line))
    }

    fn inline(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<Request>, ProtocolError> {
        let Some(end) = bytes.iter().position(|b| *b == b'\n') else {
            if bytes.len() > LINE_BYTES_MAX {
                return Err(ProtocolError::of("too big inline request"));
            }
            return Ok(None);
        };
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        self.words = split_words(line).ok_or(ProtocolError::of("unbalanced quotes in request"))?;
        if self.words.len() > limits.args_max {
            return Err(ProtocolError::of("unauthenticated multibulk length"));
        }
        if self.words.iter().any(|word| word.len() > limits.bulk_bytes_max) {
            return Err(ProtocolError::of("unauthenticated bulk length"));
        }
        self.is_inline = true;
        Ok(Some(Request { len: end + 1 }))
    }
}

/// Reads a line of `mark` and up to three digits. Returns the number and the bytes after the line.
#[inline]
fn short_header(bytes: &[u8], mark: u8) -> Option<(usize, &[u8])> {
    let digit = |byte: &u8| usize::from(*byte - b'0');
    let (_, line) = bytes.split_first().filter(|(first, _)| **first == mark)?;
    match line {
        [a @ b'0'..=b'9', b'\r', _, rest @ ..] => Some((digit(a), rest)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, rest @ ..] => Some((digit(a) * 10 + digit(b), rest)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((digit(a) * 100 + digit(b) * 10 + digit(c), rest))
        }
        _ => None,
    }
}

/// A decimal number with an optional `-`, and nothing else.
fn number(text: &[u8]) -> Option<i64> {
    let (digits, is_negative) = match text.strip_prefix(b"-") {
        Some(rest) => (rest, true),
        None => (text, false),
    };
    if digits.is_empty() || digits.len() > 19 || (digits.len() > 1 && digits[0] == b'0') {
        return None;
    }
    let mut value = 0i64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value.checked_mul(10)?.checked_add(i64::from(digit - b'0'))?;
    }
    Some(if is_negative { -value } else { value })
}

/// Splits a line into words: blanks between them, `"` with escapes (`\n \r \t \b \a \xNN`, others stand for
/// themselves) and `'` with `\'`. `None` if quotes do not end, or something follows a closing one.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        while let [b, after @ ..] = rest {
            if !is_blank(*b) {
                break;
            }
            rest = after;
        }
        let Some(first) = rest.first() else { return Some(words) };

        let mut word = Vec::new();
        let quote = match first {
            b'"' | b'\'' => Some(*first),
            _ => None,
        };
        if quote.is_none() {
            // A quote within a word begins a quoted part, as in Redis.
            let mut within = None;
            loop {
                match (within, rest) {
                    (None, [b, ..]) if is_blank(*b) => break,
                    (None, [b @ (b'"' | b'\''), after @ ..]) => {
                        within = Some(*b);
                        rest = after;
                    }
                    (None, [b, after @ ..]) => {
                        word.push(*b);
                        rest = after;
                    }
                    (None, []) => break,
                    (Some(quote), _) => {
                        rest = quoted(rest, quote, &mut word)?;
                        within = None;
                        if rest.first().is_some_and(|b| !is_blank(*b)) {
                            return None;
                        }
                    }
                }
            }
        } else if let Some(quote) = quote {
            rest = quoted(&rest[1..], quote, &mut word)?;
            if rest.first().is_some_and(|b| !is_blank(*b)) {
                return None;
            }
        }

        words.push(word);
    }
}

const fn is_blank(b: u8) -> bool {
    matches!(b, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c | 0)
}

/// Unescapes into `word` up to the closing quote, and returns the remaining input.
fn quoted<'a>(mut rest: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return None,
            [b, after @ ..] if *b == quote => return Some(after),
            [b'\\', b'x', high, low, after @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(hex(*high) << 4 | hex(*low));
                after
            }
            [b'\\', b, after @ ..] if quote == b'"' => {
                word.push(match b {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                after
            }
            [b'\\', b'\'', after @ ..] if quote == b'\'' => {
                word.push(b'\'');
                after
            }
            [b, after @ ..] => {
                word.push(*b);
                after
            }
        };
    }
}

const fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(bytes: &[u8]) -> Result<Vec<Vec<Vec<u8>>>, ProtocolError> {
        let mut parser = Parser::default();
        let mut rest = bytes;
        let mut found = Vec::new();
        while let Some(request) = parser.parse(rest, &Limits::USUAL)? {
            found.push(parser.args(rest).map(<[u8]>::to_vec).collect());
            rest = &rest[request.len..];
            parser.clear();
        }
        Ok(found)
    }

    #[test]
    fn a_request_is_found_at_whichever_byte_it_is_split() {
        let bytes = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nb\r\nc\n\r\nPING\r\n*1\r\n$4\r\nQUIT\r\n";
        let whole = all(bytes).expect("requests");
        assert_eq!(whole.len(), 3);
        assert_eq!(whole[0], [&b"SET"[..], b"a", b"b\r\nc\n"]);
        for _ in 0..1 {
            let mut parser = Parser::default();
            let mut start = 0;
            let mut found = Vec::new();
            for end in 1..=bytes.len() {
                while let Some(request) =
                    parser.parse(&bytes[start..end], &Limits::USUAL).expect("good requests")
                {
                    found.push(parser.args(&bytes[start..end]).map(<[u8]>::to_vec).collect::<Vec<_>>());
                    start += request.len;
                    parser.clear();
                }
            }
            assert_eq!(found, whole);
        }
    }

    #[test]
    fn the_fast_path_agrees_with_the_general_parser() {
        let numbers = ["", "0", "00", "01", "-1", "1", "2", "1x", "10", "11", "99", "100", "999", "1000"];
        for (count, len) in numbers.into_iter().flat_map(|count| numbers.map(|len| (count, len))) {
            let value = "v".repeat(len.parse().unwrap_or(0));
            let bytes = format!("*{count}\r\n${len}\r\n{value}\r\n$1\r\na\r\n").into_bytes();
            for limits in [Limits::USUAL, Limits { args_max: 10, bulk_bytes_max: 99 }] {
                for end in 0..=bytes.len() {
                    let mut fast = Parser::default();
                    let mut general = Parser::default();
                    let bytes = &bytes[..end];
                    assert_eq!(fast.parse(bytes, &limits), general.parse_rest(bytes, &limits));
                    assert_eq!((fast.at, fast.bulk, fast.args), (general.at, general.bulk, general.args));
                }
            }
        }
    }

    #[test]
    fn request_limits_are_exact() {
        let at = |args: usize, bulk: usize, limits: &Limits| {
            let bytes = format!("*{args}\r\n${bulk}\r\n");
            Parser::default().parse(bytes.as_bytes(), limits).map(|found| found.is_some())
        };
        for limits in [Limits::STRANGER, Limits::USUAL] {
            assert_eq!(at(limits.args_max, limits.bulk_bytes_max, &limits), Ok(false));
            assert!(at(limits.args_max + 1, 1, &limits).is_err());
            assert!(at(1, limits.bulk_bytes_max + 1, &limits).is_err());
        }
    }

    #[test]
    fn unauthenticated_limits_apply_to_inline_requests() {
        let is_taken = |line: String| Parser::default().parse(line.as_bytes(), &Limits::STRANGER).is_ok();
        assert!(is_taken(format!("{}\n", "a ".repeat(10))) && !is_taken(format!("{}\n", "a ".repeat(11))));
        assert!(is_taken(format!("{}\n", "a".repeat(16 << 10))));
        assert!(!is_taken(format!("{}\n", "a".repeat((16 << 10) + 1))));
    }

    #[test]
    fn malformed_request_is_a_protocol_error() {
        for bytes in [
            "*a\r\n",
            "*1\r\n+a\r\n",
            "*1\r\n$-1\r\n",
            "*99999999999999999999\r\n",
            "\"a\r\n",
            "*1\r\n$01\r\na\r\n",
        ] {
            assert!(all(bytes.as_bytes()).is_err(), "{bytes:?}");
        }
        assert_eq!(all(b"*0\r\n*-1\r\n\r\n"), Ok(vec![vec![]; 3]));
    }

    #[test]
    fn inline_requests_support_quotes_and_escapes() {
        let words = split_words(br#" a "b c\n\x41" 'd\'e' f"g" "#).expect("words");
        assert_eq!(words, [&b"a"[..], b"b c\nA", b"d'e", b"fg"]);
        assert_eq!(split_words(b"\"a\"b"), None);
        assert_eq!(split_words(b"'a"), None);
    }
}
