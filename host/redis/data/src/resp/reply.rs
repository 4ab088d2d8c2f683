//! Reply values and their RESP2 and RESP3 encodings.

use std::borrow::Cow;
use std::fmt::NumBuffer;

use nokv_core::read::point::Value;

/// The version of the protocol that a client speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// RESP2.
    #[default]
    V2,
    /// RESP3.
    V3,
}

/// A sequence of pre-encoded bulk strings. The encoding is the same in RESP2 and RESP3.
#[derive(Debug, Clone, Default)]
pub struct Bulks {
    count: i64,
    written: Vec<u8>,
}

impl Bulks {
    /// Allocates room for `count` short strings of `bytes` in total.
    pub(crate) fn with_capacity(count: usize, bytes: usize) -> Self {
        Self { count: 0, written: Vec::with_capacity(bytes + 8 * count) }
    }

    /// Appends a bulk string.
    pub fn push(&mut self, bytes: &[u8]) {
        self.count += 1;
        bulk(&mut self.written, bytes);
    }

    /// The total encoded size.
    pub(crate) const fn bytes(&self) -> usize {
        self.written.len()
    }

    /// Calls `take` with each string.
    pub fn each(&self, mut take: impl FnMut(&[u8])) {
        let mut rest = &self.written[..];
        // Each item has the form `$3\r\nabc\r\n`.
        while let Some(end) = rest.iter().position(|byte| *byte == b'\r') {
            let digits = rest[1..end].iter();
            let len = digits.fold(0, |len, digit| len * 10 + usize::from(digit - b'0'));
            let from = end + 2;
            take(&rest[from..from + len]);
            rest = &rest[from + len + 2..];
        }
    }
}

/// The type of an aggregate reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// An array.
    Array,
    /// A set; an array in RESP2.
    Set,
    /// A map; a flat array in RESP2.
    Map,
}

impl Shape {
    /// Writes the header for `count` elements, or `count` pairs of a map.
    pub fn write(self, count: u64, protocol: Protocol, out: &mut Vec<u8>) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        match (self, protocol) {
            (Self::Set, Protocol::V3) => integer(out, b'~', count),
            (Self::Map, Protocol::V3) => integer(out, b'%', count),
            (Self::Map, Protocol::V2) => integer(out, b'*', count.saturating_mul(2)),
            (Self::Set | Self::Array, _) => integer(out, b'*', count),
        }
    }
}

/// A reply. RESP2 downgrades the types that it lacks: maps to flat arrays, and doubles, big numbers and
/// verbatim strings to bulk strings.
#[derive(Debug, Clone)]
pub enum Reply {
    /// `+OK`
    Ok,
    /// A status line.
    Status(Cow<'static, str>),
    /// An error line with its code.
    Error(Cow<'static, str>),
    /// An integer.
    Int(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// A bulk string backed by a stored value.
    Value(Value),
    /// A static bulk string.
    Text(&'static str),
    /// A floating-point number.
    Double(f64),
    /// A preformatted floating-point number.
    Decimal(String),
    /// A boolean; 1 or 0 in RESP2.
    Bool(bool),
    /// A verbatim string: its three-letter format and its text.
    Verbatim(&'static str, String),
    /// A big number in decimal; a bulk string in RESP2.
    BigNumber(String),
    /// A verbatim string like [`Reply::Verbatim`], whose text may be any bytes.
    VerbatimBytes([u8; 3], Vec<u8>),
    /// A null bulk string.
    Nil,
    /// A null array.
    NilArray,
    /// An array.
    Array(Vec<Reply>),
    /// An array of pre-encoded bulk strings.
    Bulks(Bulks),
    /// A set; an array in RESP2.
    Set(Vec<Reply>),
    /// A map; a flat array in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An out-of-band push message; an array in RESP2.
    Push(Vec<Reply>),
    /// Several replies, one after another.
    Many(Vec<Reply>),
    /// A reply with attributes, which RESP2 omits.
    Attributed(Vec<(Reply, Reply)>, Box<Reply>),
    /// No reply, or a deferred one.
    None,
}

impl Reply {
    /// A bulk string, or [`Reply::Nil`].
    pub fn value_or_nil(value: Option<Value>) -> Self {
        value.map_or(Self::Nil, Self::Value)
    }

    /// A bulk string, or [`Reply::Nil`].
    pub fn bulk_or_nil(bytes: Option<Vec<u8>>) -> Self {
        bytes.map_or(Self::Nil, Self::Bulk)
    }

    /// An integer reply for a count, saturating at `i64::MAX`.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Int(count.try_into().unwrap_or(i64::MAX))
    }

    /// An integer reply of 1 for true and 0 for false.
    pub const fn flag(flag: bool) -> Self {
        Self::Int(flag as i64)
    }

    /// Copies `bytes` into a bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    /// Returns whether this is an error reply.
    pub const fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    /// Returns whether this is a push message, which includes subscription confirmations.
    pub fn is_push(&self) -> bool {
        match self {
            Self::Push(_) => true,
            Self::Many(replies) => replies.first().is_some_and(Self::is_push),
            _ => false,
        }
    }

    /// Appends the encoded reply to `out`.
    pub fn write(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let is_v3 = protocol == Protocol::V3;
        match self {
            Self::Ok => out.extend_from_slice(b"+OK\r\n"),
            Self::Status(text) => line(out, b'+', text.as_bytes()),
            Self::Error(text) => line(out, b'-', text.as_bytes()),
            Self::Int(n) => integer(out, b':', *n),
            Self::Bulk(bytes) => bulk(out, bytes),
            Self::Value(value) => bulk(out, value),
            Self::Text(text) => bulk(out, text.as_bytes()),
            Self::Double(number) => {
                let text = double(*number);
                if is_v3 { line(out, b',', text.as_bytes()) } else { bulk(out, text.as_bytes()) }
            }
            Self::Decimal(text) if is_v3 => line(out, b',', text.as_bytes()),
            Self::Decimal(text) => bulk(out, text.as_bytes()),
            Self::Bool(flag) if is_v3 => out.extend_from_slice(if *flag { b"#t\r\n" } else { b"#f\r\n" }),
            Self::Bool(flag) => integer(out, b':', i64::from(*flag)),
            Self::Verbatim(format, text) if is_v3 => {
                integer(out, b'=', text.len() as i64 + 4);
                out.extend_from_slice(format.as_bytes());
                out.push(b':');
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Self::Verbatim(_, text) => bulk(out, text.as_bytes()),
            Self::BigNumber(digits) if is_v3 => line(out, b'(', digits.as_bytes()),
            Self::BigNumber(digits) => bulk(out, digits.as_bytes()),
            Self::VerbatimBytes(format, text) if is_v3 => {
                integer(out, b'=', text.len() as i64 + 4);
                out.extend_from_slice(format);
                out.push(b':');
                out.extend_from_slice(text);
                out.extend_from_slice(b"\r\n");
            }
            Self::VerbatimBytes(_, text) => bulk(out, text),
            Self::Nil | Self::NilArray if is_v3 => out.extend_from_slice(b"_\r\n"),
            Self::Nil => out.extend_from_slice(b"$-1\r\n"),
            Self::NilArray => out.extend_from_slice(b"*-1\r\n"),
            Self::Array(items) => array(out, b'*', items, protocol),
            Self::Bulks(bulks) => {
                integer(out, b'*', bulks.count);
                out.extend_from_slice(&bulks.written);
            }
            Self::Set(items) => array(out, if is_v3 { b'~' } else { b'*' }, items, protocol),
            Self::Push(items) => array(out, if is_v3 { b'>' } else { b'*' }, items, protocol),
            Self::Map(pairs) => {
                if is_v3 {
                    integer(out, b'%', pairs.len() as i64);
                } else {
                    integer(out, b'*', 2 * pairs.len() as i64);
                }
                for (key, value) in pairs {
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
            Self::Many(items) => {
                for item in items {
                    item.write(protocol, out);
                }
            }
            Self::Attributed(attributes, reply) => {
                if is_v3 {
                    integer(out, b'|', attributes.len() as i64);
                    for (name, value) in attributes {
                        name.write(protocol, out);
                        value.write(protocol, out);
                    }
                }
                reply.write(protocol, out);
            }
            Self::None => {}
        }
    }
}

fn line(out: &mut Vec<u8>, mark: u8, text: &[u8]) {
    out.push(mark);
    // An embedded line break would be parsed as the start of another reply.
    out.extend(text.iter().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { *b }));
    out.extend_from_slice(b"\r\n");
}

fn integer(out: &mut Vec<u8>, mark: u8, n: i64) {
    // Most lengths and counts are small, and a fixed-size copy avoids a `memcpy` call.
    let digit = |unit: i64| b'0' + (n / unit % 10) as u8;
    match n {
        0..10 => out.extend_from_slice(&[mark, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[mark, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[mark, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => {
            out.push(mark);
            push_integer(out, n);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// Appends a number in decimal.
pub fn push_integer(out: &mut Vec<u8>, n: i64) {
    out.extend_from_slice(n.format_into(&mut NumBuffer::new()).as_bytes());
}

/// Appends an unsigned number in decimal, like [`push_integer`].
pub(crate) fn push_unsigned(out: &mut Vec<u8>, n: u64) {
    out.extend_from_slice(n.format_into(&mut NumBuffer::new()).as_bytes());
}

/// Appends a byte string.
pub fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    integer(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn array(out: &mut Vec<u8>, mark: u8, items: &[Reply], protocol: Protocol) {
    integer(out, mark, items.len() as i64);
    for item in items {
        item.write(protocol, out);
    }
}

/// Integers above this may be printed with an exponent.
const WHOLE_MAX: f64 = (1u64 << 62) as f64;

/// Formats a double as Redis does: a short form that round-trips, in plain or exponent notation.
///
/// Whole numbers up to 2^62 are plain. For others, with `digits` the number of digits, `last` the power of
/// ten of the last and `size` the absolute power of the first, it is plain if
///
/// ```text
/// last >= 0   size < digits + 7
/// last < 0    last > -7, or size < 4
/// ```
pub fn double(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    if number.trunc() == number && number.abs() <= WHOLE_MAX {
        return (number as i64).to_string();
    }

    let (digits, last) = super::digits::digits(number);
    let sign = if number < 0.0 { "-" } else { "" };
    let digits = digits.to_string();
    let power = last + digits.len() as i32 - 1;
    let size = power.unsigned_abs() as usize;
    let decimals = last.unsigned_abs() as usize;

    if last >= 0 && size < digits.len() + 7 {
        return format!("{sign}{digits}{}", "0".repeat(decimals));
    }
    if last < 0 && (last > -7 || size < 4) {
        let digits = format!("{digits:0>0$}", decimals + 1);
        let (whole, fraction) = digits.split_at(digits.len() - decimals);
        return format!("{sign}{whole}.{fraction}");
    }
    let (first, rest) = digits.split_at(1);
    format!("{sign}{first}{}{rest}e{power:+}", if rest.is_empty() { "" } else { "." })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = Vec::new();
        reply.write(protocol, &mut out);
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn replies_encode_for_resp2_and_resp3() {
        let map = Reply::Map(vec![(Reply::Text("a"), Reply::Double(1.5)), (Reply::Text("b"), Reply::Nil)]);
        assert_eq!(written(&map, Protocol::V2), "*4\r\n$1\r\na\r\n$3\r\n1.5\r\n$1\r\nb\r\n$-1\r\n");
        assert_eq!(written(&map, Protocol::V3), "%2\r\n$1\r\na\r\n,1.5\r\n$1\r\nb\r\n_\r\n");
        let push = Reply::Push(vec![Reply::Int(-7), Reply::Bool(true), Reply::NilArray]);
        assert_eq!(written(&push, Protocol::V2), "*3\r\n:-7\r\n:1\r\n*-1\r\n");
        assert_eq!(written(&push, Protocol::V3), ">3\r\n:-7\r\n#t\r\n_\r\n");
        let text = Reply::Verbatim("txt", "hi".to_owned());
        assert_eq!(written(&text, Protocol::V3), "=6\r\ntxt:hi\r\n");
        assert_eq!(written(&text, Protocol::V2), "$2\r\nhi\r\n");
    }

    #[test]
    fn an_error_is_one_line() {
        let error = Reply::Error("ERR a\r\nb".into());
        assert_eq!(written(&error, Protocol::V2), "-ERR a  b\r\n");
    }

    #[test]
    fn numbers_print_as_in_redis() {
        for (number, text) in [
            (3.0, "3"),
            (-0.1, "-0.1"),
            (-0.0, "-0"),
            (1e15, "1000000000000000"),
            (4_503_599_627_370_496.0, "4503599627370496"),
            (1e16, "10000000000000000"),
            (99_999_999_999_999_984.0, "99999999999999984"),
            (1e17, "100000000000000000"),
            (5e18, "5e+18"),
            (1e20, "1e+20"),
            (1e21, "1e+21"),
            (1.5e300, "1.5e+300"),
            (9_007_199_254_740_993.0, "9007199254740992"),
            (12_345_678_901_234_567_890.0, "12345678901234567000"),
            (1.234_567_890_123_456_7e23, "123456789012345670000000"),
            (1.234_567_890_123_456_7e24, "1.2345678901234568e+24"),
            (0.0001, "0.0001"),
            (1e-5, "0.00001"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (0.001_234_567_8, "0.0012345678"),
            (0.000_123_456_78, "1.2345678e-4"),
            (1_234.567_890_12, "1234.56789012"),
            (12_345.678_901_2, "1.23456789012e+4"),
            (12_345.678_901, "12345.678901"),
            (-1_700_000_000.123_456_7, "-1.7000000001234567e+9"),
            (f64::MIN_POSITIVE, "2.2250738585072014e-308"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (0.1 + 0.2, "0.30000000000000004"),
        ] {
            assert_eq!(double(number), text);
        }
        let mut out = Vec::new();
        push_integer(&mut out, i64::MIN);
        assert_eq!(out, b"-9223372036854775808");
    }
}
