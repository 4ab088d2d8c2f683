//! A child on other systems. It can be killed, but not stopped.

use std::path::{Path, PathBuf};
use std::process::Child;

/// Makes this child end when its parent does.
pub fn die_with_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        kill_self();
    });
}

/// Ends this process without any cleanup.
pub fn kill_self() {
    std::process::abort();
}

/// A child. It dies with its owner.
#[derive(Debug)]
pub struct Process {
    child: Child,
    errors: PathBuf,
}

impl Process {
    /// Starts a child with these arguments. Its standard error goes into the file `errors`.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn start(args: &[String], errors: &Path) -> Self {
        Self { child: super::spawn(args, errors), errors: errors.to_owned() }
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// What it wrote to standard error.
    pub fn said(&self) -> String {
        std::fs::read_to_string(&self.errors).unwrap_or_default()
    }

    /// Not supported.
    ///
    /// # Errors
    /// Always.
    pub fn stop(&mut self) -> Result<(), String> {
        Err("this system cannot stop a process".to_owned())
    }

    /// Not supported.
    ///
    /// # Errors
    /// Always.
    pub fn go_on(&self) -> Result<(), String> {
        Err("this system cannot continue a process".to_owned())
    }

    /// Kills it, with `TerminateProcess` on Windows, and returns when it is gone.
    ///
    /// # Errors
    /// It had ended by itself.
    pub fn kill(&mut self) -> Result<(), String> {
        if let Some(status) = self.child.try_wait().map_err(|e| e.to_string())? {
            return Err(format!("the process ended with {status} and said: {}", self.said()));
        }
        self.child.kill().and_then(|()| self.child.wait()).map(drop).map_err(|e| e.to_string())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
