//! `string.format`.

use crate::args::{Args, Error};
use crate::numbers::{c_string, general, not_finite, scientific, to_int, to_long, to_unsigned};

/// One `%...` of a format.
#[derive(Default)]
struct Spec {
    is_left: bool,
    has_sign: bool,
    has_blank: bool,
    is_full: bool,
    has_zeros: bool,
    width: usize,
    precision: Option<usize>,
}

pub(super) fn format(args: &mut Args<'_>) -> Result<(), Error> {
    let format = args.text(0)?;
    let mut result = Vec::new();
    let mut next = 0;
    let mut at = 0;

    while let Some(&byte) = format.get(at) {
        at += 1;
        if byte != b'%' {
            result.push(byte);
            continue;
        }
        if format.get(at) == Some(&b'%') {
            result.push(b'%');
            at += 1;
            continue;
        }

        let spec = read(&format, &mut at)?;
        let option = format.get(at).copied().unwrap_or(0);
        at += 1;
        next += 1;

        match option {
            b'c' => {
                let from = result.len();
                spec.pad(&mut result, b"", &[to_int(args.number(next)?) as u8], false);
                result.truncate(from + c_string(&result[from..]).len());
            }
            b'd' | b'i' => {
                let number = to_long(args.number(next)?);
                spec.whole(
                    &mut result,
                    spec.sign(number < 0),
                    &spec.digits(&number.unsigned_abs().to_string()),
                );
            }
            b'u' | b'o' | b'x' | b'X' => {
                let number = to_unsigned(args.number(next)?);
                let digits = spec.digits(&match option {
                    b'u' => number.to_string(),
                    b'o' => format!("{number:o}"),
                    b'x' => format!("{number:x}"),
                    _ => format!("{number:X}"),
                });

                let prefix: &[u8] = match option {
                    b'o' if spec.is_full && !digits.starts_with('0') => b"0",
                    b'x' | b'X' if spec.is_full && number != 0 => &[b'0', option],
                    _ => b"",
                };
                spec.whole(&mut result, prefix, &digits);
            }
            b'e' | b'E' | b'f' | b'g' | b'G' => {
                let number = args.number(next)?;
                let digits = spec.precision.unwrap_or(6);
                let size = number.abs();
                let mut text = match option.to_ascii_lowercase() {
                    b'e' => scientific(size, digits),
                    b'g' => general(size, digits, spec.is_full),
                    _ if !size.is_finite() => not_finite(size),
                    _ => format!("{size:.digits$}"),
                };

                if spec.is_full && size.is_finite() && !text.contains('.') {
                    text.insert(text.find('e').unwrap_or(text.len()), '.');
                }
                let text = if option.is_ascii_uppercase() { text.to_uppercase() } else { text };
                spec.pad(
                    &mut result,
                    spec.sign(number.is_sign_negative()),
                    text.as_bytes(),
                    number.is_finite(),
                );
            }
            b'q' => {
                let text = args.text(next)?;
                let escapes = text.iter().map(|byte| match byte {
                    0 => 3,
                    b'"' | b'\\' | b'\n' | b'\r' => 1,
                    _ => 0,
                });
                args.has_room(result.len() + text.len() + escapes.sum::<usize>())?;
                quote(&mut result, &text);
            }
            b's' => {
                let text = args.text(next)?;
                // Lua passes a string to `sprintf` unless it is long and wanted whole.
                let text =
                    if spec.precision.is_none() && text.len() >= 100 { &text[..] } else { c_string(&text) };
                let shown = spec.precision.map_or(text.len(), |max| max.min(text.len()));
                args.has_room(result.len() + shown)?;
                spec.pad(&mut result, b"", &text[..shown], false);
            }
            other => {
                let message = format!("invalid option '%{}' to 'format'", char::from(other));
                return Err(message.into());
            }
        }

        args.has_room(result.len())?;
    }

    args.give_text(&result);
    Ok(())
}

fn read(format: &[u8], at: &mut usize) -> Result<Spec, Error> {
    let mut spec = Spec::default();
    let mut flags = 0;
    while let Some(flag @ (b'-' | b'+' | b' ' | b'#' | b'0')) = format.get(*at) {
        match flag {
            b'-' => spec.is_left = true,
            b'+' => spec.has_sign = true,
            b' ' => spec.has_blank = true,
            b'#' => spec.is_full = true,
            _ => spec.has_zeros = true,
        }
        *at += 1;
        flags += 1;
    }
    if flags > 5 {
        return Err("invalid format (repeated flags)".into());
    }

    // Two digits each, as Lua has it.
    let mut number = || {
        let from = *at;
        while format.get(*at).is_some_and(u8::is_ascii_digit) {
            *at += 1;
        }
        let digits = &format[from..*at];
        if digits.len() > 2 {
            return Err(Error::from("invalid format (width or precision too long)"));
        }
        Ok(digits.iter().fold(0, |number, digit| number * 10 + usize::from(digit - b'0')))
    };
    spec.width = number()?;

    if format.get(*at) == Some(&b'.') {
        *at += 1;
        let mut digits = 0;
        let from = *at;
        while let Some(digit) = format.get(*at).filter(|byte| byte.is_ascii_digit()) {
            digits = digits * 10 + usize::from(digit - b'0');
            *at += 1;
            if *at - from > 2 {
                return Err("invalid format (width or precision too long)".into());
            }
        }
        spec.precision = Some(digits);
    }
    Ok(spec)
}

impl Spec {
    const fn sign(&self, is_negative: bool) -> &'static [u8] {
        match (is_negative, self.has_sign, self.has_blank) {
            (true, ..) => b"-",
            (_, true, _) => b"+",
            (.., true) => b" ",
            _ => b"",
        }
    }

    /// The digits of an integer, as many as the precision asks for.
    fn digits(&self, digits: &str) -> String {
        format!("{:0>1$}", digits.trim_start_matches('0'), self.precision.unwrap_or(1))
    }

    fn whole(&self, result: &mut Vec<u8>, prefix: &[u8], digits: &str) {
        self.pad(result, prefix, digits.as_bytes(), self.precision.is_none());
    }

    fn pad(&self, result: &mut Vec<u8>, sign: &[u8], text: &[u8], may_have_zeros: bool) {
        let missing = self.width.saturating_sub(sign.len() + text.len());
        let with = |result: &mut Vec<u8>, byte| result.resize(result.len() + missing, byte);
        let has_zeros = self.has_zeros && may_have_zeros && !self.is_left;
        if !self.is_left && !has_zeros {
            with(result, b' ');
        }
        result.extend_from_slice(sign);
        if has_zeros {
            with(result, b'0');
        }
        result.extend_from_slice(text);
        if self.is_left {
            with(result, b' ');
        }
    }
}

fn quote(result: &mut Vec<u8>, text: &[u8]) {
    result.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => result.extend_from_slice(&[b'\\', *byte]),
            b'\r' => result.extend_from_slice(b"\\r"),
            0 => result.extend_from_slice(b"\\000"),
            _ => result.push(*byte),
        }
    }
    result.push(b'"');
}
