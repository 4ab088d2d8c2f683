//! The syntaxes that several settings have. Error messages follow Redis.

use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The maxima of the C types that Redis keeps its settings in.
pub(crate) const INT: i64 = i32::MAX as i64;
pub(crate) const LONG: i64 = i64::MAX;
pub(crate) const SIZE: u64 = i64::MAX as u64;
/// The most bytes that this machine can allocate.
pub(crate) const MEMORY: u64 = isize::MAX as u64;

pub(crate) const COUNT: Integer = Integer(0, LONG);
pub(crate) const PORT: Integer = Integer(0, 65_535);

/// What a line of `redis.conf` has after the name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Word,
    /// Any number of words.
    List,
    /// One word, which the server makes an absolute path at startup.
    Path,
}

/// How a value of the type `T` is written.
pub(crate) trait Syntax<T> {
    fn parse(&self, text: &str) -> Result<T, String>;

    /// Returns a text that [`Self::parse`] turns into `value`.
    fn show(&self, value: &T) -> String;

    fn form(&self) -> Form {
        Form::Word
    }

    /// Makes a relative file name start in `dir`.
    fn resolve_path(&self, _value: &mut T, _dir: &Path) {}
}

/// `yes` or `no`.
pub(crate) struct YesNo;

impl Syntax<bool> for YesNo {
    fn parse(&self, text: &str) -> Result<bool, String> {
        one_of(text, &[("yes", true), ("no", false)]).map_err(|_| "argument must be 'yes' or 'no'".to_owned())
    }

    fn show(&self, value: &bool) -> String {
        if *value { "yes" } else { "no" }.to_owned()
    }
}

/// An integer in this inclusive range.
pub(crate) struct Integer(pub i64, pub i64);

impl<T: TryFrom<i64> + Display> Syntax<T> for Integer {
    fn parse(&self, text: &str) -> Result<T, String> {
        narrow(number(text, self.0, self.1)?)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A size with an optional unit, in this inclusive range.
pub(crate) struct Size(pub u64, pub u64);

impl<T: TryFrom<u64> + Display> Syntax<T> for Size {
    fn parse(&self, text: &str) -> Result<T, String> {
        narrow(memory(text, self.0, self.1)?)
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// Converts a number to the type of its field. On a 32-bit machine, a `usize` may not hold it.
fn narrow<N, T: TryFrom<N>>(number: N) -> Result<T, String> {
    T::try_from(number).map_err(|_| "argument is too large for this machine".to_owned())
}

/// One of these names. An error message lists them in this order.
pub(crate) struct OneOf<T: 'static>(pub &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Syntax<T> for OneOf<T> {
    fn parse(&self, text: &str) -> Result<T, String> {
        one_of(text, self.0)
    }

    fn show(&self, value: &T) -> String {
        self.0.iter().find(|(_, named)| named == value).map_or("", |(name, _)| name).to_owned()
    }
}

/// Any text. For an optional field, the empty text is `None`.
pub(crate) struct Text;

impl Syntax<String> for Text {
    fn parse(&self, text: &str) -> Result<String, String> {
        Ok(text.to_owned())
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

impl<T: for<'t> From<&'t str> + AsRef<Path>> Syntax<Option<T>> for Text {
    fn parse(&self, text: &str) -> Result<Option<T>, String> {
        Ok((!text.is_empty()).then(|| text.into()))
    }

    fn show(&self, value: &Option<T>) -> String {
        value.as_ref().map_or_else(String::new, |value| value.as_ref().display().to_string())
    }
}

/// An optional file. A relative name starts in `dir`.
pub(crate) struct File;

impl Syntax<Option<PathBuf>> for File {
    fn parse(&self, text: &str) -> Result<Option<PathBuf>, String> {
        Text.parse(text)
    }

    fn show(&self, file: &Option<PathBuf>) -> String {
        Text.show(file)
    }

    fn form(&self) -> Form {
        Form::Path
    }

    fn resolve_path(&self, file: &mut Option<PathBuf>, dir: &Path) {
        if let Some(file) = file {
            *file = dir.join(&*file);
        }
    }
}

/// Checks that `text` is `value`, the only one supported, ignoring case.
pub(crate) fn only(text: &str, value: &str) -> Result<(), String> {
    if text.eq_ignore_ascii_case(value) {
        return Ok(());
    }
    let value = if value.is_empty() { "\"\"" } else { value };
    Err(format!("this server takes only {value} here"))
}

pub(crate) fn one_of<T: Copy>(text: &str, values: &[(&str, T)]) -> Result<T, String> {
    let found = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
        format!("argument(s) must be one of the following: {}", names.join(", "))
    })
}

pub(crate) fn number(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let n: i64 = text.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
    if (min..=max).contains(&n) {
        return Ok(n);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

/// Parses a size: `1k` is 1000 bytes and `1kb`, `1ki` or `1kib` is 1024; likewise `m`, `g` and `t`. The
/// binary units take fractions.
pub(crate) fn memory(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let bytes = parse_memory(text).ok_or("argument must be a memory value")?;
    within(bytes, min, max)
}

/// The size that `text` spells, as for [`memory`]; `None` if it is malformed.
pub(super) fn parse_memory(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let digits = lower.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match &lower[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" | "ki" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mi" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gi" | "gib" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    if digits.contains('.') && unit.is_power_of_two() {
        nokv_db::internal::parse_size(text).ok()
    } else {
        digits.parse::<u64>().ok().and_then(|n| n.checked_mul(unit))
    }
}

pub(super) fn within(bytes: u64, min: u64, max: u64) -> Result<u64, String> {
    if (min..=max).contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}
