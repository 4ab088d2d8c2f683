//! Directories and backups that releases wrote open with all their content. Their READMEs say how they were
//! made.

use std::io::Read;
use std::path::Path;
use std::process::Command;

use nokv::redis::store::backend::Placement;
use nokv::redis::store::embedded::Embedded;
use nokv::{CfId, Db, Options};
use nokv_core::formats::redis::{FAMILY_KEYS, Head};
use serde_json::{Value as Json, json};

use crate::fixture::{Nodes, Server, files, ok, start_alone};

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat/golden");

pub fn unpack(name: &str, dir: &Path) {
    let status =
        Command::new("tar").args(["-xzf", &format!("{ARCHIVES}/{name}.tar.gz"), "-C"]).arg(dir).status();
    assert!(status.expect("tar runs").success(), "{name}");
}

/// Sends the commands of a file, and compares the replies with those that it has.
pub fn compare(server: &Server, expected: &Path) {
    let (text, mut redis) = (std::fs::read_to_string(expected).expect("a file"), server.connect());
    let mut deadlines = 0;
    // A cursor is no stored data.
    for line in text.lines().filter(|line| !line.split(' ').next().is_some_and(|name| name.ends_with("SCAN")))
    {
        let (command, expected) = line.split_once('\t').expect("a command and its reply");
        let found = redis.ask(command);
        let number = |reply: &str| {
            reply
                .trim_matches(['[', ':', ']'])
                .parse::<i64>()
                .unwrap_or_else(|_| panic!("{command}: {reply}"))
        };
        if matches!(command.split(' ').next(), Some("PEXPIRETIME" | "HPEXPIRETIME")) && number(expected) > 0 {
            assert!(number(&found).abs_diff(number(expected)) <= 1000, "{command}: {found}, not {expected}");
            deadlines += 1;
        } else if command.starts_with("KEYS") {
            assert_eq!(sorted(&found), sorted(expected), "{command}");
        } else {
            assert_eq!(found, expected, "{command}");
        }
    }
    assert!(deadlines >= 12, "{} has only {deadlines} deadlines", expected.display());
    assert_eq!(redis.pipeline("RPUSH list:large last\nLINDEX list:large -1"), [":600", "last"]);
}

fn sorted(list: &str) -> Vec<&str> {
    let mut words: Vec<&str> = list.trim_matches(['[', ']']).split(' ').collect();
    words.sort_unstable();
    words
}

/// Starts the three nodes of an archive at other addresses, and checks their content.
pub fn open_cluster(host: &str, archive: &str) -> Nodes {
    let mut nodes = Nodes::new(host);
    unpack(archive, nodes.dir.path());
    for id in [3, 1, 2] {
        // Since 0.9.0, a directory knows that it is a copy.
        if nodes.workdir(id).join("ORIGIN").exists() {
            nodes.ok(&format!("take-over --workdir {}", nodes.workdir(id).display()));
        }
        nodes.start_with(id, &format!("--addr @{id} --join @1"));
    }
    nodes.await_roles("@1,@2,@3", &[1, 2, 3], &[]);
    let regions = nodes.json("cluster regions --pd-addr @1");
    let starts: Vec<_> =
        regions["regions"].as_array().expect("regions").iter().map(|r| &r["start"]).collect();
    assert_eq!(starts, ["control", "", "hash:m", "plain:3", "t"]);
    compare_cluster(&nodes, "@1,@2,@3", "expected.txt");
    nodes
}

fn compare_cluster(nodes: &Nodes, at: &str, expected: &str) {
    let plain = [0, 1, 2, 3, 4, 5].map(|n| format!("plain:{n}\tvalue-{n}\n")).concat();
    assert_eq!(nodes.ok(&format!("scan --prefix plain: --pd-addr {at}")), plain);
    compare(&Server::start("--pd-addr", &nodes.expand(at)), &nodes.dir.path().join(expected));
    nodes.ok(&format!("check --pd-addr {at}"));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_opens_at_other_addresses() {
    open_cluster("127.0.0.91", "2c43f6e2/cluster");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn killed_clusters_of_versions_1_and_2_open_at_version_8_and_their_collections_can_be_changed() {
    for version in [1, 2] {
        let nodes = open_cluster("127.0.0.237", &format!("first_versions/cluster-{version}"));
        assert_eq!(
            nodes.json("cluster status --wait --pd-addr @1")["cluster_version"],
            nokv_proto::features::NEWEST_VERSION
        );
        nodes.ok("del hash:large --pd-addr @1");
        let server = Server::start("--pd-addr", &nodes.expand("@1"));
        let commands =
            "EXISTS hash:large\nHSET hash:small a b\nHLEN hash:small\nPERSIST ttl:hash\nDEL set:large";
        assert_eq!(server.connect().pipeline(commands), [":0", ":1", ":3", ":1", ":1"]);
        nodes.ok("check --pd-addr @1");
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_of_version_4_opens() {
    open_cluster("127.0.0.94", "adea1254/cluster-4");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_of_version_5_opens_with_its_settings() {
    let all = open_cluster("127.0.0.95", "adea1254/cluster-5").json("cluster settings --pd-addr @1");
    let rows = all["settings"].as_array().expect("settings");
    for (name, value) in
        [("gc-lifetime", 7_200_000), ("split-size", 1 << 30), ("split-load", 0), ("snapshot-rate", 50 << 20)]
    {
        let row = rows.iter().find(|row| row["name"] == name).expect(name);
        assert_eq!(json!([row["value"], row["source"]]), json!([value, "set"]), "{name}");
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn packed_collections_of_a_killed_cluster_and_its_backups_are_read() {
    drop(open_cluster("127.0.0.171", "packed/cluster-6"));
    restore("127.0.0.171", "packed/backup-format-3", "--number 2", "expected-2.txt");
    restore("127.0.0.171", "packed/backup-format-3", "--at latest", "expected-3.txt");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_killed_cluster_of_version_7_opens_with_its_counters_and_its_flush() {
    let nodes = open_cluster("127.0.0.207", "e1318dea/cluster-7");
    check_writes_to_0_3_0(&Server::start("--pd-addr", &nodes.expand("@1,@2,@3")));
}

#[test]
fn a_killed_cluster_of_version_8_opens_with_its_flush_and_its_compressed_values() {
    let nodes = open_cluster("127.0.0.233", "v0_4/cluster-8");
    check_writes_to_0_3_0(&Server::start("--pd-addr", &nodes.expand("@1,@2,@3")));
}

#[test]
#[cfg(feature = "encryption")]
fn encrypted_backups_are_restored() {
    let flags = format!("--encryption-key {ARCHIVES}/v0_4/test-only.key");
    restore("127.0.0.234", "v0_4/encrypted-backups", &flags, "expected.txt");
}

/// Checks that writes continue from the counters and order rows of release 0.3.0, and revive no flushed row.
fn check_writes_to_0_3_0(server: &Server) {
    let mut redis = server.connect();
    let before = redis.ask("HKEYS ordered:hash");
    assert_eq!(redis.ask("HSET ordered:hash 0-new v"), ":1");
    assert_eq!(redis.ask("HKEYS ordered:hash"), before.replace(']', " 0-new]"));
    assert_eq!(
        redis.pipeline("SELECT 2\nSET k1 again NX\nHSET flushed:hash f v\nHLEN flushed:hash\nDBSIZE"),
        ["+OK", "+OK", ":1", ":2", ":3"]
    );
}

/// Restores the backups of an archive into a new cluster, and checks its content.
fn restore(host: &str, archive: &str, flags: &str, expected: &str) {
    let mut nodes = Nodes::new(host);
    unpack(archive, nodes.dir.path());
    start_alone(&mut nodes, 1);
    let backups = nodes.dir.path().join("backups");
    nodes.ok(&format!("cluster restore {} {flags} --pd-addr @1", backups.display()));
    compare_cluster(&nodes, "@1", expected);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn full_and_incremental_backups_of_both_formats_are_restored() {
    for (format, number) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let archive = format!("2c43f6e2/backup-format-{format}");
        restore("127.0.0.92", &archive, &format!("--number {number}"), &format!("expected-{number}.txt"));
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_resumed_backup_is_restored() {
    restore("127.0.0.96", "adea1254/backup-format-12", "--number 1", "expected.txt");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_resumed_backup_of_cluster_version_2_is_restored() {
    restore("127.0.0.99", "adea1254/backup-format-11", "--number 1", "expected.txt");
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_continuous_backup_from_s3_is_restored_to_three_points_in_time() {
    let (archive, dir) = ("adea1254/s3-backups", tempfile::tempdir().expect("a directory"));
    unpack(archive, dir.path());
    ok(&["cluster", "backups", "--verify", dir.path().join("backups").to_str().expect("UTF-8")]);
    let timestamp = std::fs::read_to_string(dir.path().join("timestamp-1.txt")).expect("a file");
    restore("127.0.0.97", archive, &format!("--at {timestamp}"), "expected-1.txt");
    restore("127.0.0.97", archive, "--number 2", "expected-2.txt");
    restore("127.0.0.97", archive, "--at latest", "expected-3.txt");
}

#[test]
fn the_backup_of_a_server_is_restored_to_a_moment_of_each_history() {
    restore_both_moments("server_backup/format-1");
}

#[test]
fn the_backup_of_a_server_is_restored_to_moments_before_and_after_a_restart() {
    restore_both_moments("v0_6/redis");
}

#[test]
fn a_change_file_of_format_2_restores_a_new_expiry_with_the_old_value() {
    restore_both_moments("v0_7/redis");
}

#[test]
fn a_stopped_master_continues_from_its_replication_position() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("v0_7/redis", dir.path());
    let server = Server::start("--workdir", dir.path().join("db").to_str().expect("UTF-8"));
    let psync = std::fs::read_to_string(dir.path().join("psync.txt")).expect("a file");
    assert_eq!(server.connect().ask(&psync), "+CONTINUE");
    compare(&server, &dir.path().join("second.txt"));
}

#[test]
fn change_files_that_name_their_author_restore_both_moments() {
    restore_both_moments("v0_8/redis");
}

#[test]
fn a_stopped_master_serves_its_kept_backlog_and_its_chunked_string() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("v0_8/redis", dir.path());
    let psync = std::fs::read_to_string(dir.path().join("psync.txt")).expect("a file");
    let offset: usize = psync.rsplit(' ').next().and_then(|word| word.parse().ok()).expect("an offset");
    // The file has the stream from its beginning, between a header of 56 bytes and a checksum of 4.
    let backlog = std::fs::read(dir.path().join("db/replica.backlog")).expect("a file");
    let expected = [b"+CONTINUE\r\n", &backlog[56 + offset - 1..backlog.len() - 4]].concat();

    let server = Server::start("--workdir", dir.path().join("db").to_str().expect("UTF-8"));
    let mut replica = server.connect();
    replica.send(&psync);
    let mut served = vec![0; expected.len()];
    replica.stream().read_exact(&mut served).expect("the stream");
    assert_eq!(served, expected);

    let chunks = server.connect().ask("CONFIG GET nokv-chunk-all-databases");
    assert_eq!(chunks, "[nokv-chunk-all-databases yes]");
    compare(&server, &dir.path().join("second.txt"));
}

#[test]
fn a_promoted_replica_with_a_record_of_local_writes_continues_no_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("v0_8/redis", dir.path());
    let workdir = dir.path().join("replica");
    let server = Server::with_settings(
        "--workdir",
        workdir.to_str().expect("UTF-8"),
        &["--replicaof", "127.0.0.1", "0"],
    );
    let mut redis = server.connect();

    // It stands at the requested position, so only the record can make it refuse.
    let psync = std::fs::read_to_string(dir.path().join("psync.txt")).expect("a file");
    let [_, id, offset] = psync.split(' ').collect::<Vec<_>>()[..] else { panic!("{psync}") };
    let info = redis.ask("INFO replication");
    assert!(info.contains(&format!("master_replid:{id}\r")), "{info}");
    assert!(info.contains(&format!("first_byte_offset:{offset}\r")), "{info}");

    assert_eq!(redis.ask("REPLICAOF NO ONE"), "+OK");
    let reply = redis.ask(&psync);
    assert!(reply.starts_with("+FULLRESYNC"), "{reply}");
}

fn restore_both_moments(archive: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    unpack(archive, dir.path());
    for name in ["first", "second"] {
        let [backup, db] = ["backup", name].map(|name| dir.path().join(name).display().to_string());
        let at = std::fs::read_to_string(format!("{db}.time")).expect("a file");
        ok(&["restore", &backup, "--workdir", &db, "--at", &at]);
        compare(&Server::start("--workdir", &db), Path::new(&format!("{db}.txt")));
    }
}

#[test]
fn a_checkpoint_from_s3_is_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("adea1254/s3-checkpoint", dir.path());
    let [objects, db] = ["objects", "db"].map(|name| dir.path().join(name).display().to_string());
    ok(&["restore", &objects, "--workdir", &db]);
    compare(&Server::start("--workdir", &db), &dir.path().join("expected.txt"));
}

/// Recovers a cluster from some nodes of an archive, checks its content, and returns the report.
fn recover(host: &str, archive: &str, survivors: &[usize]) -> Json {
    let mut nodes = Nodes::new(host);
    unpack(archive, nodes.dir.path());
    let dirs: Vec<String> = survivors.iter().map(|id| nodes.workdir(*id).display().to_string()).collect();
    let (before, out) = (files(dirs[0].as_ref()), nodes.dir.path().join("out").display().to_string());
    assert_eq!(nodes.ok(&format!("get plain:4 --workdir {}", dirs[0])), "value-4\n");
    let report = nodes.json(&format!("cluster recover {} --backup {out}", dirs.join(" ")));
    assert!(files(dirs[0].as_ref()) == before, "the survivor has changed");
    start_alone(&mut nodes, 4);
    nodes.ok(&format!("cluster restore {out} --pd-addr @4"));
    compare_cluster(&nodes, "@4", "expected.txt");
    report
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn the_nodes_of_a_killed_cluster_are_recovered() {
    for survivors in [&[2][..], &[1, 3]] {
        let report = recover("127.0.0.135", "2c43f6e2/cluster", survivors);
        // That release did not record the parts of a transaction.
        assert_eq!(report["unchecked_ranges"], json!([{"start": "", "end": ""}]));
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn the_nodes_of_version_5_are_recovered_with_all_transactions_checked() {
    let report = recover("127.0.0.98", "adea1254/cluster-5", &[1, 3]);
    for list in ["missing_ranges", "unchecked_ranges", "unchecked_transactions", "partial"] {
        assert_eq!(report[list], json!([]), "{list}");
    }
}

#[test]
fn the_nodes_of_version_7_are_recovered_without_their_flushed_keys() {
    recover("127.0.0.208", "e1318dea/cluster-7", &[1, 3]);
}

#[test]
fn a_killed_redis_server_has_every_type() {
    for archive in ["2c43f6e2/redis", "adea1254/redis", "packed/redis", "v0_5/redis", "v0_6/redis"] {
        let dir = tempfile::tempdir().expect("a directory");
        unpack(archive, dir.path());
        let server = Server::start("--workdir", dir.path().join("db").to_str().expect("UTF-8"));
        compare(&server, &dir.path().join("expected.txt"));
    }
}

#[test]
fn a_killed_redis_server_keeps_its_counters_and_order() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("e1318dea/redis", dir.path());
    let db = dir.path().join("db").display().to_string();
    ok(&["check", "--workdir", &db]);
    let server = Server::start("--workdir", &db);
    compare(&server, &dir.path().join("expected.txt"));
    check_writes_to_0_3_0(&server);
}

#[test]
fn counter_rows_with_the_former_sizes_are_replaced_by_one_recount() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("e1318dea/redis", dir.path());
    let path = dir.path().join("db").display().to_string();
    let load = || {
        let backend =
            Embedded::new(Db::open(Options::new(&path)).expect("a database")).expect("the families");
        backend.counter_store().expect("a counter store").load().expect("a read")
    };
    assert_eq!(load(), None);
    assert_eq!(Server::start("--workdir", &path).connect().ask("DBSIZE"), ":30");

    ok(&["check", "--workdir", &path]);
    let totals = load().expect("the rows account for every write");
    let counts =
        [0, 1, 2, 3, 7].map(|space| totals[space]).map(|of| (of.keys, of.expiring, of.volatile_hashes));
    assert_eq!(counts, [(30, 6, 1), (27, 4, 0), (2, 0, 0), (0, 0, 0), (27, 4, 0)]);
}

#[test]
fn a_recycled_wal_segment_is_replayed_without_its_stale_records() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("b132dbb3/recycled-wal", dir.path());
    let db = dir.path().join("db").display().to_string();
    ok(&["check", "--workdir", &db]);
    compare(&Server::start("--workdir", &db), &dir.path().join("expected.txt"));
    // `compare` ends with a write, which must survive the next recovery.
    let server = Server::start("--workdir", &db);
    assert_eq!(server.connect().pipeline("LINDEX list:large -1\nKEYS deleted:*"), ["last", "[]"]);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn a_cluster_with_two_voters_ends_with_one_and_survives_the_other_node() {
    let mut nodes = Nodes::new("127.0.0.93");
    unpack("2c43f6e2/two-voters", nodes.dir.path());
    (1..=2).for_each(|id| nodes.start(id, "--peer 1=@1 --peer 2=@2"));
    nodes.await_roles("@1,@2", &[1], &[2]);
    nodes.kill(2);
    nodes.ok("set --pd-addr @1 b b");
    assert_eq!(nodes.ok("scan --pd-addr @1"), "a\ta\nb\tb\ni\ti\nq\tq\nz\tz\n");
}

#[test]
fn the_optimized_directory_has_chunked_strings_and_stale_rows() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("packed/redis", dir.path());
    let db = Db::open(Options::new(dir.path().join("db"))).expect("a database");
    let keys = db.cf(FAMILY_KEYS).expect("a family");
    for (cf, key, flag) in [
        (CfId::DEFAULT, "stale:list", Head::STALE_ROWS),
        (CfId::DEFAULT, "stale:stream", Head::STALE_ROWS),
        (keys, "\x01chunked:text", Head::CHUNKED_STRING),
        (keys, "\x01chunked:sparse", Head::CHUNKED_STRING),
    ] {
        let head = db.get_stored(cf, key.as_bytes()).expect("a read").expect("a key").value;
        assert!(Head::decode(&head).expect("a head").has(flag), "{key}");
    }
}
