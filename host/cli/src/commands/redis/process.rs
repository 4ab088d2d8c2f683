//! Process management for the Redis server: daemonizing, systemd notification and the pidfile.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use nokv_vfs_std::create::{self, Readers};

use crate::store::{Failure, Result};

/// The environment variable that marks the daemonized child process.
const VARIABLE: &str = "NOKV_IN_BACKGROUND";

/// Returns whether to spawn a background child. Never under systemd, which waits for a notification from this
/// process.
pub(super) fn should_daemonize(daemonize: bool) -> bool {
    daemonize && !is_background() && std::env::var_os("NOTIFY_SOCKET").is_none()
}

fn is_background() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Re-executes this program with the same arguments, and returns the child's startup line once it is serving.
///
/// # Errors
/// Fails if the child cannot be spawned, or exits before serving. In the latter case it has printed its own
/// error.
#[cfg(unix)]
pub(super) fn start_background() -> Result<Vec<u8>> {
    use std::io::Read;
    use std::process::{Command, Stdio};
    let wrong = |error: std::io::Error| {
        let next = "pass --daemonize no, and use a service manager or a shell to start it";
        Failure::new(format!("the server cannot start in the background: {error}"), "daemonize yes", next)
    };

    let program = std::env::current_exe().map_err(wrong)?;
    let mut child = Command::new(program)
        .args(crate::process::arguments::original().skip(1))
        .env(VARIABLE, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(wrong)?;

    // The child closes its standard output when it is ready or exits.
    let mut said = Vec::new();
    if let Some(mut out) = child.stdout.take() {
        out.read_to_end(&mut said).map_err(wrong)?;
    }
    if said.is_empty() {
        child.wait().map_err(wrong)?;
        let mut failure =
            Failure::new("the server did not start", "daemonize yes", "its own message says why");
        failure.quiet = true;
        return Err(failure);
    }
    Ok(said)
}

/// Daemonizing is not supported on this platform.
///
/// # Errors
/// Always.
#[cfg(not(unix))]
pub(super) fn start_background() -> Result<Vec<u8>> {
    let next = "pass --daemonize no, and use a service manager";
    Err(Failure::new("this platform does not support daemonizing", "daemonize yes", next))
}

/// Notifies systemd that the server is ready. A daemonized process also detaches from its terminal.
pub(super) fn notify_ready() {
    #[cfg(unix)]
    {
        if let Err(error) = notify_systemd("READY=1") {
            tracing::warn!(%error, "cannot notify systemd that the server is ready");
        }
        if is_background() {
            leave_terminal();
        }
    }
}

#[cfg(unix)]
fn leave_terminal() {
    // Both steps succeed in a newly spawned process. A failure only leaves it attached to the terminal.
    let _ = rustix::process::setsid();
    if let Ok(null) = fs::OpenOptions::new().read(true).write(true).open("/dev/null") {
        let _ = rustix::stdio::dup2_stderr(&null);
        let _ = rustix::stdio::dup2_stdout(&null);
    }
}

/// Sends a state line to `NOTIFY_SOCKET`, if that is set.
#[cfg(unix)]
fn notify_systemd(line: &str) -> std::io::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Ok(()) };
    let address = match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            use std::os::linux::net::SocketAddrExt;
            SocketAddr::from_abstract_name(name)?
        }
        _ => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(line.as_bytes(), &address).map(drop)
}

/// A pidfile, deleted on drop.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// Writes the pidfile. As in Redis, a failure is only logged.
    pub(super) fn write(path: Option<&Path>) -> Option<Self> {
        let path = path?;
        let file = create::open(path, fs::File::options().write(true).truncate(true), Readers::All);
        match file.and_then(|mut file| writeln!(file, "{}", std::process::id())) {
            Ok(()) => Some(Self(path.to_owned())),
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot write the pidfile");
                None
            }
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The path may lead to another server's file by now.
        if fs::read_to_string(&self.0).is_ok_and(|pid| pid.trim().parse() == Ok(std::process::id())) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_holds_the_pid_and_is_removed_on_drop() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pid");
        let file = PidFile::write(Some(&path));
        assert_eq!(fs::read_to_string(&path).expect("a file"), format!("{}\n", std::process::id()));
        drop(file);
        assert!(!path.exists() && PidFile::write(Some(&dir.path().join("none/pid"))).is_none());
    }
}
