//! `BGREWRITEAOF` and `nokv cluster erase` remove deleted values from the files of a running system.

use std::path::{Path, PathBuf};

use nokv_sim::Rng;

use crate::fixture::{Nodes, Redis, Server, files, wait_until};

/// Stores values that do not compress, and removes them in many ways. Returns a part of each, and of one that
/// stays.
fn write_and_delete(redis: &mut Redis) -> (Vec<String>, String) {
    let (mut rng, mut parts) = (Rng::new(7), Vec::new());
    let letter = |rng: &mut Rng| {
        char::from(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"[rng.below(52) as usize])
    };
    let mut run = |steps: &str, bytes: usize| {
        let value: String = (0..bytes).map(|_| letter(&mut rng)).collect();
        parts.push(value[bytes / 2..][..16].to_owned());
        let replies = redis.pipeline(&steps.replace('$', &value));
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{steps:.40}: {replies:?}");
    };
    let filler = (0..600).map(|n| format!(" {n:070}")).collect::<Vec<_>>().concat();
    run("SET small $\nDEL small", 100);
    run("SET large $\nUNLINK large", 20_000);
    run("SET replaced $\nSET replaced other", 100);
    run("SET replied $\nGETDEL replied", 100);
    run("SET $ name\nDEL $", 100);
    run("HSET hash a $ b kept\nHDEL hash a", 100);
    run(&format!("SADD set{filler} $\nDEL set"), 100);
    run(&format!("RPUSH queue{filler} $ kept\n{}LLEN queue", "LPOP queue\n".repeat(601)), 100);
    run("SELECT 1\nSET flushed $\nFLUSHDB\nSELECT 0", 100);
    run("SET kept $", 100);
    let kept = parts.pop().expect("a value");
    (parts, kept)
}

/// The files with any of the texts, each with the index of the first.
fn files_with(dir: &Path, texts: &[String]) -> Vec<(PathBuf, usize)> {
    let find = |(path, bytes): (PathBuf, Vec<u8>)| {
        let content = String::from_utf8_lossy(&bytes);
        Some((path, texts.iter().position(|text| content.contains(text))?))
    };
    files(dir).into_iter().filter_map(find).collect()
}

#[test]
fn bgrewriteaof_leaves_no_deleted_value_in_the_files_of_a_server() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start("--workdir", &dir.path().display().to_string());
    let mut redis = server.connect();
    let (deleted, kept) = write_and_delete(&mut redis);
    assert!(!files_with(dir.path(), &deleted).is_empty());
    assert_eq!(redis.ask("BGREWRITEAOF"), "+Background append only file rewriting started");
    wait_until("the erasure ends", || redis.ask("INFO persistence").contains("aof_rewrite_in_progress:0"));
    assert!(redis.ask("INFO persistence").contains("aof_last_bgrewrite_status:ok"));
    assert_eq!(files_with(dir.path(), &deleted), []);
    assert!(redis.ask("GET kept").contains(&kept) && !files_with(dir.path(), &[kept]).is_empty());
    assert_eq!(redis.pipeline("LRANGE queue 0 -1\nHGETALL hash"), ["[kept]", "[b kept]"]);
}

#[test]
fn bgrewriteaof_renews_the_servers_dump_and_fails_while_another_or_a_file_of_a_repair_remains() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start("--workdir", &dir.path().display().to_string());
    let mut redis = server.connect();
    assert_eq!(redis.pipeline("SET a cJiHgFeDcBaYxWvU\nSAVE\nDEL a"), ["+OK", "+OK", ":1"]);
    let mut erases = || {
        redis.ask("BGREWRITEAOF");
        wait_until("the erasure ends", || {
            redis.ask("INFO persistence").contains("aof_rewrite_in_progress:0")
        });
        redis.ask("INFO persistence").contains("aof_last_bgrewrite_status:ok")
    };
    assert!(erases());
    assert_eq!(files_with(dir.path(), &["cJiHgFeDcBaYxWvU".to_owned()]), []);
    let (renamed, damaged) = (dir.path().join("snap.db.tmp"), dir.path().join("wal/00001.wal.damaged"));
    std::fs::rename(dir.path().join("dump.rdb"), &renamed).expect("the dump");
    assert!(!erases());
    std::fs::rename(renamed, &damaged).expect("the dump");
    assert!(!erases());
    std::fs::remove_file(damaged).expect("it is kept");
    assert!(erases());
}

#[test]
fn cluster_erase_fails_and_names_the_database_that_a_promotion_has_kept() {
    let mut nodes = Nodes::new("127.0.2.231");
    let dir = nodes.workdir(1);
    nodes.ok(&format!("set customer cJiHgFeDcBaYxWvU --workdir {}", dir.display()));
    nodes.ok(&format!("cluster promote --workdir {}", dir.display()));
    nodes.start(1, "");
    nodes.ok("del customer --cluster @1");
    let refusal = nodes.run("cluster erase --cluster @1 --timeout 5m").expect_err("a copy remains");
    let kept = dir.join("nokv-embedded");
    assert!(refusal.contains(&kept.display().to_string()), "{refusal}");

    // All else is erased, and the copy is whole.
    nodes.kill_all();
    let left = files_with(&dir, &["cJiHgFeDcBaYxWvU".to_owned()]);
    assert!(!left.is_empty() && left.iter().all(|(path, _)| dir.join(path).starts_with(&kept)), "{left:?}");
}

#[test]
fn cluster_erase_needs_every_node_and_leaves_no_deleted_value_on_any() {
    let mut nodes = Nodes::new("127.0.0.231");
    (1..=3).for_each(|id| nodes.start(id, "--join @1,@2,@3"));
    nodes.ok("cluster init --cluster @1,@2,@3");
    nodes.ok("cluster status --wait --cluster @1,@2,@3");
    let server = Server::start("--cluster", &nodes.expand("@1,@2,@3"));
    let (deleted, kept) = write_and_delete(&mut server.connect());
    nodes.kill(3);
    let refusal = nodes.run("cluster erase --cluster @1,@2").expect_err("a node is down");
    assert!(refusal.contains("node 3 does not answer"), "{refusal}");
    nodes.start(3, "--join @1,@2,@3");

    let erased = nodes.json("cluster erase --cluster @1,@2,@3 --timeout 5m");
    assert_eq!(erased["stores"], serde_json::json!([1, 2, 3]));
    assert!(server.connect().ask("GET kept").contains(&kept));
    nodes.kill_all();
    for id in 1..=3 {
        assert_eq!(files_with(&nodes.workdir(id), &deleted), []);
        assert!(!files_with(&nodes.workdir(id), std::slice::from_ref(&kept)).is_empty());
    }
}

#[test]
fn cluster_erase_removes_cursors_and_affinities_and_reports_a_bound_with_a_deleted_name_until_it_is_merged() {
    let mut nodes = Nodes::new("127.0.1.231");
    nodes.start(1, "");
    nodes.ok("cluster init --replicas 1 --cluster @1");
    let server = Server::start("--cluster", &nodes.expand("@1"));
    let names = ["bQzXwVuTsRpOnMlK", "cJiHgFeDcBaYxWvU", "mZyXqPoNbVcRtGhJ"].map(str::to_owned);
    let ([in_cursor, in_bound, in_affinity], mut redis) = (&names, server.connect());
    redis.ask(&format!("MSET a 1 {in_cursor} 1 {in_bound} 1 kept 1"));
    nodes.ok("cluster split kept --cluster @1");
    let region = nodes.json(&format!("cluster split {in_bound} --cluster @1"))["region"].take();
    (0..500)
        .for_each(|_| assert_eq!(redis.ask(&format!("MSET {in_affinity} 1 {in_affinity}:cart 1")), "+OK"));
    // Leaders store their affinities once a split is near.
    nodes.ok("cluster set split-size 64MiB --cluster @1");
    // The lengths of the list and of the prefix, and its key space.
    let stored = [format!("\x12\x11\x01{in_affinity}")];
    wait_until("the affinity is stored", || !files_with(&nodes.workdir(1), &stored).is_empty());
    assert!(!redis.ask("SCAN 0 COUNT 1").starts_with("[0 "));
    assert_eq!(redis.ask(&format!("DEL {in_cursor} {in_bound} {in_affinity} {in_affinity}:cart")), ":4");
    let erase = || nodes.json("cluster erase --cluster @1 --timeout 5m")["stale_bounds"].take();
    assert_eq!(erase(), serde_json::json!([region]));
    nodes.ok(&format!("cluster merge {region} --cluster @1"));
    assert_eq!(erase(), serde_json::json!([]));
    nodes.kill_all();
    assert_eq!(files_with(&nodes.workdir(1), &names), []);
}
