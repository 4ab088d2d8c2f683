//! Promotion of an embedded database to a cluster, and export in the other direction.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use nokv::cluster::backup::{BackupError, export, promote_on};
use nokv::cluster::{Node, NodeOptions};
use nokv::{CfId, CoreApi, Db, Options, Vfs};
use nokv_client::Span;
use nokv_testkit::process::TestProcess;
use nokv_vfs_mem::MemFs;

use super::{DEADLINE_MS, World, crashes, interrupt};
use crate::fixture::{NOKV, client_options, nokv, ok, until};

/// What a Redis server on a directory or a cluster answers to commands, which `;` separates.
fn redis(flag: &str, place: &str, commands: &str) -> String {
    let at = nokv_testkit::reserve_address().to_string();
    let args = ["redis", flag, place, "--addr", &at];
    let _server =
        TestProcess::spawn(Command::new(NOKV).args(args).stdout(Stdio::null()).stderr(Stdio::null()));
    let (mut stream, mut text) =
        (until("the server listens", || TcpStream::connect(&at).ok()), String::new());
    write!(stream, "{}\r\nQUIT\r\n", commands.replace(';', "\r\n")).unwrap();
    stream.read_to_string(&mut text).unwrap();
    assert!(text.ends_with("+OK\r\n") && !text.lines().any(|line| line.starts_with('-')), "{text}");
    text.lines().filter(|line| !line.starts_with(['$', '*', '+'])).collect::<Vec<_>>().join(" ")
}

#[test]
fn families_and_redis_data_go_into_a_cluster_and_come_back() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let fill = "SET a 1;HSET h f v;PEXPIREAT h 9000000000000;XADD x 1-1 k e;ZADD z 2 m;SELECT 3;RPUSH l p q";
    redis("--workdir", &data, fill);
    let db = Db::open(Options::new(&data)).unwrap();
    let orders = db.create_cf("orders").unwrap();
    db.set_cf(orders, b"large", [5; 100_000]).unwrap();
    let promote = ["cluster", "promote", "--workdir", &data];
    assert!(!nokv(&promote).status.success(), "the database is open");
    db.close().unwrap();
    drop(db);
    ok(&promote);
    assert!(String::from_utf8_lossy(&nokv(&promote).stderr).contains("a node of a cluster already"));

    let mut nodes = vec![Node::start(NodeOptions::new(1, &data)).unwrap()];
    for id in [2, 3] {
        let options = NodeOptions::new(id, dir.path().join(id.to_string()));
        nodes.push(
            Node::start(NodeOptions { join: vec![nodes[0].address().to_string()], ..options }).unwrap(),
        );
    }
    let mut world = World::connect(nodes, dir, client_options(DEADLINE_MS));
    // The others take over: all that follows is read from their copies.
    let votes = |node: &Node| {
        let peers = nokv_raftstore::rows::load(node.db()).unwrap().peers;
        peers
            .iter()
            .filter_map(|(state, _)| state.members.as_ref())
            .filter(|m| m.voters_outgoing.is_empty())
            .map(|m| m.voters.len())
            .sum::<usize>()
    };
    until("all nodes vote", || world.nodes.iter().all(|node| votes(node) == 6).then_some(()));
    world.nodes.remove(0).stop().unwrap();
    assert_eq!(world.client.get_cf(orders, b"large").unwrap().unwrap().value[..], [5; 100_000]);
    let read = "GET a;HGETALL h;PEXPIRETIME h;XRANGE x - +;ZRANGE z 0 5 BYSCORE;SMEMBERS s;DBSIZE;SELECT 3;LRANGE l 0 -1";
    let all = "1 f v :9000000000000 1-1 k e m new :5 p q";
    assert_eq!(redis("--pd-addr", &world.address(), &format!("SADD s new;{read}")), format!(":1 {all}"));

    let (whole, part, region) = (world.path("whole"), world.path("part"), world.path("region"));
    interrupt(|progress| export(&world.client, &Span::default(), whole.as_ref(), progress));
    assert!(!crate::fixture::nokv(&["set", "k", "v", "--workdir", &whole]).status.success());
    world.json(&["export", &whole]);
    world.refuses(&["export", &whole], "is not empty");
    assert_eq!(
        redis("--workdir", &whole, &format!("SADD t u;SMEMBERS t;DEL t;{read}")),
        format!(":1 u :1 {all}")
    );
    let db = Db::open(Options::new(&whole)).unwrap();
    assert_eq!(db.get_cf(orders, b"large").unwrap().unwrap()[..], [5; 100_000]);
    world.json(&["export", &part, "--start", "h"]);
    assert_eq!(redis("--workdir", &part, read), "f v :9000000000000 1-1 k e m new :4");

    // A cluster on which a Redis server has only started counts as empty.
    let (target, backups) = (World::for_copies(1), world.path("backups"));
    assert_eq!(redis("--pd-addr", &target.address(), "DBSIZE"), ":0");
    world.json(&["backup", &backups]);
    target.json(&["restore", &backups]);
    assert_eq!(redis("--pd-addr", &target.address(), read), all);
    target.json(&["status", "--wait"]);
    target.json(&["export", &region, "--region", "2"]);
    assert_eq!(redis("--workdir", &region, read), "1 f v :9000000000000 :2");
}

fn small(dir: &str) -> Options {
    Options {
        wal_segment_bytes: 256 << 10,
        mem_table_bytes: 1 << 20,
        value_log_bucket_count: 2,
        value_log_hot_bucket_count: 0,
        ..Options::new(dir)
    }
}

#[test]
fn after_a_crash_at_any_step_the_old_database_opens_or_the_promotion_can_be_finished() {
    let fs = MemFs::new();
    let db = Db::open_on(fs.clone(), small("data")).unwrap();
    db.set(b"flushed", [1; 9000]).unwrap();
    db.flush().unwrap();
    db.set_cf(CfId::LOCK, b"logged", b"2").unwrap();
    db.sync().unwrap();
    let fs = fs.kill_clone();
    let assert_old = |db: &Db<MemFs>| {
        assert_eq!(db.get(b"flushed").unwrap().unwrap()[..], [1; 9000]);
        assert_eq!(db.get_cf(CfId::LOCK, b"logged").unwrap().unwrap()[..], *b"2");
    };
    let promote = |fs: &MemFs| promote_on(fs, &small("data"), &mut |_| {});
    let mut states = Vec::new();
    let untouched = fs.contents("data/CURRENT").unwrap();
    for (n, image) in crashes(&fs, || promote(&fs).unwrap()).into_iter().enumerate() {
        // Crashes while the store is being built are many and alike. NOKV_ALL_CRASHES=1 tries each of them.
        let is_building = image.list("data/nokv-embedded").is_err();
        assert!(!is_building || image.contents("data/CURRENT").unwrap() == untouched);
        if is_building && n % 15 != 0 && std::env::var_os("NOKV_ALL_CRASHES").is_none() {
            continue;
        }
        let look = |dir| Db::open_on(image.clone(), Options { read_only: true, ..small(dir) });
        let state = match look("data") {
            Ok(db) if db.cf("nokv.peers").is_some() => "node",
            Ok(db) => {
                assert_old(&db);
                "old"
            }
            Err(_) => {
                assert!(Db::open_on(image.clone(), small("data")).is_err());
                let refusal = nokv::repair::plan(&image, "data").unwrap_err().to_string();
                assert!(refusal.contains("run nokv cluster promote again"), "{refusal}");
                "closed"
            }
        };
        if state != "node" {
            promote(&image).unwrap();
        }
        states.push(state);
        assert_old(&look("data/nokv-embedded").unwrap());
        let node = look("data").unwrap();
        assert_eq!(nokv_raftstore::rows::load(&node).unwrap().peers.len(), 2);
        assert_eq!(node.get(b"\x01flushed").unwrap().unwrap()[1..], [1; 9000]);
        assert_eq!(node.get(b"\x02logged").unwrap().unwrap()[1..], *b"2");
    }
    println!("{} crashes", states.len());
    assert!(states[0] == "old" && states.contains(&"closed") && states.ends_with(&["node"]), "{states:?}");
}

#[test]
fn a_database_that_does_not_fit_a_cluster_stays_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path());
    let db = Db::open(options.clone()).unwrap();
    db.set(b"huge", vec![0; 8 << 20]).unwrap();
    db.close().unwrap();
    drop(db);
    let refused = nokv::cluster::backup::promote(&options, &mut |_| {});
    assert!(matches!(&refused, Err(BackupError::Unfit(why)) if why.contains("\"huge\"")), "{refused:?}");
    assert_eq!(Db::open(options).unwrap().get(b"huge").unwrap().unwrap().len(), 8 << 20);
}
