//! Accepts Go-style flags (`-addr`, `-json=true`, `-store-id 0x10`) for the commands that the Go original
//! also has.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, Command};

use super::help::long_names;

/// The commands that accept Go-style flags.
const COMMANDS: [&str; 8] = ["config", "manifest", "pd", "redis", "regions", "serve", "stats", "vlog"];
/// The only Go-style flags of `redis`. Other words, such as `-sync`, may be ACL rules.
const OF_REDIS: [&str; 6] = ["addr", "addr-scope", "metrics-addr", "pd-addr", "raft-config", "workdir"];

/// Finds the long flag `name` in `command` or its subcommands.
fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let own = command.get_arguments().find(|arg| long_names(arg).any(|long| long == name));
    own.or_else(|| command.get_subcommands().find_map(|sub| find(sub, name)))
}

/// Converts the hexadecimal value of a numeric flag to decimal.
fn decimal(flag: &Arg, value: &str) -> Option<String> {
    let kind = flag.get_value_parser().type_id();
    let is_number =
        [TypeId::of::<u64>(), TypeId::of::<u32>(), TypeId::of::<u16>()].iter().any(|id| kind == *id);
    if !is_number {
        return None;
    }
    let digits = value.strip_prefix("0x").or_else(|| value.strip_prefix("0X"))?;
    u64::from_str_radix(digits, 16).ok().map(|number| number.to_string())
}

/// Rewrites Go-style flags to the syntax that clap accepts.
pub(crate) fn take(command: &Command, args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args = args.into_iter();
    let mut taken: Vec<OsString> = args.by_ref().take(2).collect();
    // Only the first argument selects the command: a later one may be a key.
    let sub = taken.get(1).and_then(|name| command.find_subcommand(name));
    let sub = sub.filter(|sub| COMMANDS.contains(&sub.get_name()));
    let flag = |name: &str| {
        let sub = sub.filter(|sub| sub.get_name() != "redis" || OF_REDIS.contains(&name))?;
        find(sub, name)
            .or_else(|| command.get_arguments().find(|arg| long_names(arg).any(|long| long == name)))
    };

    while let Some(arg) = args.next() {
        let text = arg.to_str().and_then(|text| text.strip_prefix("--").or_else(|| text.strip_prefix('-')));
        let text = text.unwrap_or_default();
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let Some(flag) = flag(name) else {
            let is_end = arg == "--";
            taken.push(arg);
            if is_end {
                break;
            }
            continue;
        };

        let long = format!("--{name}");
        match (flag.get_action().takes_values(), value) {
            (false, Some("0" | "f" | "F" | "false" | "False" | "FALSE")) => {}
            (false, None | Some("1" | "t" | "T" | "true" | "True" | "TRUE")) => taken.push(long.into()),
            (_, Some(value)) => {
                taken.push(format!("{long}={}", decimal(flag, value).as_deref().unwrap_or(value)).into())
            }
            (true, None) => {
                let plain = |value: OsString| {
                    value.to_str().and_then(|text| decimal(flag, text)).map_or(value, Into::into)
                };
                taken.extend([long.into()].into_iter().chain(args.next().map(plain)));
            }
        }
    }

    taken.extend(args);
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::help::command;

    #[test]
    fn go_compatible_commands_accept_long_flags_with_one_dash() {
        let of = |line: &str| {
            let args = take(&command(), line.split(' ').map(OsString::from));
            args.iter().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
        };
        for (line, taken) in [
            ("nokv serve -workdir d -store-id=1 --addr x", "nokv serve --workdir d --store-id=1 --addr x"),
            ("nokv config pd -config f -scope docker", "nokv config pd --config f --scope docker"),
            ("nokv serve -h -unknown 1", "nokv serve -h -unknown 1"),
            (
                "nokv pd -id-start 0x10 -workdir 0x10 -json=true",
                "nokv pd --id-start 16 --workdir 0x10 --json",
            ),
            ("nokv regions -json=false", "nokv regions"),
            ("nokv redis --user bob -sync", "nokv redis --user bob -sync"),
            ("nokv set -json v", "nokv set -json v"),
        ] {
            assert_eq!(of(line), taken);
        }
    }
}
