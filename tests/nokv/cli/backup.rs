//! The continuous backup of a Redis server, and the commands around it.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nokv_testkit::process::TestProcess;
use nokv_testkit::resp::Client;
use serde_json::Value as Json;

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nokv"));
    command.args(line.trim_end().split(' ')).current_dir(dir).stdin(Stdio::null());
    command
}

fn run(dir: &Path, line: &str) -> Result<String, String> {
    let output = command(dir, line).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn page(metrics: std::net::SocketAddr, path: &str) -> String {
    let (mut stream, mut page) = (std::net::TcpStream::connect(metrics).unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut page).map(|_| page).unwrap()
}

fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + Duration::from_secs(120);
    loop {
        match look() {
            Some(found) => return found,
            None => assert!(Instant::now() < end, "it never happens"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn serve(dir: &Path, flags: &str) -> (TestProcess, Client) {
    let mut command = command(dir, &format!("redis --addr 127.0.0.1:0 {flags}"));
    let mut server = TestProcess::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null()));
    let greeting = server.read_line();
    (server, Client::new(format!("127.0.0.1:{}", greeting.trim_end().rsplit(' ').next().unwrap())))
}

/// Returns a stored moment that has all earlier writes.
fn stored_moment(dir: &Path) -> u64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let end = || {
        serde_json::from_str::<Json>(&run(dir, "backups bk --json").ok()?).ok()?["periods"][0]["to_unix_ms"]
            .as_u64()
    };
    until(|| end().filter(|end| *end > now))
}

#[test]
fn a_restore_undoes_a_flushall_and_a_shutdown_stores_the_last_write() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (mut server, mut client) = serve(dir, "--workdir db --nokv-backup bk");
    client.pipeline("SET a 1 EX 9999\nRPUSH l x y");
    let before = stored_moment(dir);
    client.pipeline("FLUSHALL\nSET last 2");
    client.send("SHUTDOWN");
    assert!(server.wait().success());
    std::fs::remove_dir_all(dir.join("db")).unwrap();
    assert!(
        run(dir, "redis --addr 127.0.0.1:0 --workdir db --nokv-backup bk")
            .unwrap_err()
            .contains("nokv restore")
    );
    assert!(run(dir, "restore bk --workdir db --at 2020-01-01").unwrap_err().contains("do not cover"));
    for line in [
        "backups bk --verify",
        &format!("restore bk --workdir db --at {before}"),
        "check --workdir db",
        "restore bk --workdir latest",
    ] {
        run(dir, line).expect(line);
    }
    assert_eq!(run(dir, "scan --workdir latest").unwrap(), "last\t2\n");
    let (_server, mut client) = serve(dir, "--workdir db --nokv-backup bk");
    assert_eq!(client.pipeline("DBSIZE\nLLEN l\nPERSIST a"), [":2", ":2", ":1"]);
}

/// Waits until the backup of a server has this status.
fn await_status(client: &mut Client, status: &str) -> String {
    let wanted = format!("nokv_backup_status:{status}");
    until(|| Some(client.ask("INFO persistence")).filter(|info| info.contains(&wanted)))
}

fn shut_down((mut server, mut client): (TestProcess, Client)) {
    client.send("SHUTDOWN");
    assert!(server.wait().success());
}

/// Runs a server with the backup `bk` until that has the value `order`.
fn store_order(dir: &Path, workdir: &str, order: &str) {
    let mut server = serve(dir, &format!("--workdir {workdir} --nokv-backup bk"));
    assert_eq!(server.1.ask(&format!("SET order {order}")), "+OK");
    await_status(&mut server.1, "ok");
    shut_down(server);
}

fn restored_order(dir: &Path, flags: &str) -> String {
    let target = tempfile::tempdir_in(dir).unwrap();
    let target = target.path().file_name().unwrap().to_str().unwrap();
    run(dir, &format!("restore bk --workdir {target} {flags}")).unwrap();
    run(dir, &format!("get order --workdir {target}")).unwrap()
}

#[cfg(unix)]
#[test]
fn copies_back_up_in_separate_histories_and_a_restore_asks_until_the_operator_decides() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    store_order(dir, "db", "first");
    assert!(Command::new("cp").args(["-a", "db", "files"]).current_dir(dir).status().unwrap().success());
    run(dir, "restore bk --workdir restored").unwrap();
    run(dir, "checkpoint checkpoint --workdir db").unwrap();
    let listing = || serde_json::from_str::<Json>(&run(dir, "backups bk --verify --json").unwrap()).unwrap();
    let first_moment = listing()["periods"][0]["to"].as_str().unwrap().to_owned();

    for (index, copy) in ["files", "restored", "checkpoint"].into_iter().enumerate() {
        store_order(dir, copy, copy);
        run(dir, &format!("backup bk --workdir {copy}")).unwrap();
        let question = run(dir, "restore bk --workdir asked").unwrap_err();
        assert!(question.contains("--history NAME") && question.contains(&format!("/{copy};")), "{question}");
        let name = listing()["histories"][index + 1]["name"].as_str().unwrap().to_owned();
        assert_eq!(restored_order(dir, &format!("--history {name}")).trim(), copy);
        assert_eq!(restored_order(dir, "--history first"), "first\n");
    }

    std::fs::rename(dir.join("db"), dir.join("moved")).unwrap();
    store_order(dir, "moved", "second");
    assert_eq!(restored_order(dir, ""), "second\n");

    // Each of the two commands is needed only once.
    let metrics = nokv_testkit::reserve_address();
    let mut server = serve(dir, &format!("--workdir restored --nokv-backup bk --metrics-addr {metrics}"));
    let await_warning = |is_wanted: bool| {
        let warns = || page(metrics, "/health").contains("CONFIG SET nokv-backup bk");
        until(|| (warns() == is_wanted).then_some(()));
    };
    await_warning(true);
    assert_eq!(server.1.ask("CONFIG SET nokv-backup bk"), "+OK");
    await_warning(false);
    shut_down(server);
    store_order(dir, "restored", "third");
    assert_eq!(restored_order(dir, ""), "third\n");
    assert_eq!(restored_order(dir, &format!("--at {first_moment}")), "first\n");

    run(dir, "take-over --workdir files").unwrap();
    for order in ["fourth", "fifth"] {
        store_order(dir, "files", order);
        assert_eq!(restored_order(dir, "").trim(), order);
    }

    // Only the history that a restore takes cannot be removed.
    let listed = listing();
    for history in listed["histories"].as_array().unwrap() {
        let removal = run(dir, &format!("backups bk --remove-history {}", history["name"].as_str().unwrap()));
        assert_eq!(removal.is_err(), history["name"] == listed["history"], "{removal:?}");
    }
    assert_eq!(std::fs::read_dir(dir.join("bk/histories")).unwrap().count(), 1);
    store_order(dir, "files", "sixth");
    assert_eq!(restored_order(dir, ""), "sixth\n");
    assert!(
        run(dir, "redis --addr 127.0.0.1:0 --workdir empty --nokv-backup bk")
            .unwrap_err()
            .contains("no database")
    );
}

#[cfg(unix)]
#[test]
fn a_backup_whose_directory_was_renamed_claims_no_moment() {
    let temp = tempfile::tempdir().unwrap();
    let metrics = nokv_testkit::reserve_address();
    let (_server, mut client) =
        serve(temp.path(), &format!("--workdir db --nokv-backup bk --metrics-addr {metrics}"));
    let claims_moment = || page(metrics, "/metrics").contains("\nnokv_backup_oldest_timestamp_seconds ");
    until(|| claims_moment().then_some(()));
    std::fs::rename(temp.path().join("bk"), temp.path().join("elsewhere")).unwrap();
    await_status(&mut client, "err");
    assert!(!claims_moment());

    std::fs::rename(temp.path().join("elsewhere"), temp.path().join("bk")).unwrap();
    await_status(&mut client, "ok");

    // The files move to another disk, which takes the name. The server follows the name.
    let moved =
        Command::new("sh").args(["-c", "mv bk old; cp -a old new; mv new bk"]).current_dir(&temp).status();
    assert!(moved.unwrap().success());
    assert_eq!(client.ask("SET order paid"), "+OK");
    until(|| {
        let _ = std::fs::remove_dir_all(temp.path().join("restored"));
        run(temp.path(), "restore bk --workdir restored")
            .and_then(|_| run(temp.path(), "get order --workdir restored"))
            .ok()
    });
}

#[test]
fn a_master_on_an_older_checkpoint_refuses_its_replica_until_the_operator_confirms() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    run(dir, "set order paid --workdir db").unwrap();
    run(dir, "checkpoint nightly --workdir db").unwrap();
    run(dir, "take-over --workdir nightly").unwrap();
    let resync = format!("PSYNC {} 100", "a".repeat(40));

    for _ in 0..2 {
        let mut server = serve(dir, "--workdir nightly");
        assert!(server.1.ask(&resync).contains("this master was copied"));
        shut_down(server);
    }
    let mut server = serve(dir, "--workdir nightly");
    assert_eq!(server.1.ask("REPLICAOF NO ONE"), "+OK");
    shut_down(server);
    let (_server, mut client) = serve(dir, "--workdir nightly");
    assert!(client.ask(&resync).starts_with("+FULLRESYNC"));
}

#[test]
fn a_restored_database_takes_no_master_from_its_first_settings() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    store_order(dir, "db", "paid");
    run(dir, "restore bk --workdir new").unwrap();
    let master = nokv_testkit::reserve_address().port();
    let as_replica = format!("--workdir new --replicaof 127.0.0.1 {master}");
    for before in ["check", "take-over"] {
        run(dir, &format!("{before} --workdir new")).unwrap();
        let refusal = run(dir, &format!("redis --addr 127.0.0.1:0 {as_replica}")).unwrap_err();
        assert!(refusal.contains(&format!("REPLICAOF 127.0.0.1 {master}")), "{refusal}");
    }

    shut_down(serve(dir, "--workdir new"));
    let (_server, mut client) = serve(dir, &as_replica);
    assert!(client.ask("INFO replication").contains("role:slave"));
}

#[test]
fn a_restored_master_replaces_the_data_of_a_newer_replica_only_on_request() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    store_order(dir, "db", "old");
    run(dir, "restore bk --workdir restored").unwrap();
    let follow = |replica: &mut Client, master: &mut Client| {
        let info = master.ask("INFO server");
        let port =
            info.split("tcp_port:").nth(1).unwrap().split(|c: char| !c.is_ascii_digit()).next().unwrap();
        assert_eq!(replica.ask(&format!("REPLICAOF 127.0.0.1 {port}")), "+OK");
    };

    let ((_master, mut master), (_replica, mut replica)) =
        (serve(dir, "--workdir db"), serve(dir, "--workdir replica"));
    follow(&mut replica, &mut master);
    until(|| (replica.ask("GET order") == "old").then_some(()));
    master.ask("SET order new");
    until(|| (replica.ask("GET order") == "new").then_some(()));

    shut_down(serve(dir, "--workdir restored"));
    let (_restored, mut restored) = serve(dir, "--workdir restored");
    follow(&mut replica, &mut restored);
    until(|| replica.ask("INFO replication").contains("was restored").then_some(()));
    assert_eq!(replica.ask("GET order"), "new");
    assert_eq!(restored.ask("REPLICAOF NO ONE"), "+OK");
    until(|| (replica.ask("GET order") == "old").then_some(()));
}

#[test]
fn a_part_of_an_imported_dump_is_refused_until_an_import_finishes() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let mut server = serve(dir, "--workdir db");
    assert_eq!(server.1.pipeline("SET order paid\nSAVE"), ["+OK", "+OK"]);
    shut_down(server);
    let db = nokv::Db::open(nokv::Options::new(dir.join("new"))).unwrap();
    let dump = nokv_redis::rdb::known::Imported::of(&dir.join("db/dump.rdb")).unwrap();
    db.begin_import(dump.fingerprint()).and_then(|()| db.close()).unwrap();

    for line in ["get order", "redis --addr 127.0.0.1:0", "checkpoint copy", "backup bk"] {
        let refusal = run(dir, &format!("{line} --workdir new")).unwrap_err();
        assert!(refusal.contains("only a part of a dump"), "{line}: {refusal}");
    }
    std::fs::write(dir.join("other.rdb"), b"REDIS0004\x00\x01k\x01v\xff").unwrap();
    assert!(run(dir, "import --workdir new other.rdb").unwrap_err().contains("a part of another dump"));
    run(dir, "import --workdir new db/dump.rdb").unwrap();
    assert_eq!(run(dir, "get order --workdir new").unwrap(), "paid\n");

    // Through a pipe too, the same bytes finish the import, and others do not.
    let db = nokv::Db::open(nokv::Options::new(dir.join("new"))).unwrap();
    db.begin_import(dump.fingerprint()).and_then(|()| db.close()).unwrap();
    for (file, is_same) in [("other.rdb", false), ("db/dump.rdb", true)] {
        let mut import = command(dir, "import --workdir new -").stdin(Stdio::piped()).spawn().unwrap();
        import.stdin.take().unwrap().write_all(&std::fs::read(dir.join(file)).unwrap()).unwrap();
        assert_eq!(import.wait().unwrap().success(), is_same, "{file}");
        assert_eq!(run(dir, "get order --workdir new").is_ok(), is_same, "{file}");
    }
}

#[test]
fn health_warns_of_an_unusable_destination_until_it_works() {
    let (temp, metrics) = (tempfile::tempdir().unwrap(), nokv_testkit::reserve_address());
    let (dir, obstacle) = (temp.path(), temp.path().join("bk"));
    std::fs::write(&obstacle, "not a directory").unwrap();
    let (_server, mut client) =
        serve(dir, &format!("--workdir db --nokv-backup bk --metrics-addr {metrics}"));
    let page = |path| page(metrics, path);
    assert_eq!(client.ask("SET a 1"), "+OK");
    let health = until(|| Some(page("/health")).filter(|page| page.contains("the backup is")));
    assert!(health.contains(" 200 "), "{health}");
    for command in ["top --once --interval 100ms", "stats"] {
        let screen = run(dir, &format!("{command} --expvar {metrics}")).unwrap();
        assert!(screen.contains("warning: the backup is"), "{screen}");
    }
    std::fs::remove_file(obstacle).unwrap();
    until(|| (!page("/health").contains("the backup is")).then_some(()));
    assert!(page("/metrics").contains("\nnokv_backup_age_seconds "));
}

#[test]
fn a_closed_database_is_backed_up_but_not_into_itself_or_over_another() {
    let temp = tempfile::tempdir().unwrap();
    let run = |line| run(temp.path(), line);
    for line in [
        "set --workdir a k 1",
        "backup bk --workdir a",
        "set --workdir a k 2",
        "backup bk --workdir a",
        "set --workdir b k 3",
        "restore bk --workdir c",
    ] {
        run(line).expect(line);
    }
    assert_eq!(run("get --workdir c k").unwrap(), "2\n");
    for (line, why) in [
        ("backup a/bk --workdir a", "inside"),
        ("backup bk --workdir b", "another database"),
        ("restore bk --workdir b", "holds a database"),
    ] {
        assert!(run(line).unwrap_err().contains(why), "{line}");
    }
}

#[cfg(all(feature = "tls", feature = "cluster"))]
#[test]
fn a_checkpoint_at_a_tls_port_fails_without_tls_and_makes_a_copy_with_it() {
    let (temp, port) = (tempfile::tempdir().unwrap(), nokv_testkit::reserve_address().port());
    let dir = temp.path();
    let printed = run(dir, "cluster certs c 127.0.0.1 --app app").unwrap();
    let flags = printed.lines().find_map(|line| line.strip_prefix("redis-cli:")).unwrap().trim();
    let files = "--tls-cert-file c/node.pem --tls-key-file c/node.key --tls-ca-cert-file c/redis-ca.pem";
    let _server = TestProcess::spawn(
        command(dir, &format!("redis --workdir db --addr 127.0.0.1:0 --tls-port {port} {files}"))
            .stdout(Stdio::null()),
    );
    until(|| std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    let checkpoint = format!("checkpoint copy --redis-addr 127.0.0.1:{port}");
    assert!(run(dir, &checkpoint).unwrap_err().contains("TLS"));
    run(dir, &format!("{checkpoint} {flags}")).and_then(|_| run(dir, "check --workdir copy")).unwrap();
}
