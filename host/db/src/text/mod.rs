//! The one decoder of the text files that users supply.
//!
//! 1. A byte order mark selects UTF-16, and is skipped. All other input is UTF-8 or raw bytes, and passes through.
//! 2. Lines end with LF or CR LF. The last line needs no terminator.
//! 3. Nothing is guessed or replaced. Text in another form is an error that names the form, because reading it
//!    as bytes would silently give wrong data.

use std::fmt;
use std::io::{BufRead, Read};

mod utf16;

/// The reason why a text file is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unreadable {
    /// The text is UTF-16, and has an unpaired surrogate or a truncated code unit.
    Incomplete {
        /// The offset of the character in bytes, after the byte order mark.
        at: u64,
    },
    /// The text is UTF-32, which is not supported.
    Utf32,
    /// The text is UTF-16 without a byte order mark.
    Unmarked,
    /// Lines end with CR alone, as on an old Macintosh.
    LoneCr,
}

impl Unreadable {
    /// Returns what is wrong with the text.
    pub fn what(self) -> String {
        match self {
            Self::Incomplete { at } => {
                format!("the text is in UTF-16 and has an incomplete character after {at} bytes")
            }
            Self::Utf32 => "the text is in UTF-32".to_owned(),
            Self::Unmarked => "the text is in UTF-16 without a byte order mark".to_owned(),
            Self::LoneCr => "lines end with CR alone".to_owned(),
        }
    }

    /// Returns what the user should do.
    pub const fn next(self) -> &'static str {
        match self {
            Self::Incomplete { .. } => "save it as UTF-8",
            Self::Utf32 => "save it as UTF-8, or convert it: iconv -f UTF-32 -t UTF-8",
            Self::Unmarked => "save it as UTF-8, or convert it: iconv -f UTF-16LE -t UTF-8 (or -f UTF-16BE)",
            Self::LoneCr => r"save it with LF or CR LF, or convert it: tr '\r' '\n'",
        }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what(), self.next())
    }
}

impl std::error::Error for Unreadable {}

/// The maximum length of a byte order mark.
pub const MARK_BYTES_MAX: usize = 4;

/// The encoding of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8, or raw bytes.
    Utf8,
    /// UTF-16LE.
    Utf16Le,
    /// UTF-16BE.
    Utf16Be,
}

impl Encoding {
    /// Returns the encoding of a text, and the length of its byte order mark. `head` is the whole text, or at
    /// least its first [`MARK_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// Fails for UTF-32, and for UTF-16 without a mark.
    pub fn of(head: &[u8]) -> Result<(Self, usize), Unreadable> {
        match head {
            [0xef, 0xbb, 0xbf, ..] => Ok((Self::Utf8, 3)),
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(Unreadable::Utf32),
            [0xff, 0xfe, ..] => Ok((Self::Utf16Le, 2)),
            [0xfe, 0xff, ..] => Ok((Self::Utf16Be, 2)),
            _ if is_text(head, u16::from_le_bytes) || is_text(head, u16::from_be_bytes) => {
                Err(Unreadable::Unmarked)
            }
            _ if is_text(head, u32::from_le_bytes) || is_text(head, u32::from_be_bytes) => {
                Err(Unreadable::Utf32)
            }
            _ => Ok((Self::Utf8, 0)),
        }
    }

    /// Converts `input`, which starts after the byte order mark, to UTF-8. A read fails with
    /// [`Unreadable::Incomplete`] once it has returned all text before that character.
    pub fn reader<'a>(self, input: impl BufRead + 'a) -> Box<dyn BufRead + 'a> {
        match self {
            Self::Utf8 => Box::new(input),
            Self::Utf16Le => Box::new(utf16::Decoder::new(input, u16::from_le_bytes)),
            Self::Utf16Be => Box::new(utf16::Decoder::new(input, u16::from_be_bytes)),
        }
    }
}

/// Returns whether `head` is text in wider code units. Raw data may contain zero bytes too, so the units must
/// be mostly printable ASCII, or else be free of control characters, and start with ASCII or form lines with a
/// TAB.
fn is_text<const N: usize, U: Into<u32>>(head: &[u8], unit: fn([u8; N]) -> U) -> bool {
    let characters = || head.as_chunks().0.iter().filter_map(|bytes| char::from_u32(unit(*bytes).into()));
    let has = |wanted: char| characters().any(|character| character == wanted);

    let has_controls = characters().any(|character| character.is_control() && !character.is_whitespace());
    let starts_with_ascii =
        head.as_chunks().0.get(..2).is_some_and(|start| start.iter().all(|bytes| unit(*bytes).into() < 0x80));
    let has_records = has('\t') && (has('\n') || !head.contains(&b'\n'));
    let printable = characters().filter(|c| c.is_ascii_graphic() || c.is_ascii_whitespace()).count();
    let is_mostly_ascii = printable >= 4 && printable * 4 >= head.len() / N * 3;
    is_mostly_ascii || (!has_controls && (starts_with_ascii || has_records))
}

/// Converts a whole file to UTF-8, without its byte order mark.
///
/// # Errors
/// Fails unless the file is UTF-8, raw bytes, or valid UTF-16 with a mark.
pub fn decode(bytes: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let (encoding, mark_bytes) = Encoding::of(bytes)?;
    let mut text = Vec::new();
    match encoding.reader(&bytes[mark_bytes..]).read_to_end(&mut text) {
        Ok(_) => Ok(text),
        Err(error) => Err(error.downcast().expect("reading a slice does not fail")),
    }
}

/// Checks the line ends of a decoded text, or of its start.
///
/// # Errors
/// [`Unreadable::LoneCr`] if CR separates lines, and there is no LF.
pub fn check_line_ends(text: &[u8]) -> Result<(), Unreadable> {
    // Accept a single line that ends with a lone CR, as left by an editor that stripped the LF.
    let lines = text.trim_suffix(b"\r");
    if lines.contains(&b'\r') && !lines.contains(&b'\n') { Err(Unreadable::LoneCr) } else { Ok(()) }
}

/// Decodes a whole configuration file, and checks its line ends.
///
/// # Errors
/// Those of [`decode`] and [`check_line_ends`].
pub fn settings(bytes: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let text = decode(bytes)?;
    check_line_ends(&text)?;
    Ok(text)
}

/// Splits a text into lines, without their terminators.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|b| *b == b'\n').map(|line| {
        let line = line.trim_suffix(b"\n");
        line.trim_suffix(b"\r")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_skipped_and_selects_the_encoding() {
        for (bytes, read) in [
            (&b"a\nb"[..], Ok((Encoding::Utf8, 0))),
            (b"\xef\xbb\xbfa", Ok((Encoding::Utf8, 3))),
            (b"\xef\xbb", Ok((Encoding::Utf8, 0))),
            (b"", Ok((Encoding::Utf8, 0))),
            (b"\xff\xfea\0", Ok((Encoding::Utf16Le, 2))),
            (b"\xfe\xff\0a", Ok((Encoding::Utf16Be, 2))),
            (b"\xff\xfe\0\0a\0\0\0", Err(Unreadable::Utf32)),
            (b"\0\0\xfe\xff\0\0\0a", Err(Unreadable::Utf32)),
        ] {
            assert_eq!(Encoding::of(bytes), read, "{bytes:?}");
        }
    }

    #[test]
    fn settings_decode_marked_utf16_and_name_what_they_reject() {
        for (bytes, wrong) in [
            (&b"p\0\0\0o\0\0\0"[..], Unreadable::Utf32),
            (b"\0\0\0p\0\0\0o", Unreadable::Utf32),
            (b"p\0o\0r\0t\0", Unreadable::Unmarked),
            (b"\0p\0o\0r\0t", Unreadable::Unmarked),
            (b"\x2d\x4e\t\0\x87\x65", Unreadable::Unmarked),
            (b"\0a\0\t\0x\0\x1b\0\n", Unreadable::Unmarked),
            (b"port 1\rtimeout 2\r", Unreadable::LoneCr),
            (b"\xff\xfea\0b", Unreadable::Incomplete { at: 2 }),
        ] {
            assert_eq!(settings(bytes), Err(wrong), "{bytes:?}");
        }
        for (bytes, text) in [
            (&b"\xff\xfep\0\xe9\0"[..], "p\u{e9}".as_bytes()),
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
