//! No password shows in the process list or in an error of the configuration.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

const SECRET: &str = "hunter2";

fn redis(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(["redis", "--workdir", "db", "--addr", "127.0.0.1:0"]).args(args);
    command.current_dir(dir).stdin(Stdio::null());
    command
}

#[cfg(target_os = "linux")]
#[test]
fn passwords_in_flags_work_and_are_not_in_the_process_list() {
    use std::io::{BufRead, BufReader, Read, Write};

    for daemonize in ["no", "yes"] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = redis(dir.path(), &["--requirepass", SECRET, "--masterauth=hunter2"]);
        command.args([
            "--user",
            "bob",
            "on",
            ">hunter2",
            "+@all",
            "--pidfile",
            "pid",
            "--daemonize",
            daemonize,
        ]);
        let mut child =
            command.env_remove("NOTIFY_SOCKET").stdout(Stdio::piped()).spawn().expect("nokv runs");
        let mut greeting = String::new();
        BufReader::new(child.stdout.as_mut().expect("its output")).read_line(&mut greeting).expect("a line");
        let port = greeting.trim().rsplit(' ').next().expect("a port");
        let mut client = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).expect("it listens");
        // The first reply comes after the pidfile is written.
        let mut first = [0; 5];
        client.write_all(b"AUTH hunter2\r\n").and_then(|()| client.read_exact(&mut first)).expect("a reply");
        let pid = fs::read_to_string(dir.path().join("pid")).unwrap_or_default();
        let shown = fs::read_to_string(format!("/proc/{}/cmdline", pid.trim()));
        client.write_all(b"AUTH bob hunter2\r\nSHUTDOWN NOSAVE\r\n").expect("it reads");
        let mut replies = String::new();
        client.read_to_string(&mut replies).expect("replies");
        child.wait().expect("it exits");
        assert!(&first == b"+OK\r\n" && replies.starts_with("+OK\r\n"), "{replies}");
        let shown = shown.expect("a command line");
        assert!(shown.contains("--requirepass") && !shown.contains(SECRET), "{shown:?}");
    }
}

#[test]
fn errors_of_the_configuration_name_the_place_and_no_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let assert_refused = |args: &[&str], place: &str| {
        let output = redis(dir.path(), args).output().expect("nokv runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && said.contains(place) && !said.contains(SECRET),
            "{args:?}: {said}"
        );
    };
    for (flag, file, text) in [
        ("--config", "a.toml", "[redis]\nrequirepass = hunter2"),
        ("--config", "a.toml", "redis = { requirepass = hunter2 }"),
        ("--config", "a.toml", "[redis]\nuser = [\nhunter2,\n]"),
        ("--config", "r.conf", "requirepass=hunter2"),
        ("--config", "r.conf", "user bob on hunter2"),
        ("--config", "r.conf", "user bob on #hunter2"),
        ("--aclfile", "users.acl", "user bob on <hunter2"),
        ("--aclfile", "users.acl", "user bob (>hunter2 +get)"),
        ("--aclfile", "users.acl", "user bob (>hunter2"),
    ] {
        fs::write(dir.path().join(file), text).expect("a file");
        assert_refused(&[flag, file], file);
    }
    assert_refused(&["--requirepass", SECRET, "more"], "--requirepass");
    assert_refused(&["--user", "bob", ">hunter2", "+nosuch"], "+nosuch");
}
