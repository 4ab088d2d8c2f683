//! `nokv cluster recover`, and reading commands on the directory of a stopped node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nokv::cluster::{Client, ClusterOptions};
use nokv_client::{Mutation, Net, put};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Prewrite, Request};
use nokv_sim::Rng;
use serde_json::{Value as Json, json};

use self::bank::{account, books, transfer};
use crate::fixture::{Nodes, files, nokv, start_alone, until};

pub mod bank;
mod copies;

fn connect(nodes: &Nodes, at: &str, deadline_ms: u64) -> Client {
    let addresses: Vec<String> = nodes.expand(at).split(',').map(str::to_owned).collect();
    Client::new(&addresses, ClusterOptions { deadline_ms, ..ClusterOptions::default() }).expect("a client")
}

/// Kills three nodes in the middle of bank transfers, and recovers from one of them.
fn lose_two_disks(host: &str, seed: u64) {
    const PEERS: &str = "--peer 1=@1 --peer 2=@2 --peer 3=@3";
    let (mut nodes, mut rng) = (Nodes::new(host), Rng::new(seed));
    (1..=3).for_each(|id| nodes.start(id, PEERS));
    nodes.ok("cluster init --pd-addr @1,@2,@3");
    nodes.await_roles("@1,@2,@3", &[1, 2, 3], &[]);
    let admin = connect(&nodes, "@1,@2,@3", 60_000);
    for (number, store) in [(25, 1), (50, 2), (75, 3)] {
        admin.wait(admin.cluster().split_at(account(number))).expect("a split");
        let region = until("the new region", || {
            let regions = admin.wait(admin.cluster().overview()).ok()?.regions.into_iter();
            regions.filter_map(|region| region.region).find(|region| region.start == account(number))
        });
        admin.wait(admin.cluster().move_leader(region.id, store)).expect("a leader");
    }
    nodes.await_roles("@1,@2,@3", &[1, 2, 3], &[]);
    let survivor = 1 + rng.below(3) as usize;
    let (client, done, is_over) =
        (connect(&nodes, "@1,@2,@3", 2_000), AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..6 {
            let (client, done, is_over, mut rng) = (&client, &done, &is_over, Rng::new(rng.next()));
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    done.fetch_add(
                        client.wait(transfer(client.cluster(), &mut rng)).is_ok().into(),
                        Ordering::Relaxed,
                    );
                }
            });
        }
        let disaster = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let wanted = 20 + rng.below(30);
            until("transfers", || (done.load(Ordering::Relaxed) >= wanted).then_some(()));
            // The survivor goes on for a moment with the leaders that are left.
            let mut order: Vec<usize> = (1..=3).filter(|id| *id != survivor).collect();
            order.insert(rng.below(3) as usize, survivor);
            order.into_iter().for_each(|id| nodes.kill(id));
        }));
        is_over.store(true, Ordering::Relaxed);
        disaster.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    for id in (1..=3).filter(|id| *id != survivor) {
        std::fs::remove_dir_all(nodes.workdir(id)).expect("the disk is lost");
    }
    let (dir, out) = (nodes.workdir(survivor), nodes.dir.path().join("recovered").display().to_string());
    let before = files(&dir);
    let report = nodes.json(&format!("cluster recover {} --backup {out} --accept-loss", dir.display()));
    assert!(files(&dir) == before, "the survivor has changed");
    assert_eq!(
        (&report["missing_ranges"], &report["unchecked_ranges"]),
        (&json!([]), &json!([])),
        "{report}"
    );
    assert_eq!(nodes.json(&format!("cluster backups {out} --verify"))["verified"], 1);
    start_alone(&mut nodes, 4);
    nodes.ok(&format!("cluster restore {out} --pd-addr @4"));
    let restored = connect(&nodes, "@4", 60_000);
    let start =
        |txn: &Json| txn["start"].as_str().and_then(|start| start.parse::<u64>().ok()).expect("a timestamp");
    let text = |json: &Json| json.as_str().expect("text").to_owned();
    let committed =
        report["locks"].as_array().expect("a list").iter().filter(|lock| lock["committed"] == true);
    let committed = committed
        .map(|lock| (format!("\x01{}", text(&lock["key"])), (start(lock), text(&lock["value"]))))
        .collect();
    let books = restored.wait(async { Ok(books(restored.cluster(), &committed).await) }).expect("the books");
    let named: BTreeSet<u64> = report["partial"].as_array().expect("a list").iter().map(start).collect();
    assert_eq!(named, books.partial, "seed {seed}: {report}");
    assert!(!books.whole.is_empty());
    let locks = report["locks"].as_array().expect("a list").len();
    let (acknowledged, whole, partial) = (done.into_inner(), books.whole.len(), named.len());
    println!(
        "seed {seed}: {acknowledged} acknowledged, {whole} whole, {partial} partial, {locks} locks, sum {}",
        books.sum
    );
}

#[test]
fn one_of_three_killed_nodes_gives_a_backup_with_a_true_report() {
    lose_two_disks("127.0.0.131", 0);
}

#[test]
#[ignore = "long: .ci/campaigns recovery"]
fn many_disasters() {
    (1..=5).for_each(|seed| lose_two_disks("127.0.0.132", seed));
}

/// Returns the exit code, the output and the messages of a command.
fn run(line: &str) -> (i32, String, String) {
    let output = nokv(&line.split(' ').collect::<Vec<_>>());
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code().expect("an exit code"), text(output.stdout), text(output.stderr))
}

#[track_caller]
fn refuses(line: &str, words: &str) {
    let (code, out, said) = run(line);
    assert!(code == 2 && out.is_empty() && said.contains(words), "{line}: {code}: {said}");
}

/// Leaves the locks of a client that dies in a two-phase commit, after the commit point or before it.
fn abandon(client: &Client, address: &str, mutations: Vec<Mutation>, commits: bool) -> u64 {
    let (cluster, primary) = (client.cluster(), mutations[0].key.clone());
    let start = client.wait(cluster.timestamps(1)).expect("a timestamp");
    let prewrite = Prewrite { start, primary: primary.clone(), mutations, ttl_ms: 500_000 };
    let region = client.wait(cluster.status(address)).expect("a status").regions.pop().expect("a region");
    let request = Request {
        cluster: cluster.id(),
        region: region.id,
        region_version: region.version,
        timeout_ms: 10_000,
        command: Some(Command::Prewrite(prewrite)),
        ..Request::default()
    };
    until("the locks", || {
        let response =
            client.wait(async { Ok(cluster.net().call(address, request.clone()).await) }).ok()?.ok()?;
        matches!(response.answer, Some(Answer::Prewritten(_))).then_some(())
    });
    if commits {
        let commit = client.wait(cluster.timestamps(1)).expect("a timestamp");
        client.wait(cluster.commit_primary(&primary, start, commit, true)).expect("a commit");
    }
    start
}

#[test]
fn a_stopped_node_is_read_with_locks_decided_by_their_primary() {
    let mut nodes = Nodes::new("127.0.0.133");
    start_alone(&mut nodes, 1);
    let client = connect(&nodes, "@1", 60_000);
    let expiring = |key: &'static str, expires_at| Mutation { expires_at, ..put(key, "1") };
    let mut first: Vec<Mutation> =
        ["\x01a", "\x01c", "\x01d", "\x01f", "\x08family"].map(|key| put(key, "1")).into();
    first.extend([expiring("\x01expired", 1), expiring("\x01later", 1 << 44)]);
    client.wait(client.cluster().write(first)).expect("a write");
    let at = nodes.expand("@1");
    abandon(
        &client,
        &at,
        vec![put("\x01a", "2"), put("\x01b", "2"), put("\x01c", "2"), nokv_client::delete("\x01d")],
        true,
    );
    let open = abandon(&client, &at, vec![put("\x01e", &b"\xff"[..]), put("\x01f", "3")], false).to_string();
    let (dir, out) =
        (nodes.workdir(1).display().to_string(), nodes.dir.path().join("out").display().to_string());
    refuses(&format!("cluster recover {dir} --backup {out}"), "stop that node first");
    nodes.kill(1);
    let before = files(dir.as_ref());

    let (code, value, said) = run(&format!("get c --workdir {dir}"));
    assert!((code, &value[..]) == (0, "2\n") && said.contains("may be behind"), "{value}: {said}");
    for key in ["d", "e", "expired"] {
        assert_eq!(run(&format!("get {key} --workdir {dir}")).0, 1, "{key}");
    }
    let all = "a\t2\nb\t2\nc\t2\nf\t1\nlater\t1\n";
    assert_eq!(run(&format!("scan --workdir {dir}")).1, all);
    assert_eq!(run(&format!("scan --reverse --limit 4 --workdir {dir}")).1, "later\t1\nf\t1\nc\t2\nb\t2\n");
    assert_eq!(run(&format!("scan --prefix l --workdir {dir}")).1, "later\t1\n");
    assert_eq!(run(&format!("scan --start b --end f --keys-only --workdir {dir}")).1, "b\nc\n");
    assert_eq!(run(&format!("scan --start b --end later --count --workdir {dir}")).1, "3\n");
    assert_eq!(run(&format!("scan --start b --end f --reverse --workdir {dir}")).1, "c\t2\nb\t2\n");
    refuses(&format!("scan --at 2026-01-01 --workdir {dir}"), "only a running cluster");
    refuses(&format!("export --format tsv --workdir {dir}"), "the expiry of 1 key; the column families 7");
    let (_, exported, said) = run(&format!("export --format tsv --accept-loss --workdir {dir}"));
    assert!(exported == all && said.contains("the copy leaves out"), "{exported}: {said}");

    refuses(&format!("cluster recover {dir} --backup {dir}/x/y"), "must stay unchanged");
    let report = nodes.json(&format!("cluster recover {dir} --backup {out}"));
    let locks = json!([
        {"start": open, "primary": "e", "key": "e", "name": "\"e\"", "value_hex": "ff", "committed": false},
        {"start": open, "primary": "e", "key": "f", "name": "\"f\"", "value": "3", "committed": false},
    ]);
    assert_eq!((&report["locks"], &report["partial"], &report["keys"]), (&locks, &json!([]), &json!(7)));
    refuses(&format!("cluster recover {dir} --backup {out}"), "is not empty");
    let text = nodes.ok(&format!("cluster recover {dir} --backup {out}-2"));
    for words in
        [&format!("transaction {open} set \"f\" to \"3\""), "partial transactions: none", "may be missing"]
    {
        assert!(text.contains(words), "{text}");
    }
    assert!(files(dir.as_ref()) == before, "the directory has changed");
    refuses(&format!("set a 9 --workdir {dir}"), "one node of a cluster");
    assert_eq!(run(&format!("scan --workdir {dir}")).1, all);

    start_alone(&mut nodes, 2);
    nodes.ok(&format!("cluster restore {out} --pd-addr @2"));
    assert_eq!(nodes.ok("scan --pd-addr @2"), all);
    let restored = connect(&nodes, "@2", 60_000);
    let get = |key: &'static str| {
        restored.wait(restored.cluster().get(key.into())).expect("a read").expect("a value")
    };
    assert!(get("\x01later").expires_at.abs_diff(1 << 44) < 60_000);
    assert_eq!(get("\x08family").value, "1");
    nodes.kill(2);
    let (other, plain) = (nodes.workdir(2).display().to_string(), nodes.workdir(3).display().to_string());
    refuses(&format!("cluster recover {dir} {other} --backup {out}-3"), "belong to different clusters");
    refuses(&format!("cluster recover {plain} --backup {out}-3"), "there is no node here");
    nodes.ok(&format!("set a 1 --workdir {plain}"));
    refuses(&format!("cluster recover {plain} --backup {out}-3"), "not the directory of a member");
}

#[test]
fn a_node_names_the_ranges_that_it_lacks() {
    let mut nodes = Nodes::new("127.0.0.134");
    (1..=2).for_each(|id| nodes.start(id, "--peer 1=@1 --peer 2=@2"));
    nodes.ok("cluster init --replicas 1 --pd-addr @1,@2");
    nodes.ok("cluster split m --pd-addr @1,@2");
    let client = connect(&nodes, "@1,@2", 60_000);
    until("a region on each node", || {
        let regions =
            client.wait(client.cluster().overview()).ok()?.regions.into_iter().filter_map(|r| r.region);
        let stores =
            |region: &nokv_proto::v1::Region| region.peers.iter().map(|peer| peer.store).collect::<Vec<_>>();
        let [_, left, right] = &regions.collect::<Vec<_>>()[..] else { return None };
        let (&[kept], &[store]) = (&stores(left)[..], &stores(right)[..]) else { return None };
        if kept == store {
            client.wait(client.cluster().move_replica(right.id, store, 3 - store)).ok()?;
            return None;
        }
        // A store keeps a moved replica for a while.
        let status = client.wait(client.cluster().status(&nodes.expand(&format!("@{kept}")))).ok()?;
        status.regions.iter().all(|region| region.id != right.id).then_some(())
    });
    client.wait(client.cluster().write(vec![put("\x01a", "1"), put("\x01z", "1")])).expect("a write");
    // A killed node may still have the moved replica, whose removal is not synced.
    (1..=2).for_each(|id| nodes.terminate(id));
    let dirs = [1, 2].map(|id| nodes.workdir(id).display().to_string());
    let left =
        dirs.iter().find(|dir| run(&format!("get a --workdir {dir}")).0 == 0).expect("a node has the key");
    refuses(&format!("get z --workdir {left}"), "no copy of the key's region");
    assert_eq!(run(&format!("scan --end m --workdir {left}")).0, 0);
    let (code, keys, said) = run(&format!("scan --workdir {left}"));
    assert_eq!(code, 1);
    assert!(keys == "a\t1\n" && said.contains("no copy of the keys from \"m\" to the end"), "{keys}: {said}");
    let out = nodes.dir.path().join("out").display().to_string();
    let (code, report, said) = run(&format!("cluster recover {left} --backup {out} --json"));
    assert!(code == 1 && said.contains("--accept-loss"), "{code}: {said}");
    let report: Json = serde_json::from_str(&report).expect("JSON");
    assert_eq!(report["missing_ranges"], json!([{"start": "m", "end": ""}]));
    assert_eq!(
        (&report["partial"][0]["present"], &report["partial"][0]["missing"]),
        (&json!(["a"]), &json!(["z"]))
    );
    let report = nodes.json(&format!("cluster recover {} {} --backup {out}-2", dirs[0], dirs[1]));
    assert_eq!(
        (&report["keys"], &report["missing_ranges"], &report["partial"]),
        (&json!(2), &json!([]), &json!([]))
    );

    start_alone(&mut nodes, 3);
    let restore = nodes.expand(&format!("cluster restore {out} --pd-addr @3"));
    assert_eq!(run(&restore).0, 1);
    assert_eq!(nodes.ok("scan --pd-addr @3"), "");
    nodes.ok(&format!("{restore} --accept-loss"));
    assert_eq!(nodes.ok("scan --pd-addr @3"), "a\t1\n");
}
