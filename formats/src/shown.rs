//! Human-readable display of binary keys and values.

use core::fmt;

/// Displays valid UTF-8 unchanged and escapes every other byte, as in `\xff`.
#[derive(Debug, Clone, Copy)]
pub struct Shown<'b>(pub &'b [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.utf8_chunks().try_for_each(|chunk| {
            f.write_str(chunk.valid())?;
            Escaped(chunk.invalid()).fmt(f)
        })
    }
}

/// Each byte as `\x` and two hexadecimal digits.
#[derive(Debug, Clone, Copy)]
pub struct Escaped<'b>(pub &'b [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0.iter() {
            write!(f, "\\x{byte:02x}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_shown_unchanged_and_other_bytes_are_escaped() {
        for (bytes, shown) in [
            (&b""[..], ""),
            (b"a\xff<b>\xc3\xa9\n", "a\\xff<b>\u{e9}\n"),
            (b"\xc3\x28\x0e\xe4\xbd", "\\xc3(\u{e}\\xe4\\xbd"),
        ] {
            assert_eq!(Shown(bytes).to_string(), shown);
        }
        assert_eq!(Escaped(b"a\n\xff").to_string(), "\\x61\\x0a\\xff");
    }
}
