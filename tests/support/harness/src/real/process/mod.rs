//! A process that is stopped, continued and killed.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod portable;

#[cfg(target_os = "linux")]
pub use linux::{Process, die_with_parent, kill_self};
#[cfg(not(target_os = "linux"))]
pub use portable::{Process, die_with_parent, kill_self};

/// The child's arguments where it is a test program: there the command line belongs to the test harness.
const ARGS: &str = "NOKV_CHILD_ARGS";
/// Stands between them. No path or setting has it.
const BETWEEN: char = '\x1f';

static TEST: OnceLock<&str> = OnceLock::new();

/// Says that this is a test program, and which of its tests calls [`child_main`](super::child_main). That
/// test is ignored unless a child runs it. The first call counts.
pub fn child_is_test(name: &'static str) {
    let _ = TEST.set(name);
}

/// The program that runs as the child: this one again.
pub fn program() -> PathBuf {
    std::env::current_exe().expect("the system knows who we are")
}

/// Tells [`program`] to be a child with these arguments.
pub fn add_child_args(command: &mut Command, args: &[String]) {
    match TEST.get() {
        Some(test) => command
            .args(["--exact", test, "--ignored", "--nocapture"])
            .env(ARGS, args.join(&BETWEEN.to_string())),
        None => command.arg("--child").args(args),
    };
}

/// What [`add_child_args`] told this process; none if it is nobody's child.
pub fn child_args() -> Option<Vec<String>> {
    if TEST.get().is_some() {
        return Some(std::env::var(ARGS).ok()?.split(BETWEEN).map(str::to_owned).collect());
    }
    let mut args = std::env::args().skip(1);
    (args.next()? == "--child").then(|| args.collect())
}

/// Starts a child with these arguments. Its standard error goes into the file `errors`.
fn spawn(args: &[String], errors: &Path) -> Child {
    let file = std::fs::File::create(errors).expect("a file for errors");
    let mut command = Command::new(program());
    add_child_args(&mut command, args);
    // Nothing is written to the pipe. Its end tells the child that its parent is gone.
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(file);
    command.env("RUST_BACKTRACE", "1");
    // A stopped process gets SIGHUP when its group is orphaned, as when the shell that has put the tests in the
    // background exits. A group of its own has its parent in this process, and `die_with_parent` ends it.
    #[cfg(target_os = "linux")]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    // Otherwise glibc keeps a varying share of freed buffers, which tests would count as memory in use.
    command.env("MALLOC_MMAP_THRESHOLD_", "1048576");
    command.spawn().unwrap_or_else(|e| panic!("{}: {e}", program().display()))
}
