//! Settings of the Redis server as arguments: `--NAME VALUE...`, as `redis-server` takes them.
//!
//! The flags of `nokv redis` take precedence over settings of the same name. The argument parser never
//! sees a setting.

use std::ffi::{OsStr, OsString};

use clap::Command;
use nokv_redis::conf_file::{self, Directive};
use nokv_redis::settings;

use crate::args::help::long_names;
use crate::store::{Failure, Result};

/// The long flags of a command, each with whether it takes a value.
fn flags(command: &Command) -> Vec<(String, bool)> {
    let of = |arg| long_names(arg).map(|name| (name.to_owned(), arg.get_action().takes_values()));
    command.get_arguments().flat_map(of).collect()
}

/// Returns whether `name` is a setting or another `redis.conf` directive.
fn is_setting(name: &str) -> bool {
    settings::find(name).is_some() || ["include", "loadmodule", "rename-command", "user"].contains(&name)
}

/// Splits `args` into the arguments for the parser, and the `--NAME VALUE...` settings.
pub(crate) fn take(
    command: &Command,
    args: impl IntoIterator<Item = OsString>,
) -> Result<(Vec<OsString>, Vec<Directive>)> {
    let mut args = args.into_iter().peekable();
    let mut own = flags(command);

    // Copy the arguments up to the subcommand.
    let mut out: Vec<OsString> = args.next().into_iter().collect();
    while let Some(arg) = args.next() {
        let takes_value = |(name, takes): &(String, bool)| *takes && arg == *format!("--{name}");
        let has_value = own.iter().any(takes_value);
        let is_flag = arg.as_encoded_bytes().starts_with(b"-");
        let is_redis = arg == "redis";
        out.push(arg);
        if has_value {
            out.extend(args.next());
        } else if is_redis {
            break;
        } else if !is_flag {
            out.extend(args);
            return Ok((out, Vec::new()));
        }
    }

    own.extend(command.find_subcommand("redis").map(flags).unwrap_or_default());
    // `--port` and the TLS settings are declared as flags for the help. Treat them as settings, by Redis's rules.
    own.retain(|(name, _)| name != "port" && !name.starts_with("tls-"));
    own.extend([("help".to_owned(), false), ("version".to_owned(), false)]);

    let mut directives = Vec::new();
    while let Some(arg) = args.next() {
        let text = arg.to_str().unwrap_or_default();
        let Some(name) = text.strip_prefix("--") else {
            out.push(arg);
            continue;
        };

        let own = own.iter().find(|(own, _)| own == name.split('=').next().unwrap_or_default());
        if let Some((_, takes_value)) = own {
            let has_value = *takes_value && !name.contains('=');
            out.push(arg);
            out.extend(if has_value { args.next() } else { None });
            continue;
        }

        // `--port 7000`, `--port=7000`, and `"--port 7000"` as one argument.
        let (name, first) = match name.split_once(['=', ' ']) {
            Some((name, value)) => (name.to_owned(), Some(OsString::from(value))),
            None => (name.to_owned(), None),
        };
        if !is_setting(&name) {
            out.push(arg);
            continue;
        }

        // `--requirepass="a b"` has one value, unless the value carries its own quotes.
        let is_one_value = text.strip_prefix(&format!("--{name}=")).is_some_and(|value| {
            value.trim() == value
                && !value.contains(['"', '\''])
                && settings::find(&name).is_some_and(|setting| !setting.is_list())
        });
        let is_joined = text.contains(' ') && !is_one_value;

        let mut values: Vec<OsString> = first.into_iter().collect();
        if values.is_empty() && !(name == "save" && args.peek().is_some_and(|next| is_named(next))) {
            // The first argument is always a value, even if it starts with `--`.
            values.extend(args.next());
        }
        while let Some(next) = args.next_if(|next| !next.as_encoded_bytes().starts_with(b"--")) {
            values.push(next);
        }
        if values.is_empty() && name == "save" {
            values.push(OsString::new());
        }

        // `--user "bob on +get"`, as a script may have it.
        let is_joined = is_joined || (name == "user" && values.len() == 1);
        let mut words = Vec::from_iter(values.into_iter().map(OsString::into_encoded_bytes));
        if is_joined {
            words = split(&name, &words)?;
        }
        directives.push(Directive::new(&name, words));
    }
    Ok((out, directives))
}

/// Splits values that have several words each, and carry their own quotes.
fn split(name: &str, values: &[Vec<u8>]) -> Result<Vec<Vec<u8>>> {
    let wrong = |what| Failure::new(what, format!("--{name}"), "pass each value as an argument of its own");
    let mut words = Vec::new();
    for value in values {
        words.extend(conf_file::split(value).map_err(wrong)?);
    }
    Ok(words)
}

/// Returns advice for an argument that `nokv redis` does not take.
pub(crate) fn tip(arg: &str) -> Option<String> {
    let Some(typed) = arg.strip_prefix("--") else {
        return match arg {
            "-p" => Some("use '--port PORT'".to_owned()),
            _ if arg.starts_with('-') => None,
            _ if arg.parse::<u16>().is_ok() => Some(format!("pass a port as '--port {arg}'")),
            _ if !arg.contains('.') && !std::path::Path::new(arg).is_file() => {
                Some(format!("pass a database directory as '--workdir {arg}'"))
            }
            _ => Some(format!("pass a configuration file as '--config {arg}'")),
        };
    };

    match typed {
        "password" => return Some("use '--requirepass PASSWORD'".to_owned()),
        "host" => return Some("use '--addr HOST:PORT'".to_owned()),
        _ => {}
    }

    // The length of the part between the common prefix and the common suffix.
    let distance = |name: &str| {
        let prefix = name.bytes().zip(typed.bytes()).take_while(|(a, b)| a == b).count();
        let suffix = name.bytes().rev().zip(typed.bytes().rev()).take_while(|(a, b)| a == b).count();
        name.len().max(typed.len()).saturating_sub(prefix + suffix)
    };
    let (differing, name) = settings::all().map(|setting| (distance(setting.name), setting.name)).min()?;
    (differing <= 2 && typed.len() > 3).then(|| format!("a similar setting exists: '--{name}'"))
}

fn is_named(arg: &OsStr) -> bool {
    arg.to_str().and_then(|arg| arg.strip_prefix("--")).is_some_and(is_setting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::help;

    /// The remaining arguments, and then each setting as `[name|value|value]`.
    fn taken<'a>(args: impl IntoIterator<Item = &'a str>) -> Result<String> {
        let (args, directives) = take(&help::command(), args.into_iter().map(OsString::from))?;
        let mut shown = Vec::from_iter(args.iter().map(|arg| arg.display().to_string()));
        for Directive { name, words, .. } in directives {
            shown.push(format!("[{name}|{}]", String::from_utf8_lossy(&words.join(&b'|'))));
        }
        Ok(shown.join(" "))
    }

    #[test]
    fn redis_settings_are_extracted_from_arguments_and_flags_are_kept() {
        for (given, expected) in [
            ("nokv redis --workdir db --port 7000", "nokv redis --workdir db [port|7000]"),
            ("nokv --workdir redis redis --HZ=5 --sync no", "nokv --workdir redis redis --sync no [hz|5]"),
            ("nokv redis --save 900 1 --save --json", "nokv redis [save|900|1] [save|--json]"),
            ("nokv redis --save --port 1", "nokv redis [save|] [port|1]"),
            ("nokv redis --logfile --x --addr a:1", "nokv redis --addr a:1 [logfile|--x]"),
            ("nokv redis --user bob on ~a\" --insecure", "nokv redis --insecure [user|bob|on|~a\"]"),
            ("nokv redis --tls-port 1 --tls-port 2", "nokv redis [tls-port|1] [tls-port|2]"),
            ("nokv redis --nosuch 1 --help", "nokv redis --nosuch 1 --help"),
            ("nokv scan --port 1", "nokv scan --port 1"),
            ("nokv get redis --port 1", "nokv get redis --port 1"),
        ] {
            assert_eq!(taken(given.split(' ')).unwrap(), expected);
        }
    }

    #[test]
    fn only_a_joined_argument_has_quotes_and_it_is_one_setting() {
        let taken = |given: &[&'static str]| taken([&["nokv", "redis"], given].concat());
        for (given, setting) in [
            (&["--save '60 1'"][..], "save|60 1"),
            (&["--user", "bob on '>a b'"], "user|bob|on|>a b"),
            (&["--requirepass=a b"], "requirepass|a b"),
            (&["--requirepass", "'a\n"], "requirepass|'a\n"),
            (&["--save=60 1"], "save|60|1"),
            (&["--hz 1\nport 2"], "hz|1|port|2"),
        ] {
            assert_eq!(taken(given).unwrap(), format!("nokv redis [{setting}]"));
        }
        let failure = taken(&["--requirepass 'secret"]).unwrap_err();
        assert_eq!((&*failure.what, &*failure.place), ("quotes do not end", "--requirepass"));
    }
}
