//! Directories and backups that commit 2c43f6e2 wrote open with all their content. Their README says how they were made.

use std::path::Path;
use std::process::Command;

use crate::nodes::Nodes;
use crate::recovery::{files, start_alone};
use crate::redis::world::Server;

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/2c43f6e2");

fn unpack(name: &str, dir: &Path) {
    let status =
        Command::new("tar").args(["-xzf", &format!("{ARCHIVES}/{name}.tar.gz"), "-C"]).arg(dir).status();
    assert!(status.expect("tar runs").success(), "{name}");
}

/// Sends the commands of a file, and compares the replies with those that it has.
fn compare(server: &Server, expected: &Path) {
    let (text, mut redis) = (std::fs::read_to_string(expected).expect("a file"), server.connect());
    let mut deadlines = 0;
    for line in text.lines() {
        let (command, expected) = line.split_once('\t').expect("a command and its reply");
        let found = redis.ask(command);
        let number = |reply: &str| reply[1..].parse::<i64>().unwrap_or_else(|_| panic!("{command}: {reply}"));
        if command.starts_with("PEXPIRETIME") && number(expected) > 0 {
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

#[test]
fn a_killed_cluster_opens_at_other_addresses() {
    let mut nodes = Nodes::new("127.0.0.91");
    unpack("cluster", nodes.dir.path());
    for id in [3, 1, 2] {
        nodes.start_with(id, &format!("--addr @{id} --join @1"));
    }
    nodes.await_roles("@1,@2,@3", &[1, 2, 3], &[]);
    let regions = nodes.json("cluster regions --pd-addr @1");
    let starts: Vec<_> =
        regions["regions"].as_array().expect("regions").iter().map(|r| &r["start"]).collect();
    assert_eq!(starts, ["control", "", "hash:m", "plain:3", "t"]);
    assert_eq!(nodes.ok("get --pd-addr @2 plain:4"), "value-4\n");
    compare(&Server::start("--pd-addr", &nodes.expand("@1,@2,@3")), &nodes.dir.path().join("expected.txt"));
}

#[test]
fn full_and_incremental_backups_of_both_formats_are_restored() {
    for (format, number) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut nodes = Nodes::new("127.0.0.92");
        unpack(&format!("backup-format-{format}"), nodes.dir.path());
        nodes.start(1, "");
        nodes.ok("cluster init --pd-addr @1");
        nodes.ok("cluster status --wait --pd-addr @1");
        let backups = nodes.dir.path().join("backups");
        nodes.ok(&format!("cluster restore {} --number {number} --pd-addr @1", backups.display()));
        let expected = nodes.dir.path().join(format!("expected-{number}.txt"));
        compare(&Server::start("--pd-addr", &nodes.expand("@1")), &expected);
    }
}

#[test]
fn the_nodes_of_a_killed_cluster_are_recovered() {
    for survivors in [&[2][..], &[1, 3]] {
        let mut nodes = Nodes::new("127.0.0.135");
        unpack("cluster", nodes.dir.path());
        let dirs: Vec<String> = survivors.iter().map(|id| nodes.workdir(*id).display().to_string()).collect();
        let (before, out) = (files(dirs[0].as_ref()), nodes.dir.path().join("out").display().to_string());
        assert_eq!(nodes.ok(&format!("get plain:4 --workdir {}", dirs[0])), "value-4\n");
        let report = nodes.json(&format!("cluster recover {} --backup {out}", dirs.join(" ")));
        assert!(files(dirs[0].as_ref()) == before, "the survivor has changed");
        // That release did not record the parts of a transaction.
        assert_eq!(report["unchecked_ranges"], serde_json::json!([{"start": "", "end": ""}]));
        start_alone(&mut nodes, 4);
        nodes.ok(&format!("cluster restore {out} --pd-addr @4"));
        compare(&Server::start("--pd-addr", &nodes.expand("@4")), &nodes.dir.path().join("expected.txt"));
    }
}

#[test]
fn a_killed_redis_server_has_every_type() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("redis", dir.path());
    let server = Server::start("--workdir", dir.path().join("db").to_str().expect("UTF-8"));
    compare(&server, &dir.path().join("expected.txt"));
}

#[test]
fn a_cluster_with_two_voters_ends_with_one_and_survives_the_other_node() {
    let mut nodes = Nodes::new("127.0.0.93");
    unpack("two-voters", nodes.dir.path());
    (1..=2).for_each(|id| nodes.start(id, "--peer 1=@1 --peer 2=@2"));
    nodes.await_roles("@1,@2", &[1], &[2]);
    nodes.kill(2);
    nodes.ok("set --pd-addr @1 b b");
    assert_eq!(nodes.ok("scan --pd-addr @1"), "a\ta\nb\tb\ni\ti\nq\tq\nz\tz\n");
}
