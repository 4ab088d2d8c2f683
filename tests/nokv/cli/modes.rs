//! The modes of what commands and the library create.

use std::collections::BTreeSet;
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
    serve_and_copy_to(dir, "copy");
}

fn serve_and_copy_to(dir: &Path, checkpoint: &str) {
    let mut server =
        TestProcess::spawn(&mut nokv(dir, "redis --workdir db --addr 127.0.0.1:0 --logfile log"));
    let greeting = server.read_line();
    let address = format!("127.0.0.1:{}", greeting.trim().rsplit(' ').next().unwrap());
    let mut client = BufReader::new(TcpStream::connect(&address).unwrap());
    for command in ["SET k v\r\n", "SAVE\r\n"] {
        let mut reply = String::new();
        client.get_mut().write_all(command.as_bytes()).unwrap();
        client.read_line(&mut reply).unwrap();
        assert_eq!(reply, "+OK\r\n");
    }
    run(dir, &format!("checkpoint --redis-addr {address} {checkpoint}"));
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
    assert_eq!(modes_below(dir), [[0o700].into(), [0o600].into()], "{}", dir.display());
}

#[test]
fn a_server_creates_its_directory_dump_and_checkpoint_for_the_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    chmod(dir.path(), "755 .");
    serve_and_copy(dir.path());
    for path in ["db", "copy"].map(|name| dir.path().join(name)) {
        assert_eq!(mode(&path), 0o700);
        assert_entries_are_private(&path);
    }
    assert_eq!(["db/dump.rdb", "log"].map(|name| mode(&dir.path().join(name))), [0o600, 0o640]);
}

#[test]
fn an_existing_empty_directory_keeps_its_mode_and_shares_its_content_with_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["db", "copy"].map(|name| dir.path().join(name));
    for path in &paths {
        create_open_dir(path);
    }
    serve_and_copy(dir.path());
    for path in &paths {
        assert_eq!(mode(path), 0o755);
        assert_eq!(modes_below(path), [[0o755, 0o750].into(), [0o640].into()], "{}", path.display());
    }
}

/// The modes of all directories, and of all files, at and below `path`.
fn modes_below(path: &Path) -> [BTreeSet<u32>; 2] {
    let mut modes = [BTreeSet::new(), BTreeSet::new()];
    let mut pending = vec![path.to_owned()];
    while let Some(path) = pending.pop() {
        modes[usize::from(path.is_file())].insert(mode(&path));
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    modes
}

fn chmod(dir: &Path, args: &str) {
    assert!(Command::new("chmod").args(args.split(' ')).current_dir(dir).status().unwrap().success());
}

#[test]
fn every_command_creates_its_files_for_the_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    serve_and_copy(dir.path());
    for command in [
        "set --workdir all/set k v",
        "import --workdir all/imported --format rdb db/dump.rdb",
        "compact --workdir all/imported",
        "checkpoint --workdir all/set all/checkpoint",
        "repair --workdir all/checkpoint --apply",
        #[cfg(feature = "cluster")]
        "backup --workdir all/set all/backup",
        #[cfg(feature = "cluster")]
        "restore --workdir all/restored all/backup",
        #[cfg(feature = "cluster")]
        "cluster promote --workdir all/set",
        #[cfg(feature = "cluster")]
        "token --tokens all/tokens operator admin",
    ] {
        run(dir.path(), command);
        assert_eq!(modes_below(&dir.path().join("all")), [[0o700].into(), [0o600].into()], "{command}");
    }
}

#[test]
fn the_library_creates_a_database_and_a_checkpoint_for_the_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let top = dir.path().join("all");
    let db = nokv::Db::open(nokv::Options::new(top.join("db"))).unwrap();
    db.set(b"k", vec![0; 1 << 20]).unwrap();
    db.checkpoint(top.join("copy").to_str().unwrap()).unwrap();
    assert_eq!(modes_below(&top), [[0o700].into(), [0o600].into()]);
}

#[test]
fn a_group_reads_the_dumps_logs_and_checkpoints_in_the_directories_that_are_shared_with_it() {
    let shared = [[0o750].into(), [0o640].into()];
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &format!("set --workdir db large {}", "x".repeat(100_000)));
    run(dir.path(), "checkpoint --workdir db private");
    assert_entries_are_private(&dir.path().join("private"));

    chmod(dir.path(), "-R g+rX db");
    chmod(dir.path(), "750 .");
    serve_and_copy(dir.path());
    for name in ["db", "copy"] {
        assert_eq!(modes_below(&dir.path().join(name)), shared, "{name}");
    }
    assert_eq!(mode(&dir.path().join("log")), 0o640);

    // Its tables are links to files that the group could not read.
    run(dir.path(), "set --workdir private hello world");
    run(dir.path(), "checkpoint --workdir private of-private");
    assert_eq!(modes_below(&dir.path().join("of-private")), shared);
}

#[test]
fn what_root_creates_in_another_users_database_is_that_users() {
    use std::os::unix::fs::{MetadataExt, chown};

    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "set --workdir db hello world");
    fs::create_dir(dir.path().join("db/.copies")).unwrap();
    let entries = || {
        let mut paths = vec![dir.path().join("db")];
        let mut next = 0;
        while let Some(path) = paths.get(next).cloned() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            }
            next += 1;
        }
        paths
    };
    // Only root can give files away. For any other user, they stay that user's own.
    let own = dir.path().metadata().unwrap().uid();
    let owner = if own == 0 { 4711 } else { own };
    entries().iter().for_each(|path| chown(path, Some(owner), None).unwrap());

    run(dir.path(), &format!("set --workdir db large {}", "x".repeat(100_000)));
    for command in ["compact", "backup backup", "checkpoint copy"] {
        run(dir.path(), &format!("{command} --workdir db"));
    }
    serve_and_copy_to(dir.path(), "served");
    for command in ["take-over --workdir db", "restore backup --workdir db/.copies/restored"] {
        run(dir.path(), command);
    }
    let foreign = entries().into_iter().filter(|path| path.metadata().unwrap().uid() != owner);
    assert_eq!(Vec::from_iter(foreign), [""; 0].map(std::path::PathBuf::from));
}

#[test]
fn check_names_the_files_that_all_users_can_read() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "set --workdir db hello world");
    for (change, is_named) in [("-R g+rX db", false), ("-R o+rX db", true), ("o= db", false)] {
        chmod(dir.path(), change);
        let before = modes_below(&dir.path().join("db"));
        let output = nokv(dir.path(), "check --workdir db").output().unwrap();
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{notes}");
        let parts = ["db/CURRENT (mode 644)", "chmod -R o= db"];
        assert_eq!(parts.map(|part| notes.contains(part)), [is_named; 2], "{change}: {notes}");
        assert_eq!(modes_below(&dir.path().join("db")), before);
    }
}

#[test]
fn a_redirected_export_is_private_unless_its_mode_was_chosen() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "set --workdir db hello world");
    let path = dir.path().join("out");
    for (before, text, after) in [(0o644, "", 0o600), (0o640, "", 0o640), (0o644, "earlier\n", 0o644)] {
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
        let out = fs::File::options().append(true).open(&path).unwrap();
        assert!(nokv(dir.path(), "export --workdir db --format tsv").stdout(out).status().unwrap().success());
        assert_eq!(
            (mode(&path), fs::read_to_string(&path).unwrap()),
            (after, format!("{text}hello\tworld\n"))
        );
    }
}
