//! The error of a command, and the exit code that it gives.

use std::{fmt, io};

/// Result of every step of a command.
pub type Result<T> = std::result::Result<T, Failure>;

/// The exit status of the process. Scripts rely on the codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done,
    /// The key does not exist, a check found corruption, the cluster is degraded, or data is known to be
    /// missing.
    Negative,
    /// Any other error.
    Error,
    /// Interrupted by SIGINT. The code is the one that shells report for that signal.
    Interrupted,
}

impl Exit {
    /// The exit code of the process.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Negative => 1,
            Self::Error => 2,
            Self::Interrupted => 130,
        }
    }
}

/// A command error: what failed, where, and what to do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The exit status.
    pub exit: Exit,
    /// What happened.
    pub what: String,
    /// Where: a file, a line, a directory. May be empty.
    pub place: String,
    /// What to do next. May be empty.
    pub next: String,
    /// The long name of the flag whose value is wrong. If a file has set it, its line replaces `place`.
    pub flag: Option<&'static str>,
    /// Print no message, because the output pipe was closed or the problem is already reported.
    pub quiet: bool,
    /// The outcome of the failed write is unknown: it may have been stored.
    pub is_unknown: bool,
}

impl Failure {
    /// An error that ends the command with code 2.
    pub fn new(what: impl Into<String>, place: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            exit: Exit::Error,
            what: what.into(),
            place: place.into(),
            next: next.into(),
            flag: None,
            quiet: false,
            is_unknown: false,
        }
    }

    /// Sets [`Self::flag`].
    pub fn about_flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    /// Replaces the exit status.
    pub fn with_exit(mut self, exit: Exit) -> Self {
        self.exit = exit;
        self
    }

    /// Converts an error from writing the output. A broken pipe ends the command silently with success.
    pub fn output(error: &io::Error) -> Self {
        let quiet = error.kind() == io::ErrorKind::BrokenPipe;
        let mut failure = Self::new(
            format!("the output cannot be written ({error})"),
            "standard output",
            "free some space there or write it elsewhere, then run the command again",
        );
        if quiet {
            failure.exit = Exit::Done;
            failure.quiet = true;
        }
        failure
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nokv")?;
        for part in [&self.what, &self.place, &self.next].into_iter().filter(|part| !part.is_empty()) {
            write!(f, ": {part}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

#[doc(hidden)]
impl From<nokv_server::Error> for Failure {
    fn from(error: nokv_server::Error) -> Self {
        Self { flag: error.flag, ..Self::new(error.what, error.place, error.next) }
    }
}
