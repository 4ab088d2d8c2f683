//! Formats commands for `MONITOR` and `SLOWLOG`, with credentials redacted.

use std::borrow::Cow;
use std::time::{SystemTime, UNIX_EPOCH};

use super::client::Client;
use crate::commands::{Command, Flags, Table};
use crate::resp::reply::Reply;
use crate::server::state::State;

const HIDDEN: &[u8] = b"(redacted)";

/// Returns whether this setting's value must be redacted.
pub(in crate::server) fn is_secret(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    let has = |word: &[u8]| name.windows(word.len()).any(|part| part == word);
    name == b"masteruser" || name == b"primaryuser" || has(b"pass") || has(b"auth") && !has(b"auth-clients")
}

/// The name of an option, the number of its values, and whether they are secret.
type CommandOption = (&'static str, usize, bool);

const HELLO_OPTIONS: &[CommandOption] = &[("auth", 2, true), ("setname", 1, false)];
const MIGRATE_OPTIONS: &[CommandOption] = &[
    ("auth", 1, true),
    ("auth2", 2, true),
    ("copy", 0, false),
    ("replace", 0, false),
    ("keys", usize::MAX, false),
];

/// Parses the options from the argument `first` on, and returns for each argument whether it is secret. After
/// a syntax error, all are.
fn logins(args: &[&[u8]], first: usize, options: &[CommandOption]) -> Vec<bool> {
    let mut are_secret = vec![false; first];
    while let Some(arg) = args.get(are_secret.len()) {
        match options.iter().find(|(name, ..)| arg.eq_ignore_ascii_case(name.as_bytes())) {
            Some(&(_, values, is_secret)) => {
                are_secret.push(false);
                are_secret.resize(are_secret.len().saturating_add(values).min(args.len()), is_secret);
            }
            None => are_secret.resize(args.len(), true),
        }
    }
    are_secret
}

/// Arguments with passwords hidden.
pub fn shown<'a>(table: &Table, args: &[&'a [u8]]) -> Vec<Cow<'a, [u8]>> {
    // The command may have been renamed.
    let name = args.first().and_then(|name| table.find(name)).map(|command| command.name.as_bytes());
    let word_at = |at: usize| if at == 0 { name.or(args.first().copied()) } else { args.get(at).copied() };
    let is = |at: usize, word: &str| word_at(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));

    let logins = if is(0, "hello") {
        // The protocol version may be missing.
        logins(args, if is(1, "auth") || is(1, "setname") { 1 } else { 2 }, HELLO_OPTIONS)
    } else if is(0, "migrate") {
        logins(args, 6, MIGRATE_OPTIONS)
    } else {
        Vec::new()
    };

    let secret = |at: usize| {
        if is(0, "auth") {
            at >= 1
        } else if is(0, "acl") && is(1, "setuser") {
            at >= 2
        } else if is(0, "config") && is(1, "set") {
            // The arguments are name-value pairs. Redact by name, even if the setting is unknown here or
            // exists only in Redis.
            at >= 3 && at % 2 == 1 && args.get(at - 1).is_some_and(|name| is_secret(name))
        } else {
            logins.get(at) == Some(&true)
        }
    };

    let each = args.iter().enumerate();
    each.map(|(at, arg)| if secret(at) { Cow::Borrowed(HIDDEN) } else { Cow::Borrowed(*arg) }).collect()
}

/// `1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`
fn line(table: &Table, peer: &str, db: u8, args: &[&[u8]]) -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut line = format!("{}.{:06} [{} {}]", since.as_secs(), since.subsec_micros(), db, peer);
    for arg in shown(table, args) {
        line.push_str(" \"");
        for byte in arg.iter() {
            push_escaped(&mut line, *byte);
        }
        line.push('"');
    }
    line
}

fn push_escaped(line: &mut String, byte: u8) {
    match byte {
        b'"' | b'\\' => line.extend(['\\', char::from(byte)]),
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        7 => line.push_str("\\a"),
        8 => line.push_str("\\b"),
        b' '..=b'~' => line.push(char::from(byte)),
        _ => line.push_str(&format!("\\x{byte:02x}")),
    }
}

impl State {
    /// As [`State::feed_monitors`], for a command that ran for `peer` in the database `db`.
    pub(crate) fn show(&self, peer: &str, db: u8, command: &Command, args: &[&[u8]]) {
        if self.clients.monitors == 0
            || command.flags.has(Flags::SKIP_MONITOR)
            || command.flags.has(Flags::ADMIN)
        {
            return;
        }
        let line = Reply::Status(line(self.table, peer, db, args).into());
        for other in self.clients.by_id.values().filter(|c| c.borrow().subscribed.is_monitor) {
            self.push(other, &line, Client::push_at_once);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        for (command, expected) in [
            ("AUTH a b", "AUTH (redacted) (redacted)"),
            ("hello 3 auth u p setname n", "hello 3 auth (redacted) (redacted) setname n"),
            ("config set requirepass x timeout 3", "config set requirepass (redacted) timeout 3"),
            (
                "config set masterauth x masteruser y",
                "config set masterauth (redacted) masteruser (redacted)",
            ),
            ("config set tls-key-file-pass x hz 1", "config set tls-key-file-pass (redacted) hz 1"),
            ("config set tls-auth-clients no", "config set tls-auth-clients no"),
            ("migrate h 1 k 0 9 auth p keys a", "migrate h 1 k 0 9 auth (redacted) keys a"),
            ("migrate h 1 k 0 9 auth2 u p", "migrate h 1 k 0 9 auth2 (redacted) (redacted)"),
            ("acl setuser bob >p", "acl setuser (redacted) (redacted)"),
            ("hello 3 setname auth auth u p", "hello 3 setname auth auth (redacted) (redacted)"),
            ("hello 3 auth u p auth v q", "hello 3 auth (redacted) (redacted) auth (redacted) (redacted)"),
            ("hello 3 setname auth u p", "hello 3 setname auth (redacted) (redacted)"),
            ("hello auth u p", "hello auth (redacted) (redacted)"),
            ("migrate h 1 k 0 9 auth p auth q", "migrate h 1 k 0 9 auth (redacted) auth (redacted)"),
            ("migrate h 1 k 0 9 keys auth a", "migrate h 1 k 0 9 keys auth a"),
            ("get auth", "get auth"),
        ] {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            assert_eq!(shown(Table::shared(), &args).join(&b' '), expected.as_bytes());
        }
        let table = Table::renamed(&[("config".to_owned(), "conf".to_owned())]);
        let args: [&[u8]; 4] = [b"conf", b"set", b"requirepass", b"x"];
        assert_eq!(shown(table, &args)[3], HIDDEN);
        let mut line = String::new();
        b"a\"'\\\n\x01\xff".iter().for_each(|byte| push_escaped(&mut line, *byte));
        assert_eq!(line, "a\\\"'\\\\\\n\\x01\\xff");
    }
}
