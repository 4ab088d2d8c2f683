//! What a server starts with: its effective settings for each layout of files and flags, and the files of
//! Redis.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nokv_testkit::process::TestProcess;

const PACKAGED: &str = include_str!("../../../host/packaging/redis.conf");

fn nokv(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(line.split(' ').map(|word| word.trim_matches('\'')));
    command.current_dir(dir).stdin(Stdio::null()).env_remove("NOKV_CLUSTER");
    command
}

fn run(dir: &Path, line: &str) -> (bool, String) {
    let Output { status, stdout, stderr } = nokv(dir, line).output().expect("nokv runs");
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

fn with_files(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, bytes) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, bytes).expect("a file");
    }
    dir
}

/// A server and a connection to it. Its log is the file `log`.
struct Server {
    _process: TestProcess,
    connection: BufReader<TcpStream>,
}

impl Server {
    fn start(dir: &Path, line: &str) -> Self {
        let log = fs::File::create(dir.join("log")).expect("a file");
        let mut process =
            TestProcess::spawn(nokv(dir, line).stdout(Stdio::piped()).stderr(log)).terminate_on_drop();
        let port = loop {
            let said = process.read_line();
            assert!(!said.is_empty(), "{line}: {}", fs::read_to_string(dir.join("log")).expect("a log"));
            if let Some((_, node)) = said.split_once(" listens at ") {
                assert!(run(dir, &format!("cluster init --cluster {}", node.trim())).0);
            }
            if let Some((_, rest)) =
                said.split_once(" -p ").or_else(|| said.split_once("gateway is at 127.0.0.1:"))
            {
                break rest.split_whitespace().next().expect("a port").to_owned();
            }
        };
        let connection = BufReader::new(TcpStream::connect(format!("127.0.0.1:{port}")).expect("it listens"));
        Self { _process: process, connection }
    }

    /// Returns the last line of the reply, once the server has loaded its data.
    fn ask(&mut self, command: &str) -> String {
        loop {
            self.connection
                .get_mut()
                .write_all(format!("{command}\r\nECHO end\r\n").as_bytes())
                .expect("it reads");
            let lines = (&mut self.connection).lines().map(|line| line.expect("a reply"));
            let lines = Vec::from_iter(lines.take_while(|line| line != "end"));
            let last = &lines[lines.len() - 2];
            if !last.starts_with("-LOADING") {
                return last.clone();
            }
        }
    }
}

/// Files, arguments, the expected `name=value` of settings, and the directory that must hold the database.
type Layout = (&'static [(&'static str, &'static str)], &'static str, &'static str, &'static str);

fn assert_layouts(layouts: &[Layout]) {
    for (files, line, expected, database) in layouts {
        let dir = with_files(&Vec::from_iter(files.iter().map(|(name, text)| (*name, text.as_bytes()))));
        let mut server = Server::start(dir.path(), line);
        let settings = Vec::from_iter(expected.split(", ").map(|pair| pair.split_once('=').expect("a pair")));
        if let Some((_, password)) = settings.iter().find(|(name, _)| *name == "requirepass") {
            assert_eq!(server.ask(&format!("AUTH {password}")), "+OK", "{line}");
        }
        for (name, value) in settings {
            assert_eq!(server.ask(&format!("CONFIG GET {name}")), value, "{name} of {line}");
        }
        assert!(dir.path().join(database).join("wal").is_dir(), "{line} has no database in {database}");
    }
}

#[test]
fn each_layout_of_a_standalone_server_gives_its_settings() {
    assert_layouts(&[
        (
            &[],
            "redis --workdir db --port 0",
            "appendfsync=everysec, bind=127.0.0.1, protected-mode=yes",
            "db",
        ),
        (
            &[("redis.conf", PACKAGED), ("data/x", "")],
            "redis --config redis.conf --dir data --port 0",
            "appendfsync=everysec",
            "data/nokv",
        ),
        (
            &[("redis.conf", "appendfsync always\nrequirepass secret\nmaxclients 70")],
            "redis --workdir db --config redis.conf --maxclients 50 --port 0",
            "requirepass=secret, appendfsync=always, maxclients=50",
            "db",
        ),
        (
            &[
                ("a.conf", "timeout 1\nhz 11\nsave 1 2\ninclude b.conf\nhz 12"),
                ("b.conf", "timeout 2\nhz 13\nsave 3 4"),
                ("c.conf", "dir db"),
            ],
            "redis --config a.conf --config c.conf --port 0",
            "timeout=2, hz=12, save=1 2 3 4",
            "db",
        ),
        (
            &[
                ("a.conf", "dir by-dir\nrequirepass a"),
                ("b.toml", "work_dir = 'by-toml'\nsync_writes = true"),
            ],
            "redis --config a.conf --config b.toml --port 0",
            "requirepass=a, appendfsync=always, nokv-options=b.toml",
            "by-toml",
        ),
        (
            &[("a.conf", "dir by-dir"), ("b.toml", "work_dir = 'by-toml'\nsync_writes = true")],
            "redis --config b.toml --config a.conf --sync no --appendfsync always --port 0",
            "appendfsync=no",
            "by-dir",
        ),
        (
            &[
                ("a.conf", "nokv-options o.toml"),
                ("o.toml", "work_dir = 'db'\nsync_writes = true"),
                ("p.toml", "sync_writes = false"),
            ],
            "redis --config p.toml --config a.conf --port 0",
            "appendfsync=everysec, nokv-options=o.toml",
            "db",
        ),
        (
            &[("o.toml", "sync_writes = true"), ("p.toml", "sync_writes = false")],
            "redis --nokv-options o.toml --config p.toml --dir db --addr 127.0.0.1:0 --port 1 --insecure",
            "appendfsync=always, protected-mode=no",
            "db",
        ),
    ]);
}

#[cfg(feature = "cluster")]
#[test]
fn each_layout_of_a_node_and_a_local_cluster_gives_its_settings() {
    const NODE: &str = "workdir = 'by-file'\nstore_id = 1\naddr = '127.0.0.1:0'\nredis_addr = '127.0.0.1:0'\n\
                        redis_password_file = 'password'\n[redis]\nrequirepass = 'table'\ntimeout = 5\nmaxclients = 70";
    assert_layouts(&[
        (
            &[("node.toml", NODE), ("password", "file\n")],
            "serve --config node.toml",
            "requirepass=file, timeout=5",
            "by-file",
        ),
        (
            &[("node.toml", NODE), ("own.toml", "[redis]\nrequirepass = 'own'\ntimeout = 6")],
            "serve --config node.toml --config own.toml --workdir db --insecure",
            "requirepass=own, timeout=6, maxclients=70, protected-mode=no",
            "db",
        ),
        (
            &[("o.toml", "work_dir = 'by-toml'")],
            "cluster --nodes 1 --config o.toml --redis-addr 127.0.0.1:0",
            "protected-mode=yes, bind=127.0.0.1",
            "by-toml/node-1",
        ),
    ]);
}

#[test]
fn an_empty_address_turns_the_backup_of_a_file_off() {
    let dir = with_files(&[("redis.conf", b"nokv-backup backup\nnokv-backup-retention 7d")]);
    drop(Server::start(dir.path(), "redis --config redis.conf --workdir db --port 0 --nokv-backup ''"));
    assert!(!dir.path().join("backup").exists());
}

#[test]
fn a_server_does_not_start_empty_beside_the_database_of_an_overridden_work_dir() {
    let dir = with_files(&[
        ("stock.conf", b"dir stock"),
        ("own.conf", b"nokv-options o.toml"),
        ("o.toml", b"work_dir = 'data'"),
    ]);
    assert!(run(dir.path(), "set --workdir data k v").0);
    let (has_started, said) = run(dir.path(), "redis --config stock.conf --config own.conf --port 0");
    assert!(
        !has_started
            && said.contains("work_dir names the database in data")
            && said.contains("stock.conf line 1"),
        "{said}"
    );
}

/// The key `k` is 1.
const DUMP: &[u8] = b"REDIS0004\x00\x01k\x011\xff";
const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n";
const MANIFEST: &[u8] = b"file base seq 1 type b\nfile incr seq 1 type i\n";

#[test]
fn a_new_server_loads_the_append_only_files_once_and_serves_nothing_of_damaged_ones() {
    const START: &str = "redis --dir d --appendonly yes --port 0";
    let incr = "d/appendonlydir/incr";
    let damaged = [INCR, b"\0"].concat();
    let manifest = ("d/appendonlydir/appendonly.aof.manifest", MANIFEST);
    let dir = with_files(&[("d/dump.rdb", DUMP), ("d/appendonlydir/base", DUMP), manifest, (incr, &damaged)]);
    let (has_served, said) = run(dir.path(), START);
    assert!(
        !has_served && said.contains("incr: this is no command") && said.contains("at byte 21"),
        "{said}"
    );

    // The unfinished load goes on, also without the setting.
    fs::write(dir.path().join(incr), INCR).expect("a file");
    assert_eq!(Server::start(dir.path(), "redis --dir d --port 0").ask("INCR k"), ":3");
    assert_eq!(Server::start(dir.path(), START).ask("GET k"), "3");
    let log = fs::read_to_string(dir.path().join("log")).expect("a log");
    assert!(!log.contains("dump.rdb"), "{log}");

    // To restore the server's own dump, the operator deletes the database.
    assert_eq!(Server::start(dir.path(), START).ask("SAVE"), "+OK");
    fs::remove_dir_all(dir.path().join("d/nokv")).expect("a directory");
    let (has_served, said) = run(dir.path(), START);
    assert!(!has_served && said.contains("dump.rdb was written by NoKV"), "{said}");
}

#[test]
fn a_new_database_loads_the_dump_of_a_dir_that_workdir_overrides_and_stops_at_a_replaced_one() {
    const START: &str = "redis --dir d --workdir db --port 0";
    let dir = with_files(&[("d/dump.rdb", DUMP)]);
    assert_eq!(Server::start(dir.path(), START).ask("INCR k"), ":2");
    assert_eq!(Server::start(dir.path(), START).ask("GET k"), "2");

    fs::write(dir.path().join("d/dump.rdb"), b"REDIS0004\x00\x01k\x017\xff").expect("a file");
    let (has_served, said) = run(dir.path(), START);
    assert!(!has_served && said.contains("dump.rdb has data that this database has not read"), "{said}");
    assert!(run(dir.path(), "import --workdir db d/dump.rdb").0);
    assert_eq!(Server::start(dir.path(), START).ask("GET k"), "7");
}

#[test]
fn an_import_names_its_own_flag_for_an_unsupported_type() {
    let dir = with_files(&[("a.aof", b"*2\r\n$9\r\nFT.CREATE\r\n$1\r\ni\r\n")]);
    let (is_done, said) = run(dir.path(), "import --workdir db a.aof");
    assert!(!is_done && said.contains("--skip-unsupported") && !said.contains("nokv-skip"), "{said}");
}

#[test]
fn an_import_of_append_only_files_replaces_only_their_keys() {
    let flushing = [DUMP, b"*1\r\n$8\r\nFLUSHALL\r\n", INCR, INCR, INCR].concat();
    let cut = [INCR, &INCR[..9]].concat();
    let files = [
        ("d/base", DUMP),
        ("d/incr", INCR),
        ("d/a.manifest", MANIFEST),
        ("one.aof", &flushing),
        ("plain.aof", &cut),
    ];
    let dir = with_files(&files);
    assert!(run(dir.path(), "set --workdir db other v").0);
    for (input, value) in [("d", "2\n"), ("one.aof", "3\n"), ("d/a.manifest", "2\n"), ("plain.aof", "1\n")] {
        let (is_done, said) = run(dir.path(), &format!("import --workdir db {input}"));
        assert!(
            is_done && said.contains("ends within a command") == (input == "plain.aof"),
            "{input}: {said}"
        );
        assert_eq!(run(dir.path(), "get --workdir db k").1, value, "{input}");
    }
    assert_eq!(run(dir.path(), "get --workdir db other").1, "v\n");
}

#[test]
fn an_import_of_a_directory_of_redis_says_which_files_to_name() {
    let dir = with_files(&[("d/dump.rdb", DUMP)]);
    let (is_done, said) = run(dir.path(), "import --workdir db d");
    assert!(!is_done && said.contains("name dump.rdb or appendonlydir"), "{said}");
    assert!(!dir.path().join("db").exists());
}

#[test]
fn a_second_dump_is_refused_unless_it_is_to_be_skipped() {
    let dir = with_files(&[("d/dump.rdb", &[DUMP, DUMP].concat())]);
    for line in ["import --workdir db d/dump.rdb", "redis --dir d --port 0"] {
        let (is_done, said) = run(dir.path(), line);
        assert!(!is_done && said.contains("a second dump follows"), "{line}: {said}");
    }
    let (is_done, said) = run(dir.path(), "import --workdir db --skip-unsupported d/dump.rdb");
    assert!(is_done && said.contains("skipped: a second dump"), "{said}");
}

#[test]
fn a_database_that_no_server_has_opened_is_exported_as_a_dump() {
    let dir = with_files(&[]);
    assert!(run(dir.path(), "set --workdir db name Ada").0);
    let (is_done, dump) = run(dir.path(), "export --workdir db --format rdb");
    assert!(is_done && dump.starts_with("REDIS") && dump.contains("Ada"), "{dump}");
}

#[test]
fn an_import_refuses_one_part_of_append_only_files() {
    let dir =
        with_files(&[("d/base", DUMP), ("d/incr", INCR), ("d/a.manifest", MANIFEST), ("d/other", DUMP)]);
    for part in ["base", "incr"] {
        let (is_done, said) = run(dir.path(), &format!("import --workdir db d/{part}"));
        assert!(!is_done && said.contains("only a part of the data"), "{said}");
    }
    assert!(run(dir.path(), "import --workdir db d/other").0);
    fs::write(dir.path().join("d/incr"), "").expect("a file");
    assert!(run(dir.path(), "import --workdir db d/base").0);
}

#[test]
fn a_clean_stop_writes_a_dump_if_the_server_has_save_points_or_began_from_one() {
    for (has_dump, settings, expected) in [
        (true, "", Some("3")),
        (true, " --save ''", Some("1")),
        (true, " --config packaged.conf", Some("1")),
        (false, " --save 3600 1", Some("2")),
        (false, "", None),
    ] {
        let dump = if has_dump { "d/dump.rdb" } else { "elsewhere.rdb" };
        let dir = with_files(&[(dump, DUMP), ("packaged.conf", PACKAGED.as_bytes())]);
        for _ in 0..2 {
            Server::start(dir.path(), &format!("redis --dir d --port 0{settings}")).ask("INCR k");
        }
        let is_imported = run(dir.path(), "import --workdir copy d/dump.rdb").0;
        let value = is_imported.then(|| run(dir.path(), "get --workdir copy k").1);
        assert_eq!(value.as_deref().map(str::trim), expected, "{has_dump} {settings}");
    }
}

#[test]
fn every_target_may_be_a_fresh_volume_and_a_refusal_names_the_entry() {
    let mut commands = vec!["checkpoint --workdir db db/../TO"];
    let dir = with_files(&[]);
    assert!(run(dir.path(), "set --workdir db k v").0);
    if cfg!(feature = "cluster") {
        assert!(run(dir.path(), "backup --workdir db backup").0);
        commands.push("restore backup --workdir TO");
    }

    for (number, command) in commands.into_iter().enumerate() {
        let name = format!("volume-{number}");
        let volume = dir.path().join(&name);
        fs::create_dir_all(volume.join("lost+found")).expect("a directory");
        for file in [".password", "notes.txt"] {
            fs::write(volume.join(file), "text").expect("a file");
        }
        let (is_done, said) = run(dir.path(), &command.replace("TO", &name));
        assert!(!is_done && said.contains("notes.txt"), "{command}: {said}");
        assert_eq!(fs::read_dir(&volume).expect("a directory").count(), 3, "{command}");

        fs::remove_file(volume.join("notes.txt")).expect("a file");
        let (is_done, said) = run(dir.path(), &command.replace("TO", &name));
        assert!(is_done, "{command}: {said}");
        assert_eq!(run(dir.path(), &format!("get k --workdir {name}")).1, "v\n");
    }
}
