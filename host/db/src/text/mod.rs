//! Encoding and line-ending handling for user-supplied text files. All readers of such files use this module.
//!
//! 1. Input is UTF-8, raw bytes, or UTF-16 ([`utf16`]). A leading byte order mark is skipped.
//! 2. Lines end with LF or CR LF. The last line needs no terminator.
//! 3. Other recognised encodings are rejected with an error that names them, because reading them as bytes
//!    would silently give wrong data.

use std::borrow::Cow;
use std::fmt;

pub mod utf16;

use utf16::Order;

/// The reason why a text file is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unreadable {
    /// The text is UTF-16 with an incomplete character.
    Utf16(utf16::Broken),
    /// The text is UTF-32, which is not supported.
    Utf32,
    /// Lines end with CR alone, as on an old Macintosh.
    LoneCr,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Utf16(broken) => broken.fmt(f),
            Self::Utf32 => f.write_str("the text is in UTF-32: save it as UTF-8"),
            Self::LoneCr => f.write_str("lines end with CR alone: save it with LF or CR LF"),
        }
    }
}

impl std::error::Error for Unreadable {}

/// The maximum length of a byte order mark. A stream reader must peek at this many bytes, or at the whole
/// input if it is shorter.
pub const MARK_BYTES_MAX: usize = 4;

/// Strips the byte order mark. Returns the remaining bytes and, for a UTF-16 mark, the byte order. `bytes`
/// may be a prefix of the text if it has at least [`MARK_BYTES_MAX`] bytes.
///
/// # Errors
/// [`Unreadable::Utf32`] for a UTF-32 byte order mark.
pub fn after_mark(bytes: &[u8]) -> Result<(&[u8], Option<Order>), Unreadable> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => Ok((text, None)),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(Unreadable::Utf32),
        [0xff, 0xfe, text @ ..] => Ok((text, Some(Order::LowFirst))),
        [0xfe, 0xff, text @ ..] => Ok((text, Some(Order::HighFirst))),
        text => Ok((text, None)),
    }
}

/// Decodes a whole configuration file and strips its byte order mark. Such files contain no NUL characters,
/// so UTF-16 and UTF-32 are detected even without a mark.
///
/// # Errors
/// [`Unreadable`] for UTF-32, invalid UTF-16, or CR-only line endings.
pub fn settings(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Unreadable> {
    let (text, mut order) = after_mark(bytes)?;
    if order.is_none()
        && let [a, b, c, d, ..] = text
    {
        match [*a, *b, *c, *d].map(|byte| byte == 0) {
            [false, true, true, true] | [true, true, true, false] => return Err(Unreadable::Utf32),
            [false, true, false, true] => order = Some(Order::LowFirst),
            [true, false, true, false] => order = Some(Order::HighFirst),
            _ => {}
        }
    }
    let text = match order {
        Some(order) => Cow::Owned(utf16::decoded(text, order).map_err(Unreadable::Utf16)?),
        None => Cow::Borrowed(text),
    };
    let ends_with_cr = text.contains(&b'\r') && !text.contains(&b'\n');
    // Accept a single line that ends with a lone CR, as left by an editor that stripped the LF.
    let is_one_line = text.iter().position(|b| *b == b'\r') == text.len().checked_sub(1);
    if ends_with_cr && !is_one_line { Err(Unreadable::LoneCr) } else { Ok(text) }
}

/// Splits a text into lines, without their terminators.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|b| *b == b'\n').map(|line| {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        line.strip_suffix(b"\r").unwrap_or(line)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_skipped_and_selects_the_encoding() {
        for (bytes, read) in [
            (&b"a\nb"[..], Ok((&b"a\nb"[..], None))),
            (b"\xef\xbb\xbfa", Ok((b"a", None))),
            (b"\xef\xbb", Ok((b"\xef\xbb", None))),
            (b"", Ok((b"", None))),
            (b"\xff\xfea\0", Ok((b"a\0", Some(Order::LowFirst)))),
            (b"\xfe\xff\0a", Ok((b"\0a", Some(Order::HighFirst)))),
            (b"\xff\xfe\0\0a\0\0\0", Err(Unreadable::Utf32)),
            (b"\0\0\xfe\xff\0\0\0a", Err(Unreadable::Utf32)),
        ] {
            assert_eq!(after_mark(bytes), read, "{bytes:?}");
        }
    }

    #[test]
    fn settings_decode_utf16_and_reject_utf32_and_lone_carriage_returns() {
        for (bytes, wrong) in [
            (&b"p\0\0\0o\0\0\0"[..], Unreadable::Utf32),
            (b"\0\0\0p", Unreadable::Utf32),
            (b"port 1\rtimeout 2\r", Unreadable::LoneCr),
            (b"\xff\xfea\0b", Unreadable::Utf16(utf16::Broken { at: 2 })),
        ] {
            assert_eq!(settings(bytes), Err(wrong), "{bytes:?}");
        }
        for (bytes, text) in [
            (&b"p\0o\0r\0t\0"[..], &b"port"[..]),
            (b"\0p\0o\0r\0t", b"port"),
            (b"\xff\xfep\0\xe9\0", "p\u{e9}".as_bytes()),
            (b"\xef\xbb\xbfport 1", b"port 1"),
            (b"port 1\r", b"port 1\r"),
            (b"port 1\r\ntimeout 2\r\n", b"port 1\r\ntimeout 2\r\n"),
        ] {
            assert_eq!(settings(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn lines_end_with_lf_or_cr_lf() {
        let of = |text: &'static [u8]| lines(text).collect::<Vec<_>>();
        assert_eq!(of(b""), [b""; 0]);
        assert_eq!(of(b"\n"), [b""]);
        assert_eq!(of(b"a\r\n\r\nb c\nd"), [&b"a"[..], b"", b"b c", b"d"]);
        assert_eq!(of(b"a\rb\n"), [b"a\rb"]);
    }
}
