//! ACL selectors: sets of command, key and channel permissions. One selector must permit a call entirely.
//!
//! A user has a root selector and may have more, each written in parentheses.

use super::categories::Categories;
use super::lacking;
use crate::commands::Table;

/// Which commands a rule is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Which {
    /// All commands.
    All,
    /// The commands of a category.
    Category(String, Categories),
    /// A command with its subcommands, or one subcommand: `config`, `config|get`.
    Command(String),
    /// A command with a specific first argument: `select` and `0`.
    First(String, String),
}

/// A pattern of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys {
    /// The pattern.
    pub pattern: Vec<u8>,
    /// Matching keys may be read.
    pub reads: bool,
    /// Matching keys may be written.
    pub writes: bool,
}

/// A set of permissions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selector {
    /// Command rules as (allowed, target). A command that matches none is denied.
    pub commands: Vec<(bool, Which)>,
    /// Every key is permitted, and `keys` is empty.
    pub all_keys: bool,
    /// Patterns of keys.
    pub keys: Vec<Keys>,
    /// Every channel is permitted, and `channels` is empty.
    pub all_channels: bool,
    /// Patterns of channels.
    pub channels: Vec<Vec<u8>>,
}

const SYNTAX: &str = "Syntax error";
const NO_DATABASES: &str =
    "This server cannot restrict a user to some databases: use alldbs, and restrict keys or SELECT instead";
const UNKNOWN: &str = "Unknown command or category name in ACL";

impl Selector {
    /// All rights.
    pub fn everything() -> Self {
        Self { commands: vec![(true, Which::All)], all_keys: true, all_channels: true, ..Self::default() }
    }

    /// Returns whether all commands, keys and channels are permitted.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && self.commands == [(true, Which::All)]
    }

    /// Parses a `(...)` selector, which starts without permissions.
    ///
    /// # Errors
    /// The Redis error for an invalid rule.
    pub fn parse(rule: &[u8]) -> Result<Self, String> {
        let inner = rule.strip_prefix(b"(").and_then(|rule| rule.strip_suffix(b")")).ok_or(SYNTAX)?;
        let mut selector = Self::default();
        let mut words = inner.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        words.try_for_each(|word| selector.apply(word))?;
        Ok(selector)
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// The Redis error for an invalid rule.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), String> {
        let lower = rule.to_ascii_lowercase();
        match (lower.as_slice(), rule) {
            (b"allkeys" | b"~*", _) => {
                self.all_keys = true;
                self.keys = Vec::new();
            }
            (b"resetkeys", _) => {
                self.all_keys = false;
                self.keys = Vec::new();
            }
            (b"allchannels" | b"&*", _) => {
                self.all_channels = true;
                self.channels = Vec::new();
            }
            (b"resetchannels", _) => {
                self.all_channels = false;
                self.channels = Vec::new();
            }
            // Valkey's per-database ACL rules. Here every user may use every database.
            (b"alldbs", _) => {}
            (b"resetdbs" | [b'd', b'b', b'=', ..], _) => return Err(NO_DATABASES.to_owned()),
            (b"allcommands", _) => self.commands = vec![(true, Which::All)],
            (b"nocommands", _) => self.commands.clear(),
            (_, [b'~', pattern @ ..]) => self.add_keys(pattern, true, true)?,
            ([b'%', marks @ ..], [b'%', ..]) => {
                let end = marks.iter().position(|b| *b == b'~').ok_or(SYNTAX)?;
                let (reads, writes) = match &marks[..end] {
                    b"r" => (true, false),
                    b"w" => (false, true),
                    b"rw" | b"wr" => (true, true),
                    _ => return Err(SYNTAX.to_owned()),
                };
                self.add_keys(&rule[end + 2..], reads, writes)?;
            }
            (_, [b'&', pattern @ ..]) => {
                if self.all_channels {
                    return Err(after_all("allchannels", "resetchannels", "channels"));
                }
                let pattern = checked(pattern)?;
                if !self.channels.contains(&pattern) {
                    self.channels.push(pattern);
                }
            }
            ([sign @ (b'+' | b'-'), what @ ..], _) => self.add_command(*sign == b'+', what)?,
            _ => return Err(SYNTAX.to_owned()),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], reads: bool, writes: bool) -> Result<(), String> {
        if self.all_keys {
            return Err(after_all("allkeys", "resetkeys", "patterns"));
        }
        let pattern = checked(pattern)?;
        match self.keys.iter_mut().find(|keys| keys.pattern == pattern) {
            Some(keys) => {
                keys.reads = keys.reads || reads;
                keys.writes = keys.writes || writes;
            }
            None => self.keys.push(Keys { pattern, reads, writes }),
        }
        Ok(())
    }

    fn add_command(&mut self, is_allowed: bool, what: &[u8]) -> Result<(), String> {
        // Names are case-insensitive, as in Redis.
        let text = std::str::from_utf8(what).map_err(|_| UNKNOWN)?.to_ascii_lowercase();
        let which = match text.strip_prefix('@') {
            Some("all") => {
                self.commands = if is_allowed { vec![(true, Which::All)] } else { Vec::new() };
                return Ok(());
            }
            Some(name) => Which::Category(name.to_owned(), Categories::named(name).ok_or(UNKNOWN)?),
            None => which_command(&text, is_allowed)?,
        };
        // A new rule replaces earlier rules on the same target or its subcommands.
        self.commands.retain(|(_, old)| match (old, &which) {
            (Which::Command(old), Which::Command(new)) => {
                old != new && !old.strip_prefix(new.as_str()).is_some_and(|rest| rest.starts_with('|'))
            }
            (Which::First(old, _), Which::Command(new)) => old != new,
            (old, new) => old != new,
        });
        self.commands.push((is_allowed, which));
        Ok(())
    }

    /// The rules of commands as text.
    pub(crate) fn command_rules(&self) -> String {
        let mut rules: Vec<String> = Vec::new();
        if self.commands.first().is_none_or(|(_, which)| *which != Which::All) {
            rules.push("-@all".to_owned());
        }
        rules.extend(self.commands.iter().map(|(is_allowed, which)| {
            let sign = if *is_allowed { '+' } else { '-' };
            match which {
                Which::All => format!("{sign}@all"),
                Which::Category(name, _) => format!("{sign}@{name}"),
                Which::Command(name) => format!("{sign}{name}"),
                Which::First(name, first) => format!("{sign}{name}|{first}"),
            }
        }));
        rules.join(" ")
    }

    /// Patterns of keys as rules.
    pub(crate) fn key_rules(&self) -> Vec<Vec<u8>> {
        if self.all_keys {
            return vec![b"~*".to_vec()];
        }
        let rule = |keys: &Keys| {
            let mark: &[u8] = match (keys.reads, keys.writes) {
                (true, false) => b"%R~",
                (false, _) => b"%W~",
                _ => b"~",
            };
            [mark, &keys.pattern].concat()
        };
        self.keys.iter().map(rule).collect()
    }

    /// Patterns of channels as rules.
    pub(crate) fn channel_rules(&self) -> Vec<Vec<u8>> {
        if self.all_channels {
            return vec![b"&*".to_vec()];
        }
        self.channels.iter().map(|pattern| [b"&", pattern.as_slice()].concat()).collect()
    }

    /// The rules that rebuild this selector from an empty one. Patterns need not be UTF-8.
    pub fn words(&self) -> Vec<Vec<u8>> {
        let mut words = self.key_rules();
        // `~*` is read as `allkeys`, which no pattern may follow.
        for word in words.iter_mut().rev().skip(1).filter(|word| word.as_slice() == b"~*") {
            *word = b"%RW~*".to_vec();
        }
        if !self.all_channels {
            words.push(b"resetchannels".to_vec());
        }
        words.extend(self.channel_rules());
        words.extend(self.command_rules().split(' ').map(|rule| rule.as_bytes().to_vec()));
        words
    }
}

fn after_all(word: &str, reset: &str, what: &str) -> String {
    format!(
        "Adding a pattern after the * pattern (or the '{word}' flag) is not valid and does not have any effect. Try \
         '{reset}' to start with an empty list of {what}"
    )
}

fn checked(pattern: &[u8]) -> Result<Vec<u8>, String> {
    if pattern.iter().any(|b| b.is_ascii_whitespace() || *b == 0 || *b == 0x0b) {
        Err(SYNTAX.to_owned())
    } else {
        Ok(pattern.to_vec())
    }
}

/// Parses the target of a `+command` or `-command` rule. The command must exist in this server or in Redis; a
/// rule for a command that only Redis has is accepted and has no effect.
fn which_command(text: &str, is_allowed: bool) -> Result<Which, String> {
    let (name, rest) = text.split_once('|').map_or((text, None), |(name, rest)| (name, Some(rest)));
    let command = Table::shared().find(name.as_bytes());
    let subs = command.map_or(&[][..], |command| command.subcommands);
    if command.is_none() && !lacking::has_command(name) {
        return Err(UNKNOWN.to_owned());
    }
    let Some(rest) = rest else { return Ok(Which::Command(text.to_owned())) };
    let has = |sub: &str| subs.iter().any(|known| known.name == sub) || lacking::has_sub(name, sub);
    let is_container = (!subs.is_empty() && name != "debug") || lacking::is_container(name);
    match rest.split_once('|') {
        Some((sub, _)) if is_container && has(sub) && is_allowed => {
            Err("Allowing first-arg of a subcommand is not supported".to_owned())
        }
        Some(_) => Err(UNKNOWN.to_owned()),
        None if has(rest) => Ok(Which::Command(text.to_owned())),
        None if is_container || !is_allowed => Err(UNKNOWN.to_owned()),
        None if rest.is_empty() => Err(SYNTAX.to_owned()),
        // Rules are stored as words, so the text after a space would be read back as further rules.
        None => checked(rest.as_bytes()).map(|_| Which::First(name.to_owned(), rest.to_owned())),
    }
}
