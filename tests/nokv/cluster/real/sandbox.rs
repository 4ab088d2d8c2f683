//! Runs a test again in network, mount and pid namespaces of its own, with an empty `/run`.
//!
//! 1. Its network has no link to the machine's.
//! 2. When the test ends or dies, inside or outside, only the logs of a failure remain: see `init.sh`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Set inside only: the directory of the logs.
const LOGS: &str = "NOKV_SANDBOX_LOGS";
const UNSHARE: &str = "unshare --net --mount --pid --fork --mount-proc";

/// Proof that this process is inside.
pub struct Sandbox {
    logs: PathBuf,
}

impl Sandbox {
    /// Outside, runs the test of this name inside and returns `None`.
    pub fn enter(test: &str) -> Option<Self> {
        if let Some(logs) = std::env::var_os(LOGS) {
            let is_inside = parent_id() == 1 && run("ip -o address").is_empty();
            assert!(is_inside, "{LOGS} is set outside the sandbox");
            return Some(Self { logs: logs.into() });
        }
        if let Err(why) = check_machine() {
            println!("{test} was NOT run: {why}");
            return None;
        }
        let logs = tempfile::Builder::new().prefix("nokv-real-").tempdir().expect("a directory");
        let mut inside = command(UNSHARE)
            .args(["sh", "-c", include_str!("init.sh"), "init"])
            .arg(std::env::current_exe().expect("this program"))
            .args([test, "--exact", "--ignored", "--nocapture"])
            .env(LOGS, logs.path())
            .stdin(Stdio::piped())
            // A signal to our group must not end the shell before it has cleaned up.
            .process_group(0)
            .spawn()
            .expect("unshare runs");
        let _lifeline = inside.stdin.take();
        assert!(inside.wait().expect("it ends").success(), "the logs are in {}", logs.keep().display());
        None
    }

    pub fn log_path(&self, name: &str) -> PathBuf {
        self.logs.join(format!("{name}.log"))
    }

    pub fn log(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.log_path(name)).expect("a log")
    }

    /// Adds a line with the time to a log.
    pub fn note(&self, name: &str, line: &str) {
        let now = humantime::format_rfc3339_millis(std::time::SystemTime::now());
        self.log(name).write_all(format!("{now} {line}\n").as_bytes()).expect("room for the log");
    }
}

fn check_machine() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("it needs root".to_owned());
    }
    libfaketime().ok_or("it needs libfaketime")?;
    let inside = ["nft add table probe", "ip link add type veth"].map(|line| format!("{UNSHARE} {line}"));
    let tools = ["nsenter -V", "fsfreeze -V", "mkfs.ext4 -V", "losetup --find", &inside[0], &inside[1]];
    tools.into_iter().try_for_each(|line| try_run(line).map(drop))
}

pub fn libfaketime() -> Option<String> {
    let debian = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let paths = [&debian, "lib64", "lib"].map(|dir| format!("/usr/{dir}/faketime/libfaketimeMT.so.1"));
    paths.into_iter().find(|path| fs::metadata(path).is_ok())
}

/// A program and its arguments, separated by spaces. No shell reads them.
pub fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a program"));
    command.args(words);
    command
}

pub fn try_run(line: &str) -> Result<String, String> {
    let output = command(line).output().map_err(|error| format!("{line}: {error}"))?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(said) } else { Err(format!("{line}: {said}")) }
}

/// The output of a command that must succeed.
pub fn run(line: &str) -> String {
    try_run(line).unwrap_or_else(|why| panic!("{why}"))
}
