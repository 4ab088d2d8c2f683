//! Emulates the other binaries of the Go original: invoked through a link named `nokv-config` or
//! `nokv-redis`, the program runs that subcommand.

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;

use clap::error::ErrorKind;

use super::Cli;
use crate::store::{Exit, Failure};

/// The name under which the program was invoked.
pub(crate) enum Name {
    Own,
    /// `nokv-config`, with its command.
    Config(String),
    Redis,
}

/// The program's file name, without `.exe` on Windows.
fn program_name(path: &OsString) -> Option<&str> {
    let name = Path::new(path).file_name()?.to_str()?;
    Some(name.trim_suffix(std::env::consts::EXE_SUFFIX))
}

impl Name {
    /// Reads the program name from `args[0]` and rewrites the arguments to the equivalent `nokv` command.
    pub(crate) fn take(args: &mut Vec<OsString>) -> Self {
        let word = args.get(1).map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
        let (name, command) = match args.first().and_then(|path| program_name(path)) {
            Some("nokv-config") => (Self::Config(word), "config"),
            Some("nokv-redis") => (Self::Redis, "redis"),
            _ => return Self::Own,
        };
        args.splice(..1, ["nokv", command].map(OsString::from));
        name
    }

    /// Applies the defaults of the emulated binary. `nokv-redis` has a default directory, which it ignores on
    /// a cluster.
    pub(crate) fn complete(&self, cli: &mut Cli, has_cluster: bool) {
        match self {
            Self::Redis if has_cluster => cli.workdir = None,
            Self::Redis if cli.config.is_none() && cli.workdir.is_none() => {
                cli.workdir = Some("work_redis".into())
            }
            _ => {}
        }
    }

    /// Prints a usage error or the requested help, and returns the exit status.
    pub(crate) fn usage(&self, usage: &clap::Error, out: &mut dyn Write, err: &mut dyn Write) -> Exit {
        use ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand as NoCommand, InvalidSubcommand};
        let (to, exit): (&mut dyn Write, Exit) = match (self, usage.kind()) {
            (Self::Config(_), NoCommand | InvalidSubcommand) => (out, Exit::Negative),
            (Self::Config(_), ErrorKind::MissingRequiredArgument) => (err, Exit::Negative),
            _ if usage.use_stderr() => (err, Exit::Error),
            _ => (out, Exit::Done),
        };
        // There is nowhere to report a failure to print.
        let _ = write!(to, "{}", usage.render()).and_then(|()| to.flush());
        exit
    }

    /// Prints a failure and returns the exit status.
    pub(crate) fn report_failure(&self, failure: &Failure, err: &mut dyn Write) -> Exit {
        let (line, exit) = match self {
            _ if failure.quiet => return failure.exit,
            Self::Config(command) => {
                (failure.to_string().replacen("nokv", &format!("nokv-config {command}"), 1), Exit::Negative)
            }
            _ => (failure.to_string(), failure.exit),
        };
        // There is nowhere to report a failure to print.
        let _ = writeln!(err, "{line}");
        exit
    }
}
