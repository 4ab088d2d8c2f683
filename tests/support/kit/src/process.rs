//! A server, or another long-running program, as a child process that does not outlive its test.
//!
//! All functions but [`TestProcess::try_spawn`] panic if the operating system reports an error.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A child process. Dropping it kills the process and waits for its exit.
pub struct TestProcess {
    child: Child,
    /// Its standard output, if that is a pipe.
    stdout: Option<BufReader<ChildStdout>>,
    log: Option<PathBuf>,
    terminates_on_drop: bool,
}

impl TestProcess {
    /// Starts `command` with the standard streams that it specifies.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        match Self::try_spawn(command) {
            Ok(process) => process,
            Err(error) => panic!("cannot start {:?}: {error}", command.get_program()),
        }
    }

    /// Like [`Self::spawn`], for a program that may not be installed.
    ///
    /// # Errors
    /// As [`Command::spawn`].
    pub fn try_spawn(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().map(BufReader::new);
        Ok(Self { child, stdout, log: None, terminates_on_drop: false })
    }

    /// Starts `command` with both output streams in the file `log`, which is printed if the test fails.
    #[track_caller]
    pub fn spawn_with_log(command: &mut Command, log: impl AsRef<Path>) -> Self {
        let log = log.as_ref();
        let file = File::create(log).expect("a log file");
        command.stderr(file.try_clone().expect("a second handle")).stdout(file);
        let mut process = Self::spawn(command);
        process.log = Some(log.to_owned());
        process
    }

    /// Makes the drop send SIGTERM instead of SIGKILL, so that the process shuts down cleanly.
    #[must_use]
    pub fn terminate_on_drop(mut self) -> Self {
        self.terminates_on_drop = true;
        self
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line of its piped standard output, and returns it with its line feed. Returns an
    /// empty string at the end of the output.
    #[track_caller]
    pub fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.as_mut().expect("standard output is a pipe").read_line(&mut line).expect("a line");
        line
    }

    /// Closes the reading end of its piped standard output.
    pub fn close_stdout(&mut self) {
        self.stdout = None;
    }

    /// Takes the reading end of its piped standard error.
    #[track_caller]
    pub fn take_stderr(&mut self) -> ChildStderr {
        self.child.stderr.take().expect("standard error is a pipe")
    }

    /// The current contents of the log of [`Self::spawn_with_log`].
    #[track_caller]
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log.as_ref().expect("the process has a log")).expect("the log file");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits up to a minute until `find` returns a value for the contents of the log.
    #[track_caller]
    pub fn wait_for_log<T>(&self, what: &str, mut find: impl FnMut(&str) -> Option<T>) -> T {
        poll(what, || find(&self.log()))
    }

    /// Sends a signal, such as `"HUP"`. Do not call it after a wait has returned the exit status.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        signal(self.id().into(), name);
    }

    /// Sends SIGKILL, and does not wait.
    #[track_caller]
    pub fn kill(&mut self) {
        self.child.kill().expect("the process is killed");
    }

    /// The exit status, or `None` while the process runs.
    #[track_caller]
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a status")
    }

    /// Closes its standard input, if that is a pipe, and waits for its exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().expect("the process exits")
    }

    /// Sends SIGTERM, and waits up to a minute for the exit. Standard input stays open, because closing it
    /// would end some programs too.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        poll("the process exits", || self.try_wait())
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        // Once the exit status is collected, the id may belong to another process.
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            let is_terminating = self.terminates_on_drop && try_signal(self.id().into(), "TERM");
            if !is_terminating {
                let _ = self.child.kill();
            }
            let _ = self.child.wait();
        }

        if std::thread::panicking()
            && let Some(path) = &self.log
            && let Ok(bytes) = fs::read(path)
        {
            eprintln!("{}:\n{}", path.display(), String::from_utf8_lossy(&bytes));
        }
    }
}

/// Sends a signal, such as `"HUP"`, to a process that the test has started, directly or not.
#[track_caller]
pub fn signal(pid: u64, name: &str) {
    assert!(try_signal(pid, name), "cannot send SIG{name} to process {pid}");
}

fn try_signal(pid: u64, name: &str) -> bool {
    let status = Command::new("kill").args(["-s", name, &pid.to_string()]).status();
    status.is_ok_and(|status| status.success())
}

#[track_caller]
fn poll<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}
