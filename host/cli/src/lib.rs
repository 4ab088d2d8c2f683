//! The `nokv` command line: parses the arguments and dispatches to the commands.
//!
//! - Results go to standard output; errors, notes and progress go to standard error.
//! - An error is one line: `nokv: what: where: what to do next`.
//! - If the reader closes standard output early (`| head`), the command exits without an error.
//! - Commands on a directory access the engine through the traits in `store`, which `store::db` implements.
//!
//! | module | contents |
//! |---|---|
//! | `args` | the list of commands, global flags, value parsers, rewriting of older syntax |
//! | `commands` | one folder per task, with the arguments of its commands |
//! | `session`, `store` | the state of an invocation; databases and backup locations |
//! | `records`, `output` | record formats; text, JSON and progress bars |
//! | `process` | logging, signals, the process list |
//!
//! The package `nokv-server` resolves the settings and assembles the servers.

mod args;
mod commands;
mod output;
mod process;
mod records;
mod session;
mod store;

use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::ExitCode;

use clap::FromArgMatches;

use args::{Cli, Command, go_flags, help, moment, names, node_file};
use commands::cluster;
use process::{hangup, log};
use session::Session;
use store::{Backend, Exit, Failure, db};

/// For the tests of NoKV. Not part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::args::help::command;
    pub use crate::commands::monitor::remote::Endpoint;
    pub use crate::output::units::clip;

    pub mod records {
        pub use crate::records::*;
    }
}

/// Runs the command in the process's arguments, with the real file system and the standard streams.
pub fn main() -> ExitCode {
    process::arguments::hide_secrets();
    #[cfg(any(feature = "redis", feature = "cluster"))]
    nokv_server::memory::heap::own_process();
    // The main thread has 1 or 2 MiB of stack on Windows, and 8 MiB elsewhere.
    if cfg!(windows)
        && let Ok(thread) =
            std::thread::Builder::new().name("main".to_owned()).stack_size(8 << 20).spawn(on_stdio)
    {
        return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
    on_stdio()
}

fn on_stdio() -> ExitCode {
    let stdout = io::stdout();
    let draw = !stdout.is_terminal();
    let mut out = BufWriter::with_capacity(256 << 10, stdout.lock());
    let exit = run(&db::Files, process::arguments::original(), &mut out, &mut log::stderr::Stderr, draw);
    nokv_net::internal::audit::flush();
    log::stderr::finish();
    ExitCode::from(exit.code())
}

/// Runs one command. `draw` allows progress bars while the command prints records.
pub fn run(
    backend: &impl Backend,
    args: impl IntoIterator<Item = OsString>,
    out: &mut dyn Write,
    err: &mut dyn Write,
    draw: bool,
) -> Exit {
    let command = help::command();
    let mut typed = args.into_iter().collect();
    let name = names::Name::take(&mut typed);
    let args = go_flags::take(&command, typed.iter().cloned());
    let has_go_flags = args != typed;
    #[cfg(feature = "redis")]
    let (args, redis_settings) = match commands::redis::settings::take(&command, args) {
        Ok(taken) => taken,
        Err(failure) => return name.report_failure(&failure, err),
    };

    let (file_flags, sources) = match node_file::read(&command, &typed, &args) {
        Ok(read) => read,
        Err(failure) => return name.report_failure(&failure, err),
    };

    let command = file_flags.fill(command);
    let earlier_configs = args::config_files::earlier(&args);
    let mut cli = match command.try_get_matches_from(args).and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => cli.with_earlier_configs(earlier_configs, err),
        Err(usage) => return name.usage(&help::suggest(usage), out, err),
    };
    #[cfg(feature = "redis")]
    if let Command::Redis(args) = &mut cli.command {
        args.settings = redis_settings;
    }

    #[cfg(unix)]
    if let Err(error) = process::redirect::protect(&cli.command) {
        // There is nowhere to report a failure to print.
        let _ = writeln!(err, "nokv: note: all users may be able to read the output file: {error}");
    }

    let is_server = hangup::is_server(&cli.command);
    let out: &mut dyn Write = if is_server { &mut hangup::Output::new(out) } else { out };
    let result = cluster::addresses(&cli).and_then(|addresses| {
        // This command creates the credential files, so it must run before they are loaded.
        if let Some(args) = cluster::certs::requested(&cli.command) {
            return Session::new(backend, out, err, cli.json, draw).certs(args);
        }

        if is_server {
            hangup::survive()?;
        }
        if addresses.is_some()
            || matches!(cli.command, Command::Serve(_) | Command::Pd(_) | Command::Cluster(_))
        {
            cli.credentials.install()?;
        }

        name.complete(&mut cli, addresses.is_some());
        match addresses {
            Some(addresses) => cluster::run(&addresses, &cli, out, err, draw),
            None if cli.command.read_time().is_some() => Err(moment::needs_cluster()),
            None => Session {
                has_go_flags,
                sources,
                file_flags,
                ..Session::new(backend, out, err, cli.json, draw)
            }
            .run(&cli),
        }
    });
    // Flush on failure too: `wal dump` must show the records that precede a corruption.
    let flushed = out.flush().map_err(|e| Failure::output(&e));
    result.and(flushed).map_or_else(|failure| name.report_failure(&failure, err), |()| Exit::Done)
}
