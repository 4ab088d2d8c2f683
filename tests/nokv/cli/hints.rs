//! Usability of the command line: the generated options file, shell completion, the man page, and the
//! messages of commands that run beside a Redis server.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

fn nokv(dir: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(args).current_dir(dir).env_remove("NOKV_LOG").stdin(Stdio::null());
    command.output().expect("the binary runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

fn ok(dir: &Path, args: &[&str]) -> String {
    let output = nokv(dir, args);
    assert_eq!((output.status.code(), text(&output.stderr).as_str()), (Some(0), ""), "{args:?}");
    text(&output.stdout)
}

/// Stops a server with SIGTERM. Windows cannot signal a single process, so there it gets `SHUTDOWN`.
fn stop(server: &Child, greeting: &str) {
    if cfg!(windows) {
        let port = greeting.trim().rsplit(' ').next().expect("a port");
        let mut client = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).expect("it listens");
        client.write_all(b"shutdown\r\n").expect("it reads");
        // It ends or resets the connection.
        let _ = client.read(&mut [0]);
    } else {
        assert!(Command::new("kill").arg(server.id().to_string()).status().expect("kill runs").success());
    }
}

/// The message of a command that must fail.
fn refused(dir: &Path, args: &[&str]) -> String {
    let output = nokv(dir, args);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{args:?}");
    text(&output.stderr)
}

#[test]
fn a_printed_options_file_works_unedited() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    // A name that TOML has to escape. Windows allows no quotes in names.
    let odd = if cfg!(windows) { "my\\data" } else { "my \"data\"" };
    for (args, place) in [
        (&["options", "--toml"][..], "nokv-data"),
        (&["options", "--toml", "--workdir", odd], odd),
        (&["options", "--toml", "--workdir", "nokv-data"], "nokv-data"),
    ] {
        fs::write(dir.join("o.toml"), ok(dir, args)).expect("a writable directory");
        ok(dir, &["set", "--config", "o.toml", "a", place]);
        assert_eq!(ok(dir, &["get", "--config", "o.toml", "a"]), format!("{place}\n"));
        assert_eq!(ok(dir, &["get", "--workdir", place, "a"]), format!("{place}\n"));
        ok(dir, &["set", "--config", "o.toml", "--workdir", "other", "a", "b"]);
        assert_eq!(ok(dir, &["get", "--workdir", "other", "a"]), "b\n");
        assert_eq!(ok(dir, &["get", "--config", "o.toml", "a"]), format!("{place}\n"));
    }
}

#[test]
fn bash_completes_commands_and_flags() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    for shell in ["bash", "zsh", "fish"] {
        let script = ok(dir, &["completions", shell]);
        for command in ["checkpoint", "completions"] {
            assert!(script.contains(command), "{shell} does not know {command}");
        }
        fs::write(dir.join(shell), script).expect("a writable directory");
    }
    let bash = |args: &[&str]| Command::new("bash").current_dir(dir).args(args).output();
    let Ok(parsed) = bash(&["-n", "bash"]) else {
        eprintln!("NOT run: there is no bash here");
        return;
    };
    assert!(parsed.status.success(), "{}", text(&parsed.stderr));
    for (words, completed) in
        [("nokv checkp", "checkpoint"), ("nokv get --esc", "--escaped"), ("nokv wal ver", "verify")]
    {
        let (_, last) = words.rsplit_once(' ').expect("two words");
        let script = format!(
            "source ./bash; COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); _nokv nokv '{last}' ''; \
             echo \"${{COMPREPLY[@]}}\""
        );
        let output = bash(&["-c", &script]).expect("bash runs");
        assert_eq!(text(&output.stdout).trim(), completed, "{words}: {}", text(&output.stderr));
    }
}

#[test]
fn the_manual_is_a_page_that_man_shows() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("nokv.1"), ok(dir.path(), &["man"])).expect("a writable directory");
    let mut man = Command::new("man");
    man.args(["--warnings", "-l", "nokv.1"]).current_dir(dir.path()).env("MANWIDTH", "80").env("LC_ALL", "C");
    let Ok(shown) = man.output() else {
        eprintln!("NOT run: there is no man here");
        return;
    };
    if !shown.status.success() {
        eprintln!("NOT run: this man does not format files: {}", text(&shown.stderr));
        return;
    }
    assert_eq!(text(&shown.stderr), "");
    // Some systems print bold letters twice, with a backspace between them.
    let page = text(&shown.stdout);
    let letters: Vec<char> = page.chars().collect();
    let plain: String = letters
        .iter()
        .enumerate()
        .filter(|(i, c)| **c != '\u{8}' && letters.get(i + 1) != Some(&'\u{8}'))
        .map(|(_, c)| *c)
        .collect();
    for command in ["get", "redis", "cluster", "wal verify", "completions", "man"] {
        assert!(plain.contains(&format!("\n   nokv {command}\n")), "{command}: {plain}");
    }
}

#[test]
fn commands_on_a_served_directory_suggest_redis_cli() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let mut server = Command::new(env!("CARGO_BIN_EXE_nokv"))
        .args(["redis", "--workdir", "db", "--addr", "127.0.0.1:0"])
        // The default causes a warning where the limit of open files is low.
        .args(["--maxclients", "100"])
        .current_dir(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut greeting = String::new();
    let mut output = BufReader::new(server.stdout.take().expect("a pipe"));
    output.read_line(&mut greeting).expect("a line");
    let port = greeting.trim().rsplit(' ').next().expect("a port").to_owned();
    let mut client = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).expect("it listens");
    client.write_all(b"set k v\r\n").expect("it reads");
    let mut reply = [0; 5];
    client.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"+OK\r\n");
    client.write_all(b"hset h field value\r\n").expect("it reads");
    client.read_exact(&mut reply[..4]).expect("a reply");
    assert_eq!(&reply[..4], b":1\r\n");

    let id = server.id();
    for args in
        [&["get", "k"][..], &["set", "k", "w"], &["scan"], &["export", "--format", "tsv"], &["compact"]]
    {
        let said = refused(dir, &[&["--workdir", "db"][..], args].concat());
        assert!(said.starts_with(&format!("nokv: process {id} has the database open: ")), "{args:?}: {said}");
        assert!(said.contains(&format!("use redis-cli -p {port} get KEY")), "{args:?}: {said}");
    }
    assert!(refused(dir, &["backup", "copies", "--workdir", "db"]).contains("set nokv-backup"));

    stop(&server, &greeting);
    let ended = server.wait_with_output().expect("it runs");
    assert_eq!(ended.status.code(), Some(0));
    assert_eq!(
        text(&ended.stderr),
        "nokv: note: the Redis server has stopped, and all its writes are on disk: db\n"
    );
    assert_eq!(ok(dir, &["get", "--workdir", "db", "k"]), "v\n");
    // What is stored under the name of a hash is no value of people.
    assert_eq!(ok(dir, &["scan", "--workdir", "db"]), "k\tv\n");
    let said = refused(dir, &["export", "--workdir", "db", "--format", "tsv"]);
    assert!(said.contains("1 key of Redis types") && said.contains("--format rdb"), "{said}");
    assert_eq!(
        nokv(dir, &["export", "--workdir", "db", "--format", "tsv", "--accept-loss"]).stdout,
        b"k\tv\n"
    );
    let said = refused(dir, &["get", "--workdir", "db", "h"]);
    assert!(said.starts_with("nokv: the key holds a hash of the Redis server: key h in db: "), "{said}");
}

#[test]
fn a_start_beside_newer_append_only_files_names_both_ways_on() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir(dir.path().join("old")).expect("a writable directory");
    fs::write(dir.path().join("old/dump.rdb"), b"REDIS0004\xff").expect("a writable directory");
    fs::write(dir.path().join("old/appendonly.aof"), "*1\r\n").expect("a writable directory");
    let said =
        refused(dir.path(), &["redis", "--dir", "old", "--addr", "127.0.0.1:0", "--loglevel", "nothing"]);
    assert!(said.contains("--appendonly yes") && said.contains("move appendonly.aof away"), "{said}");
}

#[test]
fn a_wrong_rule_of_a_user_is_named_with_file_and_line() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("r.conf"), "# mine\nuser bob on +nosuch\n").expect("a writable directory");
    let said = refused(dir.path(), &["redis", "--config", "r.conf", "--workdir", "db"]);
    assert!(said.starts_with("nokv: user bob: the rule '+nosuch': "), "{said}");
    assert!(said.contains(": r.conf line 2: "), "{said}");
    assert!(!dir.path().join("db").exists());
}

#[test]
fn commands_refuse_a_database_that_is_loaded_in_part() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    fs::create_dir(dir.join("db")).expect("a writable directory");
    fs::write(dir.join("db/dump.rdb"), b"REDIS0009\x00\x01k\x01v").expect("a writable directory");
    let served = nokv(dir, &["redis", "--workdir", "db", "--addr", "127.0.0.1:0"]);
    assert!(text(&served.stderr).contains("the file ends early"), "{served:?}");
    assert!(!text(&served.stderr).contains("nokv check"), "{served:?}");
    for command in [&["get", "k"][..], &["set", "k", "w"], &["scan"], &["export", "--format", "tsv"]] {
        let said = refused(dir, &[command, &["--workdir", "db"]].concat());
        assert!(said.contains("has loaded only a part of dump.rdb"), "{said}");
    }
}

#[test]
fn commands_find_the_database_in_the_subdirectory_of_a_server() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    fs::create_dir(dir.join("data")).expect("a writable directory");
    fs::write(dir.join("data/users.acl"), "").expect("a writable directory");
    ok(dir, &["set", "--workdir", "data/nokv", "k", "v"]);
    assert_eq!(ok(dir, &["get", "--workdir", "data", "k"]), "v\n");
    for args in [&["check"][..], &["stats"], &["backup", "copies"], &["del", "k"]] {
        assert!(nokv(dir, &[args, &["--workdir", "data"]].concat()).status.success(), "{args:?}");
    }
}

#[test]
fn habits_from_redis_get_the_right_hint() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("more.conf"), "hz 10\nnonsense 1\n").expect("a writable directory");
    for (line, hint) in [
        ("redis redis.conf", "--config redis.conf"),
        ("redis -p 1", "--port"),
        ("redis --maxmemroy 1", "'--maxmemory'"),
        ("redis --include more.conf", "more.conf line 2"),
        ("version", "--version"),
        ("status", "'nokv cluster status'"),
        ("cluster start", "without a subcommand"),
        ("get k --dir db", "'--workdir DIR'"),
        ("del a b", "one key"),
        ("redis --config more.conf", "nokv-options"),
    ] {
        let said = refused(dir.path(), &Vec::from_iter(line.split(' ')));
        assert!(said.contains(hint), "{line}: {said}");
    }
}

#[test]
fn all_options_files_apply_and_the_later_one_wins() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let first = "work_dir = \"first\"\nsync_writes = true\nread_only = true\n";
    fs::write(dir.path().join("a.toml"), first).expect("a file");
    fs::write(dir.path().join("b.toml"), "read_only = false\n").expect("a file");
    let shown = ok(dir.path(), &["--config=a.toml", "options", "--toml", "--config", "b.toml"]);
    for expected in ["work_dir = \"first\"", "sync_writes = true", "read_only = false"] {
        assert!(shown.lines().any(|line| line == expected), "{expected}: {shown}");
    }
}

#[cfg(feature = "redis")]
#[test]
fn a_server_checks_config_and_nokv_options_together() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join("redis.conf"), "nokv-options a.toml\n").expect("a file");
    fs::write(dir.path().join("a.toml"), "num_level_zero_tables = 14\n").expect("a file");
    fs::write(dir.path().join("b.toml"), "level0_stop_tables = 13\n").expect("a file");
    let said = refused(dir.path(), &["redis", "--config", "redis.conf", "--config", "b.toml"]);
    assert!(said.contains("b.toml: this file conflicts with an earlier one"), "{said}");
}

#[cfg(feature = "cluster")]
#[test]
fn an_error_about_a_flag_names_the_line_that_has_set_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let errors_with = |key: &str, flags: &[&str]| {
        fs::write(dir.path().join("n.toml"), format!("workdir = 'db'\n{key}\n")).expect("a file");
        text(&nokv(dir.path(), &[&["serve", "--config", "n.toml"], flags].concat()).stderr)
    };
    for key in [
        "addr = 'no port'",
        "peer = ['no port']",
        "election_tick = 1",
        "heartbeat_tick = 100",
        "raft_tick_interval = '1m'",
        "log_file = '.'",
        "log = 'verbose'",
        "memory = '1MiB'",
        "redis_addr = 'no port'",
    ] {
        let said = errors_with(key, &[]);
        assert!(said.contains(": n.toml line 2: "), "{key}: {said}");
    }
    let said = errors_with("addr = '127.0.0.1:0'", &["--addr", "no port"]);
    assert!(said.contains(": --addr no port: "), "{said}");
    let said = errors_with("redis_password_file = 'absent'\nredis_addr = '127.0.0.1:0'", &[]);
    assert!(said.contains(": n.toml line 2: "), "{said}");

    for users in ["['app', 'on', '>hunter2']", "['>hunter2 on +gett']"] {
        let said = errors_with(&format!("[redis]\nuser = {users}"), &[]);
        assert!(said.contains("n.toml line 3") && !said.contains("hunter2"), "{said}");
    }
}

#[cfg(feature = "cluster")]
#[test]
fn a_node_skips_a_missing_earlier_file_only_if_it_is_the_default() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // The start ends at the directory, which is a file.
    fs::write(dir.path().join("b.toml"), "work_dir = \"b.toml\"\n").expect("a file");
    let errors_with = |first| {
        let line = ["serve", "--addr", "127.0.0.1:0", "--config", first, "--config", "b.toml"];
        text(&nokv(dir.path(), &line).stderr)
    };
    let said = errors_with("node.toml");
    let rest = said.strip_prefix("nokv: warning: node.toml is ignored, because it does not exist\n");
    assert!(rest.is_some_and(|rest| !rest.contains("node.toml")), "{said}");
    let said = errors_with("secrts.toml");
    assert!(said.contains("secrts.toml") && !said.contains("is ignored"), "{said}");
}

#[cfg(feature = "cluster")]
#[test]
fn a_replaced_config_file_is_named() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let output = nokv(dir.path(), &["--config=a.json", "config", "stores", "--config", "b.json"]);
    let said = text(&output.stderr);
    assert!(
        said.starts_with("nokv: note: a.json is ignored, because a later --config replaces it\n"),
        "{said}"
    );
}

#[cfg(feature = "cluster")]
#[test]
fn a_database_can_be_promoted_but_gets_no_empty_cluster() {
    for database in ["data", "data/nokv"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        ok(dir, &["set", "--workdir", database, "k", "v"]);
        assert!(refused(dir, &["cluster", "--workdir", "data"]).contains("nokv cluster promote"));
        assert!(nokv(dir, &["cluster", "promote", "--workdir", "data"]).status.success());
        let stats: serde_json::Value =
            serde_json::from_str(&ok(dir, &["stats", "--json", "--workdir", "data"])).expect("JSON");
        assert_eq!(stats["region"]["total"], 1);
    }
}

#[cfg(feature = "cluster")]
#[test]
fn a_malformed_cluster_address_is_refused_without_retries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for address in ["http://127.0.0.1:20161", "20161", "127.0.0.1"] {
        let said = refused(dir.path(), &["get", "k", "--cluster", address]);
        assert!(said.starts_with("nokv: invalid address: "), "{said}");
    }
}

#[cfg(unix)]
#[test]
fn a_unix_socket_in_use_is_not_blamed_on_the_port() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let _taken = std::os::unix::net::UnixListener::bind(dir.path().join("s")).expect("a socket");
    let said =
        refused(dir.path(), &["redis", "--workdir", "db", "--addr", "127.0.0.1:0", "--unixsocket", "s"]);
    assert!(said.contains("--unixsocket PATH"), "{said}");
}

#[test]
fn text_that_starts_like_bzip2_is_imported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    fs::write(dir.join("a.tsv"), "BZh9\tvalue\n").expect("a file");
    assert!(nokv(dir, &["import", "a.tsv", "--format", "tsv", "--workdir", "db"]).status.success());
    assert_eq!(ok(dir, &["get", "BZh9", "--workdir", "db"]), "value\n");
}
