//! `nokv check` and `nokv repair` on Redis data.

use nokv::core::formats::redis::FAMILY_ELEMENTS;
use nokv::{Db, Options};
use nokv_client::{Span, delete};
use nokv_proto::attached;
use nokv_redis_cluster::rows::faults;

use super::colocated::RedisExt;
use crate::fixture::{Server, World, key, nokv, ok};

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

fn members() -> String {
    (0..200).map(|n| format!(" {n} member-{n:020}")).collect()
}

#[test]
fn check_names_a_hollow_key_of_a_live_cluster_and_del_removes_it() {
    let world = World::for_redis(1);
    let (server, client) = (world.packing_server(), &world.client);
    let (check, members, long) = (["check", "--cluster", &world.addresses[0]], members(), "k".repeat(600));
    let commands = format!(
        "ZADD home{members};RENAME home top;EXPIRE top 1000;ZADD {long}{members};EXPIRE {long} 1000;SELECT 1;\
         SET s v EX 1000;HSETEX h EX 1000 FIELDS 1 a 1;SADD packed a;SETRANGE chunked 20000 x;XADD x 1-1 f v"
    );
    assert!(!server.connect().all(&commands).contains("-ERR"));
    let report: serde_json::Value =
        serde_json::from_slice(&ok(&[&check[..], &["--json"]].concat())).expect("JSON");
    assert_eq!(report["summary"]["redis_keys"], 7);
    let rows = Span {
        start: key("home"),
        end: attached::behind(&key("home")).into(),
        with_attached: true,
        ..Span::default()
    };
    let rows = client.wait(client.cluster().scan(0, &rows, 0)).expect("a page").pairs;
    client
        .wait(client.cluster().write(rows.into_iter().map(|row| delete(row.key)).collect()))
        .expect("a write");
    let output = nokv(&check);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text(&output.stdout)
            .contains("Redis database 0, key \"top\": a sorted set has 0 elements instead of 200")
    );
    assert!(server.connect().ask("SAVE").contains("key top of database 0"));
    assert_eq!(server.connect().ask("DEL top"), ":1");
    ok(&check);
}

#[test]
fn check_of_a_cluster_passes_while_a_client_changes_sizes_and_expiries() {
    let world = World::for_redis(1);
    let redis = world.packing_server();
    std::thread::scope(|scope| {
        let checks =
            scope.spawn(|| (0..20).flat_map(|_| faults(&world.client).expect("a check")).collect::<Vec<_>>());
        let mut client = redis.connect();
        while !checks.is_finished() {
            client.all("RPUSH l a b;EXPIRE l 1000;LPOP l;PERSIST l;RENAME l m;DEL m");
        }
        assert_eq!(checks.join().expect("no panic"), [""; 0]);
    });
}

#[test]
fn check_names_a_hollow_key_of_a_directory_and_repair_deletes_it() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().to_str().expect("text");
    assert_eq!(
        Server::start("--workdir", dir).connect().all(&format!("ZADD tôp{};SET s v", members())),
        ":200 +OK"
    );
    ok(&["check", "--workdir", dir]);
    let db = Db::open(Options::new(dir)).expect("the database");
    db.drop_cf(FAMILY_ELEMENTS).expect("a drop");
    db.close().expect("a clean close");
    drop(db);
    let place = r#"Redis database 0, key "t\xc3\xb4p": "#;
    for command in [&["repair"][..], &["check"], &["repair", "--apply"]] {
        let output = nokv(&[command, &["--workdir", dir]].concat());
        assert_eq!(output.status.success(), command[0] == "repair", "{command:?}");
        assert!(text(&output.stdout).contains(place), "{}", text(&output.stdout));
    }
    ok(&["check", "--workdir", dir]);
    assert_eq!(Server::start("--workdir", dir).connect().all("KEYS *;DBSIZE"), "[s] :1");
}
