//! The first line of a script: `#!lua name=library flags=no-writes,allow-stale`.

use crate::commands::Flags;
use crate::fail::{Answer, Fail};

/// The flags that a script or function declares, as a bit set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags(u8);

/// The names, in the order of their bits.
const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl ScriptFlags {
    /// The script has no shebang, so it may or may not write.
    pub const UNSAID: Self = Self(1 << 7);

    /// The flag of a name.
    pub fn named(name: &[u8]) -> Option<Self> {
        let at = NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Self(1 << at))
    }

    /// The union of two flag sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether `no-writes` is set.
    pub const fn is_read_only(self) -> bool {
        self.0 & 1 != 0
    }

    /// Adjusts the flags of the command that runs this script.
    pub const fn of_command(self, command: Flags) -> Flags {
        // Without declared flags, each nested command is checked when it runs.
        if self.are_unsaid() {
            return command.without(Flags::STALE);
        }
        let allows_oom = self.0 & 2 != 0;
        let allows_stale = self.0 & 4 != 0;
        let mut flags = command.without(Flags::STALE.and(Flags::WRITE).and(Flags::GROWS));
        if !self.is_read_only() {
            flags = flags.and(Flags::WRITE);
            if !allows_oom {
                flags = flags.and(Flags::GROWS);
            }
        }
        if allows_stale { flags.and(Flags::STALE) } else { flags }
    }

    /// Returns whether the script has no shebang.
    pub const fn are_unsaid(self) -> bool {
        self.0 == Self::UNSAID.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter(move |(at, _)| self.0 >> at & 1 == 1).map(|(_, name)| name)
    }
}

/// Splits an `EVAL` script into its shebang flags and body. The body keeps the first newline, to preserve
/// line numbers.
///
/// # Errors
/// The shebang is invalid.
pub fn of_script(body: &[u8]) -> Answer<(ScriptFlags, &[u8])> {
    if !body.starts_with(b"#!") {
        return Ok((ScriptFlags::UNSAID, body));
    }
    let Some(end) = body.iter().position(|byte| *byte == b'\n') else {
        return Err(Fail::of("ERR Invalid script shebang"));
    };

    let mut flags = ScriptFlags::default();
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    for (at, word) in body[..end].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).enumerate() {
        if at == 0 {
            if word != b"#!lua" {
                return Err(Fail::text(format!("ERR Unexpected engine in script shebang: {}", shown(word))));
            }
            continue;
        }

        let Some(list) = word.strip_prefix(b"flags=") else {
            return Err(Fail::text(format!("ERR Unknown lua shebang option: {}", shown(word))));
        };
        if list.is_empty() {
            continue;
        }
        for name in list.split(|byte| *byte == b',') {
            let flag = ScriptFlags::named(name).ok_or_else(|| {
                Fail::text(format!("ERR Unexpected flag in script shebang: {}", shown(name)))
            })?;
            flags = flags.and(flag);
        }
    }

    Ok((flags, &body[end..]))
}

/// Splits a library into its name and body.
///
/// # Errors
/// The shebang is missing or invalid.
pub fn of_library(code: &[u8]) -> Answer<(String, &[u8])> {
    if !code.starts_with(b"#!") {
        return Err(Fail::of("ERR Missing library metadata"));
    }
    let Some(end) = code.iter().position(|byte| *byte == b'\n') else {
        return Err(Fail::of("ERR Invalid library metadata"));
    };

    let mut engine = None;
    let mut name = None;
    for word in code[..end].split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
        let word = String::from_utf8_lossy(word).into_owned();
        if engine.is_none() {
            engine = Some(word[2..].to_owned());
            continue;
        }

        match word.split_at_checked(5) {
            Some((key, value)) if key.eq_ignore_ascii_case("name=") => {
                let value = value.trim_matches(['"', '\'']).to_owned();
                if name.replace(value).is_some() {
                    return Err(Fail::of(
                        "ERR Invalid metadata value, name argument was given multiple times",
                    ));
                }
            }
            _ => return Err(Fail::text(format!("ERR Invalid metadata value given: {word}"))),
        }
    }

    let name = name.ok_or(Fail::of("ERR Library name was not given"))?;
    check_name(&name)?;
    match engine.as_deref() {
        Some(engine) if engine.eq_ignore_ascii_case("lua") => Ok((name, &code[end..])),
        engine => Err(Fail::text(format!("ERR Engine '{}' not found", engine.unwrap_or_default()))),
    }
}

/// Validates a library or function name.
///
/// # Errors
/// The name is empty, or has characters other than ASCII letters, digits and `_`.
pub fn check_name(name: &str) -> Answer<()> {
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if !name.is_empty() && name.bytes().all(is_good) {
        return Ok(());
    }
    Err(Fail::of(
        "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
    ))
}
