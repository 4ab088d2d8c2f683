//! The modes of new data directories, checkpoints and dumps.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nokv_testkit::process::TestProcess;

/// `nokv` in `dir`, with a umask that lets everyone read.
fn nokv(dir: &Path, args: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", r#"umask 022; exec "$0" "$@""#, env!("CARGO_BIN_EXE_nokv")]);
    command.args(args.split(' ')).current_dir(dir).stdout(Stdio::piped());
    command
}

fn run(dir: &Path, args: &str) {
    let output = nokv(dir, args).output().unwrap();
    assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Serves `dir/db`, writes a key, and makes a dump and the checkpoint `dir/copy`.
fn serve_and_copy(dir: &Path) {
    let mut server = TestProcess::spawn(&mut nokv(dir, "redis --workdir db --addr 127.0.0.1:0"));
    let greeting = server.read_line();
    let address = format!("127.0.0.1:{}", greeting.trim().rsplit(' ').next().unwrap());
    let mut client = BufReader::new(TcpStream::connect(&address).unwrap());
    for command in ["SET k v\r\n", "SAVE\r\n"] {
        let mut reply = String::new();
        client.get_mut().write_all(command.as_bytes()).unwrap();
        client.read_line(&mut reply).unwrap();
        assert_eq!(reply, "+OK\r\n");
    }
    run(dir, &format!("checkpoint --redis-addr {address} copy"));
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn create_open_dir(path: &Path) {
    fs::create_dir(path).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[track_caller]
fn assert_entries_are_private(dir: &Path) {
    assert!(dir.join("CURRENT").exists());
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        assert_eq!(mode(&path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    }
}

#[test]
fn a_server_creates_its_directory_dump_and_checkpoint_for_the_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    serve_and_copy(dir.path());
    for path in ["db", "copy"].map(|name| dir.path().join(name)) {
        assert_eq!(mode(&path), 0o700);
        assert_entries_are_private(&path);
    }
    assert_eq!(mode(&dir.path().join("db/dump.rdb")), 0o600);
}

#[test]
fn an_existing_empty_directory_keeps_its_mode_and_gets_private_content() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["db", "copy"].map(|name| dir.path().join(name));
    for path in &paths {
        create_open_dir(path);
    }
    serve_and_copy(dir.path());
    for path in &paths {
        assert_eq!(mode(path), 0o755);
        assert_entries_are_private(path);
    }
}

#[test]
fn a_database_that_others_can_read_stays_so_and_its_checkpoints_are_private() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "set --workdir db hello world");
    run(dir.path(), "checkpoint --workdir db offline");
    serve_and_copy(dir.path());
    let tables = dir.path().join("db/tables");
    assert_eq!([mode(&dir.path().join("db")), mode(&tables)], [0o755; 2]);
    for entry in fs::read_dir(tables).unwrap() {
        assert_eq!(mode(&entry.unwrap().path()), 0o644);
    }
    for path in ["offline", "copy"].map(|name| dir.path().join(name)) {
        assert_eq!(mode(&path), 0o700);
        assert_entries_are_private(&path);
    }
}
