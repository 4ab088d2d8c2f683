//! The other programs of NoKV 0.7 are names of this one: a link called `nokv-config` or `nokv-redis` runs that command.

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;

use clap::error::ErrorKind;

use super::args::Cli;
use super::store::{Exit, Failure};

/// The name that the program was called by.
pub(super) enum Name {
    Own,
    /// `nokv-config`, with its command.
    Config(String),
    Redis,
}

impl Name {
    /// Reads the name, and turns the arguments into those of `nokv`.
    pub(super) fn take(args: &mut Vec<OsString>) -> Self {
        let word = args.get(1).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
        let (name, command) = match args.first().and_then(|path| Path::new(path).file_name()?.to_str()) {
            Some("nokv-config") => (Self::Config(word), "config"),
            Some("nokv-redis") => (Self::Redis, "redis"),
            _ => return Self::Own,
        };
        args.splice(..1, ["nokv", command].map(OsString::from));
        name
    }

    /// Fills in the defaults of that program. `nokv-redis` has a directory, and does not use it on a cluster.
    pub(super) fn complete(&self, cli: &mut Cli, has_cluster: bool) {
        match self {
            Self::Redis if has_cluster => cli.workdir = None,
            Self::Redis if cli.config.is_none() && cli.workdir.is_none() => {
                cli.workdir = Some("work_redis".into())
            }
            _ => {}
        }
    }

    /// Tells of wrong arguments, or prints the help that was asked for.
    pub(super) fn usage(&self, usage: &clap::Error, out: &mut dyn Write, err: &mut dyn Write) -> Exit {
        use ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand as NoCommand, InvalidSubcommand};
        let (to, exit): (&mut dyn Write, Exit) = match (self, usage.kind()) {
            (Self::Config(_), NoCommand | InvalidSubcommand) => (out, Exit::Negative),
            (Self::Config(_), ErrorKind::MissingRequiredArgument) => (err, Exit::Negative),
            _ if usage.use_stderr() => (err, Exit::Error),
            _ => (out, Exit::Done),
        };
        // Nothing is left to tell it to if printing fails.
        let _ = write!(to, "{}", usage.render()).and_then(|()| to.flush());
        exit
    }

    /// Tells of a failure.
    pub(super) fn report_failure(&self, failure: &Failure, err: &mut dyn Write) -> Exit {
        let (line, exit) = match self {
            _ if failure.quiet => return failure.exit,
            Self::Config(command) => {
                (failure.to_string().replacen("nokv", &format!("nokv-config {command}"), 1), Exit::Negative)
            }
            _ => (failure.to_string(), failure.exit),
        };
        // As above.
        let _ = writeln!(err, "{line}");
        exit
    }
}
