//! Keeps a server running when its terminal, or the reader of its output, goes away.
//!
//! 1. SIGHUP ends nothing. It creates the log file if that was moved away, and has the certificate and token
//!    files checked at once. SIGUSR1, which many log rotation scripts send, does the same.
//! 2. A failed write to standard output is logged, and is not an error. Output that is blocked at the start
//!    is discarded.
//! 3. Standard error never blocks: see [`log::stderr`].

use std::io::{self, Write};

use super::log;
use crate::args::Command;
use crate::store::{Failure, Result};

/// Returns whether the command runs until it is told to stop.
pub(crate) fn is_server(command: &Command) -> bool {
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
pub(crate) fn survive() -> Result<()> {
    handle_signal().and_then(|()| log::stderr::decouple()).map_err(|error| {
        Failure::new(error.to_string(), "signals", "check the limits for threads and open files")
    })
}

#[cfg(unix)]
fn handle_signal() -> io::Result<()> {
    let mut signals =
        signal_hook::iterator::Signals::new([signal_hook::consts::SIGHUP, signal_hook::consts::SIGUSR1])?;
    let handle = move || {
        for signal in signals.forever() {
            let name = if signal == signal_hook::consts::SIGHUP { "SIGHUP" } else { "SIGUSR1" };
            #[cfg(any(feature = "cluster", feature = "tls"))]
            nokv_net::internal::reloaded::check_now();
            match log::reopen() {
                Ok(()) => tracing::info!("received {name}; the server keeps running"),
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

/// Returns whether standard output is a full pipe or a paused terminal, and stays so for a second.
#[cfg(unix)]
fn is_stdout_blocked() -> bool {
    use std::os::fd::AsFd;
    use std::time::Duration;

    use tokio::net::unix::pipe::Sender;

    let check = || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().is_ok_and(|runtime| {
            runtime.block_on(async {
                // The sender only polls, so the descriptor keeps its mode. A regular file is refused, and
                // never blocks.
                let out = io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked);
                let Ok(out) = out else { return false };
                tokio::time::timeout(Duration::from_secs(1), out.writable()).await.is_err()
            })
        })
    };
    // On its own thread, because the caller may be inside another runtime.
    std::thread::Builder::new().spawn(check).is_ok_and(|thread| thread.join().unwrap_or(false))
}

#[cfg(not(unix))]
fn is_stdout_blocked() -> bool {
    false
}

/// The standard output of a server. After the first failure it discards everything.
pub(crate) struct Output<'a>(Option<&'a mut dyn Write>);

impl<'a> Output<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Self {
        Self((!is_stdout_blocked()).then_some(out))
    }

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
