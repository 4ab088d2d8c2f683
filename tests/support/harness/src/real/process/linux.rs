//! A child under Linux, controlled by signals.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpid};

/// Makes this child end when its parent does.
pub fn die_with_parent() {
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
}

/// Ends this process without any cleanup.
pub fn kill_self() {
    let _ = kill_process(rustix::process::getpid(), Signal::KILL);
}

/// A child. It dies with its owner.
#[derive(Debug)]
pub struct Process {
    pid: Pid,
    /// Not waited for through this: that could not tell a stop from an end.
    _child: Child,
    errors: PathBuf,
    /// How it has ended, once that is known.
    end: Option<WaitStatus>,
}

impl Process {
    /// Starts a child with these arguments; what it says on standard error goes into the file `errors`.
    ///
    /// # Panics
    /// When the system does not let it.
    pub fn start(args: &[String], errors: &Path) -> Self {
        let child = super::spawn(args, errors);
        Self { pid: Pid::from_child(&child), _child: child, errors: errors.to_owned(), end: None }
    }

    /// Its number.
    pub const fn id(&self) -> u32 {
        self.pid.as_raw_nonzero().get().cast_unsigned()
    }

    /// What it said on standard error.
    pub fn said(&self) -> String {
        std::fs::read_to_string(&self.errors).unwrap_or_default()
    }

    fn wait(&mut self, options: WaitOptions) -> Option<WaitStatus> {
        loop {
            match waitpid(Some(self.pid), options) {
                Ok(None) => return None,
                Ok(Some((_, status))) => {
                    self.end = (status.exited() || status.signaled()).then_some(status);
                    return Some(status);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => panic!("wait: {error}"),
            }
        }
    }

    fn end_of(&self, status: WaitStatus) -> String {
        let how = match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => format!("ended with {code}"),
            (_, Some(signal)) => format!("was ended by signal {signal}"),
            _ => "changed its state".to_owned(),
        };
        format!("the process {how} and said: {}", self.said())
    }

    /// Its exit status, if it has ended, and what it said. For the report of a failure.
    pub fn describe(&mut self) -> String {
        match self.end.or_else(|| self.wait(WaitOptions::NOHANG)) {
            Some(status) => self.end_of(status),
            None => format!("the process has not ended, and said: {}", self.said()),
        }
    }

    /// Stops all its threads; returns when they stand.
    ///
    /// # Errors
    /// It ended instead.
    pub fn stop(&mut self) -> Result<(), String> {
        kill_process(self.pid, Signal::STOP).map_err(|e| e.to_string())?;
        // Told when the last thread has stopped.
        match self.wait(WaitOptions::UNTRACED) {
            Some(status) if status.stopped() => Ok(()),
            Some(status) => Err(self.end_of(status)),
            None => Err("nothing to wait for".to_owned()),
        }
    }

    /// Lets it go on.
    ///
    /// # Errors
    /// What the system gives.
    pub fn go_on(&self) -> Result<(), String> {
        kill_process(self.pid, Signal::CONT).map_err(|e| e.to_string())
    }

    /// Kills it with `SIGKILL`; returns when it is gone.
    ///
    /// # Errors
    /// It had ended by itself, or was ended by something else.
    pub fn kill(&mut self) -> Result<(), String> {
        kill_process(self.pid, Signal::KILL).map_err(|e| e.to_string())?;
        match self.wait(WaitOptions::empty()) {
            Some(status) if status.terminating_signal() == Some(Signal::KILL.as_raw()) => Ok(()),
            Some(status) => Err(self.end_of(status)),
            None => Err("nothing to wait for".to_owned()),
        }
    }

    /// Waits until it kills itself with `SIGKILL`.
    ///
    /// # Errors
    /// It ended otherwise, or went on for longer than `timeout`.
    pub fn wait_killed(&mut self, timeout: Duration) -> Result<(), String> {
        let started = Instant::now();
        loop {
            match self.wait(WaitOptions::NOHANG) {
                Some(status) if status.terminating_signal() == Some(Signal::KILL.as_raw()) => return Ok(()),
                Some(status) => return Err(self.end_of(status)),
                None if started.elapsed() > timeout => return Err("the process hangs".to_owned()),
                None => std::thread::sleep(Duration::from_millis(2)),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.end.is_none() {
            let _ = kill_process(self.pid, Signal::KILL);
            let _ = self.wait(WaitOptions::empty());
        }
    }
}
