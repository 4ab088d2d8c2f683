//! Keeps a server running when its terminal, or the reader of its output, goes away.
//!
//! 1. SIGHUP ends nothing. It creates the log file if that was moved away, and has the certificate and token files
//!    checked at once.
//! 2. A failed write to standard output is logged, and is not an error.
//! 3. Standard error never blocks: see [`log::stderr`].

use std::io::{self, Write};

use super::args::Command;
use super::log;
use super::store::{Failure, Result};

/// Returns whether the command runs until it is told to stop.
pub(super) fn is_server(command: &Command) -> bool {
    match command {
        #[cfg(feature = "redis")]
        Command::Redis(_) => true,
        Command::Serve(_) | Command::Pd(_) => true,
        Command::Cluster(args) => args.is_server(),
        Command::Workload(args) => args.hold,
        _ => false,
    }
}

/// Handles SIGHUP and decouples standard error, for the rest of the process's life.
pub(super) fn survive() -> Result<()> {
    handle_signal().and_then(|()| log::stderr::decouple()).map_err(|error| {
        Failure::new(error.to_string(), "signals", "check the limits for threads and open files")
    })
}

#[cfg(unix)]
fn handle_signal() -> io::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGHUP])?;
    let handle = move || {
        for _ in signals.forever() {
            #[cfg(any(feature = "cluster", feature = "tls"))]
            nokv_net::reloaded::check_now();
            match log::reopen() {
                Ok(()) => tracing::info!("received SIGHUP; the server keeps running"),
                Err(error) => {
                    tracing::error!(%error, "cannot reopen the log file; logging to standard error")
                }
            }
        }
    };
    std::thread::Builder::new().name("nokv-hangup".to_owned()).spawn(handle).map(drop)
}

#[cfg(not(unix))]
fn handle_signal() -> io::Result<()> {
    Ok(())
}

/// The standard output of a server. After the first failure it discards everything.
pub(super) struct Output<'a>(pub Option<&'a mut dyn Write>);

impl Output<'_> {
    fn attempt(&mut self, step: impl FnOnce(&mut dyn Write) -> io::Result<()>) {
        if let Some(Err(error)) = self.0.as_mut().map(|out| step(*out)) {
            tracing::warn!(%error, "cannot write to standard output");
            self.0 = None;
        }
    }
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.attempt(|out| out.write_all(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.attempt(|out| out.flush());
        Ok(())
    }
}
